//! Creates the spans of an RPC when `--enable-distributed-tracing` is set.
//!
//! The request body of a sampled RPC is inspected as it is read, and each message starts a request
//! span. All spans finish with the response.
//!
//! See `quoin_telemetry::trace` for span attributes and export.

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use http::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use quoin_grpc::framing::{PREFIX_BYTES, message_bytes};
use quoin_grpc::observed::{BodyObserver, ObservedBody};
use quoin_telemetry::trace::{CallSpan, RequestSpan, Tracing};
use tonic::body::Body;

/// The headers or trailers that carry an RPC's status code and message.
const CODE: &str = "grpc-status";
const MESSAGE: &str = "grpc-message";
/// The maximum number of request spans per stream. A watch's spans stay open until its stream
/// closes.
const REQUESTS_MAX: usize = 128;

/// The open spans of one RPC.
#[derive(Debug)]
pub(super) struct RpcSpans {
    call: Option<CallSpan>,
    requests: Vec<RequestSpan>,
}

/// An RPC's spans, shared between its request body and its response body.
pub(super) type SharedSpans = Arc<Mutex<RpcSpans>>;

/// Starts the span of an RPC, or returns `None` if the RPC is not sampled.
pub(super) fn start_span<B>(tracing: &Tracing, request: &Request<B>) -> Option<SharedSpans> {
    let call = tracing.call(request.uri().path(), request.headers())?;
    Some(Arc::new(Mutex::new(RpcSpans { call: Some(call), requests: Vec::new() })))
}

fn with<T>(spans: &SharedSpans, work: impl FnOnce(&mut RpcSpans) -> T) -> T {
    work(&mut spans.lock())
}

/// Finishes all spans with the gRPC status in `headers`.
fn end(spans: &SharedSpans, headers: &HeaderMap) {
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

/// Wraps a request so that each of its messages starts a span.
pub(super) fn wrap_request<B>(
    request: Request<B>,
    spans: &SharedSpans,
) -> Request<ObservedBody<B, RequestTracer>> {
    let path = request.uri().path().to_owned();
    let spans = Arc::clone(spans);
    let tracer = RequestTracer { path, spans, pending: BytesMut::new() };
    request.map(|body| ObservedBody::new(body, tracer))
}

/// Wraps a response so that its status finishes the spans.
pub(super) fn wrap_response(response: Response<Body>, spans: SharedSpans) -> Response<Body> {
    if response.headers().contains_key(CODE) {
        end(&spans, response.headers());
        return response;
    }
    response.map(|body| Body::new(ObservedBody::new(body, ResponseTracer(spans))))
}

/// Starts a span for each message of a request body.
pub(super) struct RequestTracer {
    path: String,
    spans: SharedSpans,
    /// The buffered start of an incomplete message.
    pending: BytesMut,
}

impl BodyObserver for RequestTracer {
    /// Buffers request bytes, and starts a span for each complete gRPC message. Up to
    /// `REQUESTS_MAX` spans stay open until the RPC ends, and any further one ends at once.
    fn on_data(&mut self, data: &[u8]) {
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

/// Finishes the spans when the trailers of a response are sent.
struct ResponseTracer(SharedSpans);

impl BodyObserver for ResponseTracer {
    fn on_trailers(&mut self, trailers: &HeaderMap) {
        end(&self.0, trailers);
    }
}
