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

    match arguments.first()?.as_slice() {
        #[cfg(feature = "proxies")]
        b"gateway" => Some(supervised(|on_ready| quoin_proxy::tcp::run(arguments, on_ready))),
        #[cfg(feature = "proxies")]
        b"grpc-proxy" => Some(supervised(|on_ready| quoin_proxy::grpc::run(arguments, on_ready))),
        b"witness" => Some(supervised(|on_ready| quoin_witness::run(arguments, on_ready))),
        b"manual" => Some(about::manual()),
        b"completion" => Some(about::completion(&arguments[1..])),
        _ => None,
    }
}

/// Runs `serve`, which calls its argument once it is ready. Pings the service manager's watchdog
/// meanwhile, because the shipped unit enables one.
fn supervised(serve: impl FnOnce(fn()) -> ExitCode) -> ExitCode {
    let watchdog = ServiceManager::from_env().start_watchdog();
    if let Err(error) = &watchdog {
        quoin_log::warn!("failed to ping the systemd watchdog", "error" => error.to_string());
    }

    serve(|| ServiceManager::from_env().ready())
}
