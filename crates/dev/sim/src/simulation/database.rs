//! Keeps `member/snap/db` up to date on finite disks, and checks it.
//!
//! The file must be intact after each crash, and hold the model's state at its index. The WAL may
//! record a later checkpoint only if the wait for the file has been cut short.

use std::collections::VecDeque;
use std::sync::Arc;

use quoin_datadir::budget::{Budget, Pressure};
use quoin_datadir::etcd_db::{EtcdDb, EtcdDbError, Origin, Updated, WaitingRecord};
use quoin_node::LogWork;
use quoin_raft::{EntryId, Index, SnapshotMeta, Term};
use quoin_store::{CompactionHash, DbImport};
use quoin_vfs::FileSystem;

use super::{Simulation, data_dir};
use crate::check::{CheckResult, ensure, unexpected};
use crate::coverage::Mark;
use crate::member::{SimDatabase, SimInput};
use crate::queue::MS;
use crate::sabotage::Sabotage;

/// Ticks between two updates.
const UPDATE_TICKS: u64 = 10;
const COMPACTIONS_MAX: usize = 2;

impl Simulation {
    /// Locks the database of a starting member, if its disk is finite.
    pub(super) fn lock_database(&self, member: usize) -> Result<Option<EtcdDb>, EtcdDbError> {
        let fs: Arc<dyn FileSystem> = Arc::new(self.members[member].files.clone());
        let space = self.plan.space.filter(|space| space.has_database);
        space.map(|_| EtcdDb::lock(&fs, &data_dir())).transpose()
    }

    /// Prepares the database of a member that has recovered the checkpoint at `index`.
    pub(super) fn open_database(
        &self,
        mut file: EtcdDb,
        budget: &Arc<Budget>,
        index: Index,
    ) -> SimDatabase {
        let quota = self.plan.space.and_then(|space| i64::try_from(space.quota_bytes).ok());
        file.set_limits(Arc::clone(budget), quota.unwrap_or(-1));
        // A full or stopped disk also fails the next update.
        file.recovered().ok();
        SimDatabase { file, compactions: Vec::new(), waiting: VecDeque::new(), excused: index }
    }

    /// Checks the database that a stopped member has left.
    pub(super) fn check_database(&mut self, member: usize) -> CheckResult {
        let disk = &self.members[member].disk;
        let Ok(Origin::Copy(stamp)) = Origin::read(disk, &data_dir().database()) else {
            return Ok(());
        };

        let import = DbImport::read(disk, &data_dir().database()).map_err(unexpected)?;
        ensure(import.index() == stamp.index, || format!("member {member} has a wrong stamp"))?;
        self.coverage.hit(Mark::DatabaseChecked);
        self.check_content(&import.into_loaded_with_v2(stamp.term)?.store.view())
    }

    /// Keeps the view from before a compaction for the next update. The server keeps only a few.
    pub(super) fn keep_compaction(&mut self, member: usize, compaction: &CompactionHash) {
        let database = self.process(member).database.as_mut();
        if let Some(database) = database.filter(|it| it.compactions.len() < COMPACTIONS_MAX) {
            database.compactions.push(compaction.clone());
        }
    }

    /// Queues the record of a written checkpoint, at once if the member keeps no database.
    pub(super) fn record_checkpoint(&mut self, member: usize, meta: SnapshotMeta) {
        let now = self.now;
        let waits = !self.has_bug(Sabotage::RecordAheadOfDatabase);
        match self.process(member).database.as_mut().filter(|_| waits) {
            Some(database) => database.waiting.push_back((now, meta)),
            None => self.input(member, SimInput::RecordCheckpoint(Box::new(meta))),
        }
    }

    /// Updates the database if that is due, and releases the records. Call this on each tick.
    pub(super) fn follow_log(&mut self, member: usize) -> CheckResult {
        let now_ms = self.now / MS;
        let ignores_log = self.has_bug(Sabotage::DatabaseAheadOfLog);
        let process = self.process(member);
        let Some(SimDatabase { file, compactions, .. }) = &mut process.database else {
            return Ok(());
        };

        let is_due = process.ticks.is_multiple_of(UPDATE_TICKS) || file.is_sweeping();
        if is_due && (ignores_log || !process.node.is_ahead_of_log()) {
            let view = process.node.store().view();
            file.follow_compactions(std::mem::take(compactions), now_ms, &|| true);
            let updated = file.withhold(true).and_then(|withheld| match withheld {
                Some(_) => Ok(Updated::Nothing),
                None => file.update(&view, now_ms, &|| true),
            });
            let is_sweeping = file.is_sweeping();
            self.check_update(member, updated, is_sweeping)?;
        }
        self.release_records(member);
        Ok(())
    }

    fn check_update(
        &mut self,
        member: usize,
        updated: Result<Updated, EtcdDbError>,
        is_sweeping: bool,
    ) -> CheckResult {
        // The next write to the WAL notices a stopped disk.
        if self.members[member].disk.stopped() {
            return Ok(());
        }

        match updated {
            Ok(Updated::Nothing) | Err(EtcdDbError::Canceled) => return Ok(()),
            Ok(Updated::InPlace) if is_sweeping => self.coverage.hit(Mark::DatabaseSwept),
            Ok(Updated::InPlace | Updated::Replaced | Updated::Rebuilt) => {}
            Err(EtcdDbError::NoSpace) => self.coverage.hit(Mark::DatabaseWaitedForSpace),
            Err(error) => return Err(unexpected(error)),
        }

        let Some(copied) = self.copied(member) else { return Ok(()) };
        let is_logged = self.members[member].shadow.durable().holds(copied);
        ensure(is_logged || copied.index == Index::ZERO || self.plan.only_consequences, || {
            format!("the database at {} is ahead of the log", copied.index)
        })
    }

    fn release_records(&mut self, member: usize) {
        let now = self.now;
        let copied = self.copied(member).map_or(u64::MAX, |copied| copied.index.0);
        let process = self.process(member);
        let is_urgent = process.budget.gauge().pressure() != Pressure::Ample;
        let Some(SimDatabase { waiting, excused, .. }) = &mut process.database else { return };

        while let Some((since, meta)) = waiting.front() {
            let waited_ms = (now - since) / MS;
            let newer_checkpoints = waiting.len() as u64 - 1;
            let index = meta.index.0;
            if !(WaitingRecord { index, copied, waited_ms, newer_checkpoints, is_urgent }).is_due()
            {
                return;
            }

            if copied == u64::MAX || copied < index {
                *excused = meta.index;
            }
            let (_, meta) = waiting.pop_front().expect("a record is waiting");
            process.inbox.push_back(SimInput::RecordCheckpoint(Box::new(meta)));
        }
    }

    /// Checks that etcd could start from the files once the WAL has `batch`.
    pub(super) fn check_records(&mut self, member: usize, batch: &[LogWork]) -> CheckResult {
        let Some(copied) = self.copied(member) else { return Ok(()) };
        let Some(database) = &self.process(member).database else { return Ok(()) };

        let own = batch.iter().filter(|work| work.adopt.is_none());
        let recorded = own.filter_map(|work| Some(work.snapshot.as_ref()?.index)).max();
        ensure(recorded <= Some(copied.index.max(database.excused)), || {
            format!("member {member} records a checkpoint that its database lacks")
        })
    }

    /// Returns the last entry in the member's database, unless that is a placeholder.
    fn copied(&self, member: usize) -> Option<EntryId> {
        let database = self.members[member].process.as_ref()?.database.as_ref()?;
        let Some(Origin::Copy(stamp)) = database.file.origin() else { return None };
        Some(EntryId { index: Index(stamp.index), term: Term(stamp.term) })
    }
}
