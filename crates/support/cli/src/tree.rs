//! The command tree, and subcommand lookup in a command line.
//!
//! A unique prefix of a command name selects the command. Flags may precede a subcommand; the flags
//! of the commands matched so far decide whether the next argument is a flag value.
//!
//! See `usage` for help output.

use quoin_gocompat::quote;

use crate::flags::{Argument, Flag, takes_next};

/// The definition of a command. `A` is the program's action type.
#[derive(Debug)]
pub struct Command<A: 'static> {
    /// The name that invokes the command.
    pub name: &'static str,
    /// The argument synopsis that follows the name in the usage line.
    pub arguments: &'static str,
    /// The one-line description.
    pub short: &'static str,
    /// The full description. If empty, help shows `short` instead.
    pub long: &'static str,
    /// The heading under which the parent's help lists this command. Empty for the default heading.
    pub group: &'static str,
    /// Flags that apply only to this command.
    pub flags: &'static [Flag],
    /// Flags that subcommands inherit.
    pub shared_flags: &'static [Flag],
    /// The subcommands.
    pub subcommands: &'static [Self],
    /// The action to run when the command is invoked.
    pub action: A,
    /// Excludes the command from prefix matching and "Did you mean" suggestions. Set for quoin's
    /// own commands, so that abbreviations and error messages stay the same as in etcd.
    pub exact_match_only: bool,
    /// The headings under which help lists the subcommands, in order.
    pub headings: &'static [&'static str],
    /// Text appended to the help of every command. Read only from the root command; may be empty.
    pub footer: &'static str,
    /// Additional commands that help lists but another parser handles.
    pub external: Option<&'static ExternalCommands>,
}

/// Commands that appear in help but are excluded from lookup and suggestions.
#[derive(Debug)]
pub struct ExternalCommands {
    /// The heading under which help lists the commands.
    pub heading: &'static str,
    /// The name and one-line description of each command.
    pub commands: &'static [(&'static str, &'static str)],
}

impl<A> Command<A> {
    /// Creates a command with all other fields empty, as a base for struct update syntax.
    pub const fn new(name: &'static str, action: A) -> Self {
        Self {
            name,
            arguments: "",
            short: "",
            long: "",
            group: "",
            flags: &[],
            shared_flags: &[],
            subcommands: &[],
            action,
            exact_match_only: false,
            headings: &[],
            footer: "",
            external: None,
        }
    }

    /// Returns the subcommands that help, man pages and completion list. A name that starts with
    /// `__` is for programs only.
    pub fn visible_subcommands(&self) -> impl DoubleEndedIterator<Item = &'static Self> + use<A> {
        self.subcommands.iter().filter(|sub| !sub.name.starts_with("__"))
    }
}

/// The result of subcommand lookup.
#[derive(Debug)]
pub struct CommandMatch<A: 'static> {
    /// The command path, from the root to the matched command.
    pub path: Vec<&'static Command<A>>,
    /// The arguments that remain after removing the command names.
    pub rest: Vec<Argument>,
}

/// The `--help` flag, which every command accepts.
pub static HELP: Flag = Flag::bool("help", "show this help").letter('h');

/// Returns all flags that the last command of `path` accepts, including inherited flags.
pub fn flags_of<A>(path: &[&'static Command<A>]) -> Vec<&'static Flag> {
    let shared = path.iter().flat_map(|command| command.shared_flags);
    let own = path.last().into_iter().flat_map(|command| command.flags);
    shared.chain(own).chain([&HELP]).collect()
}

/// Finds the command that `arguments` names, starting at `root`. The error is a user-facing
/// message.
pub fn find<A>(
    root: &'static Command<A>,
    mut arguments: Vec<Argument>,
) -> Result<CommandMatch<A>, String> {
    let mut path = vec![root];
    let mut command = root;
    loop {
        let word = first_word(&flags_of(&path), &arguments);
        let Some(index) = word else {
            return Ok(CommandMatch { path, rest: arguments });
        };

        if let Some(subcommand) = subcommand(command, &arguments[index]) {
            arguments.remove(index);
            path.push(subcommand);
            command = subcommand;
            continue;
        }

        // As in cobra, an unknown command is an error only at the root. A command group prints its
        // help instead.
        if path.len() == 1 {
            return Err(unknown(root, &arguments[index]));
        }
        return Ok(CommandMatch { path, rest: arguments });
    }
}

/// Returns the index of the first positional argument before `--`.
fn first_word(flags: &[&'static Flag], arguments: &[Argument]) -> Option<usize> {
    let mut index = 0;
    while let Some(argument) = arguments.get(index) {
        if argument == b"--" {
            return None;
        }
        if takes_next(flags, argument) {
            index += 2;
        } else if argument.starts_with(b"-") || argument.is_empty() {
            index += 1;
        } else {
            return Some(index);
        }
    }
    None
}

/// Returns the subcommand named `word`, or the only subcommand whose name starts with `word`.
fn subcommand<A>(command: &'static Command<A>, word: &[u8]) -> Option<&'static Command<A>> {
    let exact = |sub: &&Command<A>| sub.name.as_bytes() == word;
    if let Some(found) = command.subcommands.iter().find(exact) {
        return Some(found);
    }
    let has_prefix =
        |sub: &&Command<A>| !sub.exact_match_only && sub.name.as_bytes().starts_with(word);
    let mut found = command.subcommands.iter().filter(has_prefix);
    match (found.next(), found.next()) {
        (Some(only), None) => Some(only),
        _ => None,
    }
}

fn unknown<A>(root: &'static Command<A>, word: &[u8]) -> String {
    let message = format!("unknown command {} for {:?}", quote(word), root.name);
    // Suggest similar names as cobra does. Unlike command lookup, the comparison ignores case.
    let similar =
        |command: &&Command<A>| !command.exact_match_only && is_similar(command.name, word);
    let similar: Vec<String> =
        root.subcommands.iter().filter(similar).map(|sub| format!("\t{}\n", sub.name)).collect();
    if similar.is_empty() {
        return message;
    }
    format!("{message}\n\nDid you mean this?\n{}", similar.concat())
}

/// Returns whether `name` starts with `word` or is within edit distance 2 of it, ignoring case.
fn is_similar(name: &str, word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word).to_lowercase();
    name.starts_with(&word) || distance(name, &word) <= 2
}

/// Returns the name that `word` most likely misspells, ignoring case.
pub fn closest<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let distances = names.map(|name| (distance(&name.to_lowercase(), &word), name));
    let near = distances.filter(|(edits, name)| *edits <= (name.len() / 3).max(2));
    near.min_by_key(|(edits, _)| *edits).map(|(_, name)| name)
}

/// Returns the Levenshtein distance between two strings. Its cost is quadratic, so a string that
/// is too long to be typed counts as unlike any other.
fn distance(from: &str, to: &str) -> usize {
    const NAME_BYTES_MAX: usize = 64;
    if from.len().max(to.len()) > NAME_BYTES_MAX {
        return usize::MAX;
    }

    strsim::levenshtein(from, to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levenshtein_distance_is_correct() {
        assert_eq!(distance("get", "e"), 2);
        assert_eq!(distance("put", "e"), 3);
        assert_eq!(distance("get", "gett"), 1);
        assert_eq!(distance("", "ab"), 2);
        assert_eq!(distance("txn", "tnx"), 2);
    }
}
