//! Simulates a member's storage: the log thread, checkpoints and crashes.

use std::sync::Arc;

use quoin_datadir::budget::Writer;
use quoin_datadir::write_checkpoint;
use quoin_node::{LogWork, WORK_PER_SYNC_MAX};
use quoin_raft::{Index, SnapshotMeta};
use quoin_store::{Checkpoint, WriteOptions};
use quoin_vfs::{CrashMode, Fault, FaultFs};
use quoin_wal::{EntrySpan, SpareJob, WalError};

use super::{ProcessEvent, SimEvent, Simulation, TraceEvent, counting_reads, data_dir};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::member::{SimInput, SimProcess};
use crate::plan::{DiskPlan, LocalSettings, SpacePlan};
use crate::queue::{MS, SECOND};
use crate::sabotage::Sabotage;
use crate::store_files;

/// The unit of atomicity for disk writes in a crash.
pub(super) const SECTOR_BYTES: usize = 512;
/// The factor by which a slow disk multiplies sync time.
const SLOWNESS: u64 = 60;
/// Probability, in thousandths, of a crash inside a checkpoint or a batch of several pages.
const AIMED_CRASH_CHANCE: u64 = 40;
/// The operations of a typical checkpoint, if each page is one.
const CHECKPOINT_PAGES: u64 = 40;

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

        let mut batch = self.take_batch(member)?;
        self.record_batch(member, &batch);

        let early = self.rng.chance(written_early) || self.members[member].crash_on_next_write;
        self.aim_crash_at_pages(member, (entry_bytes(&batch) / SECTOR_BYTES) as u64);
        let wal = &mut self.process(member).wal;
        let sealed = wal.sealed_index();
        let appended = batch.iter().try_for_each(|work| work.append_to(wal));
        let written = appended.and_then(|()| if early { wal.flush() } else { Ok(()) });
        match written {
            // The end of the sync repeats the write.
            Ok(()) | Err(WalError::Full { .. }) => {}
            Err(error) => return self.disk_failed(member, &error),
        }
        self.report_seal(member, sealed);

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

    /// Removes a random prefix of the queued log work, for one sync.
    fn take_batch(&mut self, member: usize) -> Result<Vec<LogWork>, Violation> {
        let all = self.process(member).work.len().min(WORK_PER_SYNC_MAX);
        self.check_log_space(member);
        let count = if self.rng.chance(700) { all } else { self.rng.below(all) + 1 };
        let mut batch: Vec<LogWork> = self.process(member).work.drain(..count).collect();

        for work in &mut batch {
            for early in self.plant_in_log_work(member, work) {
                self.send(member, early)?;
            }
        }
        self.check_checkpoint_recorded(member, &batch)?;
        self.check_records(member, &batch)?;
        Ok(batch)
    }

    /// Records a batch in the coverage and in the shadow log.
    fn record_batch(&mut self, member: usize, batch: &[LogWork]) {
        if batch.len() > 1 {
            self.coverage.hit(Mark::SharedSync);
        }
        for work in batch.iter().filter(|_| !self.plan.only_consequences) {
            if self.members[member].shadow.append(work) {
                self.coverage.hit(Mark::EntriesReplaced);
            }
        }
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

        let flushed = self.process(member).wal.flush();
        let is_waiting = matches!(flushed, Err(WalError::Full { .. }));
        self.process(member).budget.gauge().set_log_waiting(is_waiting);
        match flushed {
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
        let deleted_tail = self.delete_log_tail(member, &batch);
        let wal = &mut self.process(member).wal;
        let sealed = wal.sealed_index();
        let synced = if must_sync && !lies { wal.sync() } else { Ok(()) };
        if let Err(error) = synced {
            return self.disk_failed(member, &error);
        }
        if let Some(tail) = deleted_tail {
            self.plant_in_deleted_tail(member, &tail);
        }

        self.report_seal(member, sealed);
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

        for erased in batch.iter().filter_map(|work| work.erased) {
            if let Err(error) = self.process(member).wal.erase_to(erased.release) {
                return self.disk_failed(member, &error);
            }
            if erased.is_complete {
                self.coverage.hit(Mark::Erased);
            }
        }

        self.complete_batch(member, &mut batch)?;
        let last = self.members[member].shadow.durable().last().index.0;
        let batches = batch.len();
        let durable = self.process(member).durable;
        self.note(TraceEvent::Synced { member, batches, durable, last });

        self.schedule_spare_segment(member);
        self.start_sync(member)
    }

    /// Schedules the preparation of a spare segment, if the WAL needs one, by the plan's chance.
    fn schedule_spare_segment(&mut self, member: usize) {
        if let Some(job) = self.process(member).wal.spare_job()
            && self.rng.chance(self.plan.disk.spare)
        {
            let after = self.rng.between(0, 100 * MS);
            self.schedule_in_process(member, after, ProcessEvent::Spare(job));
        }
    }

    /// Notifies the node if the WAL has sealed a segment after entry `before`.
    fn report_seal(&mut self, member: usize, before: Index) {
        let SimProcess { wal, inbox, .. } = self.process(member);
        if wal.sealed_index() != before {
            // The completion of the batch wakes the consensus thread.
            inbox.push_back(SimInput::LogSealed(wal.sealed_index()));
            self.coverage.hit(Mark::LogSealed);
        }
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

    /// In a run that is scaled down, sometimes stops the member's disk within its next `pages`
    /// pages. A stop at a random time would rarely fall inside a write.
    fn aim_crash_at_pages(&mut self, member: usize, pages: u64) {
        let has_crashes = self.plan.faults.crash_in_write.is_some() && self.healing.is_none();
        if !self.plan.is_scaled_down || !has_crashes || pages == 0 || self.drill.is_running() {
            return;
        }

        if self.faults.chance(AIMED_CRASH_CHANCE) {
            let disk = &self.members[member].disk;
            disk.stop_after(disk.ops() + self.faults.between(1, pages));
            self.note(TraceEvent::DiskWillStop { member });
        }
    }

    /// Returns true if the batch being synced is larger than a sector and so can be torn.
    fn tears(&mut self, member: usize) -> bool {
        self.process(member)
            .syncing
            .as_deref()
            .is_some_and(|batch| entry_bytes(batch) > SECTOR_BYTES)
    }

    /// Sends the messages that were waiting for the sync, and marks the batch as durable.
    fn complete_batch(&mut self, member: usize, batch: &mut [LogWork]) -> CheckResult {
        let ready = batch.iter().filter_map(|work| work.ready).max();
        for message in LogWork::take_messages(batch) {
            self.send(member, message)?;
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
        let durable = self.members[member].shadow.durable();
        let is_logged = durable.holds(meta.id()) || self.plan.only_consequences;
        ensure(is_logged, || format!("the checkpoint at {} is ahead of the log", meta.index))?;

        self.aim_crash_at_pages(member, CHECKPOINT_PAGES);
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
                let written = Some(Box::new(written));
                self.schedule_in_process(member, after, SimInput::Checkpointed(written).into());
                self.schedule_in_process(member, after + 1, ProcessEvent::RecordCheckpoint(meta));
                Ok(())
            }
            Err(error) if failed || error.is_full() => {
                self.coverage.hit(if failed {
                    Mark::FileFailed
                } else {
                    Mark::CheckpointDoesNotFit
                });
                self.schedule_in_process(member, after, SimInput::Checkpointed(None).into());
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

        if self.members[member].process.as_ref().is_some_and(|it| it.node.is_ahead_of_log()) {
            self.coverage.hit(Mark::CrashAheadOfLog);
        }
        if self.members[member].disk.has_cut_write() {
            self.coverage.hit(Mark::CrashBetweenPages);
        }

        self.plant_in_log_tail(member);
        self.plant_in_key_files(member);
        let machine = &mut self.members[member];
        machine.process = None;
        // Redeliver snapshots that were waiting on the paused process, so that their senders see
        // them fail.
        for event in machine.paused_events.take().into_iter().flatten() {
            if matches!(event, SimEvent::SnapshotArrival { .. }) {
                self.coverage.hit(Mark::CrashBeforeSnapshot);
                self.queue.push(self.now, event);
            }
        }

        machine.crash_on_next_write = false;
        machine.disk = match mode {
            CrashMode::KeepAll => machine.disk.kill(),
            CrashMode::KeepSynced | CrashMode::Subset { .. } => machine.disk.crash(mode),
        };
        machine.files = counting_reads(&machine.disk);
        machine.incarnation += 1;
        // A panic counts as a violation.
        self.put_directory_back(member).unwrap_or_else(|violation| panic!("{violation}"));

        // A host that lost power refuses no connections.
        if self.rng.chance(700) {
            (0..self.members.len()).for_each(|observer| self.report_down(observer, member));
        }

        let down = self.faults.around(SECOND);
        self.queue.push(self.now + down, SimEvent::Start { member });
    }

    /// Returns the member's local settings. Added machines reuse those of a founding member.
    pub(super) fn settings(&self, member: usize) -> LocalSettings {
        self.plan.settings[member % self.plan.members]
    }

    pub(super) fn store_segment_bytes(&self, member: usize) -> u64 {
        match self.plan.space {
            Some(_) => SpacePlan::SEGMENT_BYTES,
            None => self.settings(member).segment_bytes / 16,
        }
    }

    pub(super) fn wal_options(&self, member: usize) -> quoin_wal::WalOptions {
        let LocalSettings { segment_bytes, fill_bytes, .. } = self.settings(member);
        quoin_wal::WalOptions { segment_bytes, fill_bytes }
    }
}

fn entry_bytes(batch: &[LogWork]) -> usize {
    batch.iter().flat_map(|work| &work.entries).map(|entry| entry.data.len()).sum()
}
