//! Dispatches the `etcd` subcommands, selected by the first argument. They ignore a member's flags
//! and environment variables.
//!
//! See `quoin-proxy` for `gateway` and `grpc-proxy`, `quoin-witness` for `witness`, and `about`
//! for the others.

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use quoin_log::{LogSettings, Logger};

use crate::about;
use crate::notify::ServiceManager;

/// Runs the subcommand named by the first argument, or returns `None` if there is none. Call this
/// before spawning any thread.
pub fn run() -> Option<ExitCode> {
    let arguments: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    // The early logger waits for its output. The gRPC proxy installs its own.
    if matches!(arguments.first()?.as_slice(), b"gateway" | b"witness")
        && let Ok(logger) = Logger::open(&LogSettings::default())
    {
        quoin_log::install(logger);
    }

    let on_ready = || ServiceManager::from_env().ready();
    match arguments.first()?.as_slice() {
        #[cfg(feature = "proxies")]
        b"gateway" => Some(quoin_proxy::tcp::run(arguments, on_ready)),
        #[cfg(feature = "proxies")]
        b"grpc-proxy" => Some(quoin_proxy::grpc::run(arguments, on_ready)),
        b"witness" => Some(quoin_witness::run(arguments, on_ready)),
        b"manual" => Some(about::manual()),
        b"completion" => Some(about::completion(&arguments[1..])),
        _ => None,
    }
}
