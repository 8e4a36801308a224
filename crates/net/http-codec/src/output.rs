//! What waits for the socket of a connection.
//!
//! Small frames are written into one buffer, so that many responses leave with one plain write. The
//! payloads of large frames stay where they are, and leave with a gathering write.
//!
//! Invariant: memory follows the bytes that wait, not those that have left.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};

/// Bytes of buffer that every connection may keep.
pub(crate) const KEPT_BYTES: usize = 16 << 10;
/// A shorter payload is copied: that is cheaper than a part of its own.
const SHARED_MIN_BYTES: usize = 4 << 10;

/// Bytes to send, in order.
#[derive(Debug, Default)]
pub struct Output {
    /// What comes before the buffer. None of them is empty.
    parts: VecDeque<Bytes>,
    parts_bytes: usize,
    buffer: Vec<u8>,
    /// Bytes at the front of the buffer that have left.
    sent: usize,
}

impl Output {
    /// How many bytes wait.
    pub fn len(&self) -> usize {
        self.parts_bytes + self.buffer.len() - self.sent
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All bytes, if they are in one piece.
    pub fn as_slice(&self) -> Option<&[u8]> {
        self.parts.is_empty().then(|| &self.buffer[self.sent..])
    }

    /// All bytes, piece by piece. The last piece may be empty.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(|part| &part[..]).chain([&self.buffer[self.sent..]])
    }

    /// A copy of all bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        self.slices().collect::<Vec<_>>().concat()
    }

    /// Where frames are appended.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Appends the payload of a frame whose header is in the buffer.
    pub(crate) fn push_payload(&mut self, payload: Bytes) {
        if payload.len() < SHARED_MIN_BYTES {
            return self.buffer.extend_from_slice(&payload);
        }
        // Mostly the nine bytes of that header.
        let before = Bytes::copy_from_slice(&self.buffer[self.sent..]);
        self.buffer.clear();
        self.sent = 0;
        self.parts_bytes += before.len() + payload.len();
        self.parts.extend([before, payload]);
    }

    /// Forgets the first `count` bytes.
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
        // A socket that never takes all would otherwise let the buffer grow with all that it took.
        // Moving the rest costs no more than sending the part before it did.
        if self.sent >= self.len() {
            // A large burst is no reason to keep its memory, unless another one follows.
            let kept = KEPT_BYTES.max(4 * self.buffer.len());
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
    fn bytes_leave_in_order_however_they_are_taken() {
        for step in [1, 9, 1000, SHARED_MIN_BYTES + 9, 30_000] {
            let (mut output, mut model) = (Output::default(), Vec::new());
            for number in 0..50_u8 {
                let length = usize::from(number % 5) * SHARED_MIN_BYTES / 2;
                let payload: Bytes = (0..=250).cycle().take(length).collect();
                model.extend([&[number; 9], &payload[..]].concat());
                output.buffer().extend([number; 9]);
                output.push_payload(payload);
                let count = step.min(model.len());
                model.drain(..count);
                output.advance(count);
                assert!(output.len() == model.len() && output.to_vec() == model, "by {step}");
            }
        }
    }

    /// The buffer was emptied only when the socket had taken all of it. For a watcher on a slow
    /// link, whose socket never does, it kept every byte that had ever been sent.
    #[test]
    fn a_slow_reader_does_not_make_the_buffer_grow() {
        let mut output = Output::default();
        output.buffer().extend([0; 5000]);
        for _ in 0..1000 {
            output.buffer().extend([0; 1000]);
            output.advance(1000);
        }
        assert!(output.buffer.capacity() < 2 * KEPT_BYTES, "{}", output.buffer.capacity());
    }
}
