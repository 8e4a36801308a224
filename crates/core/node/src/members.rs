//! Changes of members that are proposed here.
//!
//! They are rare, so they wait in no queue: what consensus cannot take now is refused at once, and
//! whoever asked can decide what to do. An entry that consensus replaces by an empty one would have
//! no answer but a timeout.
//!
//! Not here: whether the cluster survives the change, and what it does (`quoin_store`).

use bytes::Bytes;
use quoin_raft::{NodeId, Role};

use crate::node::Node;
use crate::{Answer, Clients, Failure, Urgency};

/// The part of the leader's log that a learner must hold to be promoted, in percent, as in etcd.
const READY_PERCENT: u64 = 90;

impl<C: Clients> Node<C> {
    /// Proposes an encoded change of members with this request ID; `waiter` gets the answer. If it
    /// promotes a learner, this node must lead, because only the leader knows how far that is.
    pub fn change_members(
        &mut self,
        id: u64,
        data: Bytes,
        promotes: Option<NodeId>,
        waiter: C::Write,
    ) {
        if let Err(failure) = self.propose_change(data, promotes) {
            self.answers.push(Answer::Write(waiter, Err(failure)));
            return;
        }
        let deadline = self.now.saturating_add(self.options.request_timeout_ticks);
        if let Some(old) = self.writes.wait(id, deadline, waiter) {
            self.answers.push(Answer::Write(old, Err(Failure::Timeout)));
        }
    }

    fn propose_change(&mut self, data: Bytes, promotes: Option<NodeId>) -> Result<(), Failure> {
        if self.writes.is_full(data.len(), Urgency::Urgent) {
            return Err(Failure::Overloaded);
        }
        if let Some(learner) = promotes {
            self.check_ready(learner)?;
        }
        let has_leader = self.leadership.takes_proposals(self.raft.leader(), self.options.id);
        if !has_leader || self.raft.is_conf_change_pending() {
            return Err(Failure::ProposalDropped);
        }
        self.raft.propose_conf_change(data).map_err(|_| Failure::ProposalDropped)
    }

    /// Refuses a learner that is far behind: as a voter it could keep the cluster from committing.
    fn check_ready(&self, learner: NodeId) -> Result<(), Failure> {
        if self.raft.role() != Role::Leader {
            return Err(Failure::NotLeader);
        }
        let progress = self.raft.status().progress;
        let match_index = |id| progress.get(&id).map(|peer| peer.match_index.0);
        // One that does not exist is refused when the change is applied.
        let Some(held) = match_index(learner) else { return Ok(()) };
        let whole = match_index(self.options.id).unwrap_or_default();
        let is_ready = held.saturating_mul(100) >= whole.saturating_mul(READY_PERCENT);
        if is_ready { Ok(()) } else { Err(Failure::LearnerNotReady) }
    }
}
