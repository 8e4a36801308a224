//! Recovers the intact keys from a data directory whose files are corrupt or missing.
//!
//! The sources, in order of preference:
//!
//! 1. The newest checkpoint and the log after it.
//! 2. Another state from which the log is complete (an older checkpoint, the empty state of a new
//!    cluster, or `member/snap/db`), or a `member/snap/db` that is newer than the checkpoint. This
//!    also recovers values that are corrupt in a segment.
//! 3. The records in the segments, and the log after them.
//! 4. `member/snap/db` or the empty state, and the remaining log entries.
//!
//! As with `--force-new-cluster`, entries not known to be committed are applied too, because they
//! may have been acknowledged to a client.
//!
//! Invariants:
//! - No file is written.
//! - Only corruption is worked around. Any other failure, such as missing permissions, is an error.

use std::path::PathBuf;

use quoin_bbolt::Origin;
use quoin_raft::{EntryKind, Index, SnapshotMeta, Term};
use quoin_store::salvage::Salvage;
pub use quoin_store::salvage::{KeyLoss, SalvageReport, Salvaged};
use quoin_store::{
    AppliedEntry, Checkpoint, CheckpointError, DbImport, ReceivedId, SnapFile, StatePoint, Store,
};
use quoin_vfs::{FileSystem, OpenMode};
use quoin_wal::{LoggedEntries, Repair, Replay, SalvagedLog, WalError};
use thiserror::Error;

use crate::DataDir;
use crate::data_of;
use crate::lineage::{self, Lineage};

const DATABASE: &str = "member/snap/db";
const FOREIGN_LOG: &str = "ignored the log, which does not continue the checkpoint; to recover \
                           its history instead, salvage a copy without member/store";
const NO_USERS: &str = "users, roles and leases are lost, except those in the log; check \
                        `etcdctl --endpoints=URL auth status` before clients connect";
const NO_V2: &str = "keys of the v2 API, if there were any, are lost, except those in the log";

/// An error that prevents salvaging any data.
#[derive(Debug, Error)]
pub enum SalvageError {
    /// The WAL cannot be read, for a reason other than corruption.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A checkpoint or segment cannot be read, for a reason other than corruption.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The files come from two histories, and the operator must choose between them.
    #[error(
        "{database:?} is etcd's, and the log does not provably continue the checkpoint in \
         {store:?}: the directory may have been rolled back; salvage a copy without member/store \
         for etcd's data, or a copy without member/snap/db for the checkpoint's"
    )]
    TwoHistories {
        /// The database that etcd wrote.
        database: PathBuf,
        /// The checkpoint directory.
        store: PathBuf,
    },
    /// No file contains intact data.
    #[error("found no intact data in {store:?} or {wal:?}; check --data-dir and --wal-dir")]
    NoIntactData {
        /// The checkpoint directory.
        store: PathBuf,
        /// The WAL directory.
        wal: PathBuf,
    },
}

/// Recovers the intact data from a stopped member's data directory.
///
/// # Errors
/// See [`SalvageError`].
pub fn salvage(fs: &dyn FileSystem, dir: &DataDir) -> Result<Salvaged, SalvageError> {
    let mut source = SalvageSource::read(fs, dir)?;
    let mut salvaged = source.best()?;
    if salvaged.store.applied().index == 0 && salvaged.store.view().keys() == 0 {
        return Err(SalvageError::NoIntactData { store: dir.store(), wal: dir.wal() });
    }

    salvaged.report.notes.splice(..0, source.notes);
    let quarantined = dir.store().with_extension("damaged");
    if fs.exists(&quarantined).unwrap_or(false) {
        salvaged.report.losses.push(format!(
            "a rebuild of this member did not finish, and {quarantined:?} may hold more: give the \
             .damaged directories their old names in a copy, and salvage that too"
        ));
    }
    Ok(salvaged)
}

struct SalvageSource<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a DataDir,
    log: SalvagedLog,
    /// The checkpoint files by index, newest first.
    checkpoints: Vec<(u64, PathBuf)>,
    notes: Vec<String>,
    /// Whether the v2 keys written before the start of the remaining log are lost.
    lacks_v2: bool,
    /// Whether the log is proven not to continue the newest checkpoint.
    is_log_foreign: bool,
    /// The database's revision, if the database replaces the checkpoint. It has no checksums, so
    /// data up to this revision is unverified.
    unverified_until: Option<i64>,
}

impl<'a> SalvageSource<'a> {
    /// Reads the intact WAL records and lists the checkpoints, newest first, without loading them.
    fn read(fs: &'a dyn FileSystem, dir: &'a DataDir) -> Result<Self, SalvageError> {
        let log = quoin_wal::salvage(fs, &dir.wal())?;
        let store = dir.store();
        let mut source = Self {
            fs,
            dir,
            log,
            checkpoints: Vec::new(),
            notes: Vec::new(),
            lacks_v2: false,
            is_log_foreign: false,
            unverified_until: None,
        };

        let own = source.unless_corrupt(Checkpoint::list(fs, &store))?;
        let Some(own) = own else { return Ok(source) };
        source.checkpoints.extend(own.into_iter().map(|id| (id.index, id.path(&store))));

        // A received snapshot counts as a checkpoint once the WAL records it.
        for id in ReceivedId::list(fs, &store)? {
            let is_record = |it: &SnapshotMeta| (it.index.0, it.term.0) == (id.index, id.term);
            if source.log.snapshots.iter().any(is_record) {
                source.checkpoints.push((id.index, store.join(id.to_string())));
            }
        }

        source.checkpoints.sort_unstable_by(|left, right| right.cmp(left));
        Ok(source)
    }

    /// Returns the most complete state that the files yield.
    ///
    /// Replays the log on the newest checkpoint or, if that is unreadable, on a state assembled
    /// from its header, the segments, the `.snap` files and the database. Then tries the other
    /// bases.
    fn best(&mut self) -> Result<Salvaged, SalvageError> {
        let newest = self.checkpoints.first().cloned();
        if let Some((_, path)) = &newest
            && let Some(base) = self.unless_corrupt(Salvage::from_checkpoint(self.fs, path))?
        {
            let point = base.store().view().state_point();
            self.check_history(Index(point.index))?;
            return Ok(self.improve(self.replay(base), Some(point)));
        }

        let logged = self.log.snapshots.iter().map(|it| it.index.0).max().unwrap_or(0);
        if newest.is_none() && logged > 0 {
            let store = self.dir.store();
            self.notes.push(format!("the checkpoint of entry {logged} is missing in {store:?}"));
        }

        let mut index = newest.as_ref().map_or(logged, |(index, _)| *index);
        let has_first_entry = self.log.entries.term_at(Index(1)).is_some();
        if index == 0 && !has_first_entry {
            index = self.snap_file(|_| true).map_or(0, |file| file.index);
        }

        let head = newest.and_then(|(_, path)| Salvage::load_header(self.fs, &path));
        let v2_json = match &head {
            Some(head) => Some(head.view().v2().to_json().into()),
            None => self.snap_file(|it| it.index == index && index > 0).map(|file| file.v2_store),
        };

        let mut base = self.without_checkpoint(index, head)?;
        let is_from_start = index == 0 && has_first_entry && base.store().applied().index == 0;
        let mut has_v2 = is_from_start;
        if !has_v2 && let Some(json) = v2_json {
            has_v2 = base.restore_v2(&json, index);
        }
        self.lacks_v2 = !has_v2;
        if self.lacks_v2 {
            base.record_loss(NO_V2.to_owned());
        }

        let mut partial = self.replay(base);
        if let Some(revision) = self.unverified_until {
            partial.mark_uncertain_until(revision, None);
        }
        Ok(self.improve(partial, None))
    }

    /// Returns the newest intact `.snap` file that `is_wanted` accepts. Each checkpoint has a
    /// `.snap` file with its v2 keys.
    fn snap_file(&self, is_wanted: impl Fn(&SnapFile) -> bool) -> Option<SnapFile> {
        let read = |name: &String| {
            let file = self.fs.open(&self.dir.snap().join(name), OpenMode::Read).ok()?;
            let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
            file.read_exact_at(&mut bytes, 0).ok()?;
            SnapFile::read(&bytes).ok()
        };

        let names = self.fs.list(&self.dir.snap()).ok()?;
        names.iter().rev().filter(|name| name.ends_with(".snap")).filter_map(read).find(is_wanted)
    }

    /// Checks that the log continues the checkpoint at `index`. Fails if that is uncertain and etcd
    /// wrote the database, because etcd may have served a different history since.
    ///
    /// `is_log_foreign` is set if the WAL position recorded for the checkpoint disproves it.
    fn check_history(&mut self, index: Index) -> Result<(), SalvageError> {
        let proof = match lineage::read(self.fs, &self.dir.store(), index) {
            Ok(Lineage::Known(position)) => {
                Some(quoin_wal::continues(self.fs, &self.dir.wal(), position, index))
            }
            Ok(Lineage::Missing | Lineage::Corrupt) | Err(_) => None,
        };
        self.is_log_foreign = matches!(proof, Some(Ok(false)));

        let continues = match proof {
            Some(Ok(continues)) => continues,
            Some(Err(_)) => false,
            None => self.last_logged() >= index,
        };
        let is_etcds = || self.origin() == Some(Origin::Other) && self.database().is_some();
        if !continues && !self.log.entries.is_empty() && is_etcds() {
            let database = self.dir.database();
            let store = self.dir.store();
            return Err(SalvageError::TwoHistories { database, store });
        }
        Ok(())
    }

    /// Returns the best base state at `index` when that checkpoint is unreadable. `head` holds the
    /// checkpoint's users, leases, members and revision, if they are still readable.
    fn without_checkpoint(
        &mut self,
        index: u64,
        head: Option<Store>,
    ) -> Result<Salvage, SalvageError> {
        // If no checkpoint was ever completed, any segments are leftovers of an interrupted one.
        let has_no_checkpoint = index == 0 && self.log.entries.term_at(Index(1)).is_some();
        if has_no_checkpoint && self.intact_log(&Store::new()).is_ok() {
            return Ok(Salvage::new(Store::new()));
        }

        // Segments hold only keys, so the other state comes from the head or from the database.
        let has_head = head.is_some();
        let rest = head.or_else(|| self.database()).unwrap_or_default();
        let rest_index = rest.applied().index;
        let is_database_current = !has_head && rest_index >= index && rest_index > 0;
        if !has_no_checkpoint && !is_database_current {
            let term = self.logged_term(index).unwrap_or(rest.applied().term);
            let base = Salvage::from_segments(self.fs, &self.dir.store(), index, term, rest);
            if let Some(mut base) = self.unless_corrupt(base)?.flatten() {
                if !has_head && rest_index == 0 {
                    base.record_loss(NO_USERS.to_owned());
                } else if !has_head {
                    base.record_loss(format!(
                        "users, roles and leases are those of {DATABASE}, at entry {rest_index}"
                    ));
                }
                return Ok(base);
            }
        }

        Ok(match self.database() {
            Some(database) => {
                self.unverified_until = Some(database.revision());
                let mut base = Salvage::new(database);
                if !has_no_checkpoint {
                    base.record_loss(format!("no checkpoint is intact; started from {DATABASE}"));
                }
                base
            }
            None => {
                let mut base = Salvage::new(Store::new());
                if index > 0 {
                    base.record_loss(format!(
                        "the keys of the checkpoint of entry {index} are lost"
                    ));
                    base.record_loss(NO_USERS.to_owned());
                }
                base
            }
        })
    }

    /// Tries other base states and returns a better result than `partial` if one exists. `newest`
    /// identifies the state of the newest checkpoint, if known.
    fn improve(&self, mut partial: Salvaged, newest: Option<StatePoint>) -> Salvaged {
        // A rolled-back log looks intact. Only the database reveals that later entries existed.
        let database = self.database();
        let reached = partial.store.applied().index;
        let mut needed = reached.max(database.as_ref().map_or(0, |it| it.applied().index));
        if let Some(Origin::Copy(stamp)) = self.origin() {
            needed = needed.max(stamp.index);
        }
        if needed > reached {
            let loss = format!("{DATABASE} is at entry {needed}, the other files at {reached}");
            partial.report.losses.push(loss);
        }
        if partial.report.is_complete() {
            return partial;
        }

        let older = self.checkpoints.iter().skip(1).filter_map(|(_, path)| {
            Some((path.display().to_string(), Salvage::from_checkpoint(self.fs, path).ok()?))
        });
        let empty = if self.starts_empty() {
            Some(("the first entry".to_owned(), Salvage::new(Store::new())))
        } else {
            None
        };
        // Try the database last, because it has no checksums.
        let database = database.map(|store| (DATABASE.to_owned(), Salvage::new(store)));

        for (name, base) in older.chain(empty).chain(database) {
            let index = base.store().applied().index;
            let revision = base.store().revision();
            let is_newer = index > newest.map_or(reached, |point| point.index);
            let result =
                if is_newer { Some(self.replay(base)) } else { self.replay_through(base, newest) };
            let Some(mut result) = result else { continue };

            let is_better = result.store.applied().index >= needed
                && result.report.keys.len() <= partial.report.keys.len();
            if !is_better || !result.agrees_with(&partial) {
                continue;
            }

            // The corruption that was worked around is still worth reporting.
            result.report.notes.retain(|note| !partial.report.notes.contains(note));
            result.report.notes.splice(..0, partial.report.notes.clone());
            result.report.notes.push(format!("replayed the log from {name}"));
            if name == DATABASE {
                if self.lacks_v2 {
                    result.report.losses.push(NO_V2.to_owned());
                }
                result.mark_uncertain_until(revision, Some(&partial));
                result.take_v2_from(partial);
            }
            return result;
        }
        partial
    }

    /// Replays an intact log on `base`. Returns `None` unless the replay passes through the state
    /// `point` and loses no data.
    fn replay_through(&self, mut base: Salvage, point: Option<StatePoint>) -> Option<Salvaged> {
        let mut entries = self.intact_log(base.store()).ok()?;
        if self.is_log_foreign {
            return None;
        }

        let later = entries.split_off(point.map_or(Index::ZERO, |point| Index(point.index)));
        self.apply(&mut base, &entries);
        if point.is_some_and(|point| point != base.store().view().state_point()) {
            return None;
        }

        self.apply(&mut base, &later);
        let salvaged = base.finish();
        if salvaged.report.is_complete() { Some(salvaged) } else { None }
    }

    /// Returns true if the log can be replayed from the empty state. A restored cluster's log
    /// cannot: it has only the entries that add the members, followed by a snapshot record.
    fn starts_empty(&self) -> bool {
        let first = self.log.entries.of_kind(EntryKind::Normal).first().map(|entry| entry.index);
        let is_restore = |it: &SnapshotMeta| it.index.0 > 0 && first.is_none_or(|at| it.index < at);
        !self.log.snapshots.iter().any(is_restore)
    }

    /// Loads `member/snap/db`, if it is intact and has a nonzero applied index.
    fn database(&self) -> Option<Store> {
        let import = DbImport::read(self.fs, &self.dir.snap().join("db")).ok()?;
        let term = import.term().or(self.logged_term(import.index())).unwrap_or(0);
        if import.index() > 0 { Some(import.into_loaded(term).store) } else { None }
    }

    /// Returns whether `member/snap/db` is quoin's copy, a placeholder or another database, such as
    /// etcd's. Returns `None` if it is unreadable.
    fn origin(&self) -> Option<Origin> {
        Origin::read(self.fs, &self.dir.snap().join("db")).ok()
    }

    /// Returns the highest index of any intact entry or snapshot record.
    fn last_logged(&self) -> Index {
        let snapshots = self.log.snapshots.iter().map(|it| it.index);
        snapshots.chain(self.log.entries.last().map(|last| last.index)).max().unwrap_or_default()
    }

    fn logged_term(&self, index: u64) -> Option<u64> {
        let snapshot = self.log.snapshots.iter().rfind(|it| it.index.0 == index).map(|it| it.term);
        snapshot.or(self.log.entries.term_at(Index(index))).map(|term| term.0)
    }

    /// Returns the entries after the applied index of `store`. Fails unless the log is intact from
    /// there on.
    fn intact_log(&self, store: &Store) -> Result<LoggedEntries, WalError> {
        let AppliedEntry { index, term } = store.applied();
        let from = SnapshotMeta { index: Index(index), term: Term(term), ..Default::default() };
        let from = if index > 0 { Some(&from) } else { None };
        let Replay { entries, repaired, .. } = quoin_wal::read(self.fs, &self.dir.wal(), from)?;

        let last = entries.last().map_or(Index(index), |entry| entry.index);
        match repaired {
            // Corruption after the synced mark looks like a torn write.
            Some(Repair { file: path, offset, .. }) if self.last_logged() > last => {
                Err(WalError::Corrupt { path, offset, reason: "intact entries follow a torn one" })
            }
            Some(_) | None => Ok(entries),
        }
    }

    /// Applies the log entries after `base`, skipping corrupt ones and reporting the losses.
    fn replay(&self, mut base: Salvage) -> Salvaged {
        if self.is_log_foreign {
            base.record_loss(FOREIGN_LOG.to_owned());
            return base.finish();
        }

        let error = match self.intact_log(base.store()) {
            Ok(entries) => {
                self.apply(&mut base, &entries);
                return base.finish();
            }
            Err(error @ WalError::SnapshotMismatch { .. }) => {
                base.record_loss(format!("ignored the log: {error}"));
                return base.finish();
            }
            Err(_) if matches!(quoin_wal::Wal::exists(self.fs, &self.dir.wal()), Ok(false)) => {
                format!(
                    "there is no log in {:?} (pass --wal-dir if it is elsewhere)",
                    self.dir.wal()
                )
            }
            Err(error) => error.to_string(),
        };

        let start = Index(base.store().applied().index);
        self.apply(&mut base, &self.log.entries.clone().split_off(start));
        self.skip_to(&mut base, self.log.commit.0);

        let last = base.store().applied().index;
        // Keep only the cause. The advice after it is meant for a member that cannot start.
        let cause = error.split("; ").next().unwrap_or_default();
        base.record_loss(format!("writes after log entry {last} may be missing: {cause}"));
        base.finish()
    }

    /// Applies `entries`. Gaps, joint configuration changes and entries that have become unreadable
    /// are skipped as lost.
    fn apply(&self, base: &mut Salvage, entries: &LoggedEntries) {
        for entry in entries.read(self.fs) {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    base.record_loss(error.to_string());
                    continue;
                }
            };

            self.skip_to(base, entry.index.prev().0);
            match data_of(&entry) {
                Ok(data) => base.apply(entry.index.0, entry.term.0, data),
                Err(_) => base.skip_to(entry.index.0, std::iter::empty()),
            }
        }
    }

    /// Advances `base` over the lost entries up to `last`. Keys that their corrupt payloads mention
    /// are reported as uncertain.
    fn skip_to(&self, base: &mut Salvage, last: u64) {
        let applied = base.store().applied().index;
        if applied < last {
            let unverified = self.log.unverified.range(Index(applied + 1)..=Index(last));
            base.skip_to(last, unverified.map(|(_, data)| data));
        }
    }

    /// Converts a corruption error into a report note and `None`. Passes other errors through.
    fn unless_corrupt<T>(
        &mut self,
        read: Result<T, CheckpointError>,
    ) -> Result<Option<T>, CheckpointError> {
        match read {
            Err(error) if error.is_corruption() => {
                self.notes.push(error.to_string());
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}
