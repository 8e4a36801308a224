//! Wire format of the two rafthttp streams.
//!
//! Encoders append to a buffer. Decoders accept bytes incrementally and return complete frames. The
//! module does no I/O, so hostile input can be tested as plain data.
//!
//! All integers are big endian.
//!
//! | stream | bytes | frame |
//! |---|---|---|
//! | message | u64 length, Message | a Raft message; a heartbeat from 0 to 0 is a link heartbeat |
//! | msgapp | 0 | link heartbeat |
//! | msgapp | 1, u64 n, n x (u64 length, Entry), u64 commit | entries that continue the stream |
//! | msgapp | 2, u64 length, Message | any message; resets the stream's term and index |
//!
//! Invariants:
//! - Buffers grow with the bytes received, never with a declared length.
//! - A declared length above the limit fails before its payload is read. The limit for the message
//!   type is enforced as soon as the type is known.

mod append;
mod head;
mod message;
#[cfg(test)]
mod tests;

use bytes::{Buf, BufMut, BytesMut};
use prost::Message as _;
use quoin_api::raftpb::{Message, MessageType};

use super::limits;
pub use append::{AppendDecoder, AppendEncoder};
pub use head::{HEAD_BYTES, MessagePrefix};
pub use message::{MessageDecoder, decode_body, encode_message};

/// The type of a rafthttp stream. Each peer has one stream of each type per direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Carries all messages except appends and snapshots.
    Message,
    /// Carries appends, in a compact stateful encoding.
    Append,
}

impl StreamKind {
    /// Returns the stream's URL path, without the trailing ID of the dialing member.
    pub fn path(self) -> &'static str {
        match self {
            Self::Message => "/raft/stream/message",
            Self::Append => "/raft/stream/msgapp",
        }
    }

    /// Returns the stream's name as it appears in log messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Message => "stream Message",
            Self::Append => "stream MsgApp v2",
        }
    }
}

/// A decoded frame of a peer stream.
#[expect(clippy::large_enum_variant, reason = "nearly every frame is a message")]
#[derive(Clone, Debug, PartialEq)]
pub enum StreamFrame {
    /// A link heartbeat. It keeps the connection alive and is not passed to Raft.
    Heartbeat,
    /// A Raft message.
    Message(Message),
}

/// An error in decoding a frame from a peer.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// A declared length exceeds its limit.
    #[error("length {length} exceeds the limit of {limit} bytes")]
    TooLong {
        /// The declared length.
        length: u64,
        /// The limit that it exceeds.
        limit: u64,
    },
    /// A message declares or contains too many entries.
    #[error("more than {} entries in a message", limits::MESSAGE_ENTRIES)]
    TooManyEntries,
    /// A message contains the `responses` field, which is only for local storage messages.
    #[error("a message for local storage arrived from a peer")]
    LocalField,
    /// An entry index overflows `u64`.
    #[error("entry index overflows")]
    IndexOverflow,
    /// The first byte of a msgapp frame is not a known frame type.
    #[error("failed to parse type {0} in msgappv2 stream")]
    UnknownKind(u8),
    /// The payload is not valid protobuf.
    #[error("malformed message: {0}")]
    Malformed(#[from] prost::DecodeError),
}

/// Encodes the frames of one stream.
#[derive(Debug)]
pub enum StreamEncoder {
    /// The stateless encoder of the message stream.
    Message,
    /// The encoder of the msgapp stream.
    Append(AppendEncoder),
}

impl StreamEncoder {
    /// Creates the encoder for a newly attached stream.
    pub fn new(kind: StreamKind) -> Self {
        match kind {
            StreamKind::Message => Self::Message,
            StreamKind::Append => Self::Append(AppendEncoder::default()),
        }
    }

    /// Appends one message to `out`.
    pub fn message(&mut self, message: &Message, out: &mut BytesMut) {
        match self {
            Self::Message => encode_message(message, out),
            Self::Append(encoder) => encoder.message(message, out),
        }
    }

    /// Appends one link heartbeat to `out`.
    pub fn heartbeat(&self, out: &mut BytesMut) {
        match self {
            Self::Message => encode_message(&link_heartbeat(), out),
            Self::Append(encoder) => encoder.heartbeat(out),
        }
    }
}

/// Decodes the frames of one stream.
#[derive(Debug)]
pub enum StreamDecoder {
    /// The decoder of the message stream.
    Message(MessageDecoder),
    /// The decoder of the msgapp stream.
    Append(AppendDecoder),
}

impl StreamDecoder {
    /// Creates the decoder for a new stream from member `remote` to member `local`.
    pub fn new(kind: StreamKind, local: u64, remote: u64) -> Self {
        match kind {
            StreamKind::Message => Self::Message(MessageDecoder::default()),
            StreamKind::Append => Self::Append(AppendDecoder::new(local, remote)),
        }
    }

    /// Buffers received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        match self {
            Self::Message(decoder) => decoder.push(bytes),
            Self::Append(decoder) => decoder.push(bytes),
        }
    }

    /// Returns the next complete frame, or `None` if more input is needed. After an error, the
    /// stream must be closed.
    pub fn next_frame(&mut self) -> Result<Option<StreamFrame>, FrameError> {
        match self {
            Self::Message(decoder) => decoder.next_frame(),
            Self::Append(decoder) => decoder.next_frame(),
        }
    }
}

/// Returns the message that keeps an idle message stream alive.
fn link_heartbeat() -> Message {
    Message { r#type: MessageType::MsgHeartbeat.into(), ..Message::default() }
}

/// Returns whether `message` is a link heartbeat rather than a Raft message.
fn is_link_heartbeat(message: &Message) -> bool {
    // No member has ID 0, so this cannot be a Raft heartbeat.
    message.r#type == i32::from(MessageType::MsgHeartbeat) && message.from == 0 && message.to == 0
}

/// Returns whether `message` is a `MsgSnap`.
pub(super) fn is_snapshot(message: &Message) -> bool {
    message.r#type == i32::from(MessageType::MsgSnap)
}

/// Returns the name of a message's type as etcd logs it.
pub(super) fn type_name(message: &Message) -> &'static str {
    match MessageType::try_from(message.r#type) {
        Ok(kind) => kind.as_str_name(),
        Err(_) => quoin_api::peer_extensions::name(message.r#type).unwrap_or("unknown"),
    }
}

/// Buffer of received bytes that have not been decoded yet.
#[derive(Debug, Default)]
struct InputBuffer(BytesMut);

/// Size of a length or count field on the wire.
const LENGTH_BYTES: usize = 8;

/// The buffer is freed, not reused, after a payload larger than this.
const RETAINED_BYTES_MAX: usize = 1024 * 1024;

impl InputBuffer {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the integer at offset `at`, or `None` if it has not fully arrived.
    fn peek_u64(&self, at: usize) -> Option<u64> {
        self.0.get(at..)?.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
    }

    /// Returns the `length` bytes at offset `at`, or `None` if they have not all arrived.
    fn peek(&self, at: usize, length: u64) -> Option<&[u8]> {
        // On overflow, the payload can never be complete.
        let end = at.checked_add(usize::try_from(length).ok()?)?;
        self.0.get(at..end)
    }

    fn consume(&mut self, at: usize, length: u64) {
        let length = usize::try_from(length).expect("a buffered payload's length fits in usize");
        self.0.advance(at + length);

        // Streams are long-lived, so do not retain the memory of one large append.
        if self.0.is_empty() && length > RETAINED_BYTES_MAX {
            self.0 = BytesMut::new();
        }
    }
}

/// Appends a message, preceded by its length, to `out`.
fn put_with_length(message: &impl prost::Message, out: &mut BytesMut) {
    let start = out.len();
    // Reserve the length prefix and fill it in after encoding.
    out.put_u64(0);
    // Encode in place to avoid copying an append, which can be many megabytes.
    message.encode(out).expect("BytesMut grows as needed");

    let length = (out.len() - start - LENGTH_BYTES) as u64;
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

/// Returns an error if `length` exceeds `limit`.
fn check_length(length: u64, limit: u64) -> Result<(), FrameError> {
    if length > limit { Err(FrameError::TooLong { length, limit }) } else { Ok(()) }
}

/// Decodes a message. Scans a large payload first, to bound its decoded size.
fn decode_message(payload: &[u8]) -> Result<Message, FrameError> {
    // An empty entry takes two bytes on the wire and dozens in memory. Skip the scan for small
    // messages such as heartbeats and votes, which are the majority and cannot expand much.
    if payload.len() > limits::COUNTED_MESSAGE_BYTES {
        check_contents(payload)?;
    }
    Ok(Message::decode(payload)?)
}

/// Scans an encoded message and rejects it if its repeated fields would use too much memory.
fn check_contents(mut payload: &[u8]) -> Result<(), FrameError> {
    const ENTRIES: u32 = 7;
    const SNAPSHOT: u32 = 9;
    const RESPONSES: u32 = 14;

    let mut entries = 0_u64;
    let mut snapshot_bytes = 0_u64;
    let context = prost::encoding::DecodeContext::default();
    while payload.has_remaining() {
        let (tag, wire_type) = prost::encoding::decode_key(&mut payload)?;
        let before = payload.len();
        // Skip the field without allocating, since the message may still be rejected.
        prost::encoding::skip_field(wire_type, tag, &mut payload, context.clone())?;
        match tag {
            ENTRIES => entries += 1,
            // Protobuf merges repeated occurrences of this field, so limit their total size.
            SNAPSHOT => snapshot_bytes += (before - payload.len()) as u64,
            // Raft uses `responses` only in messages to its own storage. From a peer, they could be
            // mistaken for local disk acknowledgments.
            RESPONSES => return Err(FrameError::LocalField),
            _ => {}
        }
    }

    if entries > limits::MESSAGE_ENTRIES {
        return Err(FrameError::TooManyEntries);
    }
    check_length(snapshot_bytes, limits::SNAPSHOT_MESSAGE_BYTES)
}
