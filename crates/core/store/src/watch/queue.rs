//! What waits to be sent on one stream: messages, in chunks.

use std::collections::VecDeque;

use bytes::Bytes;

/// Bytes of a chunk of own bytes, unless a single message has more.
const CHUNK_BYTES: usize = 64 << 10;
/// A stream that has filled a chunk with shorter messages than this probably fills the next too.
const SMALL_BYTES: usize = CHUNK_BYTES / 16;
/// The flag and the length before a message.
const PREFIX_BYTES: usize = 5;
/// Enough for a prefix and what a message has before its events, so that small writes do not grow
/// the buffer again and again.
const HEAD_BYTES: usize = 64;

/// The output of a stream. Each message has the five bytes before it that gRPC wants there, so that
/// it is not copied again. A chunk may end within a message, where bytes that streams share begin
/// or end.
#[derive(Debug, Default)]
pub(super) struct Queue {
    output: Output,
    events: usize,
}

/// How large some events are.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EventsSize {
    pub(super) bytes: usize,
    /// How many there are.
    pub(super) events: usize,
}

/// Bytes in chunks: own ones, and ones that other streams have too.
#[derive(Debug, Default)]
pub(super) struct Output {
    chunks: VecDeque<Chunk>,
    tail: Vec<u8>,
    /// The length of the last tail, which the next one probably has too.
    expected_bytes: usize,
    /// Events in the tail.
    tail_events: usize,
    /// All bytes, own and shared.
    bytes: usize,
    /// Those that no other stream has.
    own_bytes: usize,
}

/// Some bytes of a stream.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) bytes: Bytes,
    /// Bytes among them that no other stream has.
    pub(super) own_bytes: usize,
    /// Events of the messages that begin here.
    pub(super) events: usize,
}

impl Queue {
    /// Bytes that wait.
    pub(super) fn bytes(&self) -> usize {
        self.output.bytes
    }

    /// Bytes that wait on this stream alone.
    pub(super) fn own_bytes(&self) -> usize {
        self.output.own_bytes
    }

    /// Events in what waits.
    pub(super) fn events(&self) -> usize {
        self.events
    }

    /// Appends a message with some events, which `write` writes. Returns the bytes that it takes on
    /// this stream alone.
    pub(super) fn push(&mut self, size: EventsSize, write: impl FnOnce(&mut Output)) -> usize {
        let announced = u32::try_from(size.bytes).expect("longer responses are refused before");
        let output = &mut self.output;
        let (before, own_before) = (output.bytes, output.own_bytes);
        // Growing would copy a full chunk for the sake of its last message.
        if output.tail.len() + PREFIX_BYTES + size.bytes > CHUNK_BYTES {
            output.end_tail();
            output.expected_bytes = if size.bytes < SMALL_BYTES { CHUNK_BYTES } else { 0 };
        }
        // A buffer that grows from nothing is copied again and again on its way.
        if output.tail.is_empty() {
            output.tail.reserve_exact(output.expected_bytes.max(HEAD_BYTES).next_power_of_two());
        }
        let [a, b, c, d] = announced.to_be_bytes();
        output.copy(&[0, a, b, c, d]);
        // A message can continue in later chunks. Its events are counted where it begins.
        output.tail_events += size.events;
        write(output);
        let written = output.bytes - before;
        // A wrong length would make the client read the next message from the middle of this one.
        assert_eq!(written, PREFIX_BYTES + size.bytes, "a message has the length it announces");
        self.events += size.events;
        output.own_bytes - own_before
    }

    /// Takes the oldest chunk.
    pub(super) fn take(&mut self) -> Option<Chunk> {
        // The last messages are handed out early only if the client would get nothing else.
        if self.output.chunks.is_empty() {
            self.output.end_tail();
        }
        let chunk = self.output.chunks.pop_front()?;
        self.output.bytes -= chunk.bytes.len();
        self.output.own_bytes -= chunk.own_bytes;
        self.events -= chunk.events;
        Some(chunk)
    }
}

impl Output {
    /// Appends a copy.
    #[inline]
    pub(super) fn copy(&mut self, bytes: &[u8]) {
        self.write(|out| out.extend_from_slice(bytes));
    }

    /// Appends what `write` writes.
    pub(super) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.tail.len();
        write(&mut self.tail);
        let written = self.tail.len() - before;
        self.bytes += written;
        self.own_bytes += written;
    }

    /// Appends bytes that other streams have too.
    pub(super) fn share(&mut self, bytes: Bytes) {
        // What was copied before them comes first.
        self.end_tail();
        self.bytes += bytes.len();
        self.chunks.push_back(Chunk { bytes, own_bytes: 0, events: 0 });
    }

    fn end_tail(&mut self) {
        if self.tail.is_empty() {
            return;
        }
        let bytes = Bytes::from(std::mem::take(&mut self.tail));
        let (own_bytes, events) = (bytes.len(), std::mem::take(&mut self.tail_events));
        self.expected_bytes = own_bytes.min(CHUNK_BYTES);
        self.chunks.push_back(Chunk { bytes, own_bytes, events });
    }
}
