//! Encodes responses as length-prefixed gRPC messages.
//!
//! Encoding a response of hundreds of MiB would block all other clients of the network thread for
//! seconds. A large response is therefore encoded on a worker thread, into one exactly sized
//! buffer, and its values are freed as they are written (`incremental`).
//!
//! Invariant: a large response holds its budget reservation (`quoin_response_budget`) during
//! encoding, even if the client has disconnected, and until it has been sent.

use std::future::Future;
use std::task::{Poll, ready};

use bytes::{BufMut, Bytes};
use futures_util::{Stream, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response as OperationResponse;
use quoin_response_budget::Reservation;
use quoin_runtime::NodeHandle;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::body::Body;

use super::framing::PREFIX_BYTES;

mod incremental;

/// An encoded response, ready to send.
#[derive(Debug)]
pub(crate) struct EncodedResponse {
    /// The length prefix and the message, in one or more chunks.
    chunks: Vec<Bytes>,
    /// The response's share of the large-response budget.
    reservation: Option<Reservation>,
}

/// The response to a KV request, with its budget reservation if it is large.
#[derive(Debug)]
pub struct KvResponse {
    /// The response, not yet encoded. For a large range, the key-value pairs are in `pairs`
    /// instead; use [`Self::into_response`] to get the complete message.
    pub(crate) response: OperationResponse,
    /// The pre-encoded key-value pairs of a large range.
    pub(crate) pairs: EncodedPairs,
    /// The response's share of the large-response budget; `None` for a small response.
    pub(crate) reservation: Option<Reservation>,
}

/// Key-value pairs that are already encoded as the `kvs` field of a `RangeResponse`.
#[derive(Debug, Default)]
pub(crate) struct EncodedPairs {
    /// The encoded bytes, split at pair boundaries.
    pub(crate) chunks: Vec<Bytes>,
    /// The number of pairs.
    pub(crate) count: usize,
}

/// The result of a KV request.
pub type KvResult = Result<KvResponse, Status>;

/// The conditions under which a response stream terminates early.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamTerms {
    pub(super) deadline: Option<Instant>,
    pub(super) requires_leader: bool,
}

/// A handler's return value, which can be encoded as a gRPC message.
pub(crate) trait Encode {
    /// Encodes the response, including its length prefix.
    fn encode(self) -> impl Future<Output = Result<EncodedResponse, Status>> + Send;
}

impl<T: Message> Encode for T {
    fn encode(self) -> impl Future<Output = Result<EncodedResponse, Status>> + Send {
        std::future::ready(
            message(&self).map(|bytes| EncodedResponse { chunks: vec![bytes], reservation: None }),
        )
    }
}

impl Encode for KvResponse {
    async fn encode(self) -> Result<EncodedResponse, Status> {
        let length = self.encoded_len();
        if self.is_small() {
            let mut bytes = prefixed_buffer(length)?;
            self.write(&mut bytes);
            return Ok(EncodedResponse { chunks: vec![bytes.into()], reservation: None });
        }
        let Self { response, pairs, reservation } = self;
        if pairs.count > 0 {
            return Ok(EncodedResponse {
                chunks: splice_pairs(&response, pairs, length)?,
                reservation,
            });
        }
        let work = move || {
            let mut bytes = prefixed_buffer(length)?;
            incremental::write(response, &mut bytes);
            // The closure owns the reservation, because it keeps running if the RPC is canceled.
            Ok(EncodedResponse { chunks: vec![bytes.into()], reservation })
        };
        let joined = tokio::task::spawn_blocking(work).await;
        joined.map_err(|_| Status::from(Error::Stopped))?
    }
}

impl From<OperationResponse> for KvResponse {
    fn from(response: OperationResponse) -> Self {
        Self { response, pairs: EncodedPairs::default(), reservation: None }
    }
}

impl KvResponse {
    /// Creates a response that holds a reservation in the large-response budget.
    pub(crate) fn large(response: OperationResponse, reservation: Reservation) -> Self {
        Self { reservation: Some(reservation), ..Self::from(response) }
    }

    /// Adds the cluster ID, member ID and term to the response header.
    pub(crate) fn with_header(mut self, member: &NodeHandle) -> Self {
        member.fill(match &mut self.response {
            OperationResponse::ResponseRange(response) => &mut response.header,
            OperationResponse::ResponsePut(response) => &mut response.header,
            OperationResponse::ResponseDeleteRange(response) => &mut response.header,
            OperationResponse::ResponseTxn(response) => &mut response.header,
        });
        self
    }

    /// Returns whether the response is small enough to encode on a network thread.
    pub fn is_small(&self) -> bool {
        self.reservation.is_none()
    }

    /// Appends the encoded message to `out`, without a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (OperationResponse::ResponseRange(range), 1..) = (&self.response, self.pairs.count)
        else {
            return write_response(&self.response, out);
        };
        let [before, after] =
            incremental::around_pairs(range).map(OperationResponse::ResponseRange);
        write_response(&before, out);
        self.pairs.chunks.iter().for_each(|piece| out.extend_from_slice(piece));
        write_response(&after, out);
    }

    /// Returns the complete response, decoding any pre-encoded pairs into it.
    pub(crate) fn into_response(self) -> Result<OperationResponse, Status> {
        let Self { mut response, pairs, .. } = self;
        if let OperationResponse::ResponseRange(range) = &mut response {
            for piece in pairs.chunks {
                range.merge(piece).map_err(|error| Status::internal(error.to_string()))?;
            }
        }
        Ok(response)
    }

    /// Returns the encoded length of the message, without its prefix.
    pub fn encoded_len(&self) -> usize {
        let pairs: usize = self.pairs.chunks.iter().map(Bytes::len).sum();
        response_len(&self.response) + pairs
    }

    /// Returns the number of key-value pairs in a range response, or 0 for other responses.
    pub(crate) fn pairs(&self) -> usize {
        match &self.response {
            OperationResponse::ResponseRange(range) => range.kvs.len() + self.pairs.count,
            OperationResponse::ResponsePut(_)
            | OperationResponse::ResponseDeleteRange(_)
            | OperationResponse::ResponseTxn(_) => 0,
        }
    }
}

/// Assembles a range response from its pre-encoded pairs and its other fields, in field order.
fn splice_pairs(
    response: &OperationResponse,
    pairs: EncodedPairs,
    length: usize,
) -> Result<Vec<Bytes>, Status> {
    let OperationResponse::ResponseRange(range) = response else {
        return Err(Status::internal("only a range response can have pre-encoded pairs"));
    };
    let [before, after] = incremental::around_pairs(range).map(|part| part.encode_to_vec());
    let mut head = Vec::new();
    write_prefix(length, &mut head)?;
    head.extend(before);
    Ok(std::iter::once(head.into()).chain(pairs.chunks).chain([after.into()]).collect())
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
pub(crate) fn response_len(response: &OperationResponse) -> usize {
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
    /// Returns the message without its prefix, or `None` if it spans several chunks.
    pub(crate) fn only_message(&self) -> Option<Bytes> {
        let [piece] = &self.chunks[..] else { return None };
        Some(piece.slice(PREFIX_BYTES..))
    }

    /// Builds the HTTP response. Any budget reservation is carried in its extensions.
    pub(super) fn into_http(self) -> Response<Body> {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let chunks = self.chunks.into_iter().filter(|piece| !piece.is_empty()).map(Frame::data);
        let frames = chunks.chain([Frame::trailers(trailers)]).map(Ok::<_, Status>);
        let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames))));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Some(reservation) = self.reservation {
            response.extensions_mut().insert(reservation);
        }
        response
    }
}

/// Builds the HTTP response of a streaming RPC, with the final status in the trailers. The stream
/// fails at `deadline` if the client set one.
pub(super) fn stream<T: Message + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    deadline: Option<Instant>,
) -> Response<Body> {
    let mut responses = Some(Box::pin(responses));
    let mut deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
    let frames = stream::poll_fn(move |context| {
        let Some(stream) = &mut responses else { return Poll::Ready(None) };
        // Check the deadline first, so that a stream that is always ready also times out.
        let is_expired = deadline.as_mut().is_some_and(|it| it.as_mut().poll(context).is_ready());
        let next = if is_expired {
            Some(Err(Error::ContextDeadlineExceeded.into()))
        } else {
            ready!(stream.as_mut().poll_next(context))
        };
        Poll::Ready(Some(match next.map(|next| next.and_then(|next| message(&next))) {
            Some(Ok(bytes)) => Ok(Frame::data(bytes)),
            end => {
                responses = None;
                trailers(&end.and_then(Result::err).unwrap_or_else(|| Status::ok("")))
            }
        }))
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use quoin_api::etcdserverpb::{RangeResponse, ResponseHeader};
    use quoin_api::mvccpb::KeyValue;
    use quoin_response_budget::{LargeRead, ResponseBudget};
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
        let body = stream(silent, Some(late)).into_body().collect().await.expect("a body");
        let status = body.trailers().and_then(Status::from_header_map).expect("a status");
        assert_eq!(status.message(), "context deadline exceeded");
        assert_eq!((status.code(), started.elapsed().as_secs()), (Code::DeadlineExceeded, 5));
        let body = stream(busy, Some(late)).into_body().collect().await.expect("a body");
        assert!(body.trailers().is_some() && body.to_bytes().is_empty());
    }

    struct MockLargeRead;

    impl LargeRead for MockLargeRead {
        type Payload = RangeResponse;

        fn bytes(&self) -> Result<usize, Error> {
            Ok(3 << 20)
        }

        fn build(&self) -> Result<(RangeResponse, usize), Error> {
            let value = Bytes::from(vec![7; 1 << 20]);
            let pair = KeyValue { value, ..KeyValue::default() };
            let response = RangeResponse { kvs: vec![pair; 3], ..RangeResponse::default() };
            Ok((response, 3 << 20))
        }
    }

    /// A large response is encoded on a worker thread, because 400 MiB would block the network
    /// thread for three seconds. Both paths must produce the same bytes.
    #[tokio::test]
    async fn large_and_small_responses_encode_identically() {
        let (response, held) =
            ResponseBudget::default().read(MockLargeRead).await.expect("the budget is unused");
        let expected = message(&response).expect("encoding succeeds");
        for reservation in [None, Some(held)] {
            let is_large = reservation.is_some();
            let response = OperationResponse::ResponseRange(response.clone());
            let pairs = EncodedPairs::default();
            let encoded = KvResponse { response, pairs, reservation }
                .encode()
                .await
                .expect("encoding succeeds");
            assert_eq!(encoded.reservation.is_some(), is_large);
            let body = encoded.into_http().into_body().collect().await.expect("a body");
            let status = body.trailers().and_then(|it| it.get("grpc-status").cloned());
            assert_eq!(status, Some(HeaderValue::from_static("0")));
            assert_eq!(body.to_bytes(), expected);
        }
        assert_eq!(expected[..PREFIX_BYTES], (expected.len() as u64 - 5).to_be_bytes()[3..]);
    }

    /// The pairs of a large range are encoded before the response's other fields are known.
    #[tokio::test]
    async fn pre_encoded_pairs_are_spliced_in_field_order() {
        let pair = |key| KeyValue { key: Bytes::from_static(key), ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let kvs = vec![pair(b"a"), pair(b"b"), pair(b"c")];
        let whole = RangeResponse { header, kvs, more: true, count: 9 };
        let expected = message(&whole).expect("encoding succeeds");
        let field = |kvs: &[KeyValue]| {
            let part = RangeResponse { kvs: kvs.to_vec(), ..RangeResponse::default() };
            Bytes::from(part.encode_to_vec())
        };
        let chunks = vec![field(&whole.kvs[..2]), field(&whole.kvs[2..])];
        let rest = RangeResponse { kvs: Vec::new(), ..whole.clone() };
        let pairs = EncodedPairs { chunks, count: 3 };
        let answer = |pairs| KvResponse {
            pairs,
            ..KvResponse::from(OperationResponse::ResponseRange(rest.clone()))
        };
        let copy = EncodedPairs { chunks: pairs.chunks.clone(), count: 3 };
        assert_eq!(answer(copy).into_response().unwrap(), OperationResponse::ResponseRange(whole));
        let answer = answer(pairs);
        assert_eq!((answer.pairs(), answer.encoded_len()), (3, expected.len() - PREFIX_BYTES));
        let encoded = answer.encode().await.expect("encoding succeeds");
        let body = encoded.into_http().into_body().collect().await.expect("a body");
        assert_eq!(body.to_bytes(), expected);
    }
}
