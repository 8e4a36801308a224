//! `etcdutl`: offline tools for snapshots, backups and the data directories of stopped members.
//!
//! For the commands that etcdutl 3.7.1 also has, output, errors and exit codes match it. The
//! exceptions are the help texts, and that a corrupt file is reported by name and rejected, never
//! repaired.
//!
//! See `quoin-cli` for command-line parsing and `quoin-store` for the database contents.
//!
//! Where to look:
//! - `pki` and `command::cluster_init`: generated CAs, certificates and configuration files.
//! - `config_file` reads a member's settings for a restore, and `handover` gives it root's files.
//! - `command::backup_choice` chooses among a backup's histories, and `command::backup_keys` reads
//!   its keys.
//! - `command::recover`: a cluster from one survivor. The trial is in `quoin-trial`.

mod action;
mod cluster;
mod command;
mod config_file;
mod created;
mod database;
mod files;
mod handover;
mod login;
mod new_files;
mod new_member;
mod pki;
mod printer;
mod version;

use std::io::Write;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::{process, program, progress};
use quoin_log::{Level, LineFormat, LogClock, Logger};
use quoin_vfs::Heir;

use action::UtlInvocation;

/// Runs `etcdutl` with this process's arguments and environment.
pub fn main() -> ExitCode {
    process::exit_on_signals();
    process::forbid_core_files();
    process::raise_file_limit();
    let outputs: Vec<Box<dyn Write + Send>> = vec![Box::new(progress::Stderr)];
    quoin_log::install(Logger::new(
        Level::Info,
        LineFormat::ShortConsole,
        LogClock::system(),
        outputs,
    ));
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
    command::run(&UtlInvocation::new(path, flags, arguments))?;

    if let Some(user) = Heir::first() {
        quoin_log::info!("gave the new files to the owner of their directory", "uid" => user);
    }
    Ok(())
}
