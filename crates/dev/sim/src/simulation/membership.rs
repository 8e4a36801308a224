//! Operators who change the members while everything else goes on.
//!
//! They add machines, as voters or as learners that they promote later, and remove others. A change
//! is asked for like any other request, and may be refused or get lost. A new machine starts when
//! its addition is committed. One that was removed may not know it, and goes on until it is told or
//! until all faults end.
//!
//! Not here: learners that never start (`forgery`), and what a change does (`model::members`).

use quoin_node::MemberChange;
use quoin_node::recover::rebuild::Rebuild;
use quoin_raft::{EntryKind, NodeId};
use quoin_store::member_id;

use super::request::Request;
use super::{Happening, Note, Simulation, data_dir, machine, peer_urls};
use crate::check::{Checked, ensure};
use crate::member::{Input, Member};
use crate::queue::{SECOND, Time};
use crate::workload::Ask;

/// Machines that are added in a run, at most.
pub(super) const NEW_MACHINES_MAX: usize = 4;
/// Voters that must be left. Of two, one could be removed without the other ever knowing.
const VOTERS_MIN: usize = 2;
/// A change is in the log by then, or never will be.
const CHANGE_MAX: Time = 10 * SECOND;

impl Simulation {
    /// Asks for a change of the members.
    pub(super) fn change_members(&mut self) {
        let Some(change) = self.draw_change() else { return };
        let mut asked = self.misfortune.below(self.members.len());
        // Only the leader promotes.
        if self.misfortune.chance(800) {
            asked = self.leader().unwrap_or(asked);
        }
        self.ask(asked, Ask::Change(Box::new(change)), None);
    }

    fn draw_change(&mut self) -> Option<MemberChange> {
        let current = self.history.model().members().current();
        // Some learners never start, and are no machines.
        let of_kind = |learners: bool| -> Vec<NodeId> {
            let machines = self.members.iter().map(|machine| machine.id);
            let seat = |id: &NodeId| current.get(&id.0).map(|seat| seat.is_learner);
            machines.filter(|id| seat(id) == Some(learners)).collect()
        };
        let (learners, voters) = (of_kind(true), of_kind(false));
        if let Some(learner) = learners.first()
            && self.misfortune.chance(700)
        {
            return Some(MemberChange::Promote(learner.0));
        }
        let is_full = self.members.len() == self.plan.members + NEW_MACHINES_MAX;
        if is_full || self.misfortune.chance(500) {
            if voters.len() <= VOTERS_MIN {
                return None;
            }
            // The others would need the vote of a member that has none yet.
            if self.is_rebuilding() {
                return None;
            }
            let removed = *self.misfortune.pick(&voters);
            self.replace_leader(removed, &voters);
            return Some(MemberChange::Remove(removed.0));
        }
        let is_learner = self.misfortune.chance(500);
        Some(MemberChange::Add(self.add_machine(is_learner)))
    }

    /// Whether a member is being rebuilt, or will be when it starts.
    fn is_rebuilding(&self) -> bool {
        self.members.iter().any(|machine| {
            let is_noted = Rebuild::read(&machine.disk, &data_dir()).is_ok_and(|it| it.is_some());
            let process = machine.process.as_ref();
            is_noted || process.is_some_and(|process| process.node.raft().is_refilling())
        })
    }

    /// Whether somebody may have asked for a change that is not applied yet.
    pub(super) fn members_are_changing(&self) -> bool {
        let asked = |request: &Request| {
            matches!(request.ask, Ask::Change(_)) && request.asked + CHANGE_MAX > self.now
        };
        let pending = |machine: &Member| {
            let Some(process) = &machine.process else { return false };
            let applied = process.node.status().applied;
            let entries = process.node.raft().entries_from(applied.next(), u64::MAX);
            entries.iter().any(|entry| entry.kind != EntryKind::Normal)
        };
        self.requests.values().any(asked) || self.members.iter().any(pending)
    }

    /// Asks a leader that is to be removed to hand over, as the server does. It may fail.
    fn replace_leader(&mut self, removed: NodeId, voters: &[NodeId]) {
        let Some(leader) = self.leader().filter(|leader| self.members[*leader].id == removed)
        else {
            return;
        };
        let next = voters.iter().find(|voter| **voter != removed);
        if let Some(next) = next.filter(|_| self.misfortune.chance(700)) {
            self.input(leader, Input::TransferLeader(*next));
        }
    }

    /// Puts up a machine, which does not run yet.
    fn add_machine(&mut self, is_learner: bool) -> quoin_store::Member {
        let number = self.members.len() + 1;
        let peer_urls = peer_urls(number);
        let id = member_id(&peer_urls, "", i64::try_from(number).ok());
        self.members.push(machine(NodeId(id), &self.plan.limits, &mut self.misfortune));
        quoin_store::Member { id, peer_urls, is_learner, ..quoin_store::Member::default() }
    }

    /// Starts the machines whose addition is committed.
    pub(super) fn start_new_machines(&mut self) {
        for member in self.plan.members..self.members.len() {
            if self.members[member].life == 0 && self.is_member(member) {
                self.members[member].life = 1;
                let after = self.misfortune.around(SECOND);
                self.queue.push(self.now + after, Happening::Start { member });
            }
        }
    }

    /// A change was applied where it had been asked for. The response lists all members.
    pub(super) fn check_members(&self, listed: &[quoin_store::Member]) -> Checked {
        let ids: Vec<u64> = listed.iter().map(|member| member.id).collect();
        ensure(self.history.model().members().were(&ids), || {
            format!("a change of members was answered with {ids:x?}, who never were the members")
        })
    }

    /// Whether the cluster has this machine as a member.
    pub(super) fn is_member(&self, member: usize) -> bool {
        self.history.model().members().is_member(self.members[member].id.0)
    }

    /// Ends a process for good, because its member was removed.
    pub(super) fn retire(&mut self, member: usize) {
        let machine = &mut self.members[member];
        if machine.process.take().is_some() {
            machine.held = None;
            machine.life += 1;
            self.note(Note::Retired { member });
        }
    }
}
