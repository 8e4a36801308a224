//! The outgoing queue of one watch stream: encoded messages, stored in chunks.

use std::collections::VecDeque;

use bytes::Bytes;

/// Maximum size in bytes of a chunk of copied data, unless a single message is larger.
const CHUNK_BYTES: usize = 64 << 10;
/// If a message smaller than this fills a chunk, the next chunk will probably fill too and is
/// allocated at full size.
const SMALL_BYTES: usize = CHUNK_BYTES / 16;
/// Size of the gRPC message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// Minimum buffer allocation. Fits the gRPC prefix and the fields before the events, which avoids
/// repeated small reallocations.
const HEAD_BYTES: usize = 64;

/// The queued output of a stream. Messages already include gRPC's five-byte prefix, so they need no
/// further copy. A message spans several chunks if it includes shared bytes.
#[derive(Debug, Default)]
pub(super) struct StreamQueue {
    output: StreamOutput,
    events: usize,
}

/// The encoded size and count of a group of events.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EventsSize {
    pub(super) bytes: usize,
    /// Number of events.
    pub(super) events: usize,
}

/// A byte queue that mixes chunks owned by this stream with chunks shared with other streams.
#[derive(Debug, Default)]
pub(super) struct StreamOutput {
    chunks: VecDeque<OutputChunk>,
    tail: Vec<u8>,
    /// Predicted size of the next `tail` buffer, based on the previous one.
    expected_bytes: usize,
    /// Number of events in the messages that start in `tail`.
    tail_events: usize,
    /// Total queued bytes, owned and shared.
    bytes: usize,
    /// Queued bytes that only this stream holds.
    own_bytes: usize,
}

/// A contiguous piece of a stream's output.
#[derive(Debug)]
pub(super) struct OutputChunk {
    pub(super) bytes: Bytes,
    /// Number of these bytes that only this stream holds.
    pub(super) own_bytes: usize,
    /// Number of events in the messages that start in this chunk.
    pub(super) events: usize,
}

impl StreamQueue {
    /// Returns the number of queued bytes.
    pub(super) fn bytes(&self) -> usize {
        self.output.bytes
    }

    /// Returns the number of queued bytes that are not shared with other streams.
    pub(super) fn own_bytes(&self) -> usize {
        self.output.own_bytes
    }

    /// Returns the number of queued events.
    pub(super) fn events(&self) -> usize {
        self.events
    }

    /// Appends a message of the given `size`, whose body `write` produces. Returns the number of
    /// unshared bytes added.
    pub(super) fn push(
        &mut self,
        size: EventsSize,
        write: impl FnOnce(&mut StreamOutput),
    ) -> usize {
        let length_prefix =
            u32::try_from(size.bytes).expect("oversized responses are rejected earlier");
        let output = &mut self.output;
        let before = output.bytes;
        let own_before = output.own_bytes;

        // Start a new chunk, because growing the buffer would copy a full chunk for one message.
        if output.tail.len() + PREFIX_BYTES + size.bytes > CHUNK_BYTES {
            output.flush_tail();
            output.expected_bytes = if size.bytes < SMALL_BYTES { CHUNK_BYTES } else { 0 };
        }
        // Preallocate to avoid repeated reallocation.
        if output.tail.is_empty() {
            output.tail.reserve_exact(output.expected_bytes.max(HEAD_BYTES).next_power_of_two());
        }

        let [a, b, c, d] = length_prefix.to_be_bytes();
        output.copy(&[0, a, b, c, d]);
        // A message may span chunks. Count its events in the chunk where it starts.
        output.tail_events += size.events;
        write(output);

        let written = output.bytes - before;
        // A wrong length prefix would corrupt the framing of all later messages.
        assert_eq!(written, PREFIX_BYTES + size.bytes, "the message length matches its prefix");
        self.events += size.events;
        output.own_bytes - own_before
    }

    /// Removes and returns the oldest chunk.
    pub(super) fn take(&mut self) -> Option<OutputChunk> {
        // Flush the partial tail buffer only if no complete chunk is available.
        if self.output.chunks.is_empty() {
            self.output.flush_tail();
        }

        let chunk = self.output.chunks.pop_front()?;
        self.output.bytes -= chunk.bytes.len();
        self.output.own_bytes -= chunk.own_bytes;
        self.events -= chunk.events;
        Some(chunk)
    }
}

impl StreamOutput {
    /// Appends a copy of `bytes`.
    pub(super) fn copy(&mut self, bytes: &[u8]) {
        self.write(|out| out.extend_from_slice(bytes));
    }

    /// Calls `write` to append directly to the tail buffer.
    pub(super) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.tail.len();
        write(&mut self.tail);
        let written = self.tail.len() - before;
        self.bytes += written;
        self.own_bytes += written;
    }

    /// Appends shared bytes by reference.
    pub(super) fn share(&mut self, bytes: Bytes) {
        // Flush the tail first to preserve the byte order.
        self.flush_tail();
        self.bytes += bytes.len();
        self.chunks.push_back(OutputChunk { bytes, own_bytes: 0, events: 0 });
    }

    /// Moves the tail buffer into the queue as a chunk that only this stream holds. Its size
    /// becomes the allocation hint for the next buffer.
    fn flush_tail(&mut self) {
        if self.tail.is_empty() {
            return;
        }

        let bytes = Bytes::from(std::mem::take(&mut self.tail));
        let own_bytes = bytes.len();
        let events = std::mem::take(&mut self.tail_events);
        self.expected_bytes = own_bytes.min(CHUNK_BYTES);
        self.chunks.push_back(OutputChunk { bytes, own_bytes, events });
    }
}
