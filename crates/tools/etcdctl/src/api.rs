//! Which of etcd's two APIs a command line is about, if no variable says it.
//!
//! A command that only the v2 API has is found without `ETCDCTL_API` as well; a command that both
//! have needs it. `ls` is meant for v2 if it has flags, or comes with variables, that only v2
//! knows.

use crate::v2::{LISTED, shared_flags};
use quoin_cli::flags::{Argument, Flag, Kind};

use crate::{command, globals};

/// Variables that say to the tool of v2 alone where the servers are, and who asks.
const OWN_VARIABLES: [&str; 6] = [
    "ETCDCTL_PEERS",
    "ETCDCTL_ENDPOINT",
    "ETCDCTL_CA_FILE",
    "ETCDCTL_CERT_FILE",
    "ETCDCTL_KEY_FILE",
    "ETCDCTL_USERNAME",
];

/// Whether the arguments call a command, or ask for the help of one, that only the v2 API has.
pub(crate) fn is_v2(arguments: &[Argument]) -> bool {
    let mut words = words(arguments);
    let is_own = |word: &Argument| LISTED.iter().any(|(name, _)| name.as_bytes() == word);
    match words.next() {
        Some(word) if word == b"help" => words.next().is_some_and(is_own),
        Some(word) if word == b"ls" => {
            let is_set = |name: &&str| std::env::var_os(name).is_some_and(|text| !text.is_empty());
            OWN_VARIABLES.iter().any(is_set) || !command::is_readable(arguments)
        }
        Some(word) => is_own(word),
        None => false,
    }
}

/// The arguments that are neither flags of every command, of either API, nor values of them.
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
    known.any(|flag: &Flag| flag.has_name(name) && flag.kind != Kind::Bool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn meant(line: &str, expected: bool) {
        let words: Vec<Argument> =
            line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        assert_eq!(is_v2(&words), expected, "{line}");
    }

    #[test]
    fn the_command_chooses_the_api() {
        meant("set k v", true);
        meant("--endpoints http://h:1 -o json ls", true);
        meant("ls --sort /a", true);
        meant("ls -r /a", false);
        meant("help ls", false);
        meant("--debug cluster-health", true);
        meant("-u bob:x --no-sync mk k v", true);
        meant("help exec-watch", true);
        meant("get set", false);
        meant("member list", false);
        meant("put set set", false);
        meant("--endpoints set", false);
        meant("-- set", false);
        meant("help get", false);
        meant("", false);
    }
}
