//! What `etcd` does beside running a member: its first argument names it, and the flags and
//! variables of a member do not count then.
//!
//! Not here: the gateway (the crate `quoin-proxy`) and the proxy (`quoin-grpc-proxy`); what is
//! written about the program (`about`).

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use crate::about;
use crate::notify::ServiceManager;

/// Runs the subcommand that this process was started for, if there is one. Call it before the first
/// thread.
pub fn run() -> Option<ExitCode> {
    let arguments: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    let on_ready = || ServiceManager::of_environment().ready();
    match arguments.first()?.as_slice() {
        b"gateway" => Some(quoin_proxy::tcp::run(arguments, on_ready)),
        b"grpc-proxy" => Some(quoin_proxy::grpc::run(arguments, on_ready)),
        b"manual" => Some(about::manual()),
        b"completion" => Some(about::completion(&arguments[1..])),
        _ => None,
    }
}
