//! Opens byte streams to peer URLs, with or without TLS.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use quoin_gocompat::connect_error_text;
use quoin_socket::{DialError, ProxyMode, Socket, dial};
use quoin_tls::{Connector, MaybeTlsStream, TlsOptions, reason};
use tokio::net::UnixStream;

use super::history::HistoryGate;
use super::urls::{PeerScheme, PeerUrl, UrlError};

/// Connects to peers with this member's TLS settings and source address. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    shared: Arc<DialerState>,
    is_anonymous: bool,
}

#[derive(Debug, Default)]
struct DialerState {
    tls: OnceLock<Connector>,
    local_address: Option<IpAddr>,
    history: HistoryGate,
}

/// An error in connecting to a peer.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address is unreachable. The message matches Go's, because operators search for it.
    #[error("dial {network} {address}: {text}", text = connect_error_text(.reason))]
    Unreachable {
        /// Go's name for the network type.
        network: &'static str,
        /// The host and port, or the path of a Unix socket.
        address: String,
        /// The underlying I/O error.
        reason: io::Error,
    },
    /// The name does not resolve, or no address or proxy accepts the connection.
    #[error("{0}")]
    Dial(#[from] DialError),
    /// The TLS handshake failed, for example because a certificate is not trusted.
    #[error("{}", reason(.0))]
    Tls(io::Error),
    /// This member's TLS client could not be initialized.
    #[error("{0}")]
    TlsSetup(String),
    /// The peer URL is invalid.
    #[error("{0}")]
    Url(#[from] UrlError),
}

impl ConnectError {
    /// Returns true if the host responded that nothing listens at the address.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        match self {
            Self::Unreachable { reason, .. } | Self::Dial(DialError::Connect(_, reason)) => {
                reason.kind() == io::ErrorKind::ConnectionRefused
            }
            Self::Dial(_) | Self::Tls(_) | Self::TlsSetup(_) | Self::Url(_) => false,
        }
    }

    pub(super) fn unreachable(url: &PeerUrl, reason: io::Error) -> Self {
        Self::Unreachable { network: url.network(), address: url.authority.clone(), reason }
    }
}

impl Dialer {
    /// Creates a dialer that uses `tls` for TLS URLs, or default settings without a client
    /// certificate if it is `None`. Connections are bound to `local_address` if given.
    pub fn new(tls: Option<Connector>, local_address: Option<IpAddr>) -> Self {
        let tls = tls.map_or_else(OnceLock::new, OnceLock::from);
        let state = DialerState { tls, local_address, history: HistoryGate::default() };
        Self { shared: Arc::new(state), is_anonymous: false }
    }

    /// Returns a dialer whose requests claim no history, so that members of any history respond.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), is_anonymous: true }
    }

    /// Returns the history that this member claims in its requests.
    pub fn history(&self) -> &HistoryGate {
        &self.shared.history
    }

    /// Opens a connection to a peer URL.
    ///
    /// # Errors
    /// Fails if the URL is invalid or unreachable, or if the TLS handshake fails.
    pub async fn connect(&self, url: &str) -> Result<MaybeTlsStream, ConnectError> {
        let url = PeerUrl::parse(url)?;
        let socket = self.open_socket(&url).await?;
        self.handshake(socket, &url).await
    }

    /// Like [`Self::connect`], but dials `address` instead of resolving the URL's host. The peer's
    /// certificate must still be valid for that host.
    ///
    /// # Errors
    /// See [`Self::connect`].
    pub async fn connect_at(
        &self,
        url: &str,
        address: SocketAddr,
    ) -> Result<MaybeTlsStream, ConnectError> {
        let url = PeerUrl::parse(url)?;
        // `NO_PROXY` may exempt the host by its name, which the address does not match.
        let route = proxy_mode(&url).for_address(&url.authority);
        let socket = dial(&address.to_string(), route, self.shared.local_address).await?;
        self.handshake(Socket::Tcp(socket), &url).await
    }

    /// Adds this member's history to `request`. If [`Self::connect`] uses an HTTP proxy for `url`,
    /// also rewrites it for that proxy.
    pub fn prepare<B>(&self, request: &mut hyper::Request<B>, url: &str) {
        if !self.is_anonymous {
            self.history().add_header(request.headers_mut());
        }

        if let Ok(url) = PeerUrl::parse(url)
            && url.scheme == PeerScheme::Http
        {
            quoin_socket::prepare_request(request, &url.authority);
        }
    }

    /// Opens the underlying TCP or Unix connection, without TLS.
    pub(super) async fn open_socket(&self, url: &PeerUrl) -> Result<Socket, ConnectError> {
        if matches!(url.scheme, PeerScheme::Unix | PeerScheme::Unixs) {
            let connected = UnixStream::connect(&url.authority).await;
            let stream = connected.map_err(|error| ConnectError::unreachable(url, error))?;
            return Ok(Socket::Unix(stream));
        }

        // The source address matters because peers check it against this member's certificate. On a
        // multihomed host, the OS could pick an address that the certificate does not list.
        let stream = dial(&url.authority, proxy_mode(url), self.shared.local_address).await?;
        Ok(Socket::Tcp(stream))
    }

    /// Performs the TLS handshake if the URL's scheme requires it.
    pub(super) async fn handshake(
        &self,
        socket: Socket,
        url: &PeerUrl,
    ) -> Result<MaybeTlsStream, ConnectError> {
        match url.scheme {
            PeerScheme::Http | PeerScheme::Unix => Ok(MaybeTlsStream::Plain(socket)),
            // Offer no ALPN protocol: etcd's server advertises only HTTP/2, and speaks HTTP/1.1 to
            // clients that do not use ALPN.
            PeerScheme::Https | PeerScheme::Unixs => {
                let connected = self.connector()?.connect(socket, url.host()).await;
                connected.map_err(ConnectError::Tls)
            }
        }
    }

    /// Returns the TLS connector, creating a default one on first use. Clusters without TLS then
    /// never load the system's root CAs.
    fn connector(&self) -> Result<&Connector, ConnectError> {
        if let Some(connector) = self.shared.tls.get() {
            return Ok(connector);
        }

        // Two tasks may race to create the connector; only one is kept.
        let connector = Connector::new(TlsOptions::default()).map_err(ConnectError::TlsSetup)?;
        Ok(self.shared.tls.get_or_init(|| connector))
    }
}

fn proxy_mode(url: &PeerUrl) -> ProxyMode {
    if url.scheme == PeerScheme::Http { ProxyMode::Forward } else { ProxyMode::Tunnel }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connections_use_configured_source_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("an address");
        let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
        for address in [Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2)] {
            let dialer = Dialer::new(None, Some(address.into()));
            let _connection = dialer.connect(&url).await.expect("the listener accepts");
            let (_, remote) = listener.accept().await.expect("a connection");
            assert_eq!(remote.ip(), address);
        }
        // Binding to an address that this machine does not have must fail.
        let dialer = Dialer::new(None, Some(Ipv4Addr::new(192, 0, 2, 1).into()));
        let error = dialer.connect(&url).await.expect_err("the source address is not local");
        assert!(error.to_string().starts_with("dial tcp 127.0.0.1:"), "{error}");
    }
}
