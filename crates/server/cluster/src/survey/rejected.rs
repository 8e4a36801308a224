//! Collects the nodes that the transport has rejected, or that have rejected it, for the survey.

use parking_lot::Mutex;
use quoin_node::survey::Rejections;
use tokio::sync::Notify;

/// The rejections that no round has taken yet.
#[derive(Debug, Default)]
pub(crate) struct RejectionQueue {
    waiting: Mutex<Rejections>,
    added: Notify,
}

impl RejectionQueue {
    /// Includes the node at `url` in the survey.
    pub(crate) fn add_node(&self, url: &str, has_dialed: bool) {
        self.waiting.lock().add_node(url, has_dialed);
        self.added.notify_one();
    }

    /// Has the survey look up a sender that the membership lacks.
    pub(crate) fn add_sender(&self, id: u64) {
        self.waiting.lock().add_sender(id);
        self.added.notify_one();
    }

    /// Returns the rejections, and forgets them.
    pub(super) fn take(&self) -> Rejections {
        std::mem::take(&mut *self.waiting.lock())
    }

    /// Waits until a rejection has been added since the last such wait.
    pub(super) async fn added(&self) {
        self.added.notified().await;
    }

    /// Waits for a rejection that `known` lacks. A rejected node redials all the time.
    pub(super) async fn news(&self, known: &Rejections) {
        loop {
            let mut all = known.clone();
            all.add_all(&self.waiting.lock());
            if all != *known {
                return;
            }
            self.added().await;
        }
    }
}
