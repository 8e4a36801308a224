//! Slows down the dials of a stream that the peer rejects.
//!
//! A peer rejects streams while it starts or joins. With TLS, every dial costs it a handshake, on
//! the event loop that it needs for joining. At the normal rate, the dials of all members can
//! saturate a slow machine.
//!
//! The backoff delays no stream if the peer can dial this member: a peer that knows this member
//! opens its own streams, which cancels the pause.

use std::time::Duration;

use tokio::time::timeout;

use super::limits;

/// The pause after a rejected dial, which doubles with each rejection in a row.
#[derive(Debug, Default)]
pub(super) struct RejectionBackoff {
    pause: Duration,
}

impl RejectionBackoff {
    /// Waits after a rejection, or until `peer_attached` resolves.
    pub(super) async fn wait(&mut self, peer_attached: impl Future<Output = ()>) {
        self.pause = (self.pause * 2).clamp(limits::REDIAL_INTERVAL, limits::REJECTION_PAUSE_MAX);
        timeout(self.pause, peer_attached).await.ok();
    }

    /// Records a dial that the peer did not reject.
    pub(super) fn reset(&mut self) {
        self.pause = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{Instant, sleep};

    use super::*;

    async fn waited_ms(backoff: &mut RejectionBackoff, attached: impl Future<Output = ()>) -> u128 {
        let started = Instant::now();
        backoff.wait(attached).await;
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn pause_doubles_up_to_its_limit_and_ends_when_the_peer_attaches() {
        let mut backoff = RejectionBackoff::default();
        for expected_ms in [100, 200, 400, 800, 1000, 1000] {
            assert_eq!(waited_ms(&mut backoff, pending()).await, expected_ms);
        }
        assert_eq!(waited_ms(&mut backoff, sleep(Duration::from_millis(7))).await, 7);

        backoff.reset();
        assert_eq!(waited_ms(&mut backoff, pending()).await, 100);
    }
}
