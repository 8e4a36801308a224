//! Spans of calls, where `--enable-distributed-tracing` asks for them.
//!
//! The body of a recorded call is looked through as it passes: a message begins the span of its
//! request. The spans end with the response.
//!
//! Not here: what is said of a request, and where spans go (`quoin_telemetry::trace`).

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, Request, Response};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quoin_grpc::framing::{PREFIX_BYTES, message_bytes};
use quoin_telemetry::trace::{CallSpan, RequestSpan, Tracing};
use tonic::Status;
use tonic::body::Body;

/// The headers, or trailers, with the code of a call's end and its text.
const CODE: &str = "grpc-status";
const MESSAGE: &str = "grpc-message";
/// Requests of one stream that have spans. Those of watches are open until it ends.
const REQUESTS_MAX: usize = 128;

/// The spans of a call.
#[derive(Debug)]
pub(super) struct Spans {
    call: Option<CallSpan>,
    requests: Vec<RequestSpan>,
}

/// The spans, and who else looks at them.
pub(super) type Shared = Arc<Mutex<Spans>>;

/// Begins the span of a call; none if it is not recorded.
pub(super) fn begin<B>(tracing: &Tracing, request: &Request<B>) -> Option<Shared> {
    let call = tracing.call(request.uri().path(), request.headers())?;
    Some(Arc::new(Mutex::new(Spans { call: Some(call), requests: Vec::new() })))
}

fn with<T>(spans: &Shared, work: impl FnOnce(&mut Spans) -> T) -> T {
    work(&mut spans.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Ends all spans with what the head or the trailers of a response say.
fn end(spans: &Shared, headers: &HeaderMap) {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let code = text(CODE).and_then(|code| code.parse().ok()).unwrap_or(0);
    let call = with(spans, |spans| {
        spans.requests.clear();
        spans.call.take()
    });
    if let Some(call) = call {
        call.end(code, text(MESSAGE).unwrap_or_default());
    }
}

/// A request whose messages begin spans.
pub(super) fn of_request<B>(request: Request<B>, spans: &Shared) -> Request<Read<B>> {
    let path = request.uri().path().to_owned();
    let spans = Arc::clone(spans);
    request.map(|body| Read { body, path, spans, pending: BytesMut::new() })
}

/// A response that ends them.
pub(super) fn of_response(response: Response<Body>, spans: Shared) -> Response<Body> {
    if response.headers().contains_key(CODE) {
        end(&spans, response.headers());
        return response;
    }
    response.map(|body| Body::new(Written { body, spans }))
}

/// The body of a request.
pub(super) struct Read<B> {
    body: B,
    path: String,
    spans: Shared,
    /// The beginning of a message whose rest has not come.
    pending: BytesMut,
}

impl<B> Read<B> {
    fn pass(&mut self, data: &[u8]) {
        self.pending.extend_from_slice(data);
        while let Some(end) = message_bytes(&self.pending).filter(|end| *end <= self.pending.len())
        {
            let mut message = self.pending.split_to(end).freeze();
            message.advance(PREFIX_BYTES);
            let path = &self.path;
            with(&self.spans, |spans| {
                let request = spans.call.as_ref().and_then(|call| call.request(path, &message));
                if spans.requests.len() < REQUESTS_MAX {
                    spans.requests.extend(request);
                }
            });
        }
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Read<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.pass(data);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response.
struct Written {
    body: Body,
    spans: Shared,
}

impl HttpBody for Written {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(trailers) = next.as_ref().and_then(|frame| frame.as_ref().ok()?.trailers_ref())
        {
            end(&self.spans, trailers);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
