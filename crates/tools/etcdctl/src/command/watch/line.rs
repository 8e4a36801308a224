//! Parses the arguments of `watch` into keys and a command to run.
//!
//! The key comes from either the arguments or the environment. Giving both is an error, because one
//! would be ignored. Everything after `--` is the command.

use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use quoin_api::etcdserverpb::WatchCreateRequest;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, FlagValues};
use quoin_gocompat::quote;

use crate::command::key::ZERO;
use quoin_client::prefix_end;

const MISSING: &str = "bad number of arguments";
const CONFLICT: &str = "bad number of arguments (found conflicting environment key)";
const NO_PROGRAM: &str = "bad number of arguments (found separator --, but no commands)";

/// The values of `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`. Empty if unset.
#[derive(Clone, Debug, Default)]
pub(super) struct Variables {
    pub(super) key: Argument,
    pub(super) range_end: Argument,
}

impl Variables {
    pub(super) fn read() -> Result<Self, Exit> {
        let read = |name| std::env::var_os(name).map_or_else(Vec::new, OsStringExt::into_vec);
        let variables =
            Self { key: read("ETCDCTL_WATCH_KEY"), range_end: read("ETCDCTL_WATCH_RANGE_END") };
        if variables.key.is_empty() && !variables.range_end.is_empty() {
            let end = quote(&variables.range_end);
            let message =
                format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}");
            return Err(Exit::bad_arguments(message));
        }
        Ok(variables)
    }
}

/// The parsed arguments of one watch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WatchArgs {
    /// The key, optionally followed by the range end.
    pub(super) keys: Vec<Argument>,
    /// The command to run and its arguments. Empty if there is none.
    pub(super) program: Vec<Argument>,
}

/// Parses the arguments of a watch. `dash` is the number of arguments before `--`.
pub(super) fn read(
    mut arguments: Vec<Argument>,
    dash: Option<usize>,
    variables: &Variables,
) -> Result<WatchArgs, &'static str> {
    let program = match dash {
        Some(dash) => arguments.split_off(dash.min(arguments.len())),
        None => Vec::new(),
    };
    if dash.is_some() && program.is_empty() {
        return Err(NO_PROGRAM);
    }
    if variables.key.is_empty() {
        let missing = arguments.is_empty() && program.is_empty();
        return if missing { Err(MISSING) } else { Ok(WatchArgs { keys: arguments, program }) };
    }
    if !arguments.is_empty() {
        return Err(CONFLICT);
    }
    let mut keys = vec![variables.key.clone()];
    keys.extend(Some(&variables.range_end).filter(|end| !end.is_empty()).cloned());
    Ok(WatchArgs { keys, program })
}

/// Builds a watch request from keys and flags.
pub(super) fn request(keys: &[Argument], flags: &FlagValues) -> Result<WatchCreateRequest, String> {
    let key = keys.first().ok_or(MISSING)?;
    let prefix = flags.bool("prefix");
    let (key, range_end) = match keys {
        [_, _] if prefix => {
            return Err("`range_end` and `--prefix` are mutually exclusive".to_owned());
        }
        [_, end] => (key.clone().into(), end.clone().into()),
        _ if prefix && key.is_empty() => (Bytes::from_static(ZERO), Bytes::from_static(ZERO)),
        _ if prefix => (key.clone().into(), prefix_end(key)),
        // As in etcdctl, with more than two arguments only the first is used.
        _ => (key.clone().into(), Bytes::new()),
    };

    Ok(WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.int("rev"),
        progress_notify: flags.bool("progress-notify"),
        prev_kv: flags.bool("prev-kv"),
        ..WatchCreateRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<Argument> {
        text.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()
    }

    #[track_caller]
    fn check(line: &str, variables: &str, expected: Result<(&str, &str), &str>) {
        let (before, after) =
            line.split_once("--").map_or((line, None), |(before, after)| (before, Some(after)));
        let mut arguments = words(before);
        let dash = after.map(|_| arguments.len());
        arguments.extend(words(after.unwrap_or_default()));
        let mut variables = words(variables).into_iter();
        let variables = Variables {
            key: variables.next().unwrap_or_default(),
            range_end: variables.next().unwrap_or_default(),
        };
        let expected = expected
            .map(|(keys, program)| WatchArgs { keys: words(keys), program: words(program) });
        assert_eq!(read(arguments, dash, &variables), expected);
    }

    #[test]
    fn keys_come_from_arguments_or_the_environment() {
        check("a", "", Ok(("a", "")));
        check("a b", "", Ok(("a b", "")));
        check("", "a", Ok(("a", "")));
        check("", "a b", Ok(("a b", "")));
        check("", "", Err(MISSING));
        check("b", "a", Err(CONFLICT));
    }

    #[test]
    fn command_follows_double_dash() {
        check("a -- echo hi", "", Ok(("a", "echo hi")));
        check("a -- echo echo", "", Ok(("a", "echo echo")));
        check("-- echo hi", "a b", Ok(("a b", "echo hi")));
        check("a --", "", Err(NO_PROGRAM));
        // A missing key is rejected later, by `request`, where interactive mode can continue.
        check("-- echo", "", Ok(("", "echo")));
        check("b -- echo", "a", Err(CONFLICT));
    }
}
