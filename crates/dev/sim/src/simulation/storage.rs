//! Simulates a member's storage: the log thread, checkpoints, crashes and recovery.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quoin_datadir::budget::{Budget, Writer};
use quoin_datadir::plan::{RebuildObstacle, RebuildSite, plan_rebuild};
use quoin_datadir::rebuild::SurvivingState;
use quoin_datadir::{RecoverError, write_checkpoint};
use quoin_node::recover::{Recovered, recover};
use quoin_node::{LogWork, NodeOptions, RequestIds};
use quoin_raft::{Index, NodeId, SnapshotMeta, Term};
use quoin_store::{Checkpoint, TransferReceiver, View, WriteOptions};
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem};
use quoin_wal::{EntrySpan, SpareJob, WalError};

use super::{ProcessEvent, SimEvent, Simulation, TICK, TraceEvent, counting_reads, data_dir};
use crate::check::shadow::ShadowLog;
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::member::{AlarmTask, PlantedBugState, Requests, SimInput, SimMachine, SimProcess};
use crate::plan::{DiskPlan, LocalSettings, SharedSettings, SpacePlan};
use crate::queue::{MS, SECOND};
use crate::sabotage::Sabotage;
use crate::store_files;
use crate::workload::Workload;

/// Maximum number of log work items per sync, as in the server.
const WORK_PER_SYNC: usize = 64;
/// The unit of atomicity for disk writes in a crash.
pub(super) const SECTOR_BYTES: usize = 512;
/// The factor by which a slow disk multiplies sync time.
const SLOWNESS: u64 = 60;
/// Wall clock time at the start of a run, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Whether the member survived adopting or discarding received snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SettleOutcome {
    Done,
    Crashed,
}

impl Simulation {
    /// Starts writing and syncing a batch of queued log work, unless a sync is in progress.
    pub(super) fn start_sync(&mut self, member: usize) -> CheckResult {
        let DiskPlan { sync, written_early, .. } = self.plan.disk;
        let slow = self.now < self.members[member].slow_until;
        let process = self.process(member);
        if process.syncing.is_some() || process.work.is_empty() {
            return Ok(());
        }
        let all = process.work.len().min(WORK_PER_SYNC);
        self.check_log_space(member);
        let count = if self.rng.chance(700) { all } else { self.rng.below(all) + 1 };
        let mut batch: Vec<LogWork> = self.process(member).work.drain(..count).collect();
        for work in &mut batch {
            for early in self.plant_in_log_work(member, work) {
                self.send(member, early)?;
            }
        }
        self.check_checkpoint_recorded(member, &batch)?;
        if batch.len() > 1 {
            self.coverage.hit(Mark::SharedSync);
        }
        for work in batch.iter().filter(|_| !self.plan.only_consequences) {
            if self.members[member].shadow.append(work) {
                self.coverage.hit(Mark::EntriesReplaced);
            }
        }
        let early = self.rng.chance(written_early) || self.members[member].crash_on_next_write;
        let wal = &mut self.process(member).wal;
        let appended = batch.iter().try_for_each(|work| work.append_to(wal));
        let written = appended.and_then(|()| if early { wal.flush() } else { Ok(()) });
        match written {
            // The end of the sync repeats the write.
            Ok(()) | Err(WalError::Full { .. }) => {}
            Err(error) => return self.disk_failed(member, &error),
        }
        if self.plan.sabotage == Some(Sabotage::AckBeforeSync) {
            self.complete_batch(member, &mut batch)?;
        }
        let sync = self.rng.around(if slow { sync * SLOWNESS } else { sync });
        let sync = sync.max(self.members[member].hung_until.saturating_sub(self.now));
        let since = self.now;
        self.process(member).syncing = Some(batch);
        self.process(member).syncing_since = since;
        self.schedule_in_process(member, sync, ProcessEvent::Sync);
        Ok(())
    }

    /// Checks that a process's first batch records the loaded checkpoint, if the WAL does not. etcd
    /// would otherwise replay the entries before it.
    fn check_checkpoint_recorded(&mut self, member: usize, batch: &[LogWork]) -> CheckResult {
        let Some(index) = self.process(member).unrecorded.take() else { return Ok(()) };
        let mut records = batch.iter().filter_map(|work| work.snapshot.as_ref());
        ensure(records.any(|meta| meta.index >= index), || {
            format!("member {member} does not record its checkpoint at {index} in the WAL")
        })
    }

    pub(super) fn end_sync(&mut self, member: usize) -> CheckResult {
        if self.members[member].crash_on_next_write && self.tears(member) {
            self.coverage.hit(Mark::CrashInWrite);
            let seed = self.faults.seed();
            self.crash(member, CrashMode::Subset { seed });
            return Ok(());
        }
        match self.process(member).wal.flush() {
            Ok(()) => {}
            Err(WalError::Full { .. }) => {
                self.wait_for_log_space(member);
                return Ok(());
            }
            Err(error) => return self.disk_failed(member, &error),
        }
        let process = self.process(member);
        let mut batch = process.syncing.take().expect("a sync is in progress");
        let must_sync = batch.iter().any(|work| work.must_sync);
        let lies = self.plan.sabotage == Some(Sabotage::LyingDisk);
        let SimProcess { wal, inbox, .. } = self.process(member);
        let sealed = wal.sealed_index();
        let synced = if must_sync && !lies { wal.sync() } else { Ok(()) };
        if let Err(error) = synced {
            return self.disk_failed(member, &error);
        }
        if wal.sealed_index() != sealed {
            // The completion of the batch wakes the consensus thread.
            inbox.push_back(SimInput::LogSealed(wal.sealed_index()));
            self.coverage.hit(Mark::LogSealed);
        }
        if must_sync {
            self.members[member].shadow.synced();
        }
        if self.settle(member, &batch)? == SettleOutcome::Crashed {
            return Ok(());
        }
        let mut release = batch.iter().filter_map(|work| work.release).max();
        if self.has_bug(Sabotage::LogReleasedEarly) {
            release = release.map(|_| self.process(member).wal.last_index());
        }
        if let Some(Err(error)) = release.map(|index| self.release_log(member, index)) {
            return self.disk_failed(member, &error);
        }
        self.complete_batch(member, &mut batch)?;
        let last = self.members[member].shadow.durable().last().index.0;
        let (batches, durable) = (batch.len(), self.process(member).durable);
        self.note(TraceEvent::Synced { member, batches, durable, last });
        if let Some(job) = self.process(member).wal.spare_job()
            && self.rng.chance(self.plan.disk.spare)
        {
            let after = self.rng.between(0, 100 * MS);
            self.schedule_in_process(member, after, ProcessEvent::Spare(job));
        }
        self.start_sync(member)
    }

    /// Adopts or discards received snapshots as `batch` directs. The member may crash first.
    fn settle(&mut self, member: usize, batch: &[LogWork]) -> Result<SettleOutcome, Violation> {
        let adopts = batch.iter().any(|work| work.adopt.is_some());
        let chance = self.plan.faults.crash_at_snapshot;
        if adopts && self.healing.is_none() && self.faults.chance(chance) {
            self.coverage.hit(Mark::CrashAtAdoption);
            let mode = self.crash_mode();
            self.crash(member, mode);
            return Ok(SettleOutcome::Crashed);
        }
        let disk = self.process(member).budget.fs(Writer::Store);
        for work in batch {
            match work.resolve_snapshots(disk.as_ref(), &data_dir().store()) {
                Ok(0) => {}
                Ok(_) => self.process(member).receiving = false,
                Err(error) => {
                    self.disk_failed(member, &error)?;
                    return Ok(SettleOutcome::Crashed);
                }
            }
        }
        Ok(SettleOutcome::Done)
    }

    /// Returns true if the batch being synced is larger than a sector and so can be torn.
    fn tears(&mut self, member: usize) -> bool {
        let batch = self.process(member).syncing.iter().flatten();
        let bytes: usize = batch.flat_map(|work| &work.entries).map(|entry| entry.data.len()).sum();
        bytes > SECTOR_BYTES
    }

    /// Sends the messages that were waiting for the sync, and marks the batch as durable.
    fn complete_batch(&mut self, member: usize, batch: &mut [LogWork]) -> CheckResult {
        let ready = batch.iter().filter_map(|work| work.ready).max();
        for work in batch {
            for message in std::mem::take(&mut work.messages) {
                self.send(member, message)?;
            }
        }
        if let Some(ready) = ready {
            let process = self.process(member);
            process.durable = process.durable.max(ready);
            self.wake(member);
        }
        Ok(())
    }

    pub(super) fn prepare_segment(&mut self, member: usize, job: SpareJob) -> CheckResult {
        let budget = Arc::clone(&self.process(member).budget);
        match job.run(&|bytes| budget.fits_spare(bytes)) {
            Ok(spare) => {
                self.coverage.hit(Mark::SpareSegment);
                self.process(member).wal.install_spare(spare);
                Ok(())
            }
            Err(WalError::Io { source, .. }) if quoin_vfs::is_full(&source) => Ok(()),
            Err(error) => self.disk_failed(member, &error),
        }
    }

    /// Reads entries from a member's WAL for a lagging follower, and checks them against the
    /// committed log.
    pub(super) fn backfill(&mut self, member: usize, span: EntrySpan) -> CheckResult {
        let entries = span.read(&self.failing_disk(member), &data_dir().wal());
        self.coverage.hit(if entries.is_some() { Mark::Backfilled } else { Mark::BackfillFailed });
        let (id, term) = (self.members[member].id, self.process(member).node.status().term);
        for entry in entries.iter().flatten() {
            self.agreement.committed(id, term, entry)?;
        }
        self.input(member, SimInput::Backfilled(entries));
        Ok(())
    }

    pub(super) fn write_checkpoint(
        &mut self,
        member: usize,
        meta: SnapshotMeta,
        checkpoint: Checkpoint,
    ) -> CheckResult {
        let disk = self.failing_disk(member);
        let after = self.rng.around(20 * MS);
        if self.now < self.members[member].checkpoints_fail_until {
            disk.fail_nth(self.rng.between(1, 4), Fault::Device);
        }
        let segment_bytes = self.store_segment_bytes(member);
        let mut options = self.process(member).budget.checkpoint_options(segment_bytes);
        if self.has_bug(Sabotage::CollectionUnbudgeted) {
            options = WriteOptions::new(segment_bytes);
        }
        let position = self.process(member).wal.durable_position().get();
        let written =
            write_checkpoint(&disk, &data_dir(), &checkpoint, position, &options, &mut |_| ());
        let failed = disk.failed() > 0;
        // Stop injecting errors: later reads of the checkpoint use the same file handles.
        disk.heal();
        match written {
            // A failure to remove obsolete files is ignored, so the write can succeed on a stopped
            // disk.
            Ok(_) if self.members[member].disk.stopped() => self.disk_failed(member, &"stopped"),
            Ok(written) => {
                self.coverage.hit(Mark::CheckpointWritten);
                store_files::count_formats(&self.members[member].disk, &mut self.coverage);
                self.note(TraceEvent::CheckpointWritten { member, index: written.id.index });
                let written = Some(Box::new((meta, written)));
                self.schedule_in_process(member, after, ProcessEvent::CheckpointWritten(written));
                Ok(())
            }
            Err(error) if failed || error.is_full() => {
                self.coverage.hit(if failed {
                    Mark::FileFailed
                } else {
                    Mark::CheckpointDoesNotFit
                });
                self.schedule_in_process(member, after, ProcessEvent::CheckpointWritten(None));
                Ok(())
            }
            Err(error) => self.disk_failed(member, &error),
        }
    }

    /// Returns a handle to the member's disk on which one upcoming operation may fail.
    pub(super) fn failing_disk(&mut self, member: usize) -> FaultFs {
        let disk = FaultFs::new(self.process(member).budget.fs(Writer::Store));
        let fails = self.rng.chance(self.plan.disk.file_fails) && self.healing.is_none();
        if fails {
            let fault = if self.rng.chance(500) { Fault::Device } else { Fault::NoSpace };
            disk.fail_nth(self.rng.between(1, 12), fault);
        }
        disk
    }

    /// Handles a disk error: crashes the member if the simulator stopped its disk, and otherwise
    /// reports a violation.
    pub(super) fn disk_failed(&mut self, member: usize, error: &impl ToString) -> CheckResult {
        if !self.members[member].disk.stopped() {
            let text = format!("member {member}: {}", error.to_string());
            return Err(Violation::from(text));
        }
        self.coverage.hit(Mark::CrashInWrite);
        let mode = self.crash_mode();
        self.crash(member, mode);
        Ok(())
    }

    pub(super) fn crash_mode(&mut self) -> CrashMode {
        match self.faults.between(0, 4) {
            0 | 1 => CrashMode::KeepSynced,
            2 => CrashMode::KeepAll,
            _ => CrashMode::Subset { seed: self.faults.seed() },
        }
    }

    /// Crashes a member's process and schedules its restart.
    pub(super) fn crash(&mut self, member: usize, mode: CrashMode) {
        let (mark, name) = match mode {
            CrashMode::KeepSynced => (Mark::KeptSynced, "keep synced"),
            CrashMode::KeepAll => (Mark::KeptAll, "keep all"),
            CrashMode::Subset { .. } => (Mark::KeptSubset, "keep a subset"),
        };
        self.coverage.hit(mark);
        self.note(TraceEvent::Crashed { member, mode: name });
        self.plant_in_log_tail(member);
        self.plant_in_key_files(member);
        let machine = &mut self.members[member];
        machine.process = None;
        // Redeliver snapshots that were waiting on the paused process, so that their senders see
        // them fail.
        for event in machine.paused_events.take().into_iter().flatten() {
            if matches!(event, SimEvent::SnapshotArrival { .. }) {
                self.queue.push(self.now, event);
            }
        }
        machine.crash_on_next_write = false;
        machine.disk = machine.disk.crash(mode);
        machine.files = counting_reads(&machine.disk);
        machine.incarnation += 1;
        // A host that lost power refuses no connections.
        if self.rng.chance(700) {
            (0..self.members.len()).for_each(|observer| self.report_down(observer, member));
        }
        let down = self.faults.around(SECOND);
        self.queue.push(self.now + down, SimEvent::Start { member });
    }

    /// Starts a member and checks the state that it recovers.
    pub(super) fn start(&mut self, member: usize) -> CheckResult {
        // A member removed while down does not know it, and still restarts until the healing phase.
        let id = self.members[member].id.0;
        if self.healing.is_some() && self.history.model().members().is_removed(id) {
            return Ok(());
        }
        let crash = self.plan.faults.crash_in_write.is_some() && self.healing.is_none();
        if crash && self.faults.chance(100) {
            let operations = self.faults.between(0, 25);
            self.members[member].disk.stop_after(operations);
        }
        self.size_disk(member);
        self.start_without_log(member)?;
        if self.has_bug(Sabotage::Amnesia) {
            self.wipe_disk(member);
        } else if self.faults.chance(self.plan.faults.corrupt_disk) && self.may_corrupt(member) {
            self.corrupt_disk(member)?;
        }
        let machine = &self.members[member];
        let disk: Arc<dyn FileSystem> = Arc::new(machine.files.clone());
        let (options, wal_options) = self.options(member);
        let bootstrap = self.bootstrap(member);
        let recovered =
            recover::<Requests>(&disk, &data_dir(), &wal_options, options.clone(), &bootstrap);
        let recovered = match recovered {
            Ok(recovered) => recovered,
            Err(error) => {
                let incarnation = self.members[member].incarnation;
                self.note(TraceEvent::FailedToStart { member, incarnation });
                if self.members[member].disk.stopped() {
                    self.coverage.hit(Mark::CrashInRecovery);
                } else if is_disk_full(&error) && self.has_no_entries(member) {
                    self.queue.push(self.now + SECOND, SimEvent::Start { member });
                    return Ok(());
                }
                return self.disk_failed(member, &error);
            }
        };
        if self.members[member].disk.stopped() {
            // Recovery ignores the errors of its optional writes.
            return self.disk_failed(member, &"stopped");
        }
        self.members[member].disk.stop_after(u64::MAX);
        self.count_recovery(&recovered);
        // A rebuilding member does not bootstrap the cluster.
        let founders = if recovered.rebuild.is_some() { 0 } else { bootstrap.members.len() };
        // A member whose earlier rebuild was interrupted may have a term but no entries.
        let raft = recovered.node.raft();
        let is_empty = raft.last_entry().index == Index::ZERO && raft.term().0 == 0;
        let unchecked = self.plan.only_consequences;
        let shadow = self.shadow_at_start(member, is_empty && recovered.rebuild.is_some());
        if !unchecked {
            shadow.recovered(recovered.node.raft(), founders)?;
        }
        self.try_misdirected_write(member, options, &wal_options)?;
        let view = recovered.node.store().view();
        let process = SimProcess {
            compared: Index(view.applied().0),
            unrecorded: self.unrecorded_checkpoint(member, &view),
            node: recovered.node,
            wal: recovered.wal,
            alarm: AlarmTask::load(&recovered.budget),
            budget: recovered.budget,
            ids: RequestIds::new(self.members[member].id, self.clock_ms(member)),
            view,
            is_sole_and_current: false,
            inbox: VecDeque::new(),
            is_scheduled: false,
            ticks: 0,
            work: VecDeque::new(),
            syncing: None,
            syncing_since: 0,
            durable: 0,
            leader_reachable: true,
            installed: Index::ZERO,
            receiving: false,
            transfer: TransferReceiver::new(&data_dir().store(), self.store_segment_bytes(member)),
            snapshots_sent: BTreeMap::new(),
            bug_state: PlantedBugState::default(),
        };
        self.started(member, process)
    }

    /// Returns whether the member is new or rebuilding, so that it needs space in order to start.
    fn has_no_entries(&self, member: usize) -> bool {
        let machine = &self.members[member];
        machine.shadow.durable().last().index == Index::ZERO || machine.crashed_starting_rebuild
    }

    /// Returns the index of the loaded checkpoint, if the WAL has no record of it.
    fn unrecorded_checkpoint(&self, member: usize, view: &View) -> Option<Index> {
        let (index, term) = view.applied();
        let meta = SnapshotMeta { index: Index(index), term: Term(term), ..Default::default() };
        let (disk, wal) = (&self.members[member].disk, data_dir().wal());
        let replay = quoin_wal::read_filtered(disk, &wal, Some(&meta), &|_| false);
        let records = replay.expect("recovery has just read the log").snapshots;
        (index > 0 && records.iter().all(|it| it.index != meta.index)).then_some(meta.index)
    }

    fn count_recovery(&mut self, recovered: &Recovered<Requests>) {
        if recovered.repaired.is_some() {
            self.coverage.hit(Mark::TornWrite);
        }
        if recovered.received.adopted.is_some() {
            self.coverage.hit(Mark::AdoptedAtStart);
        }
        if !recovered.received.discarded.is_empty() {
            self.coverage.hit(Mark::DiscardedAtStart);
        }
    }

    /// Returns the shadow log to check recovery against. After a crash while files were being moved
    /// aside, the member either starts a rebuild or still has all its files.
    fn shadow_at_start(&mut self, member: usize, is_rebuilding: bool) -> &mut ShadowLog {
        let SimMachine { crashed_starting_rebuild: was_emptied, shadow, .. } =
            &mut self.members[member];
        if std::mem::take(was_emptied) && is_rebuilding {
            shadow.start_rebuild();
        }
        shadow
    }

    /// Sometimes attempts recovery on a copy of the disk without the WAL, as if that volume were
    /// not mounted. The member must refuse to start rather than bootstrap again.
    fn start_without_log(&mut self, member: usize) -> CheckResult {
        if !self.faults.chance(self.plan.faults.lost_log) {
            return Ok(());
        }
        let disk = self.members[member].disk.crash(CrashMode::KeepAll);
        let wal = data_dir().wal();
        let names = disk.list(&wal).unwrap_or_default();
        let has_begun = self.members[member].shadow.durable().last().index > Index::ZERO;
        if names.is_empty() || !has_begun {
            return Ok(());
        }
        for name in names {
            disk.remove(&wal.join(name)).map_err(|error| error.to_string())?;
        }
        disk.set_capacity(u64::MAX);
        let disk: Arc<dyn FileSystem> = Arc::new(disk);
        let (options, wal_options) = self.options(member);
        let bootstrap = self.bootstrap(member);
        match recover::<Requests>(&disk, &data_dir(), &wal_options, options, &bootstrap) {
            Err(RecoverError::NoLog { .. }) => {
                self.coverage.hit(Mark::LostLogRefused);
                Ok(())
            }
            Err(error) => Err(error.to_string().into()),
            // A rebuilding member cannot vote, so it cannot vote twice.
            Ok(recovered) if recovered.node.raft().is_refilling() => Ok(()),
            Ok(_) => Err(format!("member {member} bootstraps again without its log").into()),
        }
    }

    /// Returns whether a starting member's disk may turn out to be corrupt.
    fn may_corrupt(&self, member: usize) -> bool {
        !self.drill.is_running() && self.can_be_spared(member)
    }

    /// Treats a stopped member's disk as corrupt, and starts a rebuild if the plan allows one.
    pub(super) fn corrupt_disk(&mut self, member: usize) -> CheckResult {
        let disk = self.members[member].disk.clone();
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        let budget = Budget::new(&fs, &data_dir(), &self.wal_options(member));
        let ignores_space = self.has_bug(Sabotage::RebuildWithoutSpace);
        let site = RebuildSite {
            seed_urls: super::peer_urls(0),
            shortfall_bytes: if ignores_space { 0 } else { budget.rebuild_shortfall() },
            ..RebuildSite::default()
        };
        let rebuild = match plan_rebuild(&SurvivingState::read(&disk, &data_dir()), site) {
            Ok(rebuild) => rebuild,
            Err(RebuildObstacle::NoRoom(_)) => {
                self.coverage.hit(Mark::RebuildDoesNotFit);
                return Ok(());
            }
            Err(_) => return Ok(()),
        };

        self.coverage.hit(Mark::CorruptDisk);
        self.note(TraceEvent::CorruptDisk { member });
        match rebuild.start(&disk, &data_dir()) {
            Ok(()) => self.members[member].shadow.start_rebuild(),
            // The machine crashed partway. The next start finds either all the old files or only
            // the rebuild marker.
            Err(_) if disk.stopped() => self.members[member].crashed_starting_rebuild = true,
            Err(error) => return Err(error.to_string().into()),
        }
        Ok(())
    }

    /// Returns whether the cluster has a leader and a majority without this member.
    pub(super) fn can_be_spared(&self, member: usize) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(process) = &self.members[leader].process else { return false };
        // A member that is about to be removed cannot count toward the majority.
        if self.members_are_changing() || !self.members[leader].is_active() {
            return false;
        }
        let voters = &process.node.raft().conf().voters;
        let is_healthy = |id: &&NodeId| {
            self.members.iter().enumerate().any(|(position, other)| {
                let process = other.process.as_ref().filter(|_| other.paused_events.is_none());
                other.id == **id
                    && position != member
                    && process.is_some_and(|process| !process.node.raft().is_refilling())
            })
        };
        voters.iter().filter(is_healthy).count() > voters.len() / 2
    }

    fn started(&mut self, member: usize, process: SimProcess) -> CheckResult {
        let (id, incarnation) = (self.members[member].id, self.members[member].incarnation);
        let applied = process.view.applied().0;
        if applied > 0 {
            self.coverage.hit(Mark::CheckpointRestored);
        }
        let status = process.node.status();
        let (term, commit) = (status.term.0, status.commit.0);
        let last = process.node.raft().last_entry().index.0;
        self.note(TraceEvent::Started { member, incarnation, term, commit, last, applied });
        self.states.check_view(id, &process.view, None, self.history.model())?;
        self.check_content(&process.view)?;
        self.members[member].process = Some(Box::new(process));
        self.compare(member)?;
        let first = self.rng.between(0, self.members[member].tick);
        self.schedule_in_process(member, first, ProcessEvent::Tick);
        self.wake(member);
        Ok(())
    }

    /// Checks every key of `view` against the model at the view's applied index.
    pub(super) fn check_content(&self, view: &View) -> CheckResult {
        let request = Workload::everything();
        let index = usize::try_from(view.applied().0).expect("a log fits in memory");
        self.history.check_range(index, &request, &view.range(&request))?;
        Ok(())
    }

    /// Returns the member's wall clock time, in milliseconds since the Unix epoch.
    fn clock_ms(&self, member: usize) -> u64 {
        (EPOCH_MS + self.now / MS).saturating_add_signed(self.members[member].clock_ahead_ms)
    }

    /// Returns the member's local settings. Added machines reuse those of a founding member.
    fn settings(&self, member: usize) -> LocalSettings {
        self.plan.settings[member % self.plan.members]
    }

    fn store_segment_bytes(&self, member: usize) -> u64 {
        match self.plan.space {
            Some(_) => SpacePlan::SEGMENT_BYTES,
            None => self.settings(member).segment_bytes / 16,
        }
    }

    pub(super) fn wal_options(&self, member: usize) -> quoin_wal::WalOptions {
        let LocalSettings { segment_bytes, fill_bytes, .. } = self.settings(member);
        quoin_wal::WalOptions { segment_bytes, fill_bytes }
    }

    fn options(&mut self, member: usize) -> (NodeOptions, quoin_wal::WalOptions) {
        let SharedSettings {
            election_ticks,
            request_timeout_ticks,
            read_retry_ticks,
            lease_checkpoint_ticks,
            catchup_entries,
            pre_vote,
            drift: _,
        } = self.plan.limits;
        let LocalSettings { lease_checkpoints, snapshot_count, memory_budget, .. } =
            self.settings(member);
        let is_scaled = self.plan.has_finite_disk() && !self.has_bug(Sabotage::LogBytesUncounted);
        let options = NodeOptions {
            id: self.members[member].id,
            election_ticks,
            heartbeat_ticks: 1,
            tick_ms: TICK / MS,
            lease_checkpoint_ticks,
            lease_checkpoints,
            request_timeout_ticks,
            read_retry_ticks,
            snapshot_count,
            memory_budget,
            segment_bytes: if is_scaled { SpacePlan::SEGMENT_BYTES } else { 32 << 20 },
            catchup_entries,
            pre_vote,
            seed: self.rng.seed(),
            start_ms: self.clock_ms(member),
        };
        (options, self.wal_options(member))
    }
}

/// Returns whether a start failed because the disk is full.
fn is_disk_full(error: &RecoverError) -> bool {
    error.to_string().to_lowercase().contains("no space left on device")
}
