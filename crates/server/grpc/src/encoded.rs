//! Encodes responses as length-prefixed gRPC messages.
//!
//! A large KV response is encoded on worker threads while it is sent (`streamed`), because it would
//! block all other clients of the network thread.
//!
//! Invariant: a large response holds its budget reservation (`quoin_response_budget`) until it has
//! been sent.

use std::future::Future;
use std::task::{Poll, ready};

use bytes::{BufMut, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response as OperationResponse;
use quoin_api::status::status_trailers;
use quoin_runtime::NodeHandle;
use quoin_store::PlannedResponse;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::body::Body;

use super::framing::PREFIX_BYTES;

mod streamed;

pub(crate) use streamed::{ReadObserver, StreamedMessage, WINDOW_BYTES};

/// An encoded response with its length prefix.
#[derive(Debug)]
pub(crate) struct EncodedResponse(Bytes);

/// The response to a KV request.
#[derive(Debug)]
pub struct KvResponse {
    /// The response. If `streamed` is set, it lacks its key-value pairs and operations; use
    /// [`Self::into_response`] to get the complete message.
    pub(crate) response: OperationResponse,
    /// The complete message, if it is encoded from stored records.
    pub(crate) streamed: Option<Box<StreamedMessage>>,
}

/// The result of a KV request.
pub type KvResult = Result<KvResponse, Status>;

/// The conditions under which a response stream terminates early.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamTerms {
    pub(super) deadline: Option<Instant>,
    pub(super) requires_leader: bool,
}

impl KvResponse {
    /// Wraps a decoded response, and completes its header.
    pub(crate) fn new(mut response: OperationResponse, member: &NodeHandle) -> Self {
        fill_header(&mut response, member);
        Self { response, streamed: None }
    }

    /// Completes the header of a response whose keys are selected but not read. Returns its
    /// outline, which lacks the key-value pairs, and the message that will read and encode them.
    pub(crate) fn prepare(
        mut planned: PlannedResponse,
        member: &NodeHandle,
    ) -> (OperationResponse, Box<StreamedMessage>) {
        fill_header(planned.outline_mut(), member);
        (planned.outline_mut().clone(), Box::new(StreamedMessage::new(planned)))
    }

    /// Returns whether the response is complete, and small enough for a network thread.
    pub fn is_small(&self) -> bool {
        self.streamed.as_ref().is_none_or(|message| message.reservation.is_none())
    }

    /// Appends a small response to `out`, without a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Some(message) = &self.streamed else { return write_response(&self.response, out) };
        assert!(!message.has_unread_records(), "a small response is one batch");
        for chunk in &message.first_batch {
            out.extend_from_slice(chunk);
        }
    }

    /// Builds the HTTP response. Any budget reservation is carried in its extensions.
    pub(crate) fn into_http(self) -> Result<Response<Body>, Status> {
        let Some(message) = self.streamed else {
            let mut bytes = prefixed_buffer(response_len(&self.response))?;
            write_response(&self.response, &mut bytes);
            return Ok(EncodedResponse(bytes.into()).into_http());
        };

        let mut prefix = Vec::new();
        write_prefix(message.length, &mut prefix)?;
        let reservation = message.reservation.clone();
        let chunks = stream::iter([Ok(Bytes::from(prefix))]).chain(message.into_chunks());
        let chunks = chunks.try_filter(|chunk| std::future::ready(!chunk.is_empty()));

        let mut response = respond(chunks);
        if let Some(reservation) = reservation {
            response.extensions_mut().insert(reservation);
        }
        Ok(response)
    }

    /// Returns the complete response, which reads all of its records.
    pub(crate) async fn into_response(self) -> Result<OperationResponse, Status> {
        let Self { mut response, streamed } = self;
        let Some(message) = streamed else { return Ok(response) };

        let chunks: Vec<Bytes> = message.into_chunks().try_collect().await?;
        let bytes = Bytes::from(chunks.concat());
        let merged = match &mut response {
            OperationResponse::ResponseRange(outline) => outline.merge(bytes),
            OperationResponse::ResponsePut(outline) => outline.merge(bytes),
            OperationResponse::ResponseDeleteRange(outline) => outline.merge(bytes),
            OperationResponse::ResponseTxn(outline) => outline.merge(bytes),
        };
        merged.map_err(|error| Status::internal(error.to_string()))?;
        Ok(response)
    }

    /// Returns the encoded length of the message, without its prefix.
    pub fn encoded_len(&self) -> usize {
        self.streamed
            .as_ref()
            .map_or_else(|| response_len(&self.response), |message| message.length)
    }

    /// Returns the number of pairs of a range, or of each operation of a transaction. Operations
    /// other than ranges give `None`.
    pub(crate) fn range_lengths(&self) -> Vec<Option<usize>> {
        let length = |response: &OperationResponse| match response {
            OperationResponse::ResponseRange(range) => Some(range.kvs.len()),
            _ => None,
        };
        match (&self.streamed, &self.response) {
            (Some(message), _) => message.range_lengths.clone(),
            (None, OperationResponse::ResponseTxn(txn)) => {
                txn.responses.iter().map(|it| it.response.as_ref().and_then(length)).collect()
            }
            (None, response) => vec![length(response)],
        }
    }
}

/// Adds the cluster ID, member ID and term to the response header.
fn fill_header(response: &mut OperationResponse, member: &NodeHandle) {
    member.fill(match response {
        OperationResponse::ResponseRange(response) => &mut response.header,
        OperationResponse::ResponsePut(response) => &mut response.header,
        OperationResponse::ResponseDeleteRange(response) => &mut response.header,
        OperationResponse::ResponseTxn(response) => &mut response.header,
    });
}

/// Encodes a message with its length prefix into one exactly sized buffer.
pub(super) fn message(message: &impl Message) -> Result<Bytes, Status> {
    let mut bytes = prefixed_buffer(message.encoded_len())?;
    message.encode(&mut bytes).map_err(|error| Status::internal(error.to_string()))?;
    Ok(bytes.into())
}

/// Allocates a buffer for a message of `length` bytes and writes the prefix.
fn prefixed_buffer(length: usize) -> Result<Vec<u8>, Status> {
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    write_prefix(length, &mut bytes)?;
    Ok(bytes)
}

/// Appends the length prefix of an uncompressed message.
pub fn write_prefix(length: usize, out: &mut Vec<u8>) -> Result<(), Status> {
    let announced = u32::try_from(length).map_err(|_| {
        let text = format!("trying to send message larger than max ({length} vs. {})", u32::MAX);
        Status::resource_exhausted(text)
    })?;
    out.put_u8(0);
    out.put_u32(announced);
    Ok(())
}

/// Returns the encoded length of a KV response.
fn response_len(response: &OperationResponse) -> usize {
    match response {
        OperationResponse::ResponseRange(response) => response.encoded_len(),
        OperationResponse::ResponsePut(response) => response.encoded_len(),
        OperationResponse::ResponseDeleteRange(response) => response.encoded_len(),
        OperationResponse::ResponseTxn(response) => response.encoded_len(),
    }
}

/// Appends an encoded KV response to `out`.
fn write_response(response: &OperationResponse, out: &mut Vec<u8>) {
    match response {
        OperationResponse::ResponseRange(response) => response.encode(out),
        OperationResponse::ResponsePut(response) => response.encode(out),
        OperationResponse::ResponseDeleteRange(response) => response.encode(out),
        OperationResponse::ResponseTxn(response) => response.encode(out),
    }
    .expect("encoding into a Vec cannot fail");
}

impl EncodedResponse {
    pub(crate) fn of(response: &impl Message) -> Result<Self, Status> {
        message(response).map(Self)
    }

    /// Returns the message without its prefix.
    pub(crate) fn message(&self) -> Bytes {
        self.0.slice(PREFIX_BYTES..)
    }

    pub(super) fn into_http(self) -> Response<Body> {
        respond(stream::iter([Ok(self.0)]))
    }
}

/// The encoded messages of a streaming RPC. An error is its final status.
pub(super) type MessageStream = BoxStream<'static, Result<Bytes, Status>>;

/// Encodes the responses of a streaming RPC. The stream fails at `deadline` if the client set one.
pub(super) fn stream<T: Message + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    deadline: Option<Instant>,
) -> MessageStream {
    let mut responses = Box::pin(responses);
    let mut deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));

    Box::pin(stream::poll_fn(move |context| {
        // Check the deadline first, so that a stream that is always ready also times out.
        if deadline.as_mut().is_some_and(|it| it.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Some(Err(Error::ContextDeadlineExceeded.into())));
        }
        let next = ready!(responses.as_mut().poll_next(context));
        Poll::Ready(next.map(|next| message(&next?)))
    }))
}

/// Builds an HTTP response that stops at the first error, with the final status in the trailers.
pub(super) fn respond(
    chunks: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response<Body> {
    let mut chunks = Some(Box::pin(chunks));
    let frames = stream::poll_fn(move |context| {
        let Some(stream) = &mut chunks else { return Poll::Ready(None) };
        let status = match ready!(stream.as_mut().poll_next(context)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        chunks = None;
        Poll::Ready(Some(Ok::<_, Status>(Frame::trailers(status_trailers(&status)))))
    });

    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use quoin_api::etcdserverpb::RangeResponse;
    use tokio::time::Duration;
    use tonic::Code;

    use super::*;

    /// The deadline applies both to an idle stream and to one that is always ready.
    #[tokio::test(start_paused = true)]
    async fn stream_fails_at_the_client_deadline() {
        let started = Instant::now();
        let silent = stream::pending::<Result<RangeResponse, Status>>();
        let busy = stream::repeat_with(|| Ok(RangeResponse::default()));
        let late = started + Duration::from_secs(5);
        let body = respond(stream(silent, Some(late))).into_body().collect().await.expect("a body");
        let status = body.trailers().and_then(Status::from_header_map).expect("a status");
        assert_eq!(status.message(), "context deadline exceeded");
        assert_eq!((status.code(), started.elapsed().as_secs()), (Code::DeadlineExceeded, 5));
        let body = respond(stream(busy, Some(late))).into_body().collect().await.expect("a body");
        assert!(body.trailers().is_some() && body.to_bytes().is_empty());
    }
}
