//! Resolves a v2 command line to a command with its flags and arguments, or prints help.

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagError, FlagValues, ParsedArgs};
use quoin_cli::tree::HELP;
use quoin_cli::{classic, output};

use super::table::{V2Command, VERSION, Verb, v3_flags};
use super::usage;

/// The exit code of etcd's v2 tool for an unknown command.
const NO_HELP: u8 = 3;
const FAILURE: u8 = 1;

/// A v2 command together with its parsed flags and arguments.
#[derive(Debug)]
pub(super) struct V2Invocation {
    pub(super) verb: Verb,
    /// The global flags.
    pub(super) globals: FlagValues,
    /// The command's own flags.
    pub(super) flags: FlagValues,
    pub(super) arguments: Vec<Argument>,
    /// The number of positional arguments before `--`, or `None` if there is no `--`.
    pub(super) dash: Option<usize>,
}

impl V2Invocation {
    /// Returns the arguments as strings (lossy UTF-8), for names and URLs.
    pub(super) fn texts(&self) -> Vec<String> {
        self.arguments.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect()
    }
}

/// Resolves `arguments` to a command. Returns `None` if it printed the help or the version instead.
pub(super) fn read(
    root: &'static V2Command,
    arguments: Vec<Argument>,
) -> Result<Option<V2Invocation>, Exit> {
    let mut path = vec![root];
    let parsed = classic::parse(usage::flags(&path), arguments)
        .map_err(|error| usage_error(&error, ".", &usage::program(&path)))?;
    let globals = parsed.flags;
    if globals.bool(HELP.name) {
        return show(&usage::program(&path));
    }
    if globals.bool(VERSION.name) {
        return show(&format!("etcdctl version: {}\nAPI version: 2\n", usage::ETCD_VERSION));
    }

    let mut rest = parsed.arguments;
    loop {
        let command = *path.last().expect("a command path starts with the root command");
        let Some(found) = rest.first().and_then(|word| subcommand(command, word)) else {
            return help(&path, rest.first());
        };
        rest.remove(0);
        path.push(found);
        if found.subcommands.is_empty() {
            return leaf(&path, rest, globals);
        }

        let parsed = classic::parse(usage::flags(&path), rest)
            .map_err(|error| usage_error(&error, ".", &usage::group(&path)))?;
        if parsed.flags.bool(HELP.name) {
            return show(&usage::group(&path));
        }
        rest = parsed.arguments;
    }
}

/// Parses the flags and arguments of a command that has no subcommands.
fn leaf(
    path: &[&'static V2Command],
    arguments: Vec<Argument>,
    mut globals: FlagValues,
) -> Result<Option<V2Invocation>, Exit> {
    let (command, above) = path.split_last().expect("a command path starts with the root command");
    let mut flags: Vec<&'static Flag> = command.flags.iter().chain([&HELP]).collect();
    // Unless `ETCDCTL_API` is set, the v3 global flags may also follow the command name, as they do
    // for v3 commands.
    let is_mixed = std::env::var_os("ETCDCTL_API").is_none_or(|version| version.is_empty());
    let late: Vec<&Flag> = v3_flags().filter(|_| is_mixed).collect();
    flags.extend(&late);

    let ParsedArgs { flags, arguments, dash } = classic::parse_gathered(flags, arguments)
        .map_err(|error| usage_error(&error, ":", &usage::command(path)))?;
    if flags.bool(HELP.name) {
        return show(&usage::command(path));
    }

    for flag in late.into_iter().filter(|flag| flags.is_set(flag.name)) {
        globals.set(flag, &flags.value(flag.name).to_string()).map_err(Exit::bad_arguments)?;
    }
    read_env_vars(&mut globals)?;

    match (command.action, arguments.first()) {
        (Verb::Help, None) => show(&usage::program(above)),
        (Verb::Help, word) => help(above, word),
        (verb, _) => Ok(Some(V2Invocation { verb, globals, flags, arguments, dash })),
    }
}

/// Fills unset v3 flags from their `ETCDCTL_` environment variables.
fn read_env_vars(globals: &mut FlagValues) -> Result<(), Exit> {
    for flag in v3_flags() {
        let name = format!("ETCDCTL_{}", flag.name.to_ascii_uppercase().replace('-', "_"));
        let value = std::env::var(&name).unwrap_or_default();
        if !value.is_empty() && !globals.is_set(flag.name) {
            let invalid = |reason| Exit::with_code(FAILURE, format!("invalid {name}: {reason}\n"));
            crate::globals::set_from_variable(globals, flag, &value).map_err(invalid)?;
        }
    }
    Ok(())
}

/// Prints the help of the subcommand `word`, or of the last command of `path` if there is no
/// `word`.
fn help(
    path: &[&'static V2Command],
    word: Option<&Argument>,
) -> Result<Option<V2Invocation>, Exit> {
    let command = *path.last().expect("a command path starts with the root command");
    match word {
        None if path.len() == 1 => show(&usage::program(path)),
        None => show(&usage::group(path)),
        Some(word) if word.is_empty() => show(&usage::group(path)),
        Some(word) => match subcommand(command, word) {
            Some(found) => show(&usage::command(&[path, &[found]].concat())),
            None => {
                let word = String::from_utf8_lossy(word);
                Err(Exit::with_code(NO_HELP, format!("No help topic for '{word}'\n")))
            }
        },
    }
}

fn subcommand(command: &'static V2Command, word: &Argument) -> Option<&'static V2Command> {
    let word = if word == b"h" { b"help" } else { word.as_slice() };
    command.subcommands.iter().find(|sub| sub.name.as_bytes() == word)
}

fn show(text: &str) -> Result<Option<V2Invocation>, Exit> {
    output::print(text)?;
    Ok(None)
}

/// Reports a flag error as etcd's v2 tool does: the error and the help on stdout, and the error
/// again on stderr.
fn usage_error(error: &FlagError, mark: &str, help: &str) -> Exit {
    match output::print(&format!("Incorrect Usage{mark} {error}\n\n{help}")) {
        Ok(()) => Exit::with_code(FAILURE, format!("{error}\n")),
        Err(exit) => exit,
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::ROOT;
    use super::*;

    fn parse_line(line: &str) -> Result<Option<V2Invocation>, Exit> {
        read(&ROOT, line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect())
    }

    #[test]
    fn global_flags_precede_the_command() {
        let found = parse_line("-o json --no-sync ls /a -o -r").unwrap().unwrap();
        assert_eq!(found.verb, Verb::Ls);
        assert_eq!(found.globals.text("output"), "json");
        assert!(found.globals.bool("no-sync") && found.flags.bool("recursive"));
        assert_eq!(found.texts(), ["/a", "-o"]);
    }

    #[test]
    fn subcommands_resolve_and_unknown_ones_fail() {
        assert_eq!(parse_line("user add bob:x").unwrap().unwrap().verb, Verb::UserAdd);
        let unknown = |word| Exit::with_code(3, format!("No help topic for '{word}'\n"));
        assert_eq!(parse_line("bogus").unwrap_err(), unknown("bogus"));
        assert_eq!(parse_line("member bogus").unwrap_err(), unknown("bogus"));
        assert_eq!(parse_line("help bogus").unwrap_err(), unknown("bogus"));
        assert!(parse_line("help set").unwrap().is_none());
        assert!(parse_line("member").unwrap().is_none());
        assert!(parse_line("h").unwrap().is_none());
    }
}
