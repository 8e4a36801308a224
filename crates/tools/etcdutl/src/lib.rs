//! The program `etcdutl`: works on the files of a member that is not running, and on snapshots.
//!
//! The outputs, the errors and the exit codes are those of etcdutl 3.7.1 where it has the command;
//! only the help is in words of our own, and a damaged file is named and refused, never mended.
//!
//! Not here: how a command line is read (the crate `quoin-cli`), what a database file holds
//! (`quoin-store`), and servers.

mod action;
mod cluster;
mod command;
mod created;
mod database;
mod files;
mod new_member;
mod printer;
mod version;

use std::io::Write;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::sync::Arc;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::{process, program, progress};
use quoin_log::{Clock, Format, Level, Logger};
use quoin_vfs::OsFs;

use action::Invocation;

/// Runs the program with the arguments and the environment of this process.
pub fn main() -> ExitCode {
    process::exit_on_signals();
    process::raise_file_limit();
    let outputs: Vec<Box<dyn Write + Send>> = vec![Box::new(progress::Stderr)];
    quoin_log::install(Logger::new(Level::Info, Format::ShortConsole, Clock::system(), outputs));
    let arguments = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => exit.with_hint(None).report(),
    }
}

fn run(arguments: Vec<Argument>) -> Result<(), Exit> {
    let Some(called) = program::Invocation::read(&command::ROOT, arguments)? else {
        return Ok(());
    };
    let program::Invocation { path, flags, arguments, dash: _ } = called;
    command::run(&Invocation { path, flags, arguments, fs: Arc::new(OsFs) })
}
