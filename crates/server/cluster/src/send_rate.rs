//! The rate at which a snapshot is sent, so that it leaves the network to heartbeats and clients.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

/// Bytes between two pauses, and the fewest in a second: a receiver gives up after 5 s of silence.
const PIECE_BYTES: usize = 64 << 10;

/// The limit of one transfer.
#[derive(Clone, Copy, Debug)]
pub struct SendRate {
    bytes_per_second: Option<u64>,
    /// When the next piece may be sent.
    next: Instant,
}

impl SendRate {
    /// A limit in bytes per second; 0 is none.
    pub fn new(bytes_per_second: u64) -> Self {
        let limit = (bytes_per_second > 0).then(|| bytes_per_second.max(PIECE_BYTES as u64));
        Self { bytes_per_second: limit, next: Instant::now() }
    }

    /// Takes the next piece from `chunk`, and blocks until it may be sent.
    pub(crate) fn take(&mut self, chunk: &mut Bytes) -> Bytes {
        let Some(rate) = self.bytes_per_second else { return std::mem::take(chunk) };
        let piece = chunk.split_to(chunk.len().min(PIECE_BYTES));
        let now = Instant::now();
        thread::sleep(self.next.saturating_duration_since(now));
        // Time in which nothing was sent allows no burst later.
        self.next = self.next.max(now) + Duration::from_secs_f64(piece.len() as f64 / rate as f64);
        piece
    }
}
