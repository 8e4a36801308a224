//! Collects the nodes that the transport has rejected, or that have rejected it, for `standing`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of nodes to ask in one round.
const NODES_MAX: usize = 16;

/// The nodes to ask in the next round.
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    /// By peer URL, whether the node has dialed this member.
    urls: Mutex<BTreeMap<String, bool>>,
    added: Notify,
}

impl Strangers {
    /// Includes the node at `url` in the next round.
    pub(crate) fn add(&self, url: &str, has_dialed: bool) {
        let mut urls = self.urls.lock();
        if urls.len() < NODES_MAX || urls.contains_key(url) {
            *urls.entry(url.to_owned()).or_default() |= has_dialed;
        }
        self.added.notify_one();
    }

    /// Returns the nodes for a round, and forgets them.
    pub(crate) fn take(&self) -> BTreeMap<String, bool> {
        std::mem::take(&mut *self.urls.lock())
    }

    /// Waits until a node has been added since the last such wait.
    pub(crate) async fn wait(&self) {
        self.added.notified().await;
    }
}
