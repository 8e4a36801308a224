//! Chooses between the v2 and v3 APIs.
//!
//! Without `ETCDCTL_API`, a v2-only command selects v2, and a command that exists in both APIs
//! selects v3. `ls` selects v2 if it is used with v2-only flags or environment variables.

use crate::v2::{V2_ONLY_COMMANDS, shared_flags};
use quoin_cli::flags::{Argument, Flag, FlagKind};

use crate::{command, globals};

/// Connection and credential environment variables that only the v2 tool reads.
const V2_ENV_VARS: [&str; 6] = [
    "ETCDCTL_PEERS",
    "ETCDCTL_ENDPOINT",
    "ETCDCTL_CA_FILE",
    "ETCDCTL_CERT_FILE",
    "ETCDCTL_KEY_FILE",
    "ETCDCTL_USERNAME",
];

/// Returns whether the command uses the v2 API, given the value of `ETCDCTL_API`.
///
/// The variable takes precedence over the command name: scripts written for etcd 3.3 set it for a
/// whole session, and both APIs have a `get`. As in etcd 3.7, an unknown version selects v3.
pub(crate) fn selects_v2(version: &str, arguments: &[Argument]) -> bool {
    match version {
        "" => is_v2(arguments),
        "2" => true,
        "3" => false,
        unknown => {
            let reason = "unsupported API version; using 3".to_owned();
            globals::warn_of_invalid_variable(globals::API, unknown, reason);
            false
        }
    }
}

/// Returns whether `arguments` invoke a v2-only command or request its help.
fn is_v2(arguments: &[Argument]) -> bool {
    let mut words = words(arguments);
    let is_v2_only =
        |word: &Argument| V2_ONLY_COMMANDS.iter().any(|(name, _)| name.as_bytes() == word);
    match words.next() {
        Some(word) if word == b"help" => words.next().is_some_and(is_v2_only),
        Some(word) if word == b"ls" => {
            let is_set = |name: &&str| std::env::var_os(name).is_some_and(|text| !text.is_empty());
            V2_ENV_VARS.iter().any(is_set) || !command::parses_as_v3(arguments)
        }
        Some(word) => is_v2_only(word),
        None => false,
    }
}

/// Returns the positional arguments before `--`, skipping the global flags of both APIs and their
/// values.
fn words(arguments: &[Argument]) -> impl Iterator<Item = &Argument> {
    let mut arguments = arguments.iter().take_while(|argument| *argument != b"--");
    std::iter::from_fn(move || {
        loop {
            let argument = arguments.next()?;
            let Some(text) = argument.strip_prefix(b"-") else {
                return Some(argument);
            };
            if takes_next(text.strip_prefix(b"-").unwrap_or(text)) {
                arguments.next()?;
            }
        }
    })
}

fn takes_next(name: &[u8]) -> bool {
    let name = std::str::from_utf8(name).unwrap_or_default();
    let mut known = shared_flags().iter().chain(globals::FLAGS);
    known.any(|flag: &Flag| flag.has_name(name) && flag.kind != FlagKind::Bool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_v2(line: &str, expected: bool) {
        let words: Vec<Argument> =
            line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        assert_eq!(is_v2(&words), expected, "{line}");
    }

    #[test]
    fn variable_overrides_the_command() {
        let (set, get) = ([b"set".to_vec()], [b"get".to_vec()]);
        assert!(selects_v2("", &set) && selects_v2("2", &get));
        assert!(!selects_v2("3", &set) && !selects_v2("v3", &set));
    }

    #[test]
    fn command_selects_the_api() {
        assert_v2("set k v", true);
        assert_v2("--endpoints http://h:1 -o json ls", true);
        assert_v2("ls --sort /a", true);
        assert_v2("ls -r /a", false);
        assert_v2("help ls", false);
        assert_v2("--debug cluster-health", true);
        assert_v2("-u bob:x --no-sync mk k v", true);
        assert_v2("help exec-watch", true);
        assert_v2("get set", false);
        assert_v2("member list", false);
        assert_v2("put set set", false);
        assert_v2("--endpoints set", false);
        assert_v2("-- set", false);
        assert_v2("help get", false);
        assert_v2("", false);
    }
}
