//! Notifies the node that a client has left, for handlers that outlive their client.
//!
//! Most handlers are dropped when their client leaves, which abandons their writes. A handler that
//! must learn the outcome of its writes keeps running, inside the scope of a [`ClientPresence`].

use std::sync::{Arc, Weak};

tokio::task_local! {
    /// The presence of the client for which this task works.
    static CURRENT: Weak<()>;
}

/// Represents a waiting client. Drop it when the client leaves.
#[derive(Debug, Default)]
pub struct ClientPresence(Arc<()>);

/// Observes the [`ClientPresence`] of the scope in which a write was submitted, if there is one.
#[derive(Debug)]
pub(crate) struct PresenceObserver(Option<Weak<()>>);

impl ClientPresence {
    /// Runs `handler`. Once `self` is dropped, the handler's writes fail instead of being retried
    /// or proposed late.
    pub fn scope<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Arc::downgrade(&self.0), handler)
    }
}

impl PresenceObserver {
    pub(crate) fn current() -> Self {
        Self(CURRENT.try_with(Weak::clone).ok())
    }

    pub(crate) fn has_left(&self) -> bool {
        self.0.as_ref().is_some_and(|presence| presence.strong_count() == 0)
    }
}
