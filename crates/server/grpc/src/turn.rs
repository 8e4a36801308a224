//! Ending a turn on a network thread.

use std::pin::pin;
use std::task::{Context, Poll};

/// Ends the turn of a connection or a stream that has more to do. It continues after the event loop
/// has polled the other sockets; a task that just wakes itself is run dozens of times before that.
pub fn yield_to_sockets<T>(context: &mut Context<'_>) -> Poll<T> {
    // The first poll hands the waker to the event loop.
    if pin!(tokio::task::yield_now()).poll(context).is_ready() {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}
