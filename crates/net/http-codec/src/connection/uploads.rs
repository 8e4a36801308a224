//! Makes a client send its large requests a few at a time, once too many are in flight.
//!
//! A client interleaves the frames of its requests, so none completes until nearly all have
//! arrived. A SETTINGS frame therefore *narrows* the window of every stream, and a WINDOW_UPDATE
//! *widens* that of the oldest ones again. Small requests fit the narrow window, and do not wait.
//!
//! Invariant: `receive_window` ignores the narrowing, so frames that were in flight stay valid.

use super::{Http2ServerConnection, INITIAL_WINDOW_SIZE};
use crate::frame;
use crate::streams::StreamState;

/// The narrow window. A request that exceeds it is large.
const NARROW_BYTES: u32 = 8 << 10;
/// The assumed size of a request that is still arriving.
const UPLOAD_BYTES: u64 = 1 << 20;

impl Http2ServerConnection {
    /// Marks a stream whose response may wait for another client.
    pub fn set_may_block(&mut self, id: u32) {
        if let Some(stream) = self.streams.get(id) {
            stream.may_block = true;
        }
    }

    /// Keeps the large requests that await their responses to about `bytes_max`. Call this after
    /// processing input, and after responding.
    pub fn pace_uploads(&mut self, bytes_max: u64) {
        let is_due = self.is_narrowed || self.unchecked_upload_bytes >= UPLOAD_BYTES;
        if !is_due || self.is_closed {
            return;
        }
        self.unchecked_upload_bytes = 0;

        let mut large_bytes = 0;
        let mut widened_bytes = 0;
        for (_, stream) in self.streams.iter_mut().filter(|(_, stream)| is_upload(stream)) {
            if stream.received_bytes > u64::from(NARROW_BYTES) {
                large_bytes += stream.received_bytes;
            }
            if stream.is_widened {
                widened_bytes += expected_bytes(stream);
            }
        }

        let is_crowded = large_bytes > bytes_max;
        let is_narrowed = is_crowded || self.is_narrowed;
        let has_waiting = is_narrowed && !self.widen(widened_bytes, bytes_max);
        self.set_narrowed(is_crowded || has_waiting);
    }

    /// Widens the streams that have used up the narrow window, until the requests of all widened
    /// ones reach `bytes_max`. Returns false if a stream has to wait.
    fn widen(&mut self, mut widened_bytes: u64, bytes_max: u64) -> bool {
        let withheld = self.limits.stream_window.saturating_sub(NARROW_BYTES);
        let mut has_widened_all = true;
        for (id, stream) in self.streams.iter_mut() {
            let is_blocked = withheld > 0 && stream.receive_window < withheld + NARROW_BYTES / 2;
            if !is_blocked || stream.is_widened || stream.is_request_complete {
                continue;
            }

            if is_upload(stream) {
                if widened_bytes >= bytes_max {
                    has_widened_all = false;
                    continue;
                }
                widened_bytes += expected_bytes(stream);
            }
            stream.is_widened = true;
            stream.receive_window += withheld;
            frame::write_window_update(self.output.buffer(), id, withheld);
        }
        has_widened_all
    }

    fn set_narrowed(&mut self, is_narrowed: bool) {
        if self.is_narrowed == is_narrowed {
            return;
        }
        self.is_narrowed = is_narrowed;

        let full = self.limits.stream_window;
        let window = if is_narrowed { NARROW_BYTES.min(full) } else { full };
        frame::write_settings(self.output.buffer(), &[(INITIAL_WINDOW_SIZE, window)]);
    }
}

/// A stream that has a response, such as a watch, consumes its messages as they come.
fn is_upload(stream: &StreamState) -> bool {
    let is_blocked = stream.may_block && stream.is_request_complete;
    !stream.has_head && !is_blocked
}

fn expected_bytes(stream: &StreamState) -> u64 {
    let bytes_min = if stream.is_request_complete { 0 } else { UPLOAD_BYTES };
    stream.received_bytes.max(bytes_min)
}
