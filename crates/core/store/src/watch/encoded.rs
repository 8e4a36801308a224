//! Buffers of encoded events, shared between the queues of many streams.
//!
//! The bytes are stored in chunks. A stream that receives a long span of a finished chunk holds a
//! reference to it instead of a copy. Short spans are copied, because a reference would keep the
//! whole chunk in memory.
//!
//! Invariants:
//! - An event never spans two chunks.
//! - A chunk is counted once, however many streams share it, from when it is finished until its
//!   last reference is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::queue::StreamOutput;

/// Size in bytes at which a chunk is finished. The last event may exceed it.
const CHUNK_BYTES: usize = 64 << 10;

/// Counts the bytes of all shared chunks of a hub that are still in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedBytes(Arc<AtomicUsize>);

impl SharedBytes {
    /// Returns the bytes of encoded events in shareable chunks that are still in memory.
    pub(super) fn count(&self) -> usize {
        // Relaxed is sufficient: the count only limits memory and may be slightly stale.
        self.0.load(Ordering::Relaxed)
    }
}

/// An append-only buffer of encoded events.
#[derive(Debug)]
pub(super) struct EncodedEvents {
    finished: Vec<Bytes>,
    last: Vec<u8>,
    /// Total size of all events in bytes.
    bytes: usize,
    shared: SharedBytes,
    shared_min_bytes: usize,
}

/// The byte range of consecutive events within one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EncodedSpan {
    chunk: usize,
    start: usize,
    end: usize,
}

impl EncodedSpan {
    pub(super) fn length(self) -> usize {
        self.end - self.start
    }

    /// Returns the span from the start of `self` to the end of `last`, which must be in the same
    /// chunk.
    pub(super) fn through(self, last: Self) -> Self {
        debug_assert_eq!(self.chunk, last.chunk, "a span lies within one chunk");
        Self { end: last.end, ..self }
    }

    /// Extends this span with `next` if they are contiguous. Returns whether it did.
    pub(super) fn join(&mut self, next: Self) -> bool {
        let follows = self.chunk == next.chunk && self.end == next.start;
        if follows {
            self.end = next.end;
        }
        follows
    }
}

impl EncodedEvents {
    /// Creates an empty buffer whose finished chunks count toward `shared`. Streams reference spans
    /// of at least `shared_min_bytes`, and copy shorter ones.
    pub(super) fn new(shared: SharedBytes, shared_min_bytes: usize) -> Self {
        Self { finished: Vec::new(), last: Vec::new(), bytes: 0, shared, shared_min_bytes }
    }

    /// Returns the total size of all appended events in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends one event, encoded by `write`, and returns its span.
    pub(super) fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> EncodedSpan {
        if self.last.len() >= CHUNK_BYTES {
            self.finish();
        }

        // An event is never split, so the chunk may exceed `CHUNK_BYTES`.
        let start = self.last.len();
        write(&mut self.last);
        self.bytes += self.last.len() - start;
        EncodedSpan { chunk: self.finished.len(), start, end: self.last.len() }
    }

    /// Finishes the last chunk if it is large enough to be shared.
    pub(super) fn seal(&mut self) {
        if self.last.len() >= self.shared_min_bytes {
            self.finish();
        }
    }

    /// Appends a span to `out`: by reference if it is large enough and its chunk is finished,
    /// otherwise as a copy.
    pub(super) fn write(&self, span: EncodedSpan, out: &mut StreamOutput) {
        match self.finished.get(span.chunk) {
            Some(chunk) if span.length() >= self.shared_min_bytes => {
                out.share(chunk.slice(span.start..span.end));
            }
            Some(chunk) => out.copy(&chunk[span.start..span.end]),
            None => out.copy(&self.last[span.start..span.end]),
        }
    }

    /// Freezes the current chunk so that streams can share it, and charges it to the hub's memory.
    fn finish(&mut self) {
        let bytes = std::mem::take(&mut self.last);
        self.shared.0.fetch_add(bytes.len(), Ordering::Relaxed);
        // The last reference may be dropped on any thread, so the chunk subtracts its own size in
        // `Drop`.
        let chunk = SharedChunk { bytes, shared: self.shared.clone() };
        self.finished.push(Bytes::from_owner(chunk));
    }
}

/// A finished chunk that subtracts its size from `SharedBytes` when dropped.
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
    /// Returns the chunk's bytes to the hub's memory budget, once no stream references it.
    fn drop(&mut self) {
        let counted = self.shared.0.fetch_sub(self.bytes.len(), Ordering::Relaxed);
        debug_assert!(counted >= self.bytes.len(), "a chunk is counted until it is dropped");
    }
}
