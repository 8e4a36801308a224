//! `etcd grpc-proxy start`: calls of many clients, brought together for a cluster.
//!
//! In reading order: `command`, `settings`, `start` (from the flags to listeners), `serve`
//! (connections), `pages` (metrics and health), `calls` (which method), `keys` and `cache` (reads
//! and writes), `watch`, `broadcasts` and `outbox` (watches), `renewals` (leases), `members` (what
//! clients are told of proxies), `namespace`, `upstream` (the client of the cluster), `proxy` (what
//! connections share).
//!
//! Invariants:
//! - The cluster sees each call with the token of its client, and decides what it may do.
//! - What waits is bounded: connections, calls, bytes of messages, responses that nobody takes.
//!
//! Not here: the TCP gateway (`quoin-proxy`), the JSON gateway, members.

mod broadcasts;
mod cache;
mod calls;
mod command;
mod held;
mod keys;
mod members;
mod messages;
mod namespace;
mod outbox;
mod pages;
mod proxy;
mod renewals;
mod serve;
mod settings;
mod start;
mod upstream;
mod watch;

use std::process::ExitCode;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::program;
use quoin_log::{Level, LogSettings, Logger};

pub use command::ROOT;

/// Does what the arguments of `etcd` ask for, of which the first is `grpc-proxy`. A proxy runs
/// until a signal ends the process. `on_ready` is called once it listens.
///
/// Call it before the first thread, as the time in log lines needs it.
pub fn run(arguments: Vec<Argument>, on_ready: impl FnOnce()) -> ExitCode {
    program::run_server(&ROOT, arguments, |flags| {
        let level = if flags.bool("debug") { Level::Debug } else { Level::Info };
        let logger = Logger::open(&LogSettings { level, ..LogSettings::default() });
        quoin_log::install(logger.map_err(Exit::failure)?);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Exit::line(format!("{error}\n")))?;
        runtime.block_on(start::start(flags, on_ready))
    })
}
