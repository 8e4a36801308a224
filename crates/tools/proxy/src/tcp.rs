//! `etcd gateway start`: one address for clients, whose connections go to the servers of a cluster.
//!
//! In reading order: `command` (flags and help), `start` (from the flags to a listener),
//! `forward` (connections), `servers` (whose turn it is, and which servers fail), `address`.
//!
//! Invariants:
//! - Bytes are forwarded as they are: TLS is between the client and the server.
//! - Connections are bounded. Those beyond the bound wait in the queue of the listener.
//!
//! Not here: what is said on a connection; the JSON gateway (the crate `gateway`).

mod address;
mod command;
mod forward;
mod servers;
mod start;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::program;
use quoin_log as log;

pub use command::ROOT;

pub use start::endpoints;

/// Does what the arguments of `etcd` ask for, of which the first is `gateway`. A gateway runs until
/// a signal ends the process. `on_ready` is called once it listens.
///
/// Call it before the first thread, as the time in log lines needs it.
pub fn run(arguments: Vec<Argument>, on_ready: impl FnOnce()) -> ExitCode {
    program::run_server(&ROOT, arguments, |flags| {
        let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        log::info!("Running: ", "args" => words.collect::<Vec<String>>());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Exit::line(format!("{error}\n")))?;
        runtime.block_on(start::start(flags, on_ready))
    })
}
