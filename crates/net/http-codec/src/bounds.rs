//! Per-connection size limits and frame rate limits.
//!
//! Some frames cost the server more than the client: streams that are opened and immediately reset,
//! frames that force the server to reset a stream, SETTINGS that change every stream's window, and
//! no-op frames. Each kind draws from its own token bucket. A client that empties a bucket gets
//! ENHANCE_YOUR_CALM and the connection closes. PINGs have separate rules (`keep_alive`).
//!
//! Any other frame costs no more than a small request, regardless of how many streams are open.
//! That includes frames for recently closed streams, which well-behaved clients send about once per
//! RPC.

/// Resource limits of one HTTP/2 connection.
#[derive(Clone, Copy, Debug)]
pub struct Http2Limits {
    /// Maximum number of concurrent streams.
    pub streams_max: u32,
    /// Receive window of each stream: the bytes that a client may send before the application
    /// consumes them.
    pub stream_window: u32,
    /// Receive window of the connection, shared by all streams.
    pub connection_window: u32,
    /// Maximum compressed size of a header block.
    pub header_block_bytes: usize,
    /// Maximum decompressed size of a header block, counting 32 bytes of overhead per field.
    pub header_list_bytes: usize,
    /// Output buffer size at which streams must wait before adding more.
    pub output_bytes: usize,
    /// Maximum response bytes queued behind flow control or a full output buffer.
    pub waiting_bytes: usize,
    /// Time limit for receiving the remainder of a partial preface, frame or header block.
    pub partial_input_timeout_ms: u64,
}

/// A token bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameBudget {
    tokens: u32,
    capacity: u32,
    per_second: u32,
    filled_ms: u64,
}

impl FrameBudget {
    pub(crate) const fn new(capacity: u32, per_second: u32) -> Self {
        Self { tokens: capacity, capacity, per_second, filled_ms: 0 }
    }

    /// Takes one token. Returns false if the bucket is empty.
    pub(crate) fn take(&mut self, now_ms: u64) -> bool {
        let passed_ms = now_ms.saturating_sub(self.filled_ms);
        let more = passed_ms.saturating_mul(u64::from(self.per_second)) / 1000;
        // Advance the refill time only when a token is added, so that short intervals accumulate.
        if more > 0 {
            let more = u32::try_from(more).unwrap_or(u32::MAX);
            self.tokens = self.tokens.saturating_add(more).min(self.capacity);
            self.filled_ms = now_ms;
        }
        let has_one = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        has_one
    }
}

/// The token buckets of one connection, one per kind of costly frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameBudgets {
    /// Streams that the client resets before they complete (rapid reset, CVE-2023-44487).
    pub(crate) client_resets: FrameBudget,
    /// Streams that the server resets because of a client's protocol violation (CVE-2025-8671).
    pub(crate) server_resets: FrameBudget,
    /// SETTINGS frames, each of which can change every stream's window (CVE-2019-9515).
    pub(crate) settings: FrameBudget,
    /// No-op frames, such as empty DATA without END_STREAM (CVE-2019-9518), PRIORITY, and unknown
    /// frame types.
    pub(crate) noop_frames: FrameBudget,
}

impl Default for FrameBudgets {
    fn default() -> Self {
        Self {
            // A legitimate client may cancel thousands of watches and RPCs at once.
            client_resets: FrameBudget::new(20_000, 2_000),
            server_resets: FrameBudget::new(1_000, 100),
            // Clients that tune their windows dynamically change them a few times.
            settings: FrameBudget::new(100, 1),
            noop_frames: FrameBudget::new(1_000, 100),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_bucket_refills_over_time() {
        let mut budget = FrameBudget::new(3, 2);
        assert_eq!([0; 4].map(|now| budget.take(now)), [true, true, true, false]);
        assert!(!budget.take(499));
        assert!(budget.take(500));
        assert!(!budget.take(999));
        assert_eq!([100_000; 4].map(|now| budget.take(now)), [true, true, true, false]);
        // A clock that moves backward neither adds nor removes tokens.
        assert!(!budget.take(0));
    }
}
