//! Parses the input of `txn`: comparison lines and request lines.
//!
//! A comparison is `target("key") operator "value"`, with Go-quoted strings. A request is split
//! into words at unquoted spaces and parsed like a command line.
//!
//! A syntax error fails with the exit code for invalid input. An error in a request's own arguments
//! has the same exit code as in the standalone command.

use std::io::{BufRead, empty};

use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, RequestOp};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{self, Argument, ParsedArgs};
use quoin_cli::tree::{self, CommandMatch};
use quoin_gocompat::{Base, Quoted, parse_int, quote, split_quoted, unquote};

use crate::action::{CtlAction, CtlCommand};
use crate::command::{del, get, put};
use crate::input_line::read_line;

/// The commands allowed in a transaction.
static OPERATIONS: CtlCommand = CtlCommand {
    subcommands: &[put::COMMAND, get::IN_TXN, del::IN_TXN],
    ..CtlCommand::new("txn", CtlAction::Group)
};

/// The first line is etcd's. Input that was cut off must not run as a shorter transaction.
const INCOMPLETE: &str = "EOF\nNothing was sent. The comparisons, the success requests and the \
    failure requests must each end with an empty line.";

/// Maximum number of words in a line. A request has a key, a value and a few flags.
const WORDS_MAX: usize = 1_000;

/// Parses lines up to an empty line. Fails if the input has no empty line.
pub(crate) fn read_block<T>(
    input: &mut dyn BufRead,
    parse: impl Fn(&[u8]) -> Result<T, Exit>,
) -> Result<Vec<T>, Exit> {
    let mut items = Vec::new();
    loop {
        let line = read_line(input).map_err(Exit::invalid_input)?;
        // As in etcdctl, a final line without a newline is an error: Go's reader returns it
        // together with EOF.
        if line.last() != Some(&b'\n') {
            return Err(Exit::invalid_input(INCOMPLETE));
        }
        let line = line.trim_ascii();
        if line.is_empty() {
            return Ok(items);
        }
        items.push(parse(line)?);
    }
}

/// The parts of a comparison. They are kept even if incomplete, for the error message.
#[derive(Default)]
struct ComparisonParts {
    key: Vec<u8>,
    operator: Vec<u8>,
    value: Vec<u8>,
    complete: bool,
}

/// Parses a comparison line.
pub(crate) fn parse_compare(line: &[u8]) -> Result<Compare, Exit> {
    let text = String::from_utf8_lossy(line);
    let malformed =
        |more: &str| Err(Exit::invalid_input(format!("malformed comparison: {text}{more}")));
    let Some(parenthesis) = line.iter().position(|&c| c == b'(') else {
        return malformed("");
    };

    let target = String::from_utf8_lossy(&line[..parenthesis]);
    let ComparisonParts { key, operator, value, complete } = parts(&line[parenthesis + 1..]);
    if !complete {
        let (key, value) = (quote(&key), quote(&value));
        let operator = String::from_utf8_lossy(&operator);
        return malformed(&format!("; got {target}({key}) {operator} {value}"));
    }

    let number = |base| {
        parse_int(&String::from_utf8_lossy(&value), base)
            .map_err(|_| Exit::invalid_input(format!("invalid txn compare request: {text}")))
    };
    let (target, union) = match target.as_ref() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(Base::Ten)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(Base::Ten)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(Base::Ten)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.clone().into())),
        // Lease IDs are hexadecimal, as in every other command.
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(Base::Sixteen)?)),
        other => return malformed(&format!(" (unknown target {other})")),
    };

    let result = match operator.as_slice() {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        other => {
            let other = String::from_utf8_lossy(other);
            return malformed(&format!(" (unknown operator {other})"));
        }
    };

    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

/// Parses as much of `"key") operator "value"` as possible. Text after the value is ignored.
fn parts(text: &[u8]) -> ComparisonParts {
    let mut parts = ComparisonParts::default();
    let Some(Quoted { value, rest }) = split_quoted(text.trim_ascii_start()) else {
        return parts;
    };
    parts.key = value;
    let Some(rest) = rest.strip_prefix(b")").and_then(skip_spaces) else {
        return parts;
    };
    let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
    parts.operator = rest[..end].to_vec();
    let Some(rest) = skip_spaces(&rest[end..]) else {
        return parts;
    };
    if let Some(Quoted { value, .. }) = split_quoted(rest) {
        parts.value = value;
        parts.complete = true;
    }
    parts
}

/// Skips leading whitespace. Returns `None` if there is none.
fn skip_spaces(text: &[u8]) -> Option<&[u8]> {
    let rest = text.trim_ascii_start();
    (rest.len() < text.len()).then_some(rest)
}

/// Parses a `put`, `get` or `del` line.
pub(crate) fn parse_operation(line: &[u8]) -> Result<RequestOp, Exit> {
    let invalid = |what: &str| {
        let line = String::from_utf8_lossy(line);
        Exit::invalid_input(format!("invalid {what}: {line}"))
    };

    let words = words(line).ok_or_else(|| Exit::invalid_input("invalid syntax"))?;
    if words.len() < 2 {
        return Err(invalid("txn compare request"));
    }

    let invalid = || invalid("txn request");
    let CommandMatch { path, rest } = tree::find(&OPERATIONS, words).map_err(|_| invalid())?;
    let ParsedArgs { flags, arguments, .. } =
        flags::parse(tree::flags_of(&path), rest).map_err(|_| invalid())?;
    if flags.bool("help") {
        return Err(invalid());
    }

    let action = path.last().map(|command| command.action);
    let request = if action == Some(CtlAction::Put) {
        // Stdin holds the transaction, so `put` must not read its value from there.
        Request::RequestPut(put::request(&flags, &arguments, &mut empty())?)
    } else if action == Some(CtlAction::Get) {
        Request::RequestRange(get::request(&flags, &arguments)?)
    } else if action == Some(CtlAction::Del) {
        Request::RequestDeleteRange(del::request(&flags, &arguments)?)
    } else {
        return Err(invalid());
    };
    Ok(RequestOp { request: Some(request) })
}

/// Splits a line into words: bare, single-quoted (literal) or double-quoted (with escapes). An
/// unmatched quote is ignored. Returns `None` for an invalid escape or too many words.
pub(crate) fn words(line: &[u8]) -> Option<Vec<Argument>> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some((&c, after)) = rest.split_first() {
        if c.is_ascii_whitespace() {
            rest = after;
            continue;
        }
        if words.len() == WORDS_MAX {
            return None;
        }

        let length = match c {
            b'"' => escaped_length(after),
            b'\'' => after.iter().position(|&c| c == b'\''),
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                words.push(rest[..end].to_vec());
                rest = &rest[end..];
                continue;
            }
        };

        let Some(length) = length else {
            rest = after;
            continue;
        };
        let inside = &after[..length];
        words.push(if c == b'"' { unquote(inside)? } else { inside.to_vec() });
        rest = &after[length + 1..];
    }
    Some(words)
}

/// Returns the offset of the first unescaped double quote.
fn escaped_length(text: &[u8]) -> Option<usize> {
    let mut index = 0;
    loop {
        match text.get(index)? {
            b'"' => return Some(index),
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
}

#[cfg(test)]
mod tests;
