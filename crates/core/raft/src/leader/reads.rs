//! How a leader serves reads without writing to the log (Raft thesis, 6.4).
//!
//! A deposed leader that does not know it yet would return stale values. So a read takes the commit
//! index, and then waits until a majority has confirmed that this leader still led after the read
//! had arrived.

use bytes::Bytes;

use super::Leader;
use crate::error::ReadDropped;
use crate::message::Body;
use crate::read_only::Request;
use crate::ready::ReadState;
use crate::types::NodeId;

impl Leader<'_> {
    /// Takes a read request of this node or of a follower.
    pub(crate) fn request_read(&mut self, from: NodeId, context: Bytes) -> Result<(), ReadDropped> {
        if self.own.reads.is_full() {
            return Err(ReadDropped::Full);
        }
        self.own.reads.postpone(Request { from, context });
        self.start_postponed_reads();
        Ok(())
    }

    /// Starts the reads that wait for the first commit in this term, if it has happened.
    pub(crate) fn start_postponed_reads(&mut self) {
        let index = self.log.commit();
        // Before that, the leader may not know how far its predecessors have committed, and the
        // read could miss a write that was acknowledged.
        if !self.own.reads.has_postponed() || self.log.term(index) != Some(self.term) {
            return;
        }
        self.own.reads.start_postponed(index);
        // A leader alone is its own majority.
        self.confirm_reads();
    }

    /// Sends the heartbeats of a round that was started.
    pub(crate) fn send_due_round(&mut self) {
        if self.own.reads.is_due() {
            self.broadcast_heartbeat();
        }
    }

    /// Answers the reads whose round a majority has answered. This node answers itself.
    pub(crate) fn confirm_reads(&mut self) {
        for read in self.own.reads.take_confirmed(&self.conf.voters, self.config.id) {
            let (index, Request { from, context }) = (read.index, read.request);
            if from == self.config.id {
                self.outbox.confirm_read(ReadState { index, context });
            } else {
                self.send(from, Body::ReadIndexResponse { index, context });
            }
        }
    }
}
