//! Fast path for unary responses: writes headers, body and trailers in one step.
//!
//! Most responses differ only in their body. The headers and trailers are encoded once per
//! connection, and the body is written directly into the output buffer.

use std::ptr;

use http::HeaderMap;

use super::send::write_block_frames;
use super::{CachedHeaderBlock, Http2ServerConnection};
use crate::frame::{END_STREAM, FrameHeader, FrameType};

/// The status, headers and trailers that all responses of one kind share.
#[derive(Debug)]
pub struct ResponseEnvelope {
    /// The HTTP status code.
    pub status: u16,
    /// The response headers.
    pub head: HeaderMap,
    /// The response trailers.
    pub tail: HeaderMap,
}

/// The HPACK encoding of an envelope.
#[derive(Debug)]
pub(super) struct EncodedEnvelope {
    envelope: &'static ResponseEnvelope,
    /// Generation of the HPACK table that the blocks were encoded against.
    generation: u64,
    head: Vec<u8>,
    tail: Vec<u8>,
}

impl Http2ServerConnection {
    /// Sends a complete response. `write` must append exactly `length` bytes of body to the buffer
    /// that it is given.
    pub fn send_unary(
        &mut self,
        id: u32,
        envelope: &'static ResponseEnvelope,
        length: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        if !self.can_send_now(id, length) || !self.encode_envelope(envelope) {
            let mut data = Vec::with_capacity(length);
            write(&mut data);
            self.send_head(id, envelope.status, &envelope.head, false);
            self.send_data(id, data.into());
            self.send_end(id, Some(&envelope.tail));
            return;
        }

        let Some(EncodedEnvelope { head, tail, .. }) = &self.envelope else { return };
        self.keep_alive.on_response();
        write_block_frames(self.output.buffer(), id, 0, head);

        let announced =
            u32::try_from(length).expect("the length was checked against the frame size");
        let header = FrameHeader { length: announced, kind: FrameType::Data, flags: 0, stream: id };
        header.write(self.output.buffer());
        let begin = self.output.len();
        write(self.output.buffer());
        // A wrong length would corrupt the framing of all later output.
        assert_eq!(self.output.len() - begin, length, "the body must have the announced length");
        write_block_frames(self.output.buffer(), id, END_STREAM, tail);

        // The stream closes here, so only the connection window needs updating.
        self.send_window -= i64::from(announced);
        self.finish(id);
    }

    /// Returns whether a complete response with `length` bytes can be sent immediately, in a single
    /// DATA frame.
    fn can_send_now(&mut self, id: u32, length: usize) -> bool {
        let frame_max = self.peer.max_frame as usize;
        let (is_full, window) = (self.is_output_full(), self.send_window);
        let Some(stream) = self.streams.get(id) else { return false };
        let window = usize::try_from(window.min(stream.send_window)).unwrap_or(0);
        let is_new = !stream.has_head && stream.waiting.is_empty() && stream.tail.is_none();
        is_new && !is_full && length <= window.min(frame_max)
    }

    /// Makes `envelope` the connection's encoded envelope. Returns false until the slow path has
    /// sent responses of this kind and cached their header blocks against a stable HPACK table.
    fn encode_envelope(&mut self, envelope: &'static ResponseEnvelope) -> bool {
        let generation = self.encoder.generation();
        let is_current = |cached: &EncodedEnvelope| {
            cached.generation == generation && ptr::eq(cached.envelope, envelope)
        };
        if self.envelope.as_ref().is_some_and(is_current) {
            return true;
        }
        let block = |status: Option<u16>, fields: &HeaderMap| {
            let is_same = |cached: &&CachedHeaderBlock| {
                cached.generation == generation
                    && cached.status == status
                    && cached.fields == *fields
            };
            self.block_cache.iter().find(is_same).map(|cached| cached.block.clone())
        };
        let head = block(Some(envelope.status), &envelope.head);
        let (Some(head), Some(tail)) = (head, block(None, &envelope.tail)) else { return false };
        self.envelope = Some(EncodedEnvelope { envelope, generation, head, tail });
        true
    }
}
