use http_body_util::{BodyExt as _, StreamBody};
use tonic::Code;

use super::*;
use crate::messages::MessageFramer;

const LIMIT: usize = 300_000;

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn message(flag: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    [&[flag][..], &length, bytes].concat()
}

/// Returns incompressible bytes, so that a message spans many slices.
fn noise(bytes: usize) -> Vec<u8> {
    let step = |state: &u32| Some(state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
    std::iter::successors(Some(7), step).map(|it| (it >> 24) as u8).take(bytes).collect()
}

/// Feeds `body` in chunks of `piece` bytes, and returns the decompressed messages or the error.
async fn receive(body: &[u8], piece: usize, encoding: Encoding) -> Result<Vec<u8>, Status> {
    let pieces: Vec<_> = body.chunks(piece).map(Bytes::copy_from_slice).collect();
    let frames = pieces.into_iter().map(|data| Ok::<_, Status>(Frame::data(data)));
    let messages = MessageFramer::new(StreamBody::new(tokio_stream::iter(frames)), LIMIT);
    let mut body = Inflated::new(messages.encoded(encoding), encoding, LIMIT, None);
    let mut out = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| *error.downcast::<Status>().unwrap())?;
        out.extend_from_slice(&frame.into_data().unwrap());
    }
    Ok(out)
}

#[tokio::test]
async fn mixed_messages_are_decompressed_for_any_chunk_size() {
    let large = noise(LIMIT - 1000);
    let plain = [message(0, b""), message(0, &large), message(0, b"b"), message(0, b"c")].concat();
    let mixed = [
        message(1, &gzip(b"")),
        message(1, &gzip(&large)),
        message(0, b"b"),
        message(1, &[gzip(b""), gzip(b"c")].concat()),
    ];
    for piece in [1, 7, 1000, LIMIT * 2] {
        let out = receive(&mixed.concat(), piece, Encoding::Gzip).await.unwrap();
        assert!(out == plain, "in chunks of {piece} bytes");
    }
}

/// A few kilobytes of gzip can expand to gigabytes. The limit applies to the decompressed size, and
/// decompression must stop soon after reaching it.
#[tokio::test]
async fn gzip_bomb_is_rejected_before_it_is_fully_expanded() {
    let bomb = message(1, &gzip(&vec![0; 64 << 20]));
    assert!(
        bomb.len() < LIMIT,
        "the compressed size must be within the limit: {} bytes",
        bomb.len()
    );
    let refused = receive(&bomb, bomb.len(), Encoding::Gzip).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let text = "grpc: received message after decompression larger than max 300000";
    assert_eq!(refused.message(), text);

    let exact = message(1, &gzip(&vec![0; LIMIT]));
    assert!(receive(&exact, exact.len(), Encoding::Gzip).await.is_ok());
    let longer = message(1, &gzip(&vec![0; LIMIT + 1]));
    assert!(receive(&longer, longer.len(), Encoding::Gzip).await.is_err());
}

#[tokio::test]
async fn corrupt_messages_report_etcd_errors() {
    let refused = async |compressed: &[u8]| {
        let sent = message(1, compressed);
        let status = receive(&sent, sent.len(), Encoding::Gzip).await.unwrap_err();
        assert_eq!(status.code(), Code::Internal);
        status.message().to_owned()
    };
    let begin = "grpc: failed to decompress the message: ";
    assert_eq!(refused(b"").await, format!("{begin}EOF"));
    assert_eq!(refused(b"garbage").await, format!("{begin}unexpected EOF"));
    assert_eq!(refused(b"much more garbage").await, format!("{begin}gzip: invalid header"));
    let read = "grpc: failed to read decompressed data: ";
    let whole = gzip(b"abc");
    assert_eq!(refused(&whole[..15]).await, format!("{read}unexpected EOF"));
    let junk = [&whole[..], b"junk"].concat();
    assert_eq!(refused(&junk).await, format!("{read}unexpected EOF"));
    let mut changed = whole.clone();
    changed[whole.len() - 6] ^= 1;
    assert_eq!(refused(&changed).await, format!("{read}gzip: invalid checksum"));
}

#[tokio::test]
async fn compressed_message_requires_a_known_encoding() {
    let sent = message(1, &gzip(b"a"));
    let refused = receive(&sent, sent.len(), Encoding::Identity).await.unwrap_err();
    assert_eq!(refused.message(), "grpc: compressed flag set with identity or empty encoding");
    let of = |name: &'static str| {
        let headers = HeaderMap::from_iter([(ENCODING, HeaderValue::from_static(name))]);
        Encoding::of(&headers).map_err(|status| status.message().to_owned())
    };
    assert_eq!(Encoding::of(&HeaderMap::new()).unwrap(), Encoding::Identity);
    assert_eq!(of("identity"), Ok(Encoding::Identity));
    assert_eq!(of("gzip"), Ok(Encoding::Gzip));
    let unknown = "grpc: Decompressor is not installed for grpc-encoding \"GZIP\"";
    assert_eq!(of("GZIP"), Err(unknown.to_owned()));
}

#[tokio::test]
async fn responses_are_compressed_per_message() {
    let plain = [message(0, b""), message(0, b"b"), message(0, &noise(LIMIT - 1000))].concat();
    for piece in [1, 6, 100_000] {
        let pieces: Vec<_> = plain.chunks(piece).map(Bytes::copy_from_slice).collect();
        let frames = pieces.into_iter().map(|data| Ok::<_, Status>(Frame::data(data)));
        let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
        let response = deflate(Encoding::Gzip, Response::new(body));
        assert_eq!(response.headers()[&ENCODING], "gzip");
        let sent = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(sent[0], COMPRESSED);
        let out = receive(&sent, sent.len(), Encoding::Gzip).await.unwrap();
        assert!(out == plain, "in chunks of {piece} bytes");
    }
    let refused = deflate(Encoding::Gzip, Status::not_found("no").into_http());
    assert!(!refused.headers().contains_key(&ENCODING));
}

/// Ten thousand streams can each send a few kilobytes that expand to just below the limit. If
/// decompression yielded midway, all of those messages would be in memory at once.
#[tokio::test]
async fn message_is_decompressed_in_one_poll() {
    let sent = Bytes::from(message(1, &gzip(&vec![0; LIMIT])));
    let arrived = tokio_stream::iter([Ok::<_, Status>(Frame::data(sent))]);
    let messages = MessageFramer::new(StreamBody::new(arrived), LIMIT).encoded(Encoding::Gzip);
    let mut body = Inflated::new(messages, Encoding::Gzip, LIMIT, None);
    let mut context = Context::from_waker(std::task::Waker::noop());
    let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut body).poll_frame(&mut context) else {
        panic!("decompression did not finish in one poll");
    };
    assert_eq!(frame.into_data().unwrap().len(), PREFIX_BYTES + LIMIT);
    assert!(body.buffered.is_empty());
}
