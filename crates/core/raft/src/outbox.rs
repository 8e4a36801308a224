//! What a node has to say since its last Ready.
//!
//! Invariant: nobody but the driver takes anything out, so what was said once is sent once, in
//! order.
//!
//! Not here: which messages may leave before a sync. Who sends one decides that, by the method.

use std::mem;

use crate::message::{Body, Message};
use crate::notice::{NOTICES_MAX, Notice};
use crate::ready::{ReadState, Ready};
use crate::types::{NodeId, Term};

/// Messages, confirmed reads and notices that wait for the driver.
#[derive(Clone, Debug)]
pub(crate) struct Outbox {
    /// This node, the sender.
    id: NodeId,
    messages: Vec<Message>,
    messages_after_sync: Vec<Message>,
    read_states: Vec<ReadState>,
    notices: Vec<Notice>,
}

impl Outbox {
    /// Creates the empty outbox of a node.
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            messages: Vec::new(),
            messages_after_sync: Vec::new(),
            read_states: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Sends a message that depends on nothing that must be durable.
    pub(crate) fn send(&mut self, to: NodeId, term: Term, body: Body) {
        self.messages.push(Message { to, from: self.id, term, body });
    }

    /// Sends a message that is a promise: it leaves when everything before it is durable.
    pub(crate) fn send_after_sync(&mut self, to: NodeId, term: Term, body: Body) {
        self.messages_after_sync.push(Message { to, from: self.id, term, body });
    }

    /// Forwards a request to the leader in the name of who made it. It has no term: whoever leads
    /// when it arrives may take it.
    pub(crate) fn forward(&mut self, leader: NodeId, from: NodeId, body: Body) {
        self.messages.push(Message { to: leader, from, term: Term::ZERO, body });
    }

    /// Tells the driver at which index a read of this node may be served.
    pub(crate) fn confirm_read(&mut self, read: ReadState) {
        self.read_states.push(read);
    }

    /// Records something for operators. Beyond [`NOTICES_MAX`] it is dropped.
    pub(crate) fn notice(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }

    /// Moves messages and reads into a Ready.
    pub(crate) fn empty_into(&mut self, ready: &mut Ready) {
        ready.messages = mem::take(&mut self.messages);
        ready.messages_after_sync = mem::take(&mut self.messages_after_sync);
        ready.read_states = mem::take(&mut self.read_states);
    }

    /// Returns the notices since the last call, in order.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        mem::take(&mut self.notices)
    }
}
