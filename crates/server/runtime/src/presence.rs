//! Notifies the node that a client has left, for handlers that outlive their client.
//!
//! Most handlers are dropped when their client leaves, which abandons their writes. A handler that
//! must learn the outcome of its writes keeps running, inside the scope of a [`ClientPresence`].

use std::sync::{Arc, Weak};

use quoin_store::Effect;
use tokio::sync::mpsc;

tokio::task_local! {
    /// The client for which this task works.
    static CURRENT: PresenceObserver;
}

/// Represents a waiting client. Drop it when the client leaves.
#[derive(Debug, Default)]
pub struct ClientPresence(Arc<()>);

/// Observes the [`ClientPresence`] of the scope in which a write was submitted, if there is one.
#[derive(Clone, Debug, Default)]
pub(crate) struct PresenceObserver {
    presence: Option<Weak<()>>,
    /// Receives the effect of a write that is applied after it has timed out.
    pub(crate) late_effect: Option<mpsc::Sender<Effect>>,
}

/// Runs one write. If it times out and this member applies it later, the returned receiver gets its
/// effect. The receiver closes once the member stops tracking the write.
pub async fn with_late_effect<F: Future>(write: F) -> (F::Output, mpsc::Receiver<Effect>) {
    let (sender, receiver) = mpsc::channel(1);
    let observer = PresenceObserver { late_effect: Some(sender), ..PresenceObserver::current() };
    (CURRENT.scope(observer, write).await, receiver)
}

impl ClientPresence {
    /// Runs `handler`. Once `self` is dropped, the handler's writes fail instead of being retried
    /// or proposed late.
    pub fn scope<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        let presence = Some(Arc::downgrade(&self.0));
        CURRENT.scope(PresenceObserver { presence, late_effect: None }, handler)
    }
}

impl PresenceObserver {
    /// Returns the observer of this task's client. Outside a scope, that client never counts as
    /// gone.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Returns true if the client's `ClientPresence` was dropped, and false if it never had one.
    pub(crate) fn has_left(&self) -> bool {
        self.presence.as_ref().is_some_and(|presence| presence.strong_count() == 0)
    }
}
