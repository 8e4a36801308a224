//! Requests to a peer, over connections that we open.
//!
//! A connection is driven by the task that uses it: bytes from the socket reach the one who waits
//! for them without a hand-over between tasks.

use std::error::Error as _;
use std::future::Future;
use std::io;
use std::pin::pin;

use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use quoin_tls::{Stream, tls_reason};
use tokio::time::timeout;

use super::dialer::ConnectError;
use super::io::Deadlined;
use super::limits;
use super::shared::Shared;
use super::urls::{PeerUrl, Scheme};

/// The body of a request to a peer.
pub(super) type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// Moves bytes between the socket and the one who sends requests.
pub(super) type Driver = http1::Connection<TokioIo<Deadlined<Stream>>, RequestBody>;

/// An open connection.
pub(super) struct Connection {
    pub(super) sender: http1::SendRequest<RequestBody>,
    /// None once the connection is of no further use.
    pub(super) driver: Option<Driver>,
}

/// Why a request to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{0}")]
    Connect(#[from] ConnectError),
    #[error("{}", with_source(.0))]
    Http(#[from] hyper::Error),
    /// What broke the connection under a request.
    #[error("{}", with_source(.0))]
    Connection(hyper::Error),
    #[error("cannot read the answer: {0}")]
    Answer(String),
}

/// The HTTP library names its own step only; what the socket said is the cause. A peer that is gone
/// reads as in Go, because operators look for it.
fn with_source(error: &hyper::Error) -> String {
    let Some(source) = error.source() else { return error.to_string() };
    let Some(broken) = source.downcast_ref::<io::Error>() else {
        return format!("{error}: {source}");
    };
    // A peer that does not trust this member says so when the handshake is over.
    if let Some(reason) = tls_reason(broken) {
        return reason;
    }
    match broken.kind() {
        // The library has a text of its own for this, which no search for etcd's finds.
        io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
        _ => format!("{error}: {source}"),
    }
}

/// Whether a connection fails when nothing arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// A stream: the peer sends heartbeats.
    Fails,
    /// A request whose answer may take its time; the caller has its own deadline.
    IsFine,
}

/// Opens a connection to a peer.
pub(super) async fn connect(
    shared: &Shared,
    url: &PeerUrl,
    silence: Silence,
) -> Result<Connection, DialError> {
    let io = open(shared, url).await?;
    let io = match silence {
        // A write has a deadline in any case: a peer that takes nothing holds our memory.
        Silence::Fails => Deadlined::reads_and_writes(io, limits::IO_DEADLINE),
        Silence::IsFine => Deadlined::writes(io, limits::IO_DEADLINE),
    };
    let (sender, driver) =
        http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(io)).await?;
    Ok(Connection { sender, driver: Some(driver) })
}

/// Opens the byte stream below HTTP.
async fn open(shared: &Shared, url: &PeerUrl) -> Result<Stream, ConnectError> {
    let dialer = &shared.options.dialer;
    // TCP would retry for minutes at growing intervals, and miss the end of a partition.
    let late =
        |_| ConnectError::unreachable(url, io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"));
    let socket = timeout(shared.dial_timeout(), dialer.reach(url)).await.map_err(late)??;
    timeout(shared.dial_timeout(), dialer.secure(socket, url)).await.map_err(late)?
}

/// Runs `work`, which uses the connection, while moving its bytes in the same task. When the
/// connection breaks, `work` is left to notice, and its error is explained by the connection's.
pub(super) async fn drive<T>(
    driver: &mut Option<Driver>,
    work: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    let mut work = pin!(work);
    let Some(running) = driver else { return work.await };
    let broken = tokio::select! {
        // An answer that came just before the connection broke still counts, so the work is asked
        // first.
        biased;
        done = &mut work => return done,
        end = running => end.err(),
    };
    // The caller sees by this that the connection is not worth keeping.
    *driver = None;
    work.await.map_err(|error| broken.map_or(error, DialError::Connection))
}

/// Returns a request to a peer, with this member's introduction.
pub(super) fn request(
    shared: &Shared,
    url: &PeerUrl,
    method: Method,
    path: &str,
    body: RequestBody,
) -> Request<RequestBody> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().expect("the paths of the protocol are URIs");
    let headers = request.headers_mut();
    headers.insert(HOST, url.host_header());
    shared.identity.introduce(headers);
    if url.scheme == Scheme::Http {
        quoin_tls::prepare_request(&mut request, &url.authority);
    }
    request
}

/// Returns a POST to a peer.
pub(super) fn post(
    shared: &Shared,
    url: &PeerUrl,
    path: &str,
    content_type: &'static str,
    body: RequestBody,
) -> Request<RequestBody> {
    let mut request = request(shared, url, Method::POST, path, body);
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    request
}

/// Returns a body that is in memory.
pub(super) fn fixed(bytes: impl Into<Bytes>) -> RequestBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Reads an answer whole; it must be short.
pub(super) async fn answer(response: Response<Incoming>) -> Result<Bytes, DialError> {
    // An answer is a status and a sentence. What is longer comes from something that is no member.
    let body = Limited::new(response.into_body(), limits::ANSWER_BYTES);
    match body.collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(DialError::Answer("it is too long".to_owned()))
        }
        Err(error) => Err(DialError::Answer(error.to_string())),
    }
}
