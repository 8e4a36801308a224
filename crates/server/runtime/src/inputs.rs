//! What the consensus thread hears, but for the requests of clients (`requests`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quoin_node::raft::Message;

use crate::responses::Waiters;

/// Inputs that may wait for the consensus thread. Beyond, peer messages are dropped.
pub const INPUTS_MAX: usize = 32 * 1024;

/// What the node reacts to.
pub type Input = quoin_node::Input<Waiters>;

/// What waits for the consensus thread.
#[derive(Debug)]
pub enum Queued {
    /// An input for the node.
    Input(Input),
    /// A message from a peer, and the room that it takes while it waits.
    Message(Message, PeerQueuePermit),
    /// Something outside the queue changed.
    Wake,
    /// The end.
    Stop,
}

impl From<Input> for Queued {
    fn from(input: Input) -> Self {
        Self::Input(input)
    }
}

/// The room of a message of a peer that waits. It is free when this is dropped.
#[derive(Debug)]
pub struct PeerQueuePermit {
    waiting: Arc<AtomicUsize>,
    bytes: usize,
}

impl PeerQueuePermit {
    /// Takes so many bytes of those that are counted in `waiting`. Returns also how many were taken
    /// before.
    pub(crate) fn enter(waiting: &Arc<AtomicUsize>, bytes: usize) -> (Self, usize) {
        let before = waiting.fetch_add(bytes, Ordering::Relaxed);
        (Self { waiting: Arc::clone(waiting), bytes }, before)
    }
}

impl Drop for PeerQueuePermit {
    fn drop(&mut self) {
        self.waiting.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
