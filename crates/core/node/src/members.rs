//! Proposes membership changes.
//!
//! Membership changes are rare, so they are not queued. If Raft cannot accept a change now, the
//! request fails immediately and the caller decides whether to retry. Otherwise Raft would replace
//! the change with an empty entry, and the client would only see a timeout.
//!
//! See `quoin_store` for how a change is validated and applied.

use bytes::Bytes;
use quoin_raft::{NodeId, Role};

use crate::node::Node;
use crate::{ClientWaiters, Completion, RequestFailure, Urgency};

/// Percentage of the leader's log that a learner must have before it can be promoted, as in etcd.
const READY_PERCENT: u64 = 90;

impl<C: ClientWaiters> Node<C> {
    /// Proposes the encoded membership change `data` with request ID `id`. A later turn returns the
    /// result for `waiter`.
    ///
    /// A promotion must be proposed on the leader, because only the leader knows the learner's
    /// progress.
    pub fn change_members(
        &mut self,
        id: u64,
        data: Bytes,
        promotes: Option<NodeId>,
        waiter: C::Write,
    ) {
        if let Err(failure) = self.propose_change(data, promotes) {
            self.completions.push(Completion::Write(waiter, Err(failure)));
            return;
        }

        let deadline = self.now.saturating_add(self.options.request_timeout_ticks);
        if let Some(old) = self.writes.wait(id, deadline, waiter) {
            self.completions.push(Completion::Write(old, Err(RequestFailure::Timeout)));
        }
    }

    /// Passes a membership change to Raft. `promotes` is a member that must have caught up first.
    ///
    /// Fails while another change is pending, because Raft would silently replace this one with an
    /// empty entry.
    fn propose_change(
        &mut self,
        data: Bytes,
        promotes: Option<NodeId>,
    ) -> Result<(), RequestFailure> {
        if self.writes.is_full(data.len(), Urgency::Urgent) {
            return Err(RequestFailure::Overloaded);
        }
        if let Some(learner) = promotes {
            self.check_ready(learner)?;
        }

        let has_leader = self.leadership.accepts_proposals(self.raft.leader(), self.options.id);
        if !has_leader || self.raft.is_conf_change_pending() {
            return Err(RequestFailure::ProposalDropped);
        }
        self.raft.propose_conf_change(data).map_err(|_| RequestFailure::ProposalDropped)
    }

    /// Rejects the promotion of a learner that is far behind, because as a voter it could stall
    /// commits.
    fn check_ready(&self, learner: NodeId) -> Result<(), RequestFailure> {
        if self.raft.role() != Role::Leader {
            return Err(RequestFailure::NotLeader);
        }

        let progress = self.raft.status().progress;
        let match_index = |id| progress.get(&id).map(|peer| peer.match_index.0);
        // Apply rejects the promotion of an unknown member.
        let Some(learner_index) = match_index(learner) else { return Ok(()) };
        let leader_index = match_index(self.options.id).unwrap_or_default();
        let is_ready =
            learner_index.saturating_mul(100) >= leader_index.saturating_mul(READY_PERCENT);
        if is_ready { Ok(()) } else { Err(RequestFailure::LearnerNotReady) }
    }
}
