//! Binds listening sockets and checks the file descriptor limit.

use quoin_config::Url;
use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_socket::BoundSocket;
use rustix::process::{Resource, getrlimit};

use super::error::BootError;

/// The number of file descriptors reserved for files and peers, as in etcd.
const RESERVED_DESCRIPTORS: u64 = 150;

/// Returns whether the file descriptor limit leaves any descriptors for clients. Logs a fatal error
/// if not.
pub(super) fn has_descriptors() -> bool {
    let Some(limit) = getrlimit(Resource::Nofile).current else { return true };
    if limit > RESERVED_DESCRIPTORS {
        return true;
    }

    log::fatal!("file descriptor limit of etcd process is too low; please set higher",
        "limit" => limit, "recommended-limit" => RESERVED_DESCRIPTORS);
    false
}

/// Binds the socket for a URL. `reuse_port` sets `SO_REUSEPORT` on a TCP socket.
pub(super) fn bind(url: &Url, reuse_port: bool) -> Result<BoundSocket, BootError> {
    let address = url.address();
    let socket = if url.is_unix() {
        BoundSocket::unix(&address)
    } else {
        BoundSocket::tcp_with(&address, reuse_port)
    };

    socket.map_err(|error| BootError::Listen {
        network: if url.is_unix() { "unix" } else { "tcp" },
        address,
        reason: system_error(&error).to_string(),
    })
}
