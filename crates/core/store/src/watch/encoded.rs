//! Encoded events, which the queues of many streams share.
//!
//! The bytes are in chunks. A finished chunk is shared by reference: a stream that is sent a long
//! span of it holds the chunk, and copies nothing. Short spans are copied, because a reference to a
//! few bytes would keep a whole chunk in memory.
//!
//! Invariants:
//! - The bytes of an event are in one chunk.
//! - A shared chunk is counted from when it is finished until the last reference to it is dropped,
//!   once, however many streams share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::queue::Output;

/// A chunk is finished when it has this many bytes; its last event may go beyond.
const CHUNK_BYTES: usize = 64 << 10;

/// The bytes of all shared chunks of a hub that are in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedBytes(Arc<AtomicUsize>);

impl SharedBytes {
    pub(super) fn count(&self) -> usize {
        // The count bounds memory and orders nothing, so it may be a little late.
        self.0.load(Ordering::Relaxed)
    }
}

/// The bytes of events, one after the other.
#[derive(Debug)]
pub(super) struct Encoded {
    finished: Vec<Bytes>,
    last: Vec<u8>,
    /// Bytes of all events.
    bytes: usize,
    shared: SharedBytes,
    shared_min_bytes: usize,
}

/// Neighbouring events in one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    chunk: usize,
    start: usize,
    end: usize,
}

impl Span {
    pub(super) fn length(self) -> usize {
        self.end - self.start
    }

    /// From the start of this one to the end of `last`, which is in the same chunk.
    pub(super) fn through(self, last: Self) -> Self {
        Self { end: last.end, ..self }
    }

    /// Makes this one longer if `next` follows it without a gap.
    pub(super) fn join(&mut self, next: Self) -> bool {
        let follows = self.chunk == next.chunk && self.end == next.start;
        if follows {
            self.end = next.end;
        }
        follows
    }
}

impl Encoded {
    pub(super) fn new(shared: SharedBytes, shared_min_bytes: usize) -> Self {
        Self { finished: Vec::new(), last: Vec::new(), bytes: 0, shared, shared_min_bytes }
    }

    /// Bytes of all events that were appended.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends an event, which `write` writes.
    pub(super) fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Span {
        if self.last.len() >= CHUNK_BYTES {
            self.finish();
        }
        // An event is never cut, so each has one span, and a chunk can become a little longer than
        // its limit.
        let start = self.last.len();
        write(&mut self.last);
        self.bytes += self.last.len() - start;
        Span { chunk: self.finished.len(), start, end: self.last.len() }
    }

    /// Finishes the last chunk, if it is long enough to be shared.
    pub(super) fn seal(&mut self) {
        if self.last.len() >= self.shared_min_bytes {
            self.finish();
        }
    }

    /// Writes a span: a reference if it is long enough and its chunk is finished, or else a copy.
    pub(super) fn write(&self, span: Span, out: &mut Output) {
        match self.finished.get(span.chunk) {
            Some(chunk) if span.length() >= self.shared_min_bytes => {
                out.share(chunk.slice(span.start..span.end));
            }
            Some(chunk) => out.copy(&chunk[span.start..span.end]),
            None => out.copy(&self.last[span.start..span.end]),
        }
    }

    fn finish(&mut self) {
        let bytes = std::mem::take(&mut self.last);
        self.shared.0.fetch_add(bytes.len(), Ordering::Relaxed);
        // Streams are read by other threads, and the last of them to drop the chunk is not known
        // here. The chunk itself subtracts its bytes then.
        let chunk = SharedChunk { bytes, shared: self.shared.clone() };
        self.finished.push(Bytes::from_owner(chunk));
    }
}

/// A finished chunk, which subtracts itself from the count when it is dropped.
struct SharedChunk {
    bytes: Vec<u8>,
    shared: SharedBytes,
}

impl AsRef<[u8]> for SharedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for SharedChunk {
    fn drop(&mut self) {
        self.shared.0.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}
