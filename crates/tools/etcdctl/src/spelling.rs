//! Rewrites each spelling of a prefix to the one that a command defines.
//!
//! In etcd's commands, `--prefix` is a switch for the key argument, or takes a value. Every command
//! that selects keys accepts `--prefix P`, `--prefix=P` and `P --prefix`. `clients` also
//! accepts `--key KEY` for its argument, although `--key` is a global flag for TLS.
//!
//! Invariant: a missing or empty value is never rewritten, so it cannot come to select all keys.

use quoin_cli::flags::{self, Argument, Flag, FlagKind};
use quoin_cli::tree::{self, CommandMatch};
use quoin_gocompat::parse_bool;

use crate::action::CtlAction;
use crate::command::ROOT;

const PREFIX: &[u8] = b"--prefix";

/// Returns `arguments` in the spelling that their command parses.
pub(crate) fn canonical(arguments: Vec<Argument>) -> Vec<Argument> {
    let Ok(CommandMatch { path, rest }) = tree::find(&ROOT, arguments.clone()) else {
        return arguments;
    };
    let known = tree::flags_of(&path);
    let action = path.last().expect("a path starts with the root").action;

    let with_key = if action == CtlAction::Clients { key_as_argument(&known, &rest) } else { None };
    let rewritten = match flags::named(&known, PREFIX) {
        _ if with_key.is_some() => with_key,
        Some(flag) if flag.kind == FlagKind::Bool => as_switch(&known, rest, action),
        Some(_) => as_value(&known, rest, action),
        None => None,
    };
    let Some(rest) = rewritten else { return arguments };
    let names = path.iter().skip(1).map(|command| command.name.as_bytes().to_vec());
    names.chain(rest).collect()
}

/// Turns the last `--key KEY` into an argument, unless it belongs to a `--cert`.
fn key_as_argument(known: &[&'static Flag], words: &[Argument]) -> Option<Vec<Argument>> {
    let (options, _) = positions(known, words);
    let named = |name: &[u8]| -> Vec<usize> {
        let has_name = |at: &usize| words[*at].split(|byte| *byte == b'=').next() == Some(name);
        options.iter().copied().filter(has_name).collect()
    };
    let has_variable = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let lacks_key = has_variable("ETCDCTL_CERT") && !has_variable("ETCDCTL_KEY");
    let certificates = named(b"--cert").len() + usize::from(lacks_key);
    let at = *named(b"--key").get(certificates..)?.last()?;

    let mut words = words.to_vec();
    let key = match words.remove(at).strip_prefix(b"--key=") {
        Some(key) => key.to_vec(),
        None if at < words.len() => words.remove(at),
        None => return None,
    };
    words.extend([b"--".to_vec(), key]);
    Some(words)
}

/// Turns `--prefix=P` into `--prefix` and a last argument, if the key argument is missing.
fn as_switch(
    known: &[&'static Flag],
    mut words: Vec<Argument>,
    action: CtlAction,
) -> Option<Vec<Argument>> {
    let other_arguments = match action {
        CtlAction::RoleGrantPermission => 2,
        CtlAction::RoleRevokePermission => 1,
        _ => 0,
    };
    let (options, arguments) = positions(known, &words);
    let position = options.into_iter().find(|at| words[*at].starts_with(b"--prefix="))?;
    let value = words[position].split_off(PREFIX.len()).split_off(1);

    let is_prefix = !value.is_empty()
        && !value.starts_with(b"-")
        && parse_bool(&String::from_utf8_lossy(&value)).is_err();
    if !is_prefix || arguments.len() != other_arguments {
        return None;
    }
    words.insert(arguments.last().map_or(0, |last| last + 1), value);
    Some(words)
}

/// Turns an argument and a bare `--prefix` into `--prefix=P`.
fn as_value(
    known: &[&'static Flag],
    mut words: Vec<Argument>,
    action: CtlAction,
) -> Option<Vec<Argument>> {
    let (options, arguments) = positions(known, &words);
    let flag = options.into_iter().find(|at| is_bare_prefix(known, &words[*at..]))?;

    // The other commands have an argument of their own, or select no keys.
    let takes_argument =
        matches!(action, CtlAction::Export | CtlAction::Restore | CtlAction::Clients);
    match arguments[..] {
        [argument] if takes_argument && !words[argument].is_empty() => {
            words[argument] = [PREFIX, b"=", &words[argument]].concat();
            words.remove(flag);
        }
        // At the end, the flag is reported as incomplete, instead of taking another as its value.
        _ => words.truncate(flag + 1),
    }
    Some(words)
}

/// Returns the positions of the flags and of the arguments before `--`.
fn positions(known: &[&'static Flag], words: &[Argument]) -> (Vec<usize>, Vec<usize>) {
    let mut options = Vec::new();
    let mut arguments = Vec::new();
    let mut at = 0;
    while let Some(word) = words.get(at).filter(|word| *word != b"--") {
        let is_flag = word.len() > 1 && word.starts_with(b"-");
        if is_flag {
            options.push(at);
        } else {
            arguments.push(at);
        }

        let has_value = flags::takes_next(known, word) && !is_bare_prefix(known, &words[at..]);
        at += 1 + usize::from(has_value);
    }
    (options, arguments)
}

/// Returns whether `words` start with a `--prefix` that only another flag follows, or nothing.
fn is_bare_prefix(known: &[&'static Flag], words: &[Argument]) -> bool {
    let is_flag = |word: &Argument| {
        let name = match word[..] {
            [b'-', letter, ..] if letter != b'-' => &word[..2],
            _ => word.split(|byte| *byte == b'=').next().unwrap_or_default(),
        };
        name.starts_with(b"-") && flags::named(known, name).is_some()
    };
    words[0] == PREFIX && words.get(1).is_none_or(is_flag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::CtlInvocation;

    /// Returns the prefix that a command line selects.
    fn prefix_of(line: &str) -> Option<String> {
        let words = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let invocation = CtlInvocation::read(&ROOT, canonical(words)).ok()??;
        match invocation.flags.bool("prefix") {
            true => String::from_utf8(invocation.arguments.last()?.clone()).ok(),
            false => invocation.flags.typed("prefix"),
        }
    }

    #[test]
    fn every_command_takes_every_spelling_of_a_prefix() {
        let has_prefix = |flags: &[Flag]| flags.iter().any(|flag| flag.name == "prefix");
        let commands = ROOT.subcommands.iter().filter(|command| has_prefix(command.flags));
        let mut names: Vec<&str> = commands.map(|command| command.name).collect();
        names.extend(["role grant-permission r read", "role revoke-permission r"]);
        assert!(names.len() > 10, "{names:?}");

        for name in names {
            let mut spellings = vec!["--prefix /a/", "--prefix=/a/", "-w json --prefix=/a/ --hex"];
            if !["import", "make-mirror"].contains(&name) {
                spellings.extend(["/a/ --prefix", "--prefix --hex /a/", "/a/ --prefix -wjson"]);
            }
            for spelling in spellings {
                let line = format!("{name} {spelling}");
                assert_eq!(prefix_of(&line).as_deref(), Some("/a/"), "{line}");
            }
        }
    }

    #[test]
    fn key_of_clients_is_not_confused_with_that_of_a_certificate() {
        for (line, key, tls_key) in [
            ("clients --key /a -w json", Some("/a"), ""),
            ("--key=-a clients", Some("-a"), ""),
            ("clients --cert c --key k", None, "k"),
            ("--cert=c --key=k clients --key /a", Some("/a"), "k"),
            ("clients /a --key k --cert c", Some("/a"), "k"),
        ] {
            let words = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let invocation = CtlInvocation::read(&ROOT, canonical(words)).unwrap().unwrap();
            assert_eq!(invocation.arguments, Vec::from_iter(key.map(str::as_bytes)), "{line}");
            assert_eq!(invocation.flags.text("key"), tls_key, "{line}");
        }
    }

    #[test]
    fn incomplete_prefix_selects_nothing() {
        for line in [
            "del --prefix=",
            "del --prefix=no k",
            "export --prefix --rev=5",
            "restore  --prefix",
            "restore --prefix -y",
            "export backup.jsonl",
            "import --prefix --dry-run file",
        ] {
            assert_eq!(prefix_of(line), None, "{line}");
        }
    }
}
