//! A command line as a whole: which command is called and how, or the help that is asked for
//! instead.
//!
//! Not here: what a command does.

use std::process::ExitCode;

use crate::exit::Exit;
use crate::flags::{self, Argument, Parsed, Values};
use crate::tree::{self, Command, Found};
use crate::{output, usage};

/// A command as it was called.
#[derive(Debug)]
pub struct Invocation<A: 'static> {
    /// The command, after the commands it belongs to.
    pub path: Vec<&'static Command<A>>,
    /// Its flags.
    pub flags: Values,
    /// Its other arguments.
    pub arguments: Vec<Argument>,
    /// How many arguments stand before `--`; none if it is not there.
    pub dash: Option<usize>,
}

impl<A: Copy> Invocation<A> {
    /// Finds what the arguments of the program `root` call. If they ask for help, it is shown, and
    /// nothing is left to be done.
    ///
    /// # Errors
    /// If there is no such command, or if a flag is wrong.
    pub fn read(root: &'static Command<A>, arguments: Vec<Argument>) -> Result<Option<Self>, Exit> {
        let Found { path, rest } =
            tree::find(root, arguments).map_err(|message| Exit::unknown(root.name, &message))?;
        let Parsed { flags, arguments, dash } = flags::parse(tree::flags_of(&path), rest)
            .map_err(|error| Exit::usage(&error, &usage::usage(&path)))?;
        if flags.bool("help") {
            output::print(&usage::help(&path))?;
            return Ok(None);
        }
        Ok(Some(Self { path, flags, arguments, dash }))
    }

    /// Returns what the command does.
    pub fn action(&self) -> A {
        self.path.last().expect("a path begins with the program").action
    }
}

/// What a command does of a program that serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerAction {
    /// A group of commands shows which there are.
    ShowHelp,
    /// Starts the server.
    Start,
}

/// Does what the arguments ask for: shows help, or calls `start` with the flags. That returns when
/// the server has ended.
pub fn run_server(
    root: &'static Command<ServerAction>,
    arguments: Vec<Argument>,
    start: impl FnOnce(&Values) -> Result<(), Exit>,
) -> ExitCode {
    let done = Invocation::read(root, arguments).and_then(|called| match called {
        None => Ok(()),
        Some(called) => match called.action() {
            ServerAction::ShowHelp => output::print(&usage::help(&called.path)),
            ServerAction::Start => start(&called.flags),
        },
    });
    done.map_or_else(|exit| exit.report(), |()| ExitCode::SUCCESS)
}

/// Shows the help of the command that the arguments name.
///
/// # Errors
/// If standard output cannot be written. That there is no such command is none to etcd's tools: the
/// exit code says success.
pub fn help<A>(root: &'static Command<A>, arguments: &[Argument]) -> Result<(), Exit> {
    if let Ok(found) = tree::find(root, arguments.to_vec()) {
        return output::print(&usage::help(&found.path));
    }
    let quoted = |word: &Argument| format!("`{}`", String::from_utf8_lossy(word));
    let topic = arguments.iter().map(quoted).collect::<Vec<_>>().join(" ");
    output::complain(&format!("Unknown help topic [{topic}]\n{}", usage::usage(&[root])));
    Ok(())
}
