//! The rounds of `cluster::standing`, in which a member learns whether another side must serve.

use quoin_node::standing::{OtherSide, OwnSide, Standing};
use quoin_raft::{EntryId, NodeId, Term};
use quoin_store::View;

use super::OperatorRun;
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;
use crate::member::SimInput;
use crate::queue::MS;
use crate::sabotage::Sabotage;

impl OperatorRun {
    /// Runs one round of the member at address `id`, if it runs.
    pub(super) fn arbitrate(&mut self, id: NodeId) -> CheckResult {
        if self.node(id).is_none() {
            return Ok(());
        }

        let others = self.ids().into_iter().filter(|other| *other != id);
        let sides: Vec<OtherSide> = others.filter_map(|other| self.other_side(id, other)).collect();
        let view = self.view(id);
        let own = self.own_side(id, &view);
        if self.must_rejoin(id, &own, &sides) {
            return self.rejoin(id);
        }

        let now_ms = if self.has_bug(Sabotage::ConcessionNeverLapses) { 0 } else { self.now / MS };
        let arbiter = &mut self.process(id).arbiter;
        let before = arbiter.standing();
        arbiter.round(&own, &sides, now_ms);
        let standing = arbiter.standing();
        if standing == before {
            return Ok(());
        }

        match standing {
            Standing::Outsider => self.coverage.hit(Mark::OutsiderConceded),
            Standing::Superseded => self.coverage.hit(Mark::SupersededConceded),
            Standing::Uncontested if before != Standing::Pending => {
                self.coverage.hit(Mark::ConcessionLapsed);
            }
            Standing::Uncontested | Standing::Pending => {}
        }
        let standing = if self.ignores(standing) { Standing::Uncontested } else { standing };
        self.note(&format!("{id} is {standing:?}"));
        self.submit(id, SimInput::Standing(standing))
    }

    fn must_rejoin(&mut self, id: NodeId, own: &OwnSide<'_>, sides: &[OtherSide]) -> bool {
        let mut started_at = self.process(id).started_at;
        if self.has_bug(Sabotage::MemberWithDataRejoins) {
            started_at = EntryId { term: Term(1), ..started_at };
        }
        sides.iter().any(|side| own.must_rejoin(started_at, side))
            && !self.has_bug(Sabotage::EmptiedMemberStaysOut)
    }

    /// Lets a member discard the history that it has founded.
    fn rejoin(&mut self, id: NodeId) -> CheckResult {
        let started_at = self.process(id).started_at;
        ensure(started_at.term <= Term(1), || format!("member {id} discards its data"))?;

        self.note(&format!("{id} rejoins"));
        self.coverage.hit(Mark::EmptiedMemberRejoined);
        self.discard(id)
    }

    /// Returns whether the member at address `from` runs, and lists a peer at address `to`.
    pub(super) fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = self.isolated.is_some_and(|id| id == from || id == to);
        let Some(node) = self.node(from).filter(|_| !is_cut && from != to) else { return false };
        node.options().id != to && node.store().membership().member(to.0).is_some()
    }

    fn own_side<'a>(&self, id: NodeId, view: &'a View) -> OwnSide<'a> {
        let process = self.machines[&id].process.as_ref().expect("callers name running members");
        let status = process.node.status();
        let has_leader = !status.leader.is_none();
        let is_current = self.leaders().into_iter().any(|leader| self.is_on_side_of(id, leader));
        OwnSide {
            id: process.node.options().id.0,
            history: view.history_id(),
            membership: view.membership(),
            is_refilling: status.service.is_rebuilding(),
            has_leader,
            has_had_leader: status.has_had_leader,
            is_current: has_leader && is_current,
        }
    }

    /// Returns the side of `other`, if one of the two has rejected the other's dial.
    fn other_side(&self, id: NodeId, other: NodeId) -> Option<OtherSide> {
        let own = self.node(id)?;
        let theirs = self.node(other)?;
        let cluster = self.answer(other).cluster()?.clone();
        let has_other_history = cluster.history.conflicts_with(own.store().history_id());
        let is_unknown = own.store().membership().member(theirs.options().id.0).is_none()
            && !self.has_bug(Sabotage::MembersAreNotCompared);
        let has_dialed = self.dials(other, id) && (has_other_history || is_unknown);
        let has_rejected = self.dials(id, other) && has_other_history;

        let status = theirs.status();
        let view = self.view(other);
        let supersedes = self.own_side(other, &view).supersedes(own.options().id.0)
            && status.service.concession().is_none();
        let superseding = (has_rejected && supersedes).then_some(theirs.options().id.0);
        let can_commit = !status.leader.is_none() && !status.service.is_withdrawn();
        (has_dialed || has_rejected).then_some(OtherSide {
            cluster,
            has_dialed,
            can_commit,
            superseding,
        })
    }

    /// Returns whether a planted bug keeps members from conceding for this reason.
    fn ignores(&self, standing: Standing) -> bool {
        match standing {
            Standing::Outsider => self.has_bug(Sabotage::OutsiderServes),
            Standing::Superseded => self.has_bug(Sabotage::FormerMembersServe),
            Standing::Uncontested | Standing::Pending => false,
        }
    }
}
