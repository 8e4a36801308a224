//! The program `etcdctl`: one command against a running cluster.
//!
//! Scripts read what it prints and test how it ends, so the outputs, the errors on standard error
//! and the exit codes are those of etcdctl 3.7.1; only the help is in words of our own.
//!
//! With `ETCDCTL_API=2`, and for commands that only the v2 API has, it is the tool of that API (the
//! crate `quoin-ctl-v2`).
//!
//! The way of a command: `globals` turns the flags of every command into a client, `command` does
//! the work, `printer` shows the response.
//!
//! Not here: how a command line is read (the crate `quoin-cli`), how servers are reached and calls
//! repeated (`quoin-client`).

mod action;
mod api;
mod command;
mod errors;
mod globals;
mod hint;
mod log;
mod printer;
mod txn;
mod v2;

use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::ExitCode;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;

use action::Invocation;

/// Runs the program with the arguments and the environment of this process.
pub fn main() -> ExitCode {
    quoin_cli::process::exit_on_signals();
    let arguments = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => {
            v2::cause::explain(&exit);
            let hint = hint::of(exit.text());
            exit.with_hint(hint).report()
        }
    }
}

fn run(arguments: Vec<Argument>) -> Result<(), Exit> {
    let version = std::env::var_os("ETCDCTL_API").unwrap_or_default();
    match version.as_bytes() {
        // The variable decides before the command does: scripts from the time of etcd 3.3 set it
        // for a whole session, and both tools have a `get`.
        b"2" => return v2::run(arguments),
        b"" if api::is_v2(&arguments) => return v2::run(arguments),
        b"" | b"3" => {}
        other => {
            let other = String::from_utf8_lossy(other);
            return Err(Exit::line(format!("unsupported API version {other}\n")));
        }
    }
    match Invocation::read(&command::ROOT, arguments)? {
        Some(invocation) => command::run(&invocation),
        None => Ok(()),
    }
}
