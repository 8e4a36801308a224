//! Resolves a command line to a command with its flags and arguments, or prints help.

use std::process::ExitCode;

use crate::exit::Exit;
use crate::flags::{self, Argument, FlagValues, ParsedArgs};
use crate::tree::{self, Command, CommandMatch};
use crate::{output, usage};

/// A command together with its parsed flags and arguments.
#[derive(Debug)]
pub struct Invocation<A: 'static> {
    /// The command path, from the root to the invoked command.
    pub path: Vec<&'static Command<A>>,
    /// The flag values.
    pub flags: FlagValues,
    /// The positional arguments.
    pub arguments: Vec<Argument>,
    /// The number of positional arguments before `--`, or `None` if there is no `--`.
    pub dash: Option<usize>,
}

impl<A: Copy> Invocation<A> {
    /// Resolves `arguments` to a command below `root`. If they contain `--help`, prints the help
    /// and returns `None`.
    ///
    /// # Errors
    /// Fails if the command is unknown or a flag is invalid.
    pub fn read(root: &'static Command<A>, arguments: Vec<Argument>) -> Result<Option<Self>, Exit> {
        let CommandMatch { path, rest } =
            tree::find(root, arguments).map_err(|message| Exit::unknown(root.name, &message))?;
        let ParsedArgs { flags, arguments, dash } = flags::parse(tree::flags_of(&path), rest)
            .map_err(|error| Exit::usage(&error, &usage::usage(&path)))?;
        if flags.bool("help") {
            output::print(&usage::help(&path))?;
            return Ok(None);
        }
        Ok(Some(Self { path, flags, arguments, dash }))
    }

    /// Returns the action of the invoked command.
    pub fn action(&self) -> A {
        self.path.last().expect("a command path starts with the root command").action
    }
}

/// The action of a command in a server program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerAction {
    /// Prints the help of a command group.
    ShowHelp,
    /// Starts the server.
    Start,
}

/// Parses `arguments`, then either prints help or calls `start` with the flag values. `start`
/// should block until the server exits.
pub fn run_server(
    root: &'static Command<ServerAction>,
    arguments: Vec<Argument>,
    start: impl FnOnce(&FlagValues) -> Result<(), Exit>,
) -> ExitCode {
    let done = Invocation::read(root, arguments).and_then(|invocation| match invocation {
        None => Ok(()),
        Some(invocation) => match invocation.action() {
            ServerAction::ShowHelp => output::print(&usage::help(&invocation.path)),
            ServerAction::Start => start(&invocation.flags),
        },
    });
    done.map_or_else(|exit| exit.report(), |()| ExitCode::SUCCESS)
}

/// Implements the `help` command: prints the help of the command that `arguments` names.
///
/// # Errors
/// Fails if writing to stdout fails. As in etcd's tools, an unknown topic prints a message but is
/// not an error.
pub fn help<A>(root: &'static Command<A>, arguments: &[Argument]) -> Result<(), Exit> {
    if let Ok(found) = tree::find(root, arguments.to_vec()) {
        return output::print(&usage::help(&found.path));
    }
    let quoted = |word: &Argument| format!("`{}`", String::from_utf8_lossy(word));
    let topic = arguments.iter().map(quoted).collect::<Vec<_>>().join(" ");
    output::eprint(&format!("Unknown help topic [{topic}]\n{}", usage::usage(&[root])));
    Ok(())
}
