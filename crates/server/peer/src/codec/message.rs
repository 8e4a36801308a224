//! The message stream codec: a sequence of length-prefixed messages.
//!
//! The header of a snapshot upload uses the same framing, with its own limit.

use bytes::{Bytes, BytesMut};
use quoin_api::raftpb::Message;

use super::{
    FrameError, HEAD_BYTES, InputBuffer, LENGTH_BYTES, MessagePrefix, StreamFrame, check_length,
    decode_message, is_link_heartbeat, put_with_length,
};
use crate::limits;

/// Appends a message, preceded by its length, to `out`.
pub fn encode_message(message: &Message, out: &mut BytesMut) {
    put_with_length(message, out);
}

/// Decodes the body of a pipeline POST: a single message without a length prefix.
pub fn decode_body(body: &[u8]) -> Result<Message, FrameError> {
    // The caller has limited the body size, but not necessarily by message type.
    let head = MessagePrefix::parse(&body[..body.len().min(HEAD_BYTES)]);
    check_length(body.len() as u64, head.limit())?;

    decode_message(body)
}

/// Decoder for length-prefixed messages.
#[derive(Debug, Default)]
pub struct MessageDecoder {
    input: InputBuffer,
    /// A size limit for all message types. If `None`, the per-type limits apply.
    limit: Option<u64>,
}

impl MessageDecoder {
    /// Creates a decoder that rejects messages larger than `limit` bytes, regardless of type.
    pub fn with_limit(limit: u64) -> Self {
        Self { input: InputBuffer::default(), limit: Some(limit) }
    }

    /// Returns the next message's type and sender, once its first bytes have arrived.
    pub fn head(&self) -> Option<MessagePrefix> {
        let length = self.input.peek_u64(0)?.min(HEAD_BYTES as u64);
        self.input.peek(LENGTH_BYTES, length).map(MessagePrefix::parse)
    }

    /// Buffers received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.push(bytes);
    }

    /// Returns the next complete message, or `None` if more input is needed.
    pub fn next_message(&mut self) -> Result<Option<Message>, FrameError> {
        let Some(length) = self.input.peek_u64(0) else { return Ok(None) };

        // The type arrives a few bytes after the length. Until then, apply the largest limit.
        check_length(length, self.limit.unwrap_or(limits::MESSAGE_BYTES))?;
        if self.limit.is_none()
            && let Some(head) = self.head()
        {
            check_length(length, head.limit())?;
        }

        let Some(payload) = self.input.peek(LENGTH_BYTES, length) else { return Ok(None) };
        let message = decode_message(payload)?;
        self.input.consume(LENGTH_BYTES, length);
        Ok(Some(message))
    }

    /// Returns the next complete frame, or `None` if more input is needed.
    pub fn next_frame(&mut self) -> Result<Option<StreamFrame>, FrameError> {
        let Some(message) = self.next_message()? else { return Ok(None) };
        if is_link_heartbeat(&message) {
            return Ok(Some(StreamFrame::Heartbeat));
        }
        Ok(Some(StreamFrame::Message(message)))
    }

    /// Returns the buffered bytes that follow the last decoded message.
    pub fn into_rest(self) -> Bytes {
        self.input.0.freeze()
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.input.0.capacity()
    }
}
