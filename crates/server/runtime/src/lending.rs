//! Lets a thread that has an input run the turn for it, while the consensus thread sleeps.
//!
//! At low rates, waking a thread costs more than a turn. A write would wake the consensus thread
//! twice, and each heartbeat once.
//!
//! Invariants:
//! - A borrower never waits for the node. If it is in use, the consensus thread gets the work.
//! - An event loop neither applies entries nor reads stored values, because both can take seconds.

use std::sync::{OnceLock, Weak};

use quoin_raft::Message;

use crate::inputs::InputSender;

/// The work for which a thread borrows the node.
#[derive(Debug)]
pub(crate) enum Errand {
    /// A network thread has queued client requests.
    Requests,
    /// The transport has received a message.
    Message(Message),
    /// The log thread has synced its work, and has no more.
    Synced,
}

/// The node, as other threads see it.
pub(crate) trait LendableNode: Send + Sync {
    /// Runs `errand` on this thread, or else returns it.
    fn try_run(&self, errand: Errand) -> Option<Errand>;
}

/// Chooses the thread that runs an errand.
#[derive(Debug)]
pub(crate) struct Lender {
    /// Set once the consensus thread runs.
    pub(crate) node: OnceLock<Weak<dyn LendableNode>>,
    inputs: InputSender,
}

impl Lender {
    pub(crate) fn new(inputs: InputSender) -> Self {
        Self { node: OnceLock::new(), inputs }
    }

    /// Runs the node for `errand` on this thread, which saves waking the consensus thread. Returns
    /// the errand if the node is unavailable. The caller must hold no lock.
    pub(crate) fn try_run(&self, errand: Errand) -> Option<Errand> {
        match self.node.get().and_then(Weak::upgrade) {
            Some(node) => node.try_run(errand),
            None => Some(errand),
        }
    }

    /// Runs the node for `errand` on this thread, or else wakes the consensus thread. The errand is
    /// then dropped, so it must only signal work which that thread finds by itself.
    pub(crate) fn run_or_wake(&self, errand: Errand) {
        if self.try_run(errand).is_some() {
            self.inputs.wake();
        }
    }
}
