//! The HTTP/1.1 client of an `etcd witness` server.
//!
//! A request owns its connection and returns it to the pool only after a complete response. A
//! canceled request therefore closes its connection, and no later request can read its response.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, ETAG, HOST, IF_MATCH, IF_NONE_MATCH};
use http::request::Builder;
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quoin_peer::Dialer;
use quoin_s3::with_cause;

use super::Version;
use crate::protocol::{RECORDS_PATH, VALUE_BYTES_MAX, WITNESS_HEADER};

const IDLE_CONNECTIONS_MAX: usize = 2;
/// Shorter than the server's idle timeout, so that the server does not close a connection while a
/// request is in transit.
const IDLE_TIME_MAX: Duration = Duration::from_secs(20);
/// Maximum length of the server's explanation in an error message.
const REASON_CHARS_MAX: usize = 200;

type RequestSender = SendRequest<Full<Bytes>>;

#[derive(Debug)]
pub(super) struct RemoteClient {
    url: String,
    authority: Authority,
    dialer: Dialer,
    /// Idle connections, with the time of their last use.
    idle: Mutex<Vec<(RequestSender, Instant)>>,
}

impl RemoteClient {
    pub(super) fn new(url: &str, authority: Authority, dialer: Dialer) -> Self {
        Self { url: url.to_owned(), authority, dialer, idle: Mutex::default() }
    }

    pub(super) async fn read(&self, name: &str) -> Result<Option<(Bytes, Version)>, String> {
        let response = self.send(self.request(Method::GET, name), Bytes::new()).await?;
        match response.status() {
            StatusCode::OK => {
                let tag = response.headers().get(ETAG).and_then(|tag| tag.to_str().ok());
                let version = Version(tag.ok_or("the response has no ETag")?.to_owned());
                Ok(Some((response.into_body(), version)))
            }
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(unexpected(&response)),
        }
    }

    pub(super) async fn write(
        &self,
        name: &str,
        value: Bytes,
        expected: Option<&Version>,
    ) -> Result<bool, String> {
        let request = match expected {
            Some(Version(tag)) => self.request(Method::PUT, name).header(IF_MATCH, tag),
            None => self.request(Method::PUT, name).header(IF_NONE_MATCH, "*"),
        };
        let response = self.send(request, value).await?;
        match response.status() {
            StatusCode::NO_CONTENT => Ok(true),
            StatusCode::PRECONDITION_FAILED => Ok(false),
            _ => Err(unexpected(&response)),
        }
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), String> {
        let response = self.send(self.request(Method::DELETE, name), Bytes::new()).await?;
        match response.status() {
            StatusCode::NO_CONTENT => Ok(()),
            _ => Err(unexpected(&response)),
        }
    }

    fn request(&self, method: Method, name: &str) -> Builder {
        let request = Request::builder().method(method).uri(format!("{RECORDS_PATH}{name}"));
        request.header(HOST, self.authority.as_str()).header(CACHE_CONTROL, "no-cache")
    }

    /// Sends a request once. Fails unless the response comes from a witness.
    async fn send(&self, request: Builder, body: Bytes) -> Result<Response<Bytes>, String> {
        let mut request = request.body(Full::new(body)).map_err(|error| error.to_string())?;
        self.dialer.prepare(&mut request, &self.url);
        let mut sender = self.connection().await?;
        let response = sender.send_request(request).await.map_err(|error| with_cause(&error))?;
        let (head, body) = response.into_parts();
        if !head.headers.contains_key(WITNESS_HEADER) {
            return Err(format!("the response ({}) is not from `etcd witness`", head.status));
        }
        let body = Limited::new(body, VALUE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| with_cause(&*error))?.to_bytes();
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((sender, Instant::now()));
        }
        Ok(Response::from_parts(head, body))
    }

    /// Returns an idle connection that is still open, or a new one.
    async fn connection(&self) -> Result<RequestSender, String> {
        while let Some(mut sender) = self.take_idle() {
            if sender.ready().await.is_ok() {
                return Ok(sender);
            }
        }
        let stream = self.dialer.connect(&self.url).await.map_err(|error| error.to_string())?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| with_cause(&error))?;
        // The task exits when the sender is dropped. Its errors reach the pending request.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn take_idle(&self) -> Option<RequestSender> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIME_MAX);
        idle.pop().map(|(sender, _)| sender)
    }
}

fn unexpected(response: &Response<Bytes>) -> String {
    let text = String::from_utf8_lossy(response.body());
    let reason: String = text.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
    format!("{}: {reason}", response.status())
}
