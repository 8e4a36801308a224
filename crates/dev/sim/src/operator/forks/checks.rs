//! The invariants of a run of forks, which `forks` lists.

use std::collections::BTreeSet;

use bytes::Bytes;
use quoin_api::history::HistoryId;
use quoin_raft::{Body, Message, NodeId, ProgressState};

use super::OperatorRun;
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;
use crate::sabotage::Sabotage;
use crate::workload::Workload;

impl OperatorRun {
    /// Checks the invariants of settled clusters.
    pub(super) fn check_forks(&mut self) -> CheckResult {
        self.check_no_key_is_lost()?;

        let serving = self.serving();
        let stated = |id| match self.view(id).history_id() {
            own if self.has_bug(Sabotage::OriginIsIdentity) => HistoryId { name: None, ..own },
            own => own,
        };
        for (one, other) in serving.iter().flat_map(|one| serving.iter().map(|it| (*one, *it))) {
            let differ = self.machines[&one].keys != self.machines[&other].keys;
            ensure(differ == stated(one).conflicts_with(stated(other)), || {
                format!("members {one} and {other} differ: {differ}, but status shows the opposite")
            })?;
        }
        Ok(())
    }

    /// Checks that two settled sides do not both have a leader if one dials the other.
    pub(super) fn check_one_side_serves(&self) -> CheckResult {
        let leaders = self.leaders();
        for (one, other) in leaders.iter().flat_map(|one| leaders.iter().map(|it| (*one, *it))) {
            // Every side has its own leader, which dials all the members that it lists.
            let reaches = |to: &NodeId| self.dials(one, *to) && self.is_on_side_of(*to, other);
            let is_in_contact = one != other && self.running().iter().any(reaches);
            ensure(!is_in_contact, || {
                format!("the sides of members {one} and {other} both acknowledge writes")
            })?;
        }
        Ok(())
    }

    /// Returns whether the member at address `id` has applied the last write of `leader`.
    pub(in crate::operator) fn is_on_side_of(&self, id: NodeId, leader: NodeId) -> bool {
        self.view(id).state_point() == self.view(leader).state_point()
    }

    /// Checks the keys of each running member against those that it had, and records them.
    pub(super) fn check_no_key_is_lost(&mut self) -> CheckResult {
        for id in self.running() {
            // Every write has its own key, and none is deleted.
            let view = self.view(id);
            let v2 = view.v2().get(b"/1", true).expect("the v2 root exists").descendants;
            let v3 = view.range(&Workload::everything()).expect("no disk is corrupt").kvs;
            let v2 = v2.into_iter().map(|node| node.key);
            let keys: BTreeSet<Bytes> = v2.chain(v3.into_iter().map(|pair| pair.key)).collect();

            let machine = self.machine(id);
            ensure(keys.is_superset(&machine.keys), || format!("member {id} has lost keys"))?;
            machine.keys = keys;
        }
        Ok(())
    }

    /// Compares a member that has received an append with the sender, if it follows that member.
    pub(in crate::operator) fn check_follower(&self, sender: NodeId, id: NodeId) -> CheckResult {
        let status = |id| self.node(id).map(|node| node.status());
        let position = |id| status(id).map(|it| (it.leader, it.term, it.applied));
        if position(id).is_none() || position(id) != position(sender) {
            return Ok(());
        }
        let state = |id| self.view(id).state_point().state;
        ensure(state(sender) == state(id), || {
            format!("members {sender} and {id} serve as one cluster, but differ")
        })
    }

    /// Counts the rejection of a probe that the leader cannot lower. If it repeated that probe, the
    /// two members would never stop exchanging messages.
    pub(in crate::operator) fn count_rejected_probe(&mut self, message: &Message) {
        let Body::AppendResponse { index, reject: Some(_) } = message.body else { return };
        let Some(status) = self.node(message.to).map(|node| node.raft().status()) else { return };
        let Some(peer) = status.progress.get(&message.from) else { return };
        let is_probe = peer.state == ProgressState::Probe && peer.next_index.prev() == index;
        if is_probe && index == peer.match_index && message.term == status.term {
            self.coverage.hit(Mark::ProbeRejectedAtMatch);
        }
    }
}
