//! Fuzzes the peer protocol's decoders.

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quoin_api::raftpb::{Entry, Message, MessageType};
use quoin_peer::codec::{StreamDecoder, StreamEncoder, StreamFrame, StreamKind, decode_body};

use crate::input::Input;

const LOCAL: u64 = 1;
const REMOTE: u64 = 2;

/// Decodes the input as a peer stream or a POST body. A stream's frames must not depend on
/// fragmentation, and must round-trip through the encoder.
///
/// The first byte selects the stream type and the second the fragment size.
pub fn peer_codec(data: &[u8]) {
    let mut input = Input::new(data);
    let kind = match input.u8() % 3 {
        0 => StreamKind::Message,
        1 => StreamKind::Append,
        _ => {
            drop(decode_body(input.rest()));
            return;
        }
    };
    let piece = usize::from(input.u8()) + 1;
    let bytes = input.rest();
    let (frames, _) = decode(kind, bytes, usize::MAX);
    let (again, _) = decode(kind, bytes, piece);
    assert_eq!(frames, again);
    if !frames.iter().all(can_be_sent) {
        return;
    }
    let (mut encoder, mut out) = (StreamEncoder::new(kind), BytesMut::new());
    for frame in &frames {
        match frame {
            StreamFrame::Heartbeat => encoder.heartbeat(&mut out),
            StreamFrame::Message(message) => encoder.message(message, &mut out),
        }
    }
    let (sent, failed) = decode(kind, &out, usize::MAX);
    assert!(!failed);
    assert_eq!(frames, sent);
}

/// Decodes `bytes` in fragments of `piece` bytes. Returns the frames and whether decoding failed.
fn decode(kind: StreamKind, bytes: &[u8], piece: usize) -> (Vec<StreamFrame>, bool) {
    let mut decoder = StreamDecoder::new(kind, LOCAL, REMOTE);
    let mut frames = Vec::new();
    for piece in bytes.chunks(piece) {
        decoder.push(piece);
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return (frames, true),
            }
        }
    }
    (frames, false)
}

/// Returns whether a member could have sent `frame`. The compact append encoding omits fields, so
/// they must have the values that the decoder fills in.
fn can_be_sent(frame: &StreamFrame) -> bool {
    let StreamFrame::Message(message) = frame else { return true };
    if message.r#type != i32::from(MessageType::MsgApp) {
        return true;
    }
    let follows = |(index, entry): (usize, &Entry)| {
        message.index.checked_add(1 + index as u64) == Some(entry.index)
    };
    let plain = Message {
        r#type: message.r#type,
        from: REMOTE,
        to: LOCAL,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        entries: message.entries.clone(),
        ..Message::default()
    };
    *message == plain && message.entries.iter().enumerate().all(follows)
}

/// Returns the seed corpus: a message stream, an append stream and a single message.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let message = |kind: MessageType, index, entries| Message {
        r#type: kind.into(),
        from: 2,
        to: 1,
        term: 3,
        log_term: 3,
        index,
        commit: index,
        entries,
        ..Message::default()
    };
    let entry =
        |index| Entry { term: 3, index, data: Bytes::from_static(b"data"), ..Entry::default() };
    let appends = [
        message(MessageType::MsgApp, 4, vec![entry(5)]),
        message(MessageType::MsgApp, 5, vec![entry(6), entry(7)]),
        message(MessageType::MsgApp, 7, vec![]),
    ];
    let others = [
        message(MessageType::MsgHeartbeat, 0, vec![]),
        message(MessageType::MsgAppResp, 9, vec![]),
        message(MessageType::MsgProp, 0, vec![entry(0)]),
    ];
    let stream = |kind, messages: &[Message]| {
        let (mut encoder, mut out) = (StreamEncoder::new(kind), BytesMut::new());
        encoder.heartbeat(&mut out);
        messages.iter().for_each(|message| encoder.message(message, &mut out));
        out
    };
    vec![
        [&[0, 3], &stream(StreamKind::Message, &others)[..]].concat(),
        [&[1, 3], &stream(StreamKind::Append, &appends)[..]].concat(),
        [&[2], &appends[1].encode_to_vec()[..]].concat(),
    ]
}
