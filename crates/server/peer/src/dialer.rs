//! Connections to peer URLs, with or without TLS. Whoever uses one sees bytes only.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use quoin_gocompat::connect_text;
use quoin_tls::{Connector, DialError, Route, Settings, Socket, Stream, dial, reason};
use tokio::net::UnixStream;

use super::urls::{PeerUrl, Scheme, UrlError};

/// How this member connects to others. Clones share what they know.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    tls: OnceLock<Connector>,
    local_address: Option<IpAddr>,
}

/// Why there is no connection to a peer.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// There is no way to its address. The text is Go's, because operators look for it.
    #[error("dial {network} {address}: {text}", text = connect_text(.reason))]
    Unreachable {
        /// How Go names the kind of network.
        network: &'static str,
        /// Host and port, or the path of a socket.
        address: String,
        /// What the system says.
        reason: io::Error,
    },
    /// Its name does not resolve, or no address or proxy accepts the connection.
    #[error("{0}")]
    Dial(#[from] DialError),
    /// One of the two does not trust the other.
    #[error("{}", reason(.0))]
    Tls(io::Error),
    /// This member cannot speak TLS.
    #[error("{0}")]
    Unusable(String),
    /// It has no address.
    #[error("{0}")]
    Url(#[from] UrlError),
}

impl ConnectError {
    pub(super) fn unreachable(url: &PeerUrl, reason: io::Error) -> Self {
        let (network, address) = (url.network(), url.authority.clone());
        Self::Unreachable { network, address, reason }
    }
}

impl Dialer {
    /// Connects over TLS as `tls` says, and without a certificate of its own if that is none.
    /// Connections come from `local_address`, or from the one that the system chooses.
    pub fn new(tls: Option<Connector>, local_address: Option<IpAddr>) -> Self {
        let tls = tls.map_or_else(OnceLock::new, OnceLock::from);
        Self { shared: Arc::new(Shared { tls, local_address }) }
    }

    /// Opens a connection to a peer URL.
    ///
    /// # Errors
    /// If there is no way to it, or if one of the two does not trust the other.
    pub async fn connect(&self, url: &str) -> Result<Stream, ConnectError> {
        let url = PeerUrl::parse(url)?;
        let socket = self.reach(&url).await?;
        self.secure(socket, &url).await
    }

    /// Addresses a request for a peer URL to the HTTP proxy, if [`Self::connect`] uses one.
    pub fn prepare<B>(&self, request: &mut hyper::Request<B>, url: &str) {
        if let Some(address) = url.strip_prefix("http://") {
            quoin_tls::prepare_request(request, address.trim_end_matches('/'));
        }
    }

    /// Opens the connection below TLS.
    pub(super) async fn reach(&self, url: &PeerUrl) -> Result<Socket, ConnectError> {
        let failed = |error| ConnectError::unreachable(url, error);
        if matches!(url.scheme, Scheme::Unix | Scheme::Unixs) {
            return UnixStream::connect(&url.authority).await.map(Socket::Unix).map_err(failed);
        }
        // Others hold the address against the certificate that this member shows. Where a machine
        // has several, the system may choose one that is not in it.
        let route = if url.scheme == Scheme::Http { Route::Forward } else { Route::Tunnel };
        Ok(Socket::Tcp(dial(&url.authority, route, self.shared.local_address).await?))
    }

    /// Makes the handshake if the URL asks for TLS.
    pub(super) async fn secure(
        &self,
        socket: Socket,
        url: &PeerUrl,
    ) -> Result<Stream, ConnectError> {
        match url.scheme {
            Scheme::Http | Scheme::Unix => Ok(Stream::Plain(socket)),
            // No protocol is offered for what comes after: servers of etcd know only HTTP/2 there,
            // and speak HTTP/1.1 to those who say nothing.
            Scheme::Https | Scheme::Unixs => {
                let connected = self.connector()?.connect(socket, url.host()).await;
                connected.map_err(ConnectError::Tls)
            }
        }
    }

    /// A cluster without TLS never needs the authorities of the system, so they are read when they
    /// are.
    fn connector(&self) -> Result<&Connector, ConnectError> {
        if let Some(connector) = self.shared.tls.get() {
            return Ok(connector);
        }
        // Two tasks may read them at the same time, and one of the two connectors is kept.
        let connector = Connector::new(Settings::default()).map_err(ConnectError::Unusable)?;
        Ok(self.shared.tls.get_or_init(|| connector))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connections_come_from_the_chosen_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("an address");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        for address in [Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2)] {
            let dialer = Dialer::new(None, Some(address.into()));
            let _connection = dialer.connect(&url).await.expect("it listens");
            let (_, remote) = listener.accept().await.expect("a connection");
            assert_eq!(remote.ip(), address);
        }
        // The system has a way from here to there, and not from everywhere.
        let dialer = Dialer::new(None, Some(Ipv4Addr::new(192, 0, 2, 1).into()));
        let error = dialer.connect(&url).await.expect_err("no address of this machine");
        assert!(error.to_string().starts_with("dial tcp 127.0.0.1:"), "{error}");
    }
}
