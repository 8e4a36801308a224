//! Builds HTTP responses that match Go's `net/http`: the same headers, and the same choice between
//! `Content-Length` and chunked encoding.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Body as HttpBody, Frame};
use quoin_store::push_json_string;
use tonic::body::Body;

/// The largest body that is sent with `Content-Length`. Larger bodies are chunked.
pub(super) const UNCHUNKED_BYTES_MAX: usize = 2048;

/// The header capacity to reserve; enough for most responses.
const HEADERS: usize = 12;

pub(super) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(super) const ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
pub(super) const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
pub(super) const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");
const NO_SNIFF: HeaderName = HeaderName::from_static("x-content-type-options");

/// A body with no size hint, which forces chunked encoding.
struct Chunked(Bytes);

impl HttpBody for Chunked {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let bytes = std::mem::take(&mut self.0);
        Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))))
    }
}

/// Builds a response with `body` and no headers.
pub(super) fn plain(status: StatusCode, body: Vec<u8>) -> Response<Body> {
    let body = Bytes::from(body);
    let body = match body.len() {
        0..=UNCHUNKED_BYTES_MAX => Body::new(Full::new(body)),
        _ => Body::new(Chunked(body)),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().reserve(HEADERS);
    response
}

pub(super) fn json(status: StatusCode, body: Vec<u8>) -> Response<Body> {
    let mut response = plain(status, body);
    set_json(&mut response);
    response
}

pub(super) fn set_json(response: &mut Response<Body>) {
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
}

pub(super) fn text(status: StatusCode, body: &str) -> Response<Body> {
    let mut response = plain(status, body.as_bytes().to_vec());
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

/// Builds a plain-text error like Go's `http.Error`.
fn error(status: StatusCode, line: &'static str) -> Response<Body> {
    let mut response = text(status, line);
    response.headers_mut().insert(NO_SNIFF, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the 404 response for an unknown path.
pub fn not_found() -> Response<Body> {
    error(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns a 405 response. If `allowed` is empty, omits the `Allow` header, as etcd does.
pub(super) fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    if !allowed.is_empty() {
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    }
    response
}

/// Returns the 400 response for a malformed path, and closes the connection.
pub fn bad_request() -> Response<Body> {
    closing(text(StatusCode::BAD_REQUEST, "400 Bad Request"))
}

/// Returns the 400 response for the request target `*`, which only OPTIONS may use.
pub fn no_path() -> Response<Body> {
    closing(plain(StatusCode::BAD_REQUEST, Vec::new()))
}

/// Adds `Connection: close` to a response.
fn closing(mut response: Response<Body>) -> Response<Body> {
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(http::header::CONNECTION, close);
    response
}

/// Returns the response to a CORS preflight request.
pub fn options() -> Response<Body> {
    plain(StatusCode::OK, Vec::new())
}

/// Returns a redirect to `location`, like Go's `http.Redirect`.
pub fn redirect(status: StatusCode, method: &Method, location: &str) -> Response<Body> {
    let mut response = match *method {
        Method::GET => {
            let link = escape_html(location);
            let reason = status.canonical_reason().unwrap_or_default();
            let page = format!("<a href=\"{link}\">{reason}</a>.\n\n");
            plain(status, page.into_bytes())
        }
        _ => plain(status, Vec::new()),
    };
    if matches!(*method, Method::GET | Method::HEAD) {
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, html);
    }
    // The path is percent-encoded, so it is a valid header value.
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

fn escape_html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&#34;"),
            '\'' => escaped.push_str("&#39;"),
            other => escaped.push(other),
        }
    }
    escaped
}

/// Builds an error response for endpoints other than keys: `{"message":"..."}`.
pub(super) fn message(status: StatusCode, message: &[u8]) -> Response<Body> {
    let mut body = b"{\"message\":".to_vec();
    push_json_string(&mut body, message);
    body.push(b'}');
    json(status, body)
}

/// Sets a numeric header.
pub(super) fn set_number(response: &mut Response<Body>, name: HeaderName, number: u64) {
    response.headers_mut().insert(name, HeaderValue::from(number));
}

/// Sets the `X-Etcd-Cluster-Id` header.
pub(super) fn set_cluster(response: &mut Response<Body>, cluster_id: u64) {
    if let Ok(value) = HeaderValue::from_str(&format!("{cluster_id:x}")) {
        response.headers_mut().insert(CLUSTER_ID, value);
    }
}
