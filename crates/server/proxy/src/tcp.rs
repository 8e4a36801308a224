//! `etcd gateway start`: a TCP proxy that gives clients one address for all servers of a cluster.
//!
//! In reading order: `command` (flags and help), `start` (startup), `forward` (connections),
//! `servers` (load balancing and health), `address`.
//!
//! Invariants:
//! - Bytes are forwarded unmodified, so TLS is end to end between client and server.
//! - The number of connections is bounded. Those over the limit wait in the listen backlog.
//!
//! The JSON gateway is unrelated; see `quoin_json_gateway`.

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

/// Runs `etcd gateway`; the first argument must be `gateway`. The gateway runs until a signal
/// terminates the process, and calls `on_ready` once it is listening.
///
/// Must be called before any thread is spawned; log timestamps depend on that.
pub fn run(arguments: Vec<Argument>, on_ready: fn()) -> ExitCode {
    program::run_server(&ROOT, arguments, |flags| {
        let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        log::info!("Running: ", "args" => words.collect::<Vec<String>>());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Exit::line(format!("{error}\n")))?;
        runtime.block_on(start::start(flags, on_ready))
    })
}
