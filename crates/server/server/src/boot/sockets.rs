//! Binds listening sockets and checks the file descriptor limit.

use quoin_config::Url;
use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_tls::BoundSocket;

/// The number of file descriptors reserved for files and peers, as in etcd.
const RESERVED_DESCRIPTORS: u64 = 150;

/// An error from binding the socket of a URL.
pub(super) struct SocketBindError {
    pub(super) network: &'static str,
    pub(super) address: String,
    pub(super) reason: String,
}

/// Returns whether the file descriptor limit leaves any descriptors for clients. Logs a fatal error
/// if not.
pub(super) fn has_descriptors() -> bool {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    match limit {
        Some(limit) if limit <= RESERVED_DESCRIPTORS => {
            log::fatal!("file descriptor limit of etcd process is too low; please set higher",
                "limit" => limit, "recommended-limit" => RESERVED_DESCRIPTORS);
            false
        }
        Some(_) | None => true,
    }
}

/// Binds the socket for a URL. `reuse_port` sets `SO_REUSEPORT` on a TCP socket.
pub(super) fn bind(url: &Url, reuse_port: bool) -> Result<BoundSocket, SocketBindError> {
    let address = url.address();
    let (network, socket) = match url.is_unix() {
        true => ("unix", BoundSocket::unix(&address)),
        false => ("tcp", BoundSocket::tcp_with(&address, reuse_port)),
    };
    socket.map_err(|error| {
        let reason = system_error(&error);
        SocketBindError { network, address, reason: reason.to_string() }
    })
}
