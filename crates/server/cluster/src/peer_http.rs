//! HTTP requests to another member's peer port, outside the Raft transport.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quoin_config::Url;
use quoin_peer::Dialer;
use tokio::net::lookup_host;
use tokio::task::AbortHandle;

/// Timeout of a `GET` request, including the dial.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of addresses used per host name.
const ADDRESSES_MAX: usize = 64;

/// The path at which a node without data responds while it looks for its cluster.
pub(crate) const BLANK_PATH: &str = "/quoin/founding";

/// An HTTP response from a peer, without its status.
#[derive(Debug)]
pub struct PeerResponse {
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
}

impl PeerResponse {
    /// Returns whether `header` holds `id` in hex. Callers check this because a known URL may since
    /// have been taken over by another member or cluster.
    pub(crate) fn has_id(&self, header: &HeaderName, id: u64) -> bool {
        self.headers.get(header).is_some_and(|value| value == &format!("{id:x}"))
    }
}

/// Sets a response header to `id` in hex, the format that [`PeerResponse::has_id`] checks.
pub(crate) fn set_id(response: &mut Response<String>, header: HeaderName, id: u64) {
    if let Ok(value) = HeaderValue::from_str(&format!("{id:x}")) {
        response.headers_mut().insert(header, value);
    }
}

/// Sends `GET <url><path>`. Returns `None` on any error or non-2xx status.
pub async fn get(dialer: &Dialer, url: &str, path: &str) -> Option<PeerResponse> {
    try_get(dialer, url, path).await.ok()
}

/// Sends `GET <url><path>`. Returns an error in Go's format on any failure or non-2xx status.
pub(crate) async fn try_get(
    dialer: &Dialer,
    url: &str,
    path: &str,
) -> Result<PeerResponse, String> {
    try_get_at(dialer, url, None, path).await
}

/// Sends `GET <url><path>`. Returns the response with any status, or `None` if there is none.
pub(crate) async fn get_with_status(
    dialer: &Dialer,
    url: &str,
    path: &str,
) -> Option<(StatusCode, PeerResponse)> {
    let request = empty_request(Method::GET, path);
    exchange_with_timeout(dialer, url, None, request, REQUEST_TIMEOUT).await.ok()
}

/// Like [`try_get`]. If `address` is given, it is dialed in place of the URL's host.
pub(crate) async fn try_get_at(
    dialer: &Dialer,
    url: &str,
    address: Option<SocketAddr>,
    path: &str,
) -> Result<PeerResponse, String> {
    let request = empty_request(Method::GET, path);
    let reply = exchange_with_timeout(dialer, url, address, request, REQUEST_TIMEOUT).await;
    let reply = match reply {
        Ok((status, reply)) if status.is_success() => Ok(reply),
        Ok((status, _)) => Err(format!("unexpected status {status}")),
        Err(reason) => Err(reason),
    };
    reply.map_err(|reason| format!("Get \"{url}{path}\": {reason}"))
}

/// Resolves the host of `url`. A Unix socket has no addresses.
pub(crate) async fn addresses(url: &str, within: Duration) -> Result<BTreeSet<SocketAddr>, String> {
    if !url.starts_with("http") {
        return Ok(BTreeSet::new());
    }

    match tokio::time::timeout(within, lookup_host(Url::parse(url)?.address())).await {
        Ok(Ok(addresses)) => Ok(addresses.take(ADDRESSES_MAX).collect()),
        Ok(Err(_)) | Err(_) => Err("its host name does not resolve".to_owned()),
    }
}

/// Sends `request` to `url` and returns the response's status and body.
pub(crate) async fn send(
    dialer: &Dialer,
    url: &str,
    request: Request<Full<Bytes>>,
    timeout: Duration,
) -> Result<(StatusCode, Bytes), String> {
    let (status, reply) = exchange_with_timeout(dialer, url, None, request, timeout).await?;
    Ok((status, reply.body))
}

/// Builds a request with an empty body.
pub(crate) fn empty_request(method: Method, path: &str) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(path).body(Full::default());
    request.expect("peer API paths are valid URIs")
}

/// Sends `request` to `url`. If `address` is given, it is dialed in place of the URL's host.
pub(crate) async fn exchange_with_timeout(
    dialer: &Dialer,
    url: &str,
    address: Option<SocketAddr>,
    request: Request<Full<Bytes>>,
    within: Duration,
) -> Result<(StatusCode, PeerResponse), String> {
    let exchanged = async {
        let mut connection = RequestConnection::open(dialer, url, address).await?;
        connection.exchange(request).await
    };
    with_timeout(within, exchanged).await
}

/// Awaits `work`, or fails with Go's message for a timeout.
pub(crate) async fn with_timeout<T>(
    within: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let result = tokio::time::timeout(within, work).await;
    result.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))
}

/// A connection to a peer URL, which closes when it is dropped.
#[derive(Debug)]
pub(crate) struct RequestConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    dialer: Dialer,
    url: String,
    driver: AbortHandle,
}

impl RequestConnection {
    /// Connects to `url`. If `address` is given, it is dialed in place of the URL's host.
    pub(crate) async fn open(
        dialer: &Dialer,
        url: &str,
        address: Option<SocketAddr>,
    ) -> Result<Self, String> {
        let stream = match address {
            Some(address) => dialer.connect_at(url, address).await,
            None => dialer.connect(url).await,
        };
        let stream = stream.map_err(|error| error.to_string())?;

        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        // The connection's errors reach the pending request.
        let driver = tokio::spawn(connection).abort_handle();
        Ok(Self { sender, dialer: dialer.clone(), url: url.to_owned(), driver })
    }

    /// Waits until the connection can take another request. Returns false if it has closed.
    pub(crate) async fn is_reusable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends `request`, and reads the whole response.
    pub(crate) async fn exchange(
        &mut self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, PeerResponse), String> {
        let authority = match self.url.split_once("://") {
            // A Unix socket path may not be a valid `Host` value.
            Some(("http" | "https", authority)) => authority,
            Some(_) | None => "localhost",
        };
        let authority = HeaderValue::from_str(authority).map_err(|error| error.to_string())?;
        request.headers_mut().insert(HOST, authority);
        self.dialer.prepare(&mut request, &self.url);

        let response = self.sender.send_request(request).await;
        let (head, body) = response.map_err(|error| error.to_string())?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        Ok((head.status, PeerResponse { headers: head.headers, body }))
    }
}

impl Drop for RequestConnection {
    /// Closes the connection by aborting the task that owns its socket.
    fn drop(&mut self) {
        self.driver.abort();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use http::Response;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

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
