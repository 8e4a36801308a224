//! Serves linearizable reads on the leader without a log entry (read index; Raft thesis, 6.4).
//!
//! A leader that was deposed without noticing would return stale data. So each read records the
//! commit index, then waits until a majority confirms that this node was still the leader after the
//! read arrived.

use bytes::Bytes;

use super::Leader;
use crate::error::ReadDropped;
use crate::message::Body;
use crate::read_only::ReadIndexRequest;
use crate::ready::ReadState;
use crate::types::NodeId;

impl Leader<'_> {
    /// Queues a read index request from this node or from a follower.
    pub(crate) fn request_read(&mut self, from: NodeId, context: Bytes) -> Result<(), ReadDropped> {
        if self.state.reads.is_full() {
            return Err(ReadDropped::Full);
        }
        self.state.reads.postpone(ReadIndexRequest { from, context });
        self.start_postponed_reads();
        Ok(())
    }

    /// Starts a round for the postponed reads, if the leader has committed an entry in its term.
    pub(crate) fn start_postponed_reads(&mut self) {
        let index = self.log.commit();
        // Until then, the leader's commit index may lag behind its predecessor's, and a read could
        // miss an acknowledged write.
        if !self.state.reads.has_postponed() || self.log.term(index) != Some(self.term) {
            return;
        }
        self.state.reads.start_postponed(index);
        // A sole voter is its own majority, so its reads are confirmed immediately.
        self.confirm_reads();
    }

    /// Broadcasts heartbeats if a read round has started but has not been sent.
    pub(crate) fn send_due_round(&mut self) {
        if self.state.reads.is_due() {
            // Read replicas do not count toward the quorum, and there may be many.
            let mut nodes = self.peers();
            nodes.retain(|node| self.state.progress.get(node).is_some_and(|it| !it.is_fed()));
            self.send_heartbeats(nodes);
        }
    }

    /// Responds to the reads whose round a quorum has acknowledged. The leader counts as one
    /// acknowledgment.
    pub(crate) fn confirm_reads(&mut self) {
        let (half, id) = (self.reading_half(), self.config.id);
        for read in self.state.reads.take_confirmed(&self.conf.voters, half.as_deref(), id) {
            let (index, ReadIndexRequest { from, context }) = (read.index, read.request);
            if from == self.config.id {
                self.outbox.confirm_read(ReadState { index, context });
            } else {
                self.send(from, Body::ReadIndexResponse { index, context });
            }
        }
    }
}
