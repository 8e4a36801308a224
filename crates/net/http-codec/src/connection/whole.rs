//! Answers that are there as a whole: head, data and end in one step.
//!
//! Most answers of a server look alike but for their data. What stands around that is encoded once
//! for a connection, and the data is written where it leaves from.

use std::ptr;

use http::HeaderMap;

use super::send::write_block_frames;
use super::{Connection, Prepared};
use crate::frame::{END_STREAM, FrameHeader, Kind};

/// What stands around the data of all answers of one kind.
#[derive(Debug)]
pub struct Envelope {
    /// The status.
    pub status: u16,
    /// The fields before the data.
    pub head: HeaderMap,
    /// The fields behind it.
    pub tail: HeaderMap,
}

/// An envelope as it is on the wire.
#[derive(Debug)]
pub(super) struct EncodedEnvelope {
    envelope: &'static Envelope,
    /// The table that it was encoded against.
    generation: u64,
    head: Vec<u8>,
    tail: Vec<u8>,
}

impl Connection {
    /// Sends an answer with `length` bytes of data, which `write` appends to a buffer.
    pub fn send_whole(
        &mut self,
        id: u32,
        envelope: &'static Envelope,
        length: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        if !self.has_room_for(id, length) || !self.encode_envelope(envelope) {
            let mut data = Vec::with_capacity(length);
            write(&mut data);
            self.send_head(id, envelope.status, &envelope.head, false);
            self.send_data(id, data.into());
            self.send_end(id, Some(&envelope.tail));
            return;
        }
        let Some(EncodedEnvelope { head, tail, .. }) = &self.envelope else { return };
        self.keep_alive.answered();
        write_block_frames(self.output.buffer(), id, 0, head);
        let announced = u32::try_from(length).expect("what has room fits a frame");
        let header = FrameHeader { length: announced, kind: Kind::Data, flags: 0, stream: id };
        header.write(self.output.buffer());
        let begin = self.output.len();
        write(self.output.buffer());
        // Everything behind it would be read as something else.
        assert_eq!(self.output.len() - begin, length, "an answer has the length that it announces");
        write_block_frames(self.output.buffer(), id, END_STREAM, tail);
        // The windows of the stream end with it.
        self.send_window -= i64::from(announced);
        self.finish(id);
    }

    /// Whether a whole answer can leave at once, in one frame of data.
    fn has_room_for(&mut self, id: u32, length: usize) -> bool {
        let frame_max = self.peer.max_frame as usize;
        let (is_full, window) = (self.is_output_full(), self.send_window);
        let Some(stream) = self.streams.get(id) else { return false };
        let window = usize::try_from(window.min(stream.send_window)).unwrap_or(0);
        let is_new = !stream.has_head && stream.waiting.is_empty() && stream.tail.is_none();
        is_new && !is_full && length <= window.min(frame_max)
    }

    /// Encodes an envelope, unless that is done. It can be encoded once answers of its kind have
    /// been sent part by part and the table of the header compression has settled.
    fn encode_envelope(&mut self, envelope: &'static Envelope) -> bool {
        let generation = self.encoder.generation();
        let is_current = |known: &EncodedEnvelope| {
            known.generation == generation && ptr::eq(known.envelope, envelope)
        };
        if self.envelope.as_ref().is_some_and(is_current) {
            return true;
        }
        let block = |status: Option<u16>, fields: &HeaderMap| {
            let is_same = |known: &&Prepared| {
                known.generation == generation && known.status == status && known.fields == *fields
            };
            self.prepared.iter().find(is_same).map(|known| known.block.clone())
        };
        let head = block(Some(envelope.status), &envelope.head);
        let (Some(head), Some(tail)) = (head, block(None, &envelope.tail)) else { return false };
        self.envelope = Some(EncodedEnvelope { envelope, generation, head, tail });
        true
    }
}
