//! Simulates membership changes concurrently with client requests and other faults.
//!
//! The operator adds voters, learners and replicas, promotes learners and removes members. Like any
//! request, a change may be rejected or lost. A new machine starts once its addition is committed.
//! A removed member keeps running until it learns of its removal or the healing phase starts.
//!
//! See `forgery` for learners that never start, and `model::members` for the effect of a change.

use quoin_api::replica::{is_replica_id, replica_id};
use quoin_datadir::rebuild::Rebuild;
use quoin_raft::{EntryKind, NodeId};
use quoin_store::{MemberChange, member_id};

use super::request::PendingRequest;
use super::{SimEvent, Simulation, TraceEvent, data_dir, machine, peer_urls};
use crate::check::{CheckResult, ensure};
use crate::member::{SimInput, SimMachine};
use crate::queue::{SECOND, Time};
use crate::workload::ClientRequest;

/// Maximum number of machines added per run.
pub(super) const NEW_MACHINES_MAX: usize = 4;
/// Minimum number of voters to keep. With only two, one could be removed without the other ever
/// learning of it. Runs with a witness go one lower.
const VOTERS_MIN: usize = 2;
/// A requested change that is not in the log after this time is assumed never to reach it.
const CHANGE_MAX: Time = 10 * SECOND;

impl Simulation {
    /// Requests a random membership change.
    pub(super) fn change_members(&mut self) {
        let Some(change) = self.draw_change() else { return };
        let mut asked = self.faults.below(self.members.len());
        // Prefer the leader, since only the leader can promote a learner.
        if self.faults.chance(800) {
            asked = self.leader().unwrap_or(asked);
        }
        self.send_request(asked, ClientRequest::Change(Box::new(change)), None);
    }

    fn draw_change(&mut self) -> Option<MemberChange> {
        let current = self.history.model().members().current();
        // Forged learners have no machine, so consider only members that do.
        let of_kind = |learners: bool| -> Vec<NodeId> {
            let machines = self.members.iter().map(|machine| machine.id);
            let seat = |id: &NodeId| current.get(&id.0).map(|seat| seat.is_learner);
            machines.filter(|id| seat(id) == Some(learners)).collect()
        };
        let (learners, voters) = (of_kind(true), of_kind(false));

        if let Some(learner) = learners.first()
            && self.faults.chance(if is_replica_id(learner.0) { 100 } else { 700 })
        {
            return Some(MemberChange::Promote(learner.0));
        }

        let is_full = self.members.len() == self.plan.members + NEW_MACHINES_MAX;
        if is_full || self.faults.chance(500) {
            // Two concurrent removals could leave no member.
            let is_settled = self.removals == self.history.model().members().counts().removed;
            if voters.len() + usize::from(self.plan.has_witness() && is_settled) <= VOTERS_MIN {
                return None;
            }
            // The remaining quorum could depend on a rebuilding member, which cannot vote yet.
            if self.is_rebuilding() {
                return None;
            }

            let removed = *self.faults.pick(&voters);
            self.replace_leader(removed, &voters);
            self.removals += 1;
            return Some(MemberChange::Remove(removed.0));
        }

        let is_learner = self.faults.chance(500);
        Some(MemberChange::Add(self.add_machine(is_learner)))
    }

    /// Returns whether any member is being rebuilt, or will be at its next start.
    fn is_rebuilding(&self) -> bool {
        self.members.iter().any(|machine| {
            let is_noted = Rebuild::read(&machine.files, &data_dir()).is_ok_and(|it| it.is_some());
            let process = machine.process.as_ref();
            is_noted || process.is_some_and(|process| process.node.raft().is_refilling())
        })
    }

    /// Returns whether a membership change may have been requested but not yet applied.
    pub(super) fn members_are_changing(&self) -> bool {
        let asked = |request: &PendingRequest| {
            matches!(request.operation, ClientRequest::Change(_))
                && request.arrived_at + CHANGE_MAX > self.now
        };
        let pending = |machine: &SimMachine| {
            let Some(process) = &machine.process else { return false };
            let applied = process.node.status().applied;
            let entries = process.node.raft().entries_from(applied.next(), u64::MAX);
            entries.iter().any(|entry| entry.kind != EntryKind::Normal)
        };
        self.requests.values().any(asked) || self.members.iter().any(pending)
    }

    /// If `removed` is the leader, usually asks it to transfer leadership, as the server does. The
    /// transfer may fail.
    fn replace_leader(&mut self, removed: NodeId, voters: &[NodeId]) {
        let Some(leader) = self.leader().filter(|leader| self.members[*leader].id == removed)
        else {
            return;
        };
        let next = voters.iter().find(|voter| **voter != removed);
        if let Some(next) = next.filter(|_| self.faults.chance(700)) {
            self.input(leader, SimInput::TransferLeader(*next));
        }
    }

    /// Adds a machine without starting it, and returns its member configuration.
    fn add_machine(&mut self, is_learner: bool) -> quoin_store::Member {
        let number = self.members.len() + 1;
        let peer_urls = peer_urls(number);
        let id = member_id(&peer_urls, "", i64::try_from(number).ok());
        let id = if is_learner && self.faults.chance(500) { replica_id(id) } else { id };
        self.members.push(machine(NodeId(id), &self.plan.limits, &mut self.faults));
        quoin_store::Member { id, peer_urls, is_learner, ..quoin_store::Member::default() }
    }

    /// Starts the machines whose addition is committed.
    pub(super) fn start_new_machines(&mut self) {
        for member in self.plan.members..self.members.len() {
            if self.members[member].incarnation == 0 && self.is_member(member) {
                self.members[member].incarnation = 1;
                let after = self.faults.around(SECOND);
                self.queue.push(self.now + after, SimEvent::Start { member });
            }
        }
    }

    /// Checks that the member list returned by a membership change matches a membership that has
    /// existed.
    pub(super) fn check_members(&self, listed: &[quoin_store::Member]) -> CheckResult {
        let ids: Vec<u64> = listed.iter().map(|member| member.id).collect();
        ensure(self.history.model().members().was_membership(&ids), || {
            format!("a membership change returned {ids:x?}, which was never the membership")
        })
    }

    /// Returns whether this machine is in the committed membership.
    pub(super) fn is_member(&self, member: usize) -> bool {
        self.history.model().members().is_member(self.members[member].id.0)
    }

    /// Permanently stops the process of a removed member.
    pub(super) fn retire(&mut self, member: usize) {
        let machine = &mut self.members[member];
        if machine.process.take().is_some() {
            machine.paused_events = None;
            machine.incarnation += 1;
            self.note(TraceEvent::Retired { member });
        }
    }
}
