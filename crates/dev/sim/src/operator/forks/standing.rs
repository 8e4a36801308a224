//! The rounds of `cluster::standing`, in which a member learns whether another side must serve.

use quoin_node::founding::PeerAnswer;
use quoin_node::standing::{Arbiter, OtherSide, OwnSide, Sighting, Standing};
use quoin_raft::NodeId;

use super::OperatorRun;
use crate::check::CheckResult;
use crate::coverage::Mark;
use crate::member::SimInput;
use crate::queue::MS;
use crate::sabotage::Sabotage;

impl OperatorRun {
    /// Runs one round of the member at address `id`, if it runs.
    pub(super) fn arbitrate(&mut self, id: NodeId) -> CheckResult {
        let Some(node) = self.node(id) else { return Ok(()) };
        let status = node.status();
        let member_id = node.options().id;
        let has_own_vote = node.raft().status().vote == member_id;
        let sightings = self.sightings(id, status.standing.concession().is_some());
        let is_current = self.leaders().into_iter().any(|leader| self.is_on_side_of(id, leader));

        let view = self.view(id);
        let now_ms = self.now / MS;
        let process = self.process(id);
        let has_leader = !status.leader.is_none();
        process.has_had_leader |= has_leader;
        let own = OwnSide {
            id: member_id.0,
            history: view.history_id(),
            membership: view.membership(),
            is_refilling: status.is_refilling,
            has_leader,
            has_had_leader: process.has_had_leader,
            is_current: has_leader && is_current,
        };
        let arbiter = process.arbiter.get_or_insert_with(|| Arbiter::new(&own, has_own_vote));
        arbiter.round(&own, &sightings, now_ms);

        let standing = arbiter.standing();
        let standing = if self.ignores(standing) { Standing::Uncontested } else { standing };
        if standing == status.standing {
            return Ok(());
        }
        match standing {
            Standing::Outsider => self.coverage.hit(Mark::OutsiderConceded),
            Standing::Superseded => self.coverage.hit(Mark::SupersededConceded),
            Standing::Premature => self.coverage.hit(Mark::PrematureConceded),
            Standing::Uncontested | Standing::Listening => {}
        }
        self.note(&format!("{id} is {standing:?}"));
        self.submit(id, SimInput::Standing(standing))
    }

    /// Returns whether the member at address `from` runs, and lists a peer at address `to`.
    pub(super) fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = self.isolated.is_some_and(|id| id == from || id == to);
        let Some(node) = self.node(from).filter(|_| !is_cut && from != to) else { return false };
        node.options().id != to && node.store().membership().member(to.0).is_some()
    }

    /// Returns the nodes that the transport of `id` rejects, or that reject it. A member that
    /// concedes keeps asking them after they have lost their data.
    fn sightings(&self, id: NodeId, is_conceding: bool) -> Vec<Sighting> {
        let others = self.ids().into_iter().filter(|other| *other != id);
        let sight = |other| match self.answer(other) {
            PeerAnswer::Member(_) => self.other_side(id, other).map(Sighting::Member),
            PeerAnswer::Blank | PeerAnswer::Founder => is_conceding.then_some(Sighting::Blank),
            PeerAnswer::Unavailable => None,
        };
        others.filter_map(sight).collect()
    }

    fn other_side(&self, id: NodeId, other: NodeId) -> Option<OtherSide> {
        let (own, theirs) = (self.node(id)?, self.node(other)?);
        let cluster = self.answer(other).cluster()?.clone();
        let has_other_history = cluster.history.conflicts_with(own.store().history_id());
        let is_unknown = own.store().membership().member(theirs.options().id.0).is_none()
            && !self.has_bug(Sabotage::MembersAreNotCompared);
        let has_dialed = self.dials(other, id) && (has_other_history || is_unknown);
        let has_rejected = self.dials(id, other) && has_other_history;

        let status = theirs.status();
        let supersedes =
            status.standing.supersedes(theirs.store().membership(), own.options().id.0);
        let superseding = (has_rejected && supersedes).then_some(theirs.options().id.0);
        let is_working = !status.leader.is_none() && !status.is_withdrawn;
        (has_dialed || has_rejected).then_some(OtherSide {
            cluster,
            has_dialed,
            is_working,
            superseding,
        })
    }

    /// Returns whether a planted bug keeps members from conceding for this reason.
    fn ignores(&self, standing: Standing) -> bool {
        match standing {
            Standing::Outsider => self.has_bug(Sabotage::OutsiderServes),
            Standing::Superseded => self.has_bug(Sabotage::FormerMembersServe),
            Standing::Premature => self.has_bug(Sabotage::PrematureForceServes),
            Standing::Uncontested | Standing::Listening => false,
        }
    }
}
