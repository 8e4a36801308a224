//! Buffers a node's output between two `Ready` values.
//!
//! The caller decides whether a message must wait for a sync, by choosing `send` or
//! `send_after_sync`.
//!
//! Invariant: only the driver drains the outbox, so each message is sent once, in order.

use std::mem;

use crate::message::{Body, Message};
use crate::notice::{NOTICES_MAX, Notice};
use crate::ready::{ReadState, Ready};
use crate::types::{NodeId, Term};
use crate::witness::WitnessRequest;

/// Messages, confirmed reads and notices that the driver has not taken yet.
#[derive(Clone, Debug)]
pub(crate) struct Outbox {
    /// This node's ID, used as the sender.
    id: NodeId,
    messages: Vec<Message>,
    messages_after_sync: Vec<Message>,
    read_states: Vec<ReadState>,
    witness: Vec<WitnessRequest>,
    notices: Vec<Notice>,
}

impl Outbox {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            messages: Vec::new(),
            messages_after_sync: Vec::new(),
            read_states: Vec::new(),
            witness: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Queues a message that can be sent without waiting for storage.
    pub(crate) fn send(&mut self, to: NodeId, term: Term, body: Body) {
        debug_assert!(!vouches_for_storage(&body), "votes and acknowledgments wait for the sync");
        self.messages.push(Message { to, from: self.id, term, body });
    }

    /// Queues a message that may be sent only after all earlier writes are durable.
    pub(crate) fn send_after_sync(&mut self, to: NodeId, term: Term, body: Body) {
        self.messages_after_sync.push(Message { to, from: self.id, term, body });
    }

    /// Forwards a request to the leader on behalf of `from`. The message has no term, so any node
    /// that is the leader when it arrives may accept it.
    pub(crate) fn forward(&mut self, leader: NodeId, from: NodeId, body: Body) {
        self.messages.push(Message { to: leader, from, term: Term::ZERO, body });
    }

    /// Queues a request for the [witness](crate::witness).
    pub(crate) fn ask_witness(&mut self, request: WitnessRequest) {
        self.witness.push(request);
    }

    /// Reports the read index for one of this node's own reads to the driver.
    pub(crate) fn confirm_read(&mut self, read: ReadState) {
        self.read_states.push(read);
    }

    /// Buffers a notice for the operator's log, or drops it if [`NOTICES_MAX`] are already
    /// buffered.
    pub(crate) fn notice(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }

    /// Moves the queued messages, witness requests and confirmed reads into `ready`.
    pub(crate) fn empty_into(&mut self, ready: &mut Ready) {
        ready.messages = mem::take(&mut self.messages);
        ready.messages_after_sync = mem::take(&mut self.messages_after_sync);
        ready.witness = mem::take(&mut self.witness);
        ready.read_states = mem::take(&mut self.read_states);
    }

    /// Returns the notices since the last call, in order.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        mem::take(&mut self.notices)
    }
}

/// Returns true if the receiver of `body` relies on the sender's vote or entries being durable.
fn vouches_for_storage(body: &Body) -> bool {
    matches!(
        body,
        Body::Vote { .. } | Body::VoteResponse { .. } | Body::AppendResponse { reject: None, .. }
    )
}
