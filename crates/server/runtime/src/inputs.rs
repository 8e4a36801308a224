//! The consensus thread's input channel. Client requests use a separate queue (`requests`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quoin_raft::Message;

use crate::channel;
use crate::responses::RuntimeWaiters;

/// Capacity of the input channel. Peer messages are dropped when it is full.
pub(crate) const INPUTS_MAX: usize = 32 * 1024;

/// The sender of the input channel.
pub type InputSender = channel::Sender<QueuedInput>;
/// The receiver of the input channel.
pub type InputReceiver = channel::Receiver<QueuedInput>;

/// Creates the input channel.
#[must_use]
pub fn input_channel() -> (InputSender, InputReceiver) {
    channel::channel(INPUTS_MAX)
}

/// An input to the node.
pub type Input = quoin_node::NodeInput<RuntimeWaiters>;

/// An item in the consensus thread's input channel.
#[derive(Debug)]
pub enum QueuedInput {
    /// An input for the node.
    Input(Input),
    /// A peer message, with the permit that accounts for its bytes while it is queued.
    Message(Message, PeerQueuePermit),
    /// Stops the thread.
    Stop,
}

impl From<Input> for QueuedInput {
    fn from(input: Input) -> Self {
        Self::Input(input)
    }
}

/// Accounts for the bytes of a queued peer message, and releases them on drop.
#[derive(Debug)]
pub struct PeerQueuePermit {
    waiting: Arc<AtomicUsize>,
    bytes: usize,
}

impl PeerQueuePermit {
    /// Adds `bytes` to the counter `waiting`. Returns the permit and the previous count.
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
