//! Makes the allocator of the `etcd` process return unused memory to the operating system.
//!
//! The allocator purges memory one second after it is freed, but only checks when a thread frees a
//! whole page. A member that goes idle after heavy load frees no pages, so it would keep its peak
//! memory usage indefinitely.

use std::hint::black_box;
use std::time::Duration;

use quoin_runtime::next_period;

/// The interval between purge triggers, equal to the allocator's purge delay.
const INTERVAL: Duration = Duration::from_secs(1);
/// An allocation of this size gets its own page, which is freed along with it.
const PAGE_BYTES: usize = 4 << 20;

/// Periodically allocates and frees a page to trigger the allocator's purge. Never returns.
pub(crate) async fn purge_periodically() {
    loop {
        next_period(INTERVAL).await;
        // The buffer is never written, so it uses no physical memory.
        drop(black_box(Vec::<u8>::with_capacity(PAGE_BYTES)));
    }
}
