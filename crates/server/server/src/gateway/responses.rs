//! The answer of a call, as JSON.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Response;
use http::header::{HeaderName, HeaderValue};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame};
use quoin_json_gateway::{MalformedResponse, Method, ResponseWriter, Streaming, stream_error_json};
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{json, refuse};

/// Bytes of JSON that are collected before a response begins: one that is shorter has its length in
/// front, and the status of a call that fails in the middle.
const WHOLE_BYTES_MAX: usize = 64 << 10;
/// Bytes of a message of a stream that are collected before they leave: more than an event takes
/// that has the largest value of the default settings, and the same before it.
const STREAMED_BYTES_MAX: usize = 5 << 20;
/// What gRPC says of its content, as etcd passes it on.
const CONTENT: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// Converts the answer to a call, which has its place until that has left.
pub(super) async fn convert(
    method: &Method,
    response: Response<Body>,
    place: Option<OwnedSemaphorePermit>,
) -> Response<Body> {
    let is_stream = method.streaming() != Streaming::Unary;
    if let Some(status) = Status::from_header_map(response.headers())
        && status.code() != Code::Ok
    {
        return if is_stream { refuse_stream(&status) } else { refuse(&status) };
    }
    let mut rest = Responses {
        body: response.into_body(),
        writer: ResponseWriter::new(method),
        begun: Vec::new(),
        ready: Bytes::new(),
        is_stream,
        is_over: false,
        _place: place,
    };
    // A stream may be silent for long behind its first message.
    let bytes_max = if is_stream { 0 } else { WHOLE_BYTES_MAX };
    let mut begun = Vec::new();
    while !rest.is_over && begun.len() <= bytes_max {
        match rest.next(&mut begun).await {
            Ok(()) => {}
            Err(status) if is_stream && begun.is_empty() => return refuse_stream(&status),
            Err(status) if is_stream => {
                begun.extend_from_slice(end_of_stream(&status).as_bytes());
                rest.is_over = true;
            }
            Err(status) => return refuse(&status),
        }
    }
    if is_stream && begun.is_empty() {
        return Response::new(Body::new(rest));
    }
    let is_counted = rest.is_over && !is_stream;
    let mut converted = if is_counted {
        json(Code::Ok, begun)
    } else {
        rest.keep(begun);
        json(Code::Ok, Bytes::new()).map(|_| Body::new(rest))
    };
    let grpc = HeaderValue::from_static("application/grpc");
    converted.headers_mut().insert(CONTENT, grpc);
    converted
}

/// Returns the response of a stream that failed before its first message.
fn refuse_stream(status: &Status) -> Response<Body> {
    json(status.code(), end_of_stream(status))
}

fn end_of_stream(status: &Status) -> String {
    stream_error_json(status.code().into(), status.message())
}

/// What is left of an answer.
struct Responses {
    body: Body,
    writer: ResponseWriter,
    /// A message of a stream that is not whole yet.
    begun: Vec<u8>,
    /// What is written and may leave.
    ready: Bytes,
    is_stream: bool,
    is_over: bool,
    _place: Option<OwnedSemaphorePermit>,
}

impl Responses {
    /// Writes what the next part of the answer says, if it says anything.
    async fn next(&mut self, out: &mut Vec<u8>) -> Result<(), Status> {
        let frame = self.body.frame().await;
        self.write(frame, out)
    }

    /// Keeps what is written until it may leave: at once, but for the beginning of a message of a
    /// stream.
    fn keep(&mut self, written: Vec<u8>) {
        let may_leave = !self.is_stream
            || self.is_over
            || written.ends_with(b"\n")
            || written.len() > STREAMED_BYTES_MAX;
        if may_leave {
            self.ready = written.into();
        } else {
            self.begun = written;
        }
    }

    /// Returns what leaves next: of a stream one message, because clients (etcd3gw is one) take
    /// each chunk for a message. etcd sends them so.
    fn take_ready(&mut self) -> Bytes {
        let line = if self.is_stream { memchr::memchr(b'\n', &self.ready) } else { None };
        self.ready.split_to(line.map_or(self.ready.len(), |end| end + 1))
    }

    /// Writes a part of the answer, and notes its end. Returns how the call has failed.
    fn write(
        &mut self,
        frame: Option<Result<Frame<Bytes>, Status>>,
        out: &mut Vec<u8>,
    ) -> Result<(), Status> {
        let Some(frame) = frame.transpose()? else {
            self.is_over = true;
            let is_whole = self.writer.is_whole();
            return is_whole.then_some(()).ok_or_else(|| malformed(MalformedResponse));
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

impl HttpBody for Responses {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        while this.ready.is_empty() {
            if this.is_over {
                return Poll::Ready(None);
            }
            let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
            let mut out = std::mem::take(&mut this.begun);
            if let Err(status) = this.write(frame, &mut out) {
                this.is_over = true;
                if !this.is_stream {
                    // The client learns from the missing end that something is missing.
                    return Poll::Ready(Some(Err(status)));
                }
                out.extend_from_slice(end_of_stream(&status).as_bytes());
            }
            this.keep(out);
        }
        Poll::Ready(Some(Ok(Frame::data(this.take_ready()))))
    }
}
