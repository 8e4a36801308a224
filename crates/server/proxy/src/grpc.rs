//! `etcd grpc-proxy start`: a gRPC proxy that coalesces the RPCs of many clients to a cluster.
//!
//! In reading order: `command`, `settings`, `start` (startup), `serve` (connections), `pages`
//! (metrics and health), `calls` (RPC dispatch), `unary` and `cache` (reads and writes), `watch`,
//! `broadcasts` and `outbox` (watches), `renewals` (lease keep-alives), `members` (the advertised
//! member list), `upstream` (the cluster client), `proxy` (shared state).
//!
//! Invariants:
//! - The proxy forwards each RPC with the client's token, and the cluster authorizes it.
//! - Connections, RPCs, buffered message bytes and unread responses are all bounded.

mod broadcasts;
mod budget;
mod cache;
mod calls;
mod command;
mod members;
mod messages;
mod outbox;
mod pages;
mod proxy;
mod renewals;
mod serve;
mod settings;
mod start;
mod unary;
mod upstream;
mod watch;

use std::process::ExitCode;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::program;
use quoin_log::{Level, LogSettings, Logger};

pub use command::ROOT;

/// Runs `etcd grpc-proxy`; the first argument must be `grpc-proxy`. The proxy runs until a signal
/// terminates the process, and calls `on_ready` once it is listening.
///
/// Must be called before any thread is spawned; log timestamps depend on that.
pub fn run(arguments: Vec<Argument>, on_ready: fn()) -> ExitCode {
    program::run_server(&ROOT, arguments, |flags| {
        let level = if flags.bool("debug") { Level::Debug } else { Level::Info };
        let logger = Logger::open(&LogSettings { level, ..LogSettings::default() });
        quoin_log::install(logger.map_err(Exit::failure)?);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Exit::line(format!("{error}\n")))?;
        runtime.block_on(start::start(flags, on_ready))
    })
}
