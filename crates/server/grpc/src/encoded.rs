//! Responses as the bytes that leave: a prefix and the message.
//!
//! An answer of hundreds of MiB would stop every other client of its thread for seconds while it is
//! encoded. So a large one is encoded on another thread, in one buffer of its length, and what was
//! read for it is free as its bytes are written (`parts`).
//!
//! Invariant: the room of a large answer (`large`) is held while it is encoded, whether its client
//! waits or not, and until it has left.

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
use quoin_api::etcdserverpb::response_op::Response as Keys;
use quoin_response_budget::Reservation;
use quoin_runtime::Member;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::body::Body;

use super::framing::PREFIX_BYTES;

mod parts;

/// A response that is ready to leave.
#[derive(Debug)]
pub(crate) struct Encoded {
    /// Its bytes, in one piece or several.
    pieces: Vec<Bytes>,
    /// The part of the room that it takes.
    room: Option<Reservation>,
}

/// The answer to a call on keys, and the part of the room that it takes if it is large.
#[derive(Debug)]
pub struct Answer {
    /// The response, not yet encoded. That of a long range has no pairs: whoever wants them all
    /// takes [`Self::into_response`].
    pub(crate) response: Keys,
    /// The pairs of a long range.
    pub(crate) pairs: EncodedPairs,
    /// Its bytes in the budget of large responses, if it is one.
    pub(crate) room: Option<Reservation>,
}

/// Pairs as the field `kvs` of an encoded response to a range.
#[derive(Debug, Default)]
pub(crate) struct EncodedPairs {
    /// The bytes, cut between pairs.
    pub(crate) pieces: Vec<Bytes>,
    /// How many pairs there are.
    pub(crate) count: usize,
}

/// What comes of a call.
pub type Answered = Result<Answer, Status>;

/// The conditions under which a response stream terminates early.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamTerms {
    pub(super) deadline: Option<Instant>,
    pub(super) requires_leader: bool,
}

/// What a handler returns.
pub(crate) trait Encode {
    /// Makes it into bytes.
    fn encode(self) -> impl Future<Output = Result<Encoded, Status>> + Send;
}

impl<T: Message> Encode for T {
    fn encode(self) -> impl Future<Output = Result<Encoded, Status>> + Send {
        std::future::ready(message(&self).map(|bytes| Encoded { pieces: vec![bytes], room: None }))
    }
}

impl Encode for Answer {
    async fn encode(self) -> Result<Encoded, Status> {
        let length = self.encoded_len();
        if self.is_small() {
            let mut bytes = begin(length)?;
            self.write(&mut bytes);
            return Ok(Encoded { pieces: vec![bytes.into()], room: None });
        }
        let Self { response, pairs, room } = self;
        if pairs.count > 0 {
            return Ok(Encoded { pieces: around(&response, pairs, length)?, room });
        }
        let work = move || {
            let mut bytes = begin(length)?;
            parts::write(response, &mut bytes);
            // The room goes with the work, which goes on if the client does not wait for it.
            Ok(Encoded { pieces: vec![bytes.into()], room })
        };
        let made = tokio::task::spawn_blocking(work).await;
        made.map_err(|_| Status::from(Error::Stopped))?
    }
}

impl From<Keys> for Answer {
    fn from(response: Keys) -> Self {
        Self { response, pairs: EncodedPairs::default(), room: None }
    }
}

impl Answer {
    /// An answer that takes a part of the room.
    pub(crate) fn large(response: Keys, room: Reservation) -> Self {
        Self { room: Some(room), ..Self::from(response) }
    }

    /// Adds the cluster ID, member ID and term to the response header.
    pub(crate) fn with_header(mut self, member: &Member) -> Self {
        member.fill(match &mut self.response {
            Keys::ResponseRange(response) => &mut response.header,
            Keys::ResponsePut(response) => &mut response.header,
            Keys::ResponseDeleteRange(response) => &mut response.header,
            Keys::ResponseTxn(response) => &mut response.header,
        });
        self
    }

    /// Whether it may be encoded on the thread that serves connections.
    pub fn is_small(&self) -> bool {
        self.room.is_none()
    }

    /// Appends the message.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (Keys::ResponseRange(range), 1..) = (&self.response, self.pairs.count) else {
            return write_response(&self.response, out);
        };
        let [before, after] = parts::around_pairs(range).map(Keys::ResponseRange);
        write_response(&before, out);
        self.pairs.pieces.iter().for_each(|piece| out.extend_from_slice(piece));
        write_response(&after, out);
    }

    /// The whole response, with all pairs.
    pub(crate) fn into_response(self) -> Result<Keys, Status> {
        let Self { mut response, pairs, .. } = self;
        if let Keys::ResponseRange(range) = &mut response {
            for piece in pairs.pieces {
                range.merge(piece).map_err(|error| Status::internal(error.to_string()))?;
            }
        }
        Ok(response)
    }

    /// The length of the message.
    pub fn encoded_len(&self) -> usize {
        let pairs: usize = self.pairs.pieces.iter().map(Bytes::len).sum();
        response_len(&self.response) + pairs
    }

    /// How many pairs a range has found.
    pub(crate) fn pairs(&self) -> usize {
        match &self.response {
            Keys::ResponseRange(range) => range.kvs.len() + self.pairs.count,
            Keys::ResponsePut(_) | Keys::ResponseDeleteRange(_) | Keys::ResponseTxn(_) => 0,
        }
    }
}

/// Puts the response to a range around its pairs, in the order of the fields.
fn around(response: &Keys, pairs: EncodedPairs, length: usize) -> Result<Vec<Bytes>, Status> {
    let Keys::ResponseRange(range) = response else {
        return Err(Status::internal("only a range has such pairs"));
    };
    let [before, after] = parts::around_pairs(range).map(|part| part.encode_to_vec());
    let mut begun = Vec::new();
    write_prefix(length, &mut begun)?;
    begun.extend(before);
    Ok(std::iter::once(begun.into()).chain(pairs.pieces).chain([after.into()]).collect())
}

/// Encodes a message with its prefix, in one buffer of its length.
pub(super) fn message(message: &impl Message) -> Result<Bytes, Status> {
    let mut bytes = begin(message.encoded_len())?;
    message.encode(&mut bytes).map_err(|error| Status::internal(error.to_string()))?;
    Ok(bytes.into())
}

/// A buffer for a message of this length, with its prefix.
fn begin(length: usize) -> Result<Vec<u8>, Status> {
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    write_prefix(length, &mut bytes)?;
    Ok(bytes)
}

/// Appends the prefix of a message that is not compressed.
pub fn write_prefix(length: usize, out: &mut Vec<u8>) -> Result<(), Status> {
    let announced = u32::try_from(length).map_err(|_| {
        let text = format!("trying to send message larger than max ({length} vs. {})", u32::MAX);
        Status::resource_exhausted(text)
    })?;
    out.put_u8(0);
    out.put_u32(announced);
    Ok(())
}

/// Returns the length of the message in an answer.
pub(crate) fn response_len(response: &Keys) -> usize {
    match response {
        Keys::ResponseRange(response) => response.encoded_len(),
        Keys::ResponsePut(response) => response.encoded_len(),
        Keys::ResponseDeleteRange(response) => response.encoded_len(),
        Keys::ResponseTxn(response) => response.encoded_len(),
    }
}

/// Appends the message in an answer.
fn write_response(response: &Keys, out: &mut Vec<u8>) {
    match response {
        Keys::ResponseRange(response) => response.encode(out),
        Keys::ResponsePut(response) => response.encode(out),
        Keys::ResponseDeleteRange(response) => response.encode(out),
        Keys::ResponseTxn(response) => response.encode(out),
    }
    .expect("a vector has room for any message");
}

impl Encoded {
    /// The message without its prefix, if it is in one piece.
    pub(crate) fn only_message(&self) -> Option<Bytes> {
        let [piece] = &self.pieces[..] else { return None };
        Some(piece.slice(PREFIX_BYTES..))
    }

    /// Returns it as a response of HTTP, which carries its part of the room.
    pub(super) fn into_http(self) -> Response<Body> {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let pieces = self.pieces.into_iter().filter(|piece| !piece.is_empty()).map(Frame::data);
        let frames = pieces.chain([Frame::trailers(trailers)]).map(Ok::<_, Status>);
        let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames))));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Some(room) = self.room {
            response.extensions_mut().insert(room);
        }
        response
    }
}

/// Returns a stream of responses as a response of HTTP, whose trailers say how the stream ended. It
/// ends at `deadline` if the client has set one.
pub(super) fn stream<T: Message + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    deadline: Option<Instant>,
) -> Response<Body> {
    let mut responses = Some(Box::pin(responses));
    let mut deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
    let frames = stream::poll_fn(move |context| {
        let Some(stream) = &mut responses else { return Poll::Ready(None) };
        // The time comes first: a stream that always has a response must end, too.
        let is_late = deadline.as_mut().is_some_and(|it| it.as_mut().poll(context).is_ready());
        let next = if is_late {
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

    /// Streams that wait for an event outlived the time that their clients had set.
    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_at_the_deadline_of_its_client() {
        let began = Instant::now();
        let silent = stream::pending::<Result<RangeResponse, Status>>();
        let busy = stream::repeat_with(|| Ok(RangeResponse::default()));
        let late = began + Duration::from_secs(5);
        let body = stream(silent, Some(late)).into_body().collect().await.expect("a body");
        let status = body.trailers().and_then(Status::from_header_map).expect("a status");
        assert_eq!(status.message(), "context deadline exceeded");
        assert_eq!((status.code(), began.elapsed().as_secs()), (Code::DeadlineExceeded, 5));
        let body = stream(busy, Some(late)).into_body().collect().await.expect("a body");
        assert!(body.trailers().is_some() && body.to_bytes().is_empty());
    }

    struct Read;

    impl LargeRead for Read {
        type Answer = RangeResponse;

        fn bytes(&self) -> Result<usize, Error> {
            Ok(3 << 20)
        }

        fn make(&self) -> Result<(RangeResponse, usize), Error> {
            let value = Bytes::from(vec![7; 1 << 20]);
            let pair = KeyValue { value, ..KeyValue::default() };
            let response = RangeResponse { kvs: vec![pair; 3], ..RangeResponse::default() };
            Ok((response, 3 << 20))
        }
    }

    /// A read-only transaction of 25 ranges stopped the other clients of its thread for three
    /// seconds while its answer of 400 MiB was encoded there.
    #[tokio::test]
    async fn an_answer_has_the_same_bytes_however_large_it_is() {
        let (response, held) = ResponseBudget::default().read(Read).await.expect("there is room");
        let expected = message(&response).expect("it can be encoded");
        for room in [None, Some(held)] {
            let is_large = room.is_some();
            let response = Keys::ResponseRange(response.clone());
            let pairs = EncodedPairs::default();
            let encoded =
                Answer { response, pairs, room }.encode().await.expect("it can be encoded");
            assert_eq!(encoded.room.is_some(), is_large);
            let body = encoded.into_http().into_body().collect().await.expect("a body");
            let status = body.trailers().and_then(|it| it.get("grpc-status").cloned());
            assert_eq!(status, Some(HeaderValue::from_static("0")));
            assert_eq!(body.to_bytes(), expected);
        }
        assert_eq!(expected[..PREFIX_BYTES], (expected.len() as u64 - 5).to_be_bytes()[3..]);
    }

    /// The pairs of a large range are encoded before their response is known to all of its ends.
    #[tokio::test]
    async fn pairs_in_pieces_stand_where_the_field_belongs() {
        let pair = |key| KeyValue { key: Bytes::from_static(key), ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let kvs = vec![pair(b"a"), pair(b"b"), pair(b"c")];
        let whole = RangeResponse { header, kvs, more: true, count: 9 };
        let expected = message(&whole).expect("it can be encoded");
        let field = |kvs: &[KeyValue]| {
            let part = RangeResponse { kvs: kvs.to_vec(), ..RangeResponse::default() };
            Bytes::from(part.encode_to_vec())
        };
        let pieces = vec![field(&whole.kvs[..2]), field(&whole.kvs[2..])];
        let rest = RangeResponse { kvs: Vec::new(), ..whole.clone() };
        let pairs = EncodedPairs { pieces, count: 3 };
        let answer = |pairs| Answer { pairs, ..Answer::from(Keys::ResponseRange(rest.clone())) };
        let copy = EncodedPairs { pieces: pairs.pieces.clone(), count: 3 };
        assert_eq!(answer(copy).into_response().unwrap(), Keys::ResponseRange(whole));
        let answer = answer(pairs);
        assert_eq!((answer.pairs(), answer.encoded_len()), (3, expected.len() - PREFIX_BYTES));
        let encoded = answer.encode().await.expect("it can be encoded");
        let body = encoded.into_http().into_body().collect().await.expect("a body");
        assert_eq!(body.to_bytes(), expected);
    }
}
