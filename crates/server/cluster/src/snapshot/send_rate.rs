//! Rate limit for outgoing snapshots, which leaves bandwidth for heartbeats and clients.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

/// Bytes sent between pauses. Also the minimum rate per second, because a receiver times out after
/// 5 s without data.
const PIECE_BYTES: usize = 64 << 10;

/// Rate limiter for one snapshot transfer.
#[derive(Clone, Copy, Debug)]
pub struct SendRate {
    bytes_per_second: Option<u64>,
    /// Earliest time at which the next piece may be sent.
    next: Instant,
}

impl SendRate {
    /// Creates a limiter for the given rate. Zero means unlimited.
    pub fn new(bytes_per_second: u64) -> Self {
        let limit = match bytes_per_second {
            0 => None,
            rate => Some(rate.max(PIECE_BYTES as u64)),
        };
        Self { bytes_per_second: limit, next: Instant::now() }
    }

    /// Splits the next piece off `chunk`, and blocks until the rate limit allows sending it.
    pub(crate) fn take(&mut self, chunk: &mut Bytes) -> Bytes {
        let Some(rate) = self.bytes_per_second else { return std::mem::take(chunk) };
        let piece = chunk.split_to(chunk.len().min(PIECE_BYTES));

        let now = Instant::now();
        thread::sleep(self.next.saturating_duration_since(now));
        // Idle time does not accumulate credit for a later burst.
        self.next = self.next.max(now) + Duration::from_secs_f64(piece.len() as f64 / rate as f64);
        piece
    }
}
