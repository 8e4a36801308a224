//! Serves linearizable reads on the leader without a log entry (read index; Raft thesis, 6.4).
//!
//! A leader that was deposed without noticing would return stale data. So each read records the
//! commit index, then waits until a majority confirms that this node was still the leader after the
//! read arrived.
//!
//! A follower's request is itself such a confirmation. A node sends or forwards one only to the
//! leader of its own term, so the follower had not entered a later term than this leader's when its
//! read started. With at most three voters, the two are a majority and no heartbeats are needed.

use bytes::Bytes;

use super::Leader;
use crate::error::ReadDropped;
use crate::message::Body;
use crate::progress::{Progress, ProgressState};
use crate::read_only::ReadIndexRequest;
use crate::ready::ReadState;
use crate::types::{Index, NodeId};

impl Leader<'_> {
    /// Handles a read index request from this node or from a follower.
    pub(crate) fn request_read(&mut self, from: NodeId, context: Bytes) -> Result<(), ReadDropped> {
        if self.confirms_own_read(from)
            && let Some(index) = self.read_index()
        {
            self.send(from, Body::ReadIndexResponse { index, context });
            return Ok(());
        }

        if self.state.reads.is_full() {
            return Err(ReadDropped::Full);
        }
        self.state.reads.postpone(ReadIndexRequest { from, context });
        self.start_postponed_reads();
        Ok(())
    }

    /// Returns true if the leader and the requesting follower are a majority.
    ///
    /// The request itself then confirms the leadership, so the read needs no heartbeat round.
    fn confirms_own_read(&self, from: NodeId) -> bool {
        let id = self.config.id;
        // A follower that is being probed needs the heartbeat, because it resumes the appends.
        let is_replicating = |it: &Progress| it.state() == ProgressState::Replicate;
        from != id
            && self.quorum().is_majority(|voter| voter == id || voter == from)
            && self.state.progress.get(&from).is_some_and(is_replicating)
    }

    /// Returns the commit index, once the leader has committed an entry in its term. Until then it
    /// may lag behind its predecessor's, and a read could miss an acknowledged write.
    fn read_index(&self) -> Option<Index> {
        let commit = self.log.commit();
        if self.log.term(commit) == Some(self.term) { Some(commit) } else { None }
    }

    /// Starts one heartbeat round to confirm the queued reads, unless this leader has yet to commit
    /// an entry in its term.
    pub(crate) fn start_postponed_reads(&mut self) {
        if !self.state.reads.has_postponed() {
            return;
        }
        let Some(index) = self.read_index() else { return };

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

    /// Returns the latest round that `node` has acknowledged. The leader acknowledges every round.
    fn acked_round(&self, node: NodeId) -> u64 {
        let reads = &self.state.reads;
        if node == self.config.id { reads.round() } else { reads.acked_by(node) }
    }

    /// Responds to the reads whose round a quorum has acknowledged.
    pub(crate) fn confirm_reads(&mut self) {
        let confirmed = self.quorum().confirmed_round(|node| self.acked_round(node));
        for read in self.state.reads.take_confirmed(confirmed) {
            let index = read.index;
            let ReadIndexRequest { from, context } = read.request;
            if from == self.config.id {
                self.outbox.confirm_read(ReadState { index, context });
            } else {
                self.send(from, Body::ReadIndexResponse { index, context });
            }
        }
    }
}
