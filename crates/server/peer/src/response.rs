//! Body type and constructors of the peer port's HTTP responses.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Method, Response, StatusCode};
use time::OffsetDateTime;

use super::writer::StreamBody;

/// The body of a response to a peer.
pub(super) enum PeerBody {
    /// An in-memory body.
    Fixed(Full<Bytes>),
    /// A long-lived stream of Raft messages.
    Stream(Box<StreamBody>),
}

impl<T: Into<Bytes>> From<T> for PeerBody {
    fn from(bytes: T) -> Self {
        Self::Fixed(Full::new(bytes.into()))
    }
}

impl Body for PeerBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        match &mut *self {
            Self::Fixed(body) => Pin::new(body).poll_frame(context),
            Self::Stream(body) => Pin::new(body.as_mut()).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Fixed(body) => body.is_end_stream(),
            Self::Stream(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Fixed(body) => body.size_hint(),
            Self::Stream(_) => SizeHint::default(),
        }
    }
}

/// A rejected request: the HTTP status and error message to return.
pub(super) struct HttpRejection {
    status: StatusCode,
    text: Cow<'static, str>,
}

impl HttpRejection {
    pub(super) fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { status, text: text.into() }
    }

    pub(super) fn into_response(self) -> Response<PeerBody> {
        let mut response = match self.status {
            // etcd responds with JSON for this status only.
            StatusCode::FORBIDDEN => json(format!(r#"{{"message":"{}"}}"#, self.text)),
            _ => text_response(self.status, &self.text),
        };
        *response.status_mut() = self.status;

        // etcd closes the connection when Raft cannot accept a message.
        if self.status == StatusCode::INTERNAL_SERVER_ERROR {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// Returns the response to a health probe, which includes the local time.
pub(super) fn probing() -> Response<PeerBody> {
    let now = quoin_gocompat::format_rfc3339(OffsetDateTime::now_utc());
    let now = now.expect("the current year has four digits");
    let text = format!("{{\"OK\":true,\"Now\":\"{now}\"}}");

    let mut response = text_response(StatusCode::OK, &text);
    // etcd sets this header only on error responses.
    response.headers_mut().remove(X_CONTENT_TYPE_OPTIONS);
    response
}

/// Like [`plain_text`], but with the peer body type.
pub(super) fn text_response(status: StatusCode, text: &str) -> Response<PeerBody> {
    plain_text(status, text).map(PeerBody::from)
}

/// Returns a plain text response in the format of Go's `http.Error`.
pub fn plain_text(status: StatusCode, text: &str) -> Response<String> {
    let mut response = Response::new(format!("{text}\n"));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the 404 response for an unknown path.
pub(super) fn not_found() -> Response<PeerBody> {
    text_response(StatusCode::NOT_FOUND, "404 page not found")
}

pub(super) fn method_not_allowed(allowed: Method) -> Response<PeerBody> {
    wrong_method(allowed).map(PeerBody::from)
}

/// Returns a 405 response whose `Allow` header names `allowed`.
pub fn wrong_method(allowed: Method) -> Response<String> {
    let mut response = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    let value =
        HeaderValue::from_str(allowed.as_str()).expect("a method name is a valid header value");
    response.headers_mut().insert(ALLOW, value);
    response
}

pub(super) fn json(text: String) -> Response<PeerBody> {
    let mut response = Response::new(PeerBody::from(text));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub(super) fn no_content() -> Response<PeerBody> {
    let mut response = Response::new(PeerBody::from(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
