//! The output buffer of a connection.
//!
//! Small frames are copied into one buffer, so that many responses go out in a single write. Large
//! payloads are not copied; they are sent with a vectored write.
//!
//! Invariant: memory use is proportional to the unsent bytes, not to the total bytes sent.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};

/// Buffer capacity that a connection may always retain.
pub(crate) const RETAINED_BYTES: usize = 16 << 10;
/// Payloads below this size are copied, which is cheaper than a separate I/O slice.
const SHARED_MIN_BYTES: usize = 4 << 10;

/// The bytes waiting to be written to the socket, in order.
#[derive(Debug, Default)]
pub struct OutputBuffer {
    /// Segments that precede `buffer`. Each is non-empty.
    parts: VecDeque<Bytes>,
    parts_bytes: usize,
    buffer: Vec<u8>,
    /// Number of bytes at the front of `buffer` that were already written.
    sent: usize,
}

impl OutputBuffer {
    /// Returns the number of unsent bytes.
    pub fn len(&self) -> usize {
        self.parts_bytes + self.buffer.len() - self.sent
    }

    /// Returns whether all bytes have been sent.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the unsent bytes if they are contiguous.
    pub fn as_slice(&self) -> Option<&[u8]> {
        self.parts.is_empty().then(|| &self.buffer[self.sent..])
    }

    /// Returns the unsent bytes as slices for a vectored write. The last slice may be empty.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(|part| &part[..]).chain([&self.buffer[self.sent..]])
    }

    /// Returns a copy of the unsent bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        self.slices().collect::<Vec<_>>().concat()
    }

    /// Returns the buffer to which frames are appended.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Appends a frame's payload, without copying it if it is large. The frame header must already
    /// be in the buffer.
    pub(crate) fn push_payload(&mut self, payload: Bytes) {
        if payload.len() < SHARED_MIN_BYTES {
            return self.buffer.extend_from_slice(&payload);
        }
        // This usually copies only the 9-byte frame header.
        let before = Bytes::copy_from_slice(&self.buffer[self.sent..]);
        self.buffer.clear();
        self.sent = 0;
        self.parts_bytes += before.len() + payload.len();
        self.parts.extend([before, payload]);
    }

    /// Discards the first `count` bytes after they have been written.
    pub(crate) fn advance(&mut self, mut count: usize) {
        while let Some(part) = self.parts.front_mut() {
            let taken = count.min(part.len());
            part.advance(taken);
            self.parts_bytes -= taken;
            count -= taken;
            if !part.is_empty() {
                return;
            }
            self.parts.pop_front();
        }

        self.sent += count;
        // Compact once half of the buffer is sent. Otherwise it would grow without bound if the
        // socket never drains it completely. The copy is no larger than the bytes already sent.
        if self.sent >= self.len() {
            // Release the memory of a past burst, but keep it while the bursts continue.
            let kept = RETAINED_BYTES.max(4 * self.buffer.len());
            self.buffer.drain(..self.sent);
            self.buffer.shrink_to(kept);
            self.sent = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_stay_in_order_across_partial_writes() {
        for step in [1, 9, 1000, SHARED_MIN_BYTES + 9, 30_000] {
            let (mut output, mut model) = (OutputBuffer::default(), Vec::new());
            for number in 0..50_u8 {
                let length = usize::from(number % 5) * SHARED_MIN_BYTES / 2;
                let payload: Bytes = (0..=250).cycle().take(length).collect();
                model.extend([&[number; 9], &payload[..]].concat());
                output.buffer().extend([number; 9]);
                output.push_payload(payload);
                let count = step.min(model.len());
                model.drain(..count);
                output.advance(count);
                assert!(output.len() == model.len() && output.to_vec() == model, "step {step}");
            }
        }
    }

    /// The socket of a watcher on a slow link never drains the buffer completely. The buffer must
    /// not retain every byte ever sent.
    #[test]
    fn slow_reader_does_not_grow_buffer() {
        let mut output = OutputBuffer::default();
        output.buffer().extend([0; 5000]);
        for _ in 0..1000 {
            output.buffer().extend([0; 1000]);
            output.advance(1000);
        }
        assert!(output.buffer.capacity() < 2 * RETAINED_BYTES, "{}", output.buffer.capacity());
    }
}
