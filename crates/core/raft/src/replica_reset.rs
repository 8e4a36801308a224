//! Lets a read replica that has lost its log catch up without an election.
//!
//! Any other node deposes the leader, which would never resend the entries that the node had
//! acknowledged; see [`lost_log`](crate::lost_log). A replica has counted toward no quorum, so it
//! only asks the leader to forget its progress. The request is a rejection of index zero, which
//! matches in every log. The leader confirms with an empty feed that the node is a learner.
//!
//! etcd ignores the request, and the replica then proceeds like any other node.

use crate::message::{Body, Rejection};
use crate::raft::Raft;
use crate::types::{Index, NodeId, Term};

/// Election timeouts for which a replica repeats its request.
const RESET_TIMEOUTS: u32 = 3;

impl Raft {
    /// Asks the `leader` of `term` to forget this node's progress. Returns false if this node is
    /// not a replica, or has asked for too long.
    ///
    /// This lets a read replica that lost its log catch up without an election. The request is a
    /// rejection of index zero, which otherwise matches in every log.
    pub(crate) fn request_reset(&mut self, leader: NodeId, term: Term) -> bool {
        if !self.is_replica() {
            return false;
        }
        let waited = *self.relay.reset_ticks.get_or_insert(0);
        if waited / RESET_TIMEOUTS >= self.config.election_ticks {
            return false;
        }

        let reject = Some(Rejection { hint_index: Index::ZERO, hint_term: Term::ZERO });
        self.outbox.send(leader, term, Body::AppendResponse { index: Index::ZERO, reject });
        true
    }

    /// Returns the part of a heartbeat's `commit` index that this node can trust. The leader may
    /// still count on a replica's lost log, if another leader has confirmed the reset.
    ///
    /// A read replica that cannot verify `commit` keeps its own, and asks this leader to forget its
    /// progress too. Any other node gets `commit` unchanged.
    pub(crate) fn trusted_commit(&mut self, leader: NodeId, commit: Index) -> Index {
        let term = self.ballot.term();
        let is_matched = self.log.last().term == term && commit <= self.log.last_index();
        if commit <= self.log.commit() || is_matched {
            self.relay.reset_ticks = None;
            return commit;
        }

        if self.request_reset(leader, term) { self.log.commit() } else { commit }
    }
}
