//! The HTTP client for another node's peer port, outside the Raft transport.
//!
//! [`PeerPort`] sends a request, and `queries` has the requests that several modules share.
//!
//! Invariant: a caller that knows whom it asks checks the response with [`PeerResponse::expect`],
//! because another member or cluster may have taken over the URL.

mod queries;

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{HOST, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quoin_config::Url;
use quoin_gocompat::UrlParts;
use quoin_peer::{CLUSTER_ID, ConnectError, Dialer, SERVER_FROM};
use quoin_socket::resolver::look_up_address;
use serde::de::DeserializeOwned;
use tokio::task::AbortHandle;

pub(crate) use self::queries::{DOWNGRADE_PATH, VersionBody, member_lists};

/// Timeout of a `GET` request, including the dial.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Default maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of addresses used per host name.
const ADDRESSES_MAX: usize = 64;

/// The peer port of the node at one URL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerPort<'a> {
    pub(crate) dialer: &'a Dialer,
    pub(crate) url: &'a str,
    /// The address to dial in place of the URL's host.
    pub(crate) address: Option<SocketAddr>,
}

/// An HTTP response from a peer.
#[derive(Debug)]
pub(crate) struct PeerResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The reason why a request to a peer port has no usable response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerError {
    /// The URL's host has no address.
    Unresolved,
    /// Nothing listens at the address. The text is in Go's format.
    Refused(String),
    /// The connection failed in another way.
    Broken(String),
    TimedOut,
    /// The status does not indicate success.
    Status(StatusCode),
    Malformed(String),
    OtherCluster,
    OtherMember,
}

impl<'a> PeerPort<'a> {
    pub(crate) fn new(dialer: &'a Dialer, url: &'a str) -> Self {
        Self { dialer, url, address: None }
    }

    /// Returns a port for each address of the URL's host, which may name several nodes. With a
    /// single address, the host is dialed by its name.
    pub(crate) async fn each_address(self, within: Duration) -> Result<Vec<Self>, PeerError> {
        let url = Url::parse(self.url).map_err(PeerError::Broken)?;
        // A Unix socket has no addresses.
        if url.is_unix() {
            return Ok(vec![self]);
        }

        let address = url.address();
        let Ok(Ok(found)) = tokio::time::timeout(within, look_up_address(&address)).await else {
            return Err(PeerError::Unresolved);
        };
        Ok(self.at_each(found.into_iter().take(ADDRESSES_MAX).collect()))
    }

    fn at_each(self, addresses: BTreeSet<SocketAddr>) -> Vec<Self> {
        if addresses.len() < 2 {
            return vec![self];
        }
        addresses.into_iter().map(|at| Self { address: Some(at), ..self }).collect()
    }

    /// Sends `GET <path>`, and returns a response that indicates success.
    pub(crate) async fn get(self, path: &str) -> Result<PeerResponse, PeerError> {
        self.send(empty_request(Method::GET, path), REQUEST_TIMEOUT).await?.successful()
    }

    /// Sends `request` on a new connection, and returns the response with any status.
    pub(crate) fn send(
        self,
        request: Request<Full<Bytes>>,
        within: Duration,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerError>> {
        Box::pin(async move {
            with_timeout(within, async { self.connect().await?.exchange(request).await }).await
        })
    }

    /// Opens a connection for several requests.
    pub(crate) fn connect(self) -> BoxFuture<'a, Result<RequestConnection, PeerError>> {
        Box::pin(async move {
            let stream = match self.address {
                Some(address) => self.dialer.connect_at(self.url, address).await?,
                None => self.dialer.connect(self.url).await?,
            };

            let (sender, connection) =
                http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
            // The connection's errors reach the pending request.
            let driver = tokio::spawn(connection).abort_handle();
            let dialer = self.dialer.clone();
            let url = self.url.to_owned();
            let response_bytes_max = RESPONSE_BYTES_MAX;
            Ok(RequestConnection { sender, dialer, url, driver, response_bytes_max })
        })
    }
}

impl PeerResponse {
    /// Fails unless the status indicates success.
    pub(crate) fn successful(self) -> Result<Self, PeerError> {
        if self.status.is_success() { Ok(self) } else { Err(PeerError::Status(self.status)) }
    }

    /// Fails unless the sender belongs to `cluster`, and is `member` if that is given.
    pub(crate) fn expect(self, cluster: u64, member: Option<u64>) -> Result<Self, PeerError> {
        if self.id(&CLUSTER_ID) != Some(cluster) {
            Err(PeerError::OtherCluster)
        } else if member.is_some() && self.id(&SERVER_FROM) != member {
            Err(PeerError::OtherMember)
        } else {
            Ok(self)
        }
    }

    /// Decodes the body.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, PeerError> {
        Ok(serde_json::from_slice(&self.body)?)
    }

    fn id(&self, header: &HeaderName) -> Option<u64> {
        u64::from_str_radix(self.headers.get(header)?.to_str().ok()?, 16).ok()
    }
}

/// Adds the sender's identity to `response`, for [`PeerResponse::expect`].
pub(crate) fn identify(
    mut response: Response<String>,
    cluster: u64,
    member: Option<u64>,
) -> Response<String> {
    for (header, id) in [(CLUSTER_ID, Some(cluster)), (SERVER_FROM, member)] {
        let Some(id) = id else { continue };
        let value = HeaderValue::try_from(format!("{id:x}"));
        response.headers_mut().insert(header, value.expect("digits are a valid header value"));
    }
    response
}

/// Builds a request with an empty body.
pub(crate) fn empty_request(method: Method, path: &str) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(path).body(Full::default());
    request.expect("peer API paths are valid URIs")
}

/// Awaits `work` for at most `within`.
pub(crate) async fn with_timeout<T>(
    within: Duration,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    tokio::time::timeout(within, work).await.unwrap_or(Err(PeerError::TimedOut))
}

/// A connection to a peer URL, which closes when it is dropped.
#[derive(Debug)]
pub(crate) struct RequestConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    dialer: Dialer,
    url: String,
    driver: AbortHandle,
    pub(crate) response_bytes_max: usize,
}

impl RequestConnection {
    /// Waits until the connection can take another request. Returns false if it has closed.
    pub(crate) async fn is_reusable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends `request`, and reads the whole response.
    pub(crate) async fn exchange(
        &mut self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<PeerResponse, PeerError> {
        request.headers_mut().insert(HOST, host_header(&self.url)?);
        self.dialer.prepare(&mut request, &self.url);

        let (head, body) = self.sender.send_request(request).await.map_err(broken)?.into_parts();
        let body = Limited::new(body, self.response_bytes_max).collect().await.map_err(broken)?;
        Ok(PeerResponse { status: head.status, headers: head.headers, body: body.to_bytes() })
    }
}

impl Drop for RequestConnection {
    /// Closes the connection by aborting the task that owns its socket.
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Returns the `Host` of a request to `url`.
fn host_header(url: &str) -> Result<HeaderValue, PeerError> {
    match UrlParts::parse(url) {
        Ok(url) if matches!(url.scheme.as_str(), "http" | "https") => {
            HeaderValue::from_bytes(url.authority.as_bytes()).map_err(broken)
        }
        // A Unix socket path may not be a valid `Host` value.
        Ok(_) | Err(_) => Ok(HeaderValue::from_static("localhost")),
    }
}

pub(crate) fn broken(error: impl Display) -> PeerError {
    PeerError::Broken(error.to_string())
}

impl From<ConnectError> for PeerError {
    fn from(error: ConnectError) -> Self {
        if error.is_refused() { Self::Refused(error.to_string()) } else { broken(error) }
    }
}

impl From<serde_json::Error> for PeerError {
    fn from(error: serde_json::Error) -> Self {
        Self::Malformed(error.to_string())
    }
}

impl Display for PeerError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unresolved => out.write_str("its host name does not resolve"),
            Self::Refused(reason) | Self::Broken(reason) => out.write_str(reason),
            Self::TimedOut => out.write_str("context deadline exceeded"),
            Self::Status(StatusCode::SERVICE_UNAVAILABLE) => {
                out.write_str("the member is starting")
            }
            Self::Status(StatusCode::PRECONDITION_FAILED) => {
                out.write_str("a node of another history responds at this URL")
            }
            Self::Status(status) => write!(out, "unexpected status {status}"),
            Self::Malformed(reason) => write!(out, "malformed response: {reason}"),
            Self::OtherCluster => out.write_str("a member of another cluster responds at this URL"),
            Self::OtherMember => out.write_str("another member responds at this URL"),
        }
    }
}

impl std::error::Error for PeerError {}

#[cfg(test)]
pub(crate) mod tests {
    use http::Response;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    #[test]
    fn host_header_has_only_the_host_and_port() {
        for (url, host) in [
            ("http://a:1/", "a:1"),
            ("HTTPS://u:p@[::1]:1?q", "[::1]:1"),
            ("unix://a:1", "localhost"),
            ("unixs:///run/a b", "localhost"),
        ] {
            assert_eq!(super::host_header(url).unwrap(), host, "{url}");
        }
    }

    /// Starts a server that replies to `request_count` requests with `response`, and returns its
    /// URL.
    pub(crate) async fn serve(response: &Response<String>, request_count: usize) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let text = encode(response);
        tokio::spawn(async move {
            for _ in 0..request_count {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(text.as_bytes()).await.unwrap();
            }
        });
        url
    }

    /// Returns `response` as it is sent.
    pub(crate) fn encode(response: &Response<String>) -> String {
        let body = response.body();
        let mut text =
            format!("HTTP/1.1 {}\r\ncontent-length: {}\r\n", response.status(), body.len());
        for (name, value) in response.headers() {
            text.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
        }
        [&text, "\r\n", body].concat()
    }
}
