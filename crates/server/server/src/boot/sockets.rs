//! The sockets on which a member listens.

use quoin_config::Url;
use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_tls::BoundSocket;

/// File descriptors that are not for clients, as in etcd.
const RESERVED_DESCRIPTORS: u64 = 150;

/// Why a URL is not listened on.
pub(super) struct Unbound {
    pub(super) network: &'static str,
    pub(super) address: String,
    pub(super) reason: String,
}

/// Returns whether clients would get file descriptors beside files and members. If not, it has been
/// logged.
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

/// Binds the socket of a URL. A port can be shared with other processes that want that, too.
pub(super) fn bind(url: &Url, shares_port: bool) -> Result<BoundSocket, Unbound> {
    let address = url.address();
    let (network, socket) = match url.is_unix() {
        true => ("unix", BoundSocket::unix(&address)),
        false => ("tcp", BoundSocket::tcp_with(&address, shares_port)),
    };
    socket.map_err(|error| {
        let reason = system_error(&error);
        Unbound { network, address, reason: reason.to_string() }
    })
}
