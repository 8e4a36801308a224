//! The `etcdctl` program, which runs one command against a running cluster.
//!
//! Scripts parse its output and check its exit codes, so stdout, error messages and exit codes
//! match etcdctl 3.7.1. Only the help texts differ.
//!
//! With `ETCDCTL_API=2`, and for v2-only commands, it delegates to the `v2` module.
//!
//! `globals` builds a client from the global flags and the `context`, `command` sends the requests,
//! and `printer` formats the responses. See `quoin-cli` for command-line parsing, and
//! `quoin-client` for connections and retries.
//!
//! Where to look:
//! - `context::select` and `target`: the cluster of a command. `key_spaces`: warnings about the
//!   other API's keys.
//! - `command::survey` collects what `status` and `diagnose` evaluate, and `command::diagnose` adds
//!   samples.
//! - `command::member::replace::plan`, `command::undo::rollback` and `command::restore::spool`: the
//!   procedures with several steps.
//! - `command::complete`: the completion of keys and names.

mod action;
mod api;
mod command;
mod context;
mod errors;
mod globals;
mod hint;
mod input_line;
mod key_spaces;
mod log;
mod printer;
mod runtime;
mod spelling;
mod target;
mod txn;
mod v2;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;

use action::CtlInvocation;

/// Runs the program with the arguments and the environment of this process.
pub fn main() -> ExitCode {
    quoin_cli::process::exit_on_signals();
    quoin_cli::process::forbid_core_files();
    quoin_client::name_program("etcdctl");
    let arguments = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => {
            v2::cause::explain(&exit);
            exit.report()
        }
    }
}

fn run(arguments: Vec<Argument>) -> Result<(), Exit> {
    let version = std::env::var_os(globals::API).unwrap_or_default();
    if api::selects_v2(&version.to_string_lossy(), &arguments) {
        return v2::run(arguments);
    }

    match CtlInvocation::read(&command::ROOT, spelling::canonical(arguments))? {
        Some(invocation) => {
            let is_dry_run =
                invocation.flags.defines("dry-run") && invocation.flags.bool("dry-run");
            let may_write = invocation.action().may_write() && !is_dry_run;
            command::run(&invocation).map_err(|exit| hint::add(exit, may_write))
        }
        None => Ok(()),
    }
}
