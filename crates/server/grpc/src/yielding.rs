//! Cooperative yielding on a network thread.

use std::pin::pin;
use std::task::{Context, Poll};

/// Returns `Pending` and reschedules the task to run after the event loop has polled for I/O.
///
/// A task that simply wakes itself is run dozens of times before the other sockets are polled.
pub fn yield_to_sockets<T>(context: &mut Context<'_>) -> Poll<T> {
    // The first poll of `yield_now` registers the waker with the runtime for a deferred wakeup.
    if pin!(tokio::task::yield_now()).poll(context).is_ready() {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}
