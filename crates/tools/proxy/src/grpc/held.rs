//! A shared memory budget for the requests and responses of in-flight RPCs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quoin_api::error::Error as Known;
use tonic::Status;

/// Maximum total size of buffered requests and responses.
const HELD_BYTES_MAX: usize = 1 << 30;

/// The number of bytes that in-flight RPCs have reserved.
#[derive(Debug, Default)]
pub(crate) struct Held(AtomicUsize);

/// A reservation of bytes, released on drop.
#[derive(Debug)]
pub(crate) struct Share {
    held: Arc<Held>,
    bytes: usize,
}

impl Held {
    pub(crate) fn share(self: &Arc<Self>, bytes: usize) -> Result<Share, Status> {
        let share = Share { held: Arc::clone(self), bytes };
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > HELD_BYTES_MAX { Err(Known::TooManyRequests.into()) } else { Ok(share) }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.held.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_enforced_and_released_on_drop() {
        let held = Arc::new(Held::default());
        let most = held.share(HELD_BYTES_MAX).unwrap();
        assert_eq!(held.share(1).unwrap_err().message(), Known::TooManyRequests.message());
        drop(most);
        assert!(held.share(HELD_BYTES_MAX).is_ok());
        assert_eq!(held.0.load(Ordering::Relaxed), 0);
    }
}
