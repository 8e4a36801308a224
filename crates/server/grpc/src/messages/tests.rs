use std::time::Duration;

use http_body_util::{BodyExt as _, StreamBody};
use tonic::Code;

use super::*;
use crate::partial_requests::PartialRequestBudget;

const LIMIT: usize = 300;

fn message(bytes: usize) -> Vec<u8> {
    let length = u32::try_from(bytes).unwrap().to_be_bytes();
    [&[0][..], &length, &vec![7; bytes]].concat()
}

/// Feeds `body` in chunks of `piece` bytes, and returns the resulting frames or the error.
async fn pass(body: &[u8], piece: usize) -> Result<Vec<Bytes>, Status> {
    let pieces: Vec<_> = body.chunks(piece).map(Bytes::copy_from_slice).collect();
    let frames = pieces.into_iter().map(|data| Ok::<_, Status>(Frame::data(data)));
    let mut messages = MessageFramer::new(StreamBody::new(tokio_stream::iter(frames)), LIMIT);
    let mut out = Vec::new();
    while let Some(frame) = messages.frame().await {
        let frame = frame.map_err(|error| *error.downcast::<Status>().unwrap())?;
        out.push(frame.into_data().unwrap());
    }
    Ok(out)
}

#[tokio::test]
async fn messages_are_unchanged_for_any_chunk_size() {
    let body = [message(0), message(1), message(LIMIT), message(20)].concat();
    for piece in 1..=body.len() {
        let out = pass(&body, piece).await.unwrap();
        assert_eq!(out.concat(), body, "in chunks of {piece} bytes");
    }
}

/// The decoder allocates the declared length up front. If it saw incomplete messages, a few
/// thousand RPCs that send only a prefix declaring 2 MB would exhaust memory.
#[tokio::test]
async fn incomplete_message_is_not_yielded() {
    let whole = message(LIMIT);
    let cut = &[&message(3)[..], &whole[..LIMIT]].concat();
    let pieces = [Bytes::copy_from_slice(&cut[..100]), Bytes::copy_from_slice(&cut[100..])];
    let arrived = pieces.into_iter().map(|data| Ok::<_, Status>(Frame::data(data)));
    let stalled = tokio_stream::StreamExt::chain(
        tokio_stream::iter(arrived),
        tokio_stream::pending::<Result<Frame<Bytes>, Status>>(),
    );
    let mut messages = MessageFramer::new(StreamBody::new(stalled), LIMIT);
    let first = messages.frame().await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(first, message(3));
    let mut next = poll(&mut messages);
    assert!(next.is_pending(), "{next:?}");
    next = poll(&mut messages);
    assert!(next.is_pending(), "{next:?}");
}

/// Incomplete messages need a shared budget and a timeout. The same applies to a unary RPC whose
/// client sends the whole message but never closes the stream.
#[tokio::test(start_paused = true)]
async fn incomplete_requests_are_charged_and_time_out() {
    let all = Arc::new(PartialRequestBudget::new(LIMIT));
    let part = message(LIMIT)[..100].to_vec();
    // A stream is charged for its incomplete message, a unary RPC for all bytes until end of
    // stream.
    for (is_unary, body, held) in [
        (true, part.clone(), 100),
        (true, message(95), 100),
        (true, Vec::new(), 0),
        (false, [message(50), part].concat(), 100),
    ] {
        let arrived = tokio_stream::iter([Ok::<_, Status>(Frame::data(Bytes::from(body)))]);
        let stalled = tokio_stream::StreamExt::chain(
            arrived,
            tokio_stream::pending::<Result<Frame<Bytes>, Status>>(),
        );
        let messages = MessageFramer::new(StreamBody::new(stalled), LIMIT);
        let messages = messages.charged_to(Some(all.connection()));
        let mut messages = if is_unary { messages.unary() } else { messages };
        let mut polled = poll(&mut messages);
        while let Poll::Ready(Some(Ok(_))) = polled {
            polled = poll(&mut messages);
        }
        assert!(polled.is_pending());
        assert_eq!(all.bytes(), held + (4 << 10), "the RPC's overhead is charged too");
        let late = messages.frame().await.unwrap().unwrap_err().downcast::<Status>().unwrap();
        assert_eq!(late.code(), Code::Cancelled);
        drop(messages);
        assert_eq!(all.bytes(), 0);
    }
    // A stream may idle between messages, with no charge and no timeout.
    let whole = tokio_stream::iter([Ok::<_, Status>(Frame::data(Bytes::from(message(9))))]);
    let silent = tokio_stream::StreamExt::chain(whole, tokio_stream::pending());
    let messages = MessageFramer::new(StreamBody::new(silent), LIMIT);
    let mut messages = messages.charged_to(Some(all.connection()));
    messages.frame().await.unwrap().unwrap();
    let waited = tokio::time::timeout(Duration::from_secs(10_000), messages.frame()).await;
    assert!(waited.is_err() && all.bytes() == 0);
}

type Polled<E> = Poll<Option<Result<Frame<Bytes>, E>>>;

fn poll<B: hyper::body::Body<Data = Bytes> + Unpin>(body: &mut B) -> Polled<B::Error> {
    let mut context = Context::from_waker(std::task::Waker::noop());
    Pin::new(body).poll_frame(&mut context)
}

#[tokio::test]
async fn errors_match_etcd_codes_and_messages() {
    let refused = async |body: &[u8]| {
        let status = pass(body, 4).await.unwrap_err();
        (status.code(), status.message().to_owned())
    };
    let larger = "grpc: received message larger than max (301 vs. 300)".to_owned();
    assert_eq!(refused(&message(LIMIT + 1)).await, (Code::ResourceExhausted, larger));
    let format = "grpc: received unexpected payload format 7".to_owned();
    assert_eq!(refused(&[7, 0, 0, 0, 1, 1]).await, (Code::Internal, format));
    let cut = (Code::Unknown, "unexpected EOF".to_owned());
    assert_eq!(refused(&message(9)[..13]).await, cut);
    assert_eq!(refused(&message(9)[..3]).await, cut);
}

#[tokio::test]
async fn only_a_stream_may_end_without_a_request() {
    assert_eq!(pass(&[], 4).await.unwrap(), Vec::<Bytes>::new());

    let body = http_body_util::Empty::<Bytes>::new();
    let error = MessageFramer::new(body, LIMIT).unary().frame().await.unwrap().unwrap_err();
    let status = error.downcast::<Status>().unwrap();
    assert_eq!((status.code(), status.message()), (Code::Unknown, "EOF"));
}
