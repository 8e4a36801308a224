//! Simulates a member's consensus thread. It provides the environment for the same node driver that
//! the server uses.

use std::collections::BTreeMap;

use quoin_api::error::Error;
use quoin_datadir::rebuild;
use quoin_node::driver::{self, PublishedView};
use quoin_node::{
    Completion, Environment, LeaderLink, LogWork, Node, NodeEvent, NodeFatal, NodeStatus,
    TurnCounts,
};
use quoin_raft::{Entry, EntryId, Index, Message, NodeId, Notice, StepError};
use quoin_store::{V2Action, V2Changes, V2Notice, View};

use super::{ProcessEvent, Simulation, TraceEvent, data_dir};
use crate::check::watches::{Incarnation, WatchCheckContext};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::member::{Requests, SimInput, SimProcess};
use crate::queue::MS;
use crate::sabotage::Sabotage;
use crate::workload::{ClientRequest, v2};

/// Maximum turns per wakeup. The server runs turns until idle; stopping earlier simulates
/// preemption.
const TURNS_AT_ONCE: u64 = 8;

/// Ticks between checks for expiring v2 keys.
const V2_SYNC_TICKS: u64 = 5;

impl Simulation {
    /// Queues an input and wakes the consensus thread.
    pub(super) fn input(&mut self, member: usize, input: SimInput) {
        let Some(process) = &mut self.members[member].process else { return };
        process.inbox.push_back(input);
        self.wake(member);
    }

    pub(super) fn wake(&mut self, member: usize) {
        let Some(process) = &mut self.members[member].process else { return };
        if process.is_scheduled {
            return;
        }
        process.is_scheduled = true;
        // Sometimes delay the thread, so that inputs accumulate into a batch.
        let after = if self.rng.chance(100) { self.rng.between(0, 50 * MS) } else { MS / 10 };
        self.schedule_in_process(member, after, ProcessEvent::Turn);
    }

    pub(super) fn process(&mut self, member: usize) -> &mut SimProcess {
        let process = self.members[member].process.as_mut();
        process.expect("process events are delivered only to running processes")
    }

    pub(super) fn take_turns(&mut self, member: usize) -> CheckResult {
        self.process(member).is_scheduled = false;
        match self.run_thread(member) {
            Ok(()) | Err(SimStop::Crashed) => Ok(()),
            // A checker or a snapshot read values from a disk that the simulator may have stopped.
            Err(SimStop::Violated(it)) if it.message.starts_with(Error::Corrupt.message()) => {
                self.coverage.hit(Mark::CrashInRead);
                self.disk_failed(member, &it.message)
            }
            Err(SimStop::Violated(violation)) => Err(violation),
        }
    }

    /// Runs the consensus thread until it is idle or preempted.
    fn run_thread(&mut self, member: usize) -> Result<(), SimStop> {
        while let Some(input) = self.process(member).inbox.pop_front() {
            if matches!(input, SimInput::Tick) {
                self.before_tick(member)?;
            }
            driver::handle_input(&mut SimEnvironment::of(self, member), input)?;
        }

        let turns = self.rng.between(1, TURNS_AT_ONCE);
        for _ in 0..turns {
            let mut environment = SimEnvironment::of(self, member);
            let idle = driver::turn(&mut environment)?;
            let SimEnvironment { applied, reads, .. } = environment;

            self.compare(member)?;
            self.note_term_of_attempts(member);
            self.check_reads(member, applied, reads)?;
            if idle && !self.process(member).node.wants_turn() {
                return Ok(());
            }
        }

        self.wake(member);
        Ok(())
    }

    fn note_term_of_attempts(&mut self, member: usize) {
        let incarnation = Incarnation { member, number: self.members[member].incarnation };
        let term = self.process(member).node.raft().term();
        self.attempts.turn_ended(incarnation, term);
    }

    /// Returns whether some members model etcd or an older release, as in a quarter of the
    /// runs. Proposals to such a leader have no fence.
    pub(super) fn has_old_members(&self) -> bool {
        self.seed % 4 == 3
    }

    /// Returns whether `member` models etcd or an older release.
    pub(super) fn is_old(&self, member: NodeId) -> bool {
        self.has_old_members() && member.0.is_multiple_of(2)
    }

    /// Runs the server's periodic tasks on a member whose node needs no tick. They have their own
    /// timers.
    pub(super) fn skip_tick(&mut self, member: usize) -> CheckResult {
        self.before_tick(member)?;

        let process = self.members[member].process.as_ref();
        if process.is_some_and(|process| !process.inbox.is_empty()) {
            self.coverage.hit(Mark::IdleMemberWoken);
            self.wake(member);
        }
        Ok(())
    }

    fn before_tick(&mut self, member: usize) -> CheckResult {
        self.update_leader_reachability(member);
        self.sync_v2(member);
        self.check_hung_leader(member)?;
        self.check_unsynced(member)?;
        self.forget_caught_up(member);
        self.watches.tick(Incarnation { member, number: self.members[member].incarnation });
        self.delete_kept_files(member);
        self.measure_space(member)?;
        self.follow_log(member)?;
        self.process(member).ticks += 1;
        Ok(())
    }

    /// Updates whether the member considers its leader reachable. While faults are active the
    /// update lags, as in the real transport.
    fn update_leader_reachability(&mut self, member: usize) {
        let looks = self.healing.is_some() || self.rng.chance(300);
        let leader = self.process(member).node.status().leader;
        let Some(leader) = self.position(leader).filter(|_| looks) else { return };
        let runs = self.members[leader].process.is_some();
        let reachable = runs && !self.network.is_cut(member, leader);
        self.process(member).leader_reachable = reachable;
    }

    /// Proposes a v2 `SYNC` request to expire keys, as the server does on a leader that has v2 keys
    /// with a TTL.
    fn sync_v2(&mut self, member: usize) {
        let process = self.process(member);
        let due = process.ticks.is_multiple_of(V2_SYNC_TICKS);
        if due && process.node.status().is_leader && process.view.v2().has_expiring() {
            let ahead_ms = self.members[member].clock_ahead_ms;
            self.send_request(
                member,
                ClientRequest::V2(Box::new(v2::sync(self.now, ahead_ms))),
                None,
            );
        }
    }

    /// Checks that v2 events have consecutive indexes, the last of which is the store's v2 index.
    fn check_v2_events(&mut self, member: usize, changes: &V2Changes) -> CheckResult {
        if changes.notices.is_empty() {
            return Ok(());
        }
        let view = self.process(member).node.store().view();
        let indexes: Vec<u64> = changes.notices.iter().map(|notice| notice.event.index()).collect();
        let is_contiguous = indexes.windows(2).all(|pair| pair[1] == pair[0] + 1);
        let last = indexes.last().is_none_or(|last| *last == view.v2().index());
        ensure(is_contiguous && last, || {
            format!("events {indexes:?} lead to the v2 index {}", view.v2().index())
        })?;
        let expired = |notice: &&V2Notice| notice.event.action == V2Action::Expire;
        let expired = changes.notices.iter().filter(expired).count();
        (0..expired).for_each(|_| self.coverage.hit(Mark::V2Expired));
        Ok(())
    }

    /// Queues work for the log thread.
    fn write_log(&mut self, member: usize, work: LogWork) -> CheckResult {
        let id = self.members[member].id;
        for entry in &work.entries {
            self.agreement.record_write(id, entry)?;
        }
        if let Some(meta) = work.snapshot.as_ref().filter(|_| work.ready.is_some())
            && meta.index.0 == self.process(member).node.store().applied().index
            && meta.index > self.members[member].shadow.durable().last().index
        {
            self.coverage.hit(Mark::SnapshotInstalled);
            self.note(TraceEvent::SnapshotInstalled { member, index: meta.index.0 });
        }
        for _ in &work.discard {
            self.coverage.hit(Mark::SnapshotStale);
        }
        self.process(member).work.push_back(work);
        self.start_sync(member)
    }

    /// Publishes a view after checking that it matches the model and the other members.
    fn publish(&mut self, member: usize, passed: Vec<View>, view: View) -> CheckResult {
        let id = self.members[member].id;
        let before = self.process(member).view.clone();
        self.states.check_view(id, &view, Some(&before), self.history.model())?;
        let incarnation = Incarnation { member, number: self.members[member].incarnation };
        let (model, coverage) = (self.history.model(), &mut self.coverage);
        let mut context = WatchCheckContext { model, coverage, sabotage: self.plan.sabotage };
        self.watches.published(incarnation, passed, &view, &mut context)?;
        let stale = self.plan.sabotage == Some(Sabotage::StaleView) && self.rng.chance(300);
        if !stale {
            self.process(member).view = view;
        }
        self.plant_early_checkpoint(member)
    }

    fn handle_node_event(&mut self, member: usize, event: NodeEvent) -> CheckResult {
        match event {
            NodeEvent::Leader(_) | NodeEvent::Members => Ok(()),
            NodeEvent::Removed => {
                self.retire(member);
                Ok(())
            }
            NodeEvent::Refilled => {
                self.coverage.hit(Mark::Rebuilt);
                self.members[member].shadow.finish_rebuild();
                // On failure, the next start retries.
                rebuild::finish(&self.members[member].files, &data_dir()).ok();
                Ok(())
            }
            NodeEvent::Checkpoint(meta, checkpoint) => {
                let (meta, checkpoint) = match self.plan.sabotage {
                    Some(_) => self.plant_in_checkpoint(member, meta, checkpoint)?,
                    None => (meta, checkpoint),
                };
                let after = self.rng.around(self.plan.disk.checkpoint);
                self.schedule_in_process(
                    member,
                    after,
                    ProcessEvent::WriteCheckpoint(meta, Box::new(checkpoint)),
                );
                Ok(())
            }
            NodeEvent::SendSnapshot(snapshot) => {
                let (message, checkpoint) = snapshot.encode();
                self.check_snapshot_sent(member, message.to, checkpoint.id().index)?;
                self.send_snapshot(member, message, &checkpoint)
            }
            NodeEvent::Backfill(span) => {
                let after = self.rng.between(0, 300 * MS);
                self.schedule_in_process(member, after, ProcessEvent::Backfill(span));
                Ok(())
            }
            NodeEvent::Witness(request) => {
                self.ask_witness(member, &request);
                Ok(())
            }
            NodeEvent::WitnessRetired(quoin_node::RetiredRecord { witness, .. }) => {
                self.retire_record(&witness);
                Ok(())
            }
            NodeEvent::Auth(_) => {
                Err("unexpected auth change: the workload has no auth requests".to_owned().into())
            }
            NodeEvent::Compacted(hash) => {
                self.keep_compaction(member, &hash);
                self.states.compacted(self.members[member].id, &hash)
            }
            NodeEvent::StateHashed(point) => {
                self.coverage.hit(Mark::StateHashed);
                self.states.hashed_at(self.members[member].id, point)
            }
        }
    }

    /// Checks the member's leadership and newly committed entries against the other members, and
    /// feeds new entries to the model.
    pub(super) fn compare(&mut self, member: usize) -> CheckResult {
        let id = self.members[member].id;
        let Some(process) = &mut self.members[member].process else { return Ok(()) };
        let status = process.node.status();
        let raft = process.node.raft();
        let new = if status.commit > process.compared {
            let mut entries = raft.entries_from(process.compared.next(), u64::MAX);
            entries.retain(|entry| entry.index <= status.commit);
            entries
        } else {
            Vec::new()
        };
        process.compared = process.compared.max(status.commit);

        if status.is_leader && self.agreement.record_leader(id, status.term)? {
            let must_hold = self.agreement.last_before(status.term);
            let holds = must_hold.is_none_or(|must| {
                raft.term_at(must.index)
                    .map_or(must.index < raft.last_entry().index, |term| term == must.term)
            });
            ensure(holds, || {
                format!("{id} is the leader of term {} but lacks {must_hold:?}", status.term)
            })?;
            self.coverage.hit(Mark::LeaderElected);
            self.schedule_new_leader_fault(member);
            self.note(TraceEvent::Elected { member, term: status.term.0 });
        }

        for entry in new {
            if self.agreement.committed(id, status.term, &entry)? {
                self.check_first_commit(&entry)?;
            }
        }
        Ok(())
    }

    /// Passes an entry to the checkers when the first member commits it.
    fn check_first_commit(&mut self, entry: &Entry) -> CheckResult {
        self.check_quorum(entry.id())?;

        if self.history.committed(entry.kind, &entry.data)? {
            self.leases.committed(entry.kind, &entry.data, self.now, &mut self.coverage)?;
        }
        if !self.has_old_members() {
            self.attempts.committed(entry)?;
        }

        self.start_new_machines();
        Ok(())
    }

    /// Checks that a committed entry is durable on a majority, or with a witness on a half.
    fn check_quorum(&mut self, entry: EntryId) -> CheckResult {
        // Every founding member bootstraps with the entries that add the initial members.
        let is_first = entry.index <= Index(self.plan.members as u64);
        if is_first || self.plan.only_consequences {
            return Ok(());
        }

        let holds = |id| {
            let position = self.position(NodeId(id));
            position.is_some_and(|member| self.members[member].shadow.counts_toward_quorum(entry))
        };
        let index = usize::try_from(entry.index.0).expect("a log fits in memory");
        let members = self.history.model().members();
        if members.may_commit(index, false, holds) {
            return Ok(());
        }

        let is_on_half = self.plan.has_witness() && members.may_commit(index, true, holds);
        self.coverage.hit(Mark::HalfCommitted);
        ensure(is_on_half, || {
            let logs: BTreeMap<_, _> = self
                .members
                .iter()
                .map(|member| (member.id, member.shadow.durable().last()))
                .collect();
            format!("{entry:?} is committed, but not durable on a majority: {logs:?}")
        })
    }
}

/// The environment of a member's node while its consensus thread runs.
struct SimEnvironment<'a> {
    simulation: &'a mut Simulation,
    member: usize,
    /// The applied index before the turn.
    applied: Index,
    /// During a turn, the file read count at its start. After the turn, the number of reads it
    /// made.
    reads: u64,
}

/// The reason the consensus thread stopped in the middle of a turn.
enum SimStop {
    /// The member crashed during the step.
    Crashed,
    Violated(Violation),
}

impl From<Violation> for SimStop {
    fn from(violation: Violation) -> Self {
        Self::Violated(violation)
    }
}

impl<'a> SimEnvironment<'a> {
    fn of(simulation: &'a mut Simulation, member: usize) -> Self {
        Self { simulation, member, applied: Index::ZERO, reads: 0 }
    }

    /// Returns an error if `step` found a violation or the member crashed during it.
    fn after(&self, step: CheckResult) -> Result<(), SimStop> {
        step?;
        let is_alive = self.simulation.members[self.member].process.is_some();
        if is_alive { Ok(()) } else { Err(SimStop::Crashed) }
    }
}

impl<'a> Environment for SimEnvironment<'a> {
    type Clients = Requests;
    type StopReason = SimStop;

    fn node(&mut self) -> &mut Node<Requests> {
        &mut self.simulation.process(self.member).node
    }

    fn durable(&mut self) -> u64 {
        self.simulation.process(self.member).durable
    }

    fn leader_link(&mut self, leader: NodeId) -> LeaderLink {
        let is_old = self.simulation.is_old(leader);
        match self.simulation.process(self.member).leader_reachable {
            false => LeaderLink::Down,
            true if is_old => LeaderLink::Basic,
            true => LeaderLink::Extended,
        }
    }

    /// In a fifth of the runs, a turn has time for only one to three entries.
    fn apply_budget(&mut self) -> impl FnMut() -> bool + use<'a> {
        let Simulation { seed, rng, .. } = self.simulation;
        let mut entries = if *seed % 5 == 4 { rng.between(1, 3) } else { u64::MAX };
        move || {
            entries -= 1;
            entries > 0
        }
    }

    fn begin_turn(&mut self) -> Result<(), SimStop> {
        self.simulation.compare(self.member)?;
        self.reads = self.simulation.members[self.member].files.count();
        self.applied = self.node().status().applied;
        Ok(())
    }

    fn end_turn(&mut self, counts: TurnCounts, _: &[NodeEvent]) {
        (0..counts.retried_writes).for_each(|_| self.simulation.coverage.hit(Mark::WriteRetried));
        self.reads = self.simulation.members[self.member].files.count() - self.reads;
    }

    fn log_notices(&mut self, notices: &[Notice]) {
        if notices.iter().any(|notice| matches!(notice, Notice::LeaderDown { .. })) {
            self.simulation.coverage.hit(Mark::LeaderReportedDown);
        }
        if notices.iter().any(|notice| matches!(notice, Notice::Outreached { .. })) {
            self.simulation.coverage.hit(Mark::LeaderOutreached);
        }
    }

    fn send(&mut self, messages: Vec<Message>) -> Result<(), SimStop> {
        let mut messages = messages.into_iter();
        Ok(messages.try_for_each(|message| self.simulation.send(self.member, message))?)
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), SimStop> {
        let written = self.simulation.write_log(self.member, work);
        self.after(written)
    }

    fn publish_v2(&mut self, changes: V2Changes) -> Result<(), SimStop> {
        Ok(self.simulation.check_v2_events(self.member, &changes)?)
    }

    fn publish(&mut self, published: PublishedView) -> Result<(), SimStop> {
        let PublishedView { pre_compaction_views: passed, view, members_changed: _ } = published;
        let published = self.simulation.publish(self.member, passed, view);
        self.after(published)
    }

    fn publish_status(&mut self, status: NodeStatus) {
        let NodeStatus { term, leader, commit, applied, is_sole_and_current, .. } = status;
        let is_kept = self.simulation.has_bug(Sabotage::StaysSoleMember);
        let published = &mut self.simulation.process(self.member).is_sole_and_current;
        *published = is_sole_and_current || (*published && is_kept);
        let (term, leader, commit, applied) = (term.0, leader.0, commit.0, applied.0);
        self.simulation.note(TraceEvent::Turn {
            member: self.member,
            term,
            leader,
            commit,
            applied,
        });
    }

    fn handle(&mut self, event: NodeEvent) -> Result<(), SimStop> {
        let handled = self.simulation.handle_node_event(self.member, event);
        self.after(handled)
    }

    fn complete(&mut self, completions: Vec<Completion<Requests>>) -> Result<(), SimStop> {
        let mut completions = completions.into_iter();
        Ok(completions
            .try_for_each(|answer| self.simulation.handle_completion(self.member, answer))?)
    }

    fn verify_sender(&mut self, sender: NodeId) {
        if self.simulation.history.model().members().is_member(sender.0) {
            self.simulation.coverage.hit(Mark::SenderConfirmed);
            let after = self.simulation.rng.between(0, 100 * MS);
            let confirmed = SimInput::SenderConfirmed(sender).into();
            self.simulation.schedule_in_process(self.member, after, confirmed);
        } else {
            self.simulation.coverage.hit(Mark::NonMemberRejected);
        }
    }

    fn message_rejected(&mut self, error: StepError) {
        if matches!(error, StepError::Malformed(what) if what.starts_with("a proposal")) {
            self.simulation.coverage.hit(Mark::BadProposalRejected);
        }
    }

    fn fail(&mut self, fatal: NodeFatal) -> SimStop {
        let failed = match fatal {
            // The simulator may have stopped the disk on purpose.
            NodeFatal::Apply(reason) => self.simulation.disk_failed(self.member, &reason),
            NodeFatal::Log(error) => Err(error.to_string().into()),
        };
        failed.map_or_else(SimStop::Violated, |()| SimStop::Crashed)
    }
}
