//! Converts a gRPC response to a JSON response.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as HttpBody, Frame};
use quoin_json_gateway::{
    GatewayMethod, MalformedResponse, ResponseWriter, Streaming, http_status, status_json,
    stream_error_json,
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;
use tonic::{Code, Status};

/// The amount of JSON buffered before a unary response starts. A response that fits is sent with a
/// `Content-Length`, and with the correct HTTP status if the call fails midway.
const UNARY_BUFFER_BYTES: usize = 64 << 10;
/// The amount of JSON buffered so that a stream message is sent as one chunk. It fits a watch event
/// with a value and a previous value of the default maximum size.
const STREAM_BUFFER_BYTES: usize = 5 << 20;
/// The header in which etcd's gateway forwards the gRPC content type.
const CONTENT: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// Converts a gRPC response to JSON. A body that is streamed holds the permit until it is dropped.
///
/// Waits for the first output, so that an early error sets the HTTP status. A small unary response
/// is buffered completely, and gets a `Content-Length`.
pub(super) async fn convert(
    method: &GatewayMethod,
    response: Response<Body>,
    permit: Option<OwnedSemaphorePermit>,
) -> Response<Body> {
    let is_stream = method.streaming() != Streaming::Unary;
    if let Some(status) = Status::from_header_map(response.headers())
        && status.code() != Code::Ok
    {
        return if is_stream { stream_error_response(&status) } else { error_response(&status) };
    }

    let mut rest = JsonResponseBody {
        body: response.into_body(),
        writer: ResponseWriter::new(method),
        buffered: Vec::new(),
        ready: Bytes::new(),
        is_stream,
        is_finished: false,
        _permit: permit,
    };

    // Do not buffer a stream, because it may be idle for a long time after its first message.
    let bytes_max = if is_stream { 0 } else { UNARY_BUFFER_BYTES };
    let mut buffered = Vec::new();
    while !rest.is_finished && buffered.len() <= bytes_max {
        match rest.next(&mut buffered).await {
            Ok(()) => {}
            Err(status) if is_stream && buffered.is_empty() => {
                return stream_error_response(&status);
            }
            Err(status) if is_stream => {
                buffered.extend_from_slice(end_of_stream(&status).as_bytes());
                rest.is_finished = true;
            }
            Err(status) => return error_response(&status),
        }
    }
    if is_stream && buffered.is_empty() {
        return Response::new(Body::new(rest));
    }

    let has_length = rest.is_finished && !is_stream;
    let mut converted = if has_length {
        json(Code::Ok, buffered)
    } else {
        rest.enqueue(buffered);
        json(Code::Ok, Bytes::new()).map(|_| Body::new(rest))
    };

    let grpc = HeaderValue::from_static("application/grpc");
    converted.headers_mut().insert(CONTENT, grpc);
    converted
}

/// Builds the error response for a stream that failed before its first message.
fn stream_error_response(status: &Status) -> Response<Body> {
    json(status.code(), end_of_stream(status))
}

/// Returns the JSON error message that closes a failed stream.
fn end_of_stream(status: &Status) -> String {
    stream_error_json(status.code().into(), status.message())
}

/// A body adapter that converts the rest of a gRPC response to JSON.
struct JsonResponseBody {
    body: Body,
    writer: ResponseWriter,
    /// The JSON of an incomplete stream message.
    buffered: Vec<u8>,
    /// JSON that is ready to send.
    ready: Bytes,
    is_stream: bool,
    is_finished: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

impl JsonResponseBody {
    /// Reads the next gRPC frame and appends its JSON, if any, to `out`.
    async fn next(&mut self, out: &mut Vec<u8>) -> Result<(), Status> {
        let frame = self.body.frame().await;
        self.write(frame, out)
    }

    /// Queues converted JSON for sending. An incomplete stream message is held back until it is
    /// complete or too large.
    fn enqueue(&mut self, written: Vec<u8>) {
        let can_send = !self.is_stream
            || self.is_finished
            || written.ends_with(b"\n")
            || written.len() > STREAM_BUFFER_BYTES;
        if can_send {
            self.ready = written.into();
        } else {
            self.buffered = written;
        }
    }

    /// Returns the next chunk to send. A stream gets one message per chunk, as in etcd, because
    /// some clients (such as etcd3gw) parse each chunk as a message.
    fn take_ready(&mut self) -> Bytes {
        let line = if self.is_stream { memchr::memchr(b'\n', &self.ready) } else { None };
        self.ready.split_to(line.map_or(self.ready.len(), |end| end + 1))
    }

    /// Appends the JSON for one gRPC frame to `out`, or records the end of the body. Returns the
    /// call's error status if it failed.
    fn write(
        &mut self,
        frame: Option<Result<Frame<Bytes>, Status>>,
        out: &mut Vec<u8>,
    ) -> Result<(), Status> {
        let Some(frame) = frame.transpose()? else {
            self.is_finished = true;
            let is_complete = self.writer.is_complete();
            return if is_complete { Ok(()) } else { Err(malformed(MalformedResponse)) };
        };

        match frame.into_data() {
            Ok(data) => self.writer.write(&data, out).map_err(malformed),
            Err(frame) => {
                let status = frame.trailers_ref().and_then(Status::from_header_map);
                match status.filter(|status| status.code() != Code::Ok) {
                    Some(status) => Err(status),
                    None => Ok(()),
                }
            }
        }
    }
}

fn malformed(error: MalformedResponse) -> Status {
    Status::internal(error.to_string())
}

impl HttpBody for JsonResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        while this.ready.is_empty() {
            if this.is_finished {
                return Poll::Ready(None);
            }

            let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
            let mut out = std::mem::take(&mut this.buffered);
            if let Err(status) = this.write(frame, &mut out) {
                this.is_finished = true;
                if !this.is_stream {
                    // The status was already sent, so abort the body to show that it is truncated.
                    return Poll::Ready(Some(Err(status)));
                }
                out.extend_from_slice(end_of_stream(&status).as_bytes());
            }
            this.enqueue(out);
        }
        Poll::Ready(Some(Ok(Frame::data(this.take_ready()))))
    }
}

/// Builds the JSON error response for a call that failed before any output was sent.
pub(crate) fn error_response(status: &Status) -> Response<Body> {
    let mut response = json(status.code(), status_json(status.code().into(), status.message()));
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_bytes(status.message().as_bytes())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

fn json(code: Code, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    let status = StatusCode::from_u16(http_status(code.into()));
    *response.status_mut() = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}
