//! Gives memory that is no longer used back to the operating system.
//!
//! The allocator does so a second after it became free, but only when some thread returns a page
//! of memory to it. A member that rests after much work returns none, and would keep what that
//! work has needed for as long as it rests.

use std::hint::black_box;
use std::time::Duration;

/// The time between two reminders. The allocator waits as long before it gives a page back.
const INTERVAL: Duration = Duration::from_secs(1);
/// So much has a page of its own, which is returned at once.
const PAGE_BYTES: usize = 4 << 20;

/// Reminds the allocator. Never ends.
pub(crate) async fn give_back() {
    let mut reminders = tokio::time::interval(INTERVAL);
    loop {
        reminders.tick().await;
        // Nothing is written into it, so it costs no memory.
        drop(black_box(Vec::<u8>::with_capacity(PAGE_BYTES)));
    }
}
