//! Reads the inventory of a data directory.
//!
//! Invariant: no file is modified. A file that cannot be used becomes a fact, and `plan` decides
//! what that means.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quoin_bbolt::Origin;
use quoin_raft::{EntryKind, Index, SnapshotMeta, Term};
use quoin_store::{Checkpoint, CheckpointId, DbImport, LoadedStore, ReceivedId, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{LogReader, Passage, Wal};

use crate::convert::{meta_of, with_meta};
use crate::error::io_error;
use crate::import::{self, TakeoverError};
use crate::inventory::{
    CheckpointFacts, Continuity, DatabaseFacts, FileFault, Inventory, LineageProof, LogFacts,
    LogSuffix, Overview, Phase, Replayable, SyncedEnd,
};
use crate::lineage::{self, Lineage};
use crate::{DataDir, Marker, MismatchError, RecoverError, rebuild};

/// The first checkpoint format version that is written with a lineage file.
const LINEAGE_SINCE: u32 = 7;
/// Name prefixes of the store's files that hold records or keys.
const SEGMENT_PREFIXES: [&str; 3] = ["segment-", "values-", "keys-"];
/// Name prefixes of its other files that prove that a WAL once existed.
const EVIDENCE_PREFIXES: [&str; 4] = ["log-begun", "members", "checkpoint-", "lineage-"];

/// An inventory, and the states that were loaded for it.
#[derive(Debug)]
pub struct Scan {
    /// The facts.
    pub inventory: Inventory,
    pub(crate) checkpoint: Option<(Store, SnapshotMeta)>,
    pub(crate) database: Option<(PathBuf, LoadedStore)>,
}

impl Overview {
    /// Reads the marker files of `dir` and which of its parts exist, without loading any state.
    ///
    /// # Errors
    /// Fails if a directory or a marker cannot be read.
    pub fn read(fs: &dyn FileSystem, dir: &DataDir) -> Result<Self, RecoverError> {
        let mut markers = BTreeSet::new();
        for marker in Marker::ALL {
            if marker.is_set(fs, dir).map_err(io_error(&marker.path(dir)))? {
                markers.insert(marker);
            }
        }
        let phase = if markers.contains(&Marker::Removed) {
            Phase::Removed
        } else {
            rebuild::phase(fs, dir, &markers)?
        };

        let names = match fs.list(&dir.store()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(io_error(&dir.store()))?,
        };
        let has_any = |prefixes: &[&str]| {
            names.iter().any(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
        };

        // An unreadable database counts as etcd's, so that the attempt to import it reports why.
        let database = dir.database();
        let has_database = fs.exists(&database).map_err(io_error(&database))?;
        let origin = if has_database {
            Some(Origin::read(fs, &database).unwrap_or(Origin::Other))
        } else {
            None
        };

        Ok(Self {
            dir: dir.clone(),
            markers,
            phase,
            corruption: rebuild::read_corruption_marker(fs, dir)?,
            has_log: Wal::exists(fs, &dir.wal())?,
            has_store: has_any(&SEGMENT_PREFIXES) || has_any(&EVIDENCE_PREFIXES),
            has_segments: has_any(&SEGMENT_PREFIXES),
            store_owner: rebuild::read_members(fs, dir).map(|(owner, _)| owner),
            origin,
        })
    }
}

/// Returns whether the member's state is in quoin's files rather than in etcd's.
///
/// # Errors
/// Fails if a directory or a marker cannot be read.
pub fn is_quoin_member(fs: &dyn FileSystem, dir: &DataDir) -> Result<bool, RecoverError> {
    let store = dir.store();
    if !fs.exists(&store).map_err(io_error(&store))? {
        return Ok(false);
    }

    // Without a checkpoint, all of quoin's data is in the WAL, unless etcd has run since.
    let has_checkpoint = !Checkpoint::list(fs, &store)?.is_empty();
    Ok(has_checkpoint || Overview::read(fs, dir)?.origin != Some(Origin::Other))
}

/// Collects the facts about the WAL, the checkpoint and the database from which startup is planned.
/// Modifies no file, and records an unusable one as a fact.
///
/// # Errors
/// Fails if a directory or a marker cannot be read.
pub fn scan(fs: &dyn FileSystem, dir: &DataDir) -> Result<Scan, RecoverError> {
    let overview = Overview::read(fs, dir)?;
    let inventory =
        Inventory { overview, log: None, checkpoint: None, unrecorded: Vec::new(), database: None };
    let mut scan = Scan { inventory, checkpoint: None, database: None };
    let overview = scan.inventory.overview.clone();
    // A rebuild is moving these files aside, so their content does not matter.
    if matches!(overview.phase, Phase::Quarantining(_)) {
        return Ok(scan);
    }

    let wal = dir.wal();
    let mut scanner = Scanner { fs, dir, overview: &overview, log: LogReader::new(fs, &wal) };
    if overview.has_log {
        scanner.read_log_and_checkpoint(&mut scan)?;
    }

    // quoin's own copy matters only if the other files are not enough.
    let needs_copy = scan.inventory.log.as_ref().is_some_and(|log| log.suffix.is_some());
    let database = match overview.origin {
        Some(Origin::Other) => Some(scanner.read_etcd_database(&mut scan)),
        Some(Origin::Copy(stamp)) if needs_copy && stamp.index > 0 => {
            Some(scanner.read_copy(stamp.term, &mut scan))
        }
        Some(Origin::Copy(_) | Origin::Placeholder) | None => None,
    };
    scan.inventory.database = database;
    Ok(scan)
}

struct Scanner<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a DataDir,
    overview: &'a Overview,
    log: LogReader<'a>,
}

impl Scanner<'_> {
    /// Loads the newest checkpoint and records in `scan` whether the log continues it.
    ///
    /// If the two do not reach the index of quoin's copy in `member/snap/db`, also reads the log
    /// after its last snapshot record (`suffix`), for a start from an incomplete copy.
    fn read_log_and_checkpoint(&mut self, scan: &mut Scan) -> Result<(), RecoverError> {
        let wal = self.dir.wal();
        let synced = self.synced_end()?;
        if matches!(synced, SyncedEnd::Short(_)) {
            self.log = self.log.without_mark();
        }

        self.read_checkpoint(scan)?;
        let checkpoint = scan.inventory.checkpoint.as_ref();
        let from_start = if checkpoint.is_none() { Some(self.replay_from_start()) } else { None };
        let replay = match checkpoint.map(|checkpoint| &checkpoint.state) {
            Some(Ok(Continuity {
                lineage: LineageProof::Continued | LineageProof::Unneeded,
                replay,
            })) => Some(replay),
            Some(Ok(_) | Err(_)) => None,
            None => from_start.as_ref(),
        };
        let is_enough = matches!(replay, Some(Ok(it)) if it.last >= self.overview.copy_index());

        let refilled_term = match self.overview.rebuild() {
            Some(_) => quoin_wal::summarize_corrupt_log(self.fs, &wal).term,
            None => Term::ZERO,
        };
        scan.inventory.log = Some(LogFacts {
            owner: quoin_wal::metadata(self.fs, &wal),
            synced,
            refilled_term,
            suffix: if is_enough { None } else { Some(self.suffix()) },
            from_start,
        });
        Ok(())
    }

    /// Compares the log with the recorded position of its last sync, to detect one that was
    /// truncated (`Short`) or replaced (`Foreign`). `Reached` only means that neither is shown.
    fn synced_end(&self) -> Result<SyncedEnd, RecoverError> {
        let wal = self.dir.wal();
        let Some(synced) = quoin_wal::synced_position(self.fs, &wal)? else {
            return Ok(SyncedEnd::Reached);
        };
        match self.log.without_mark().passage(synced, Index::ZERO) {
            // The other reads of the log report an error.
            Ok(Passage::Through) | Err(_) => return Ok(SyncedEnd::Reached),
            Ok(Passage::Elsewhere) => return Ok(SyncedEnd::Foreign),
            Ok(Passage::EndsInSegment | Passage::EndsBeforeSegment) => {}
        }

        // A lost sector looks like the end of the log too, but intact entries follow it.
        let readable = quoin_wal::summarize_corrupt_log(self.fs, &wal).last;
        let salvaged = quoin_wal::salvage(self.fs, &wal)?;
        let has_hole = salvaged.entries.last().is_some_and(|last| last.index > readable);
        match quoin_wal::continues(self.fs, &wal, synced, Index::ZERO) {
            Err(error) if !has_hole => Ok(SyncedEnd::Short(fault(error))),
            Ok(_) | Err(_) => Ok(SyncedEnd::Reached),
        }
    }

    /// Loads the newest checkpoint into `scan`, with the evidence that the log continues it. A
    /// newer snapshot from the leader takes its place if the WAL records that snapshot.
    fn read_checkpoint(&self, scan: &mut Scan) -> Result<(), RecoverError> {
        let fs = self.fs;
        let store = self.dir.store();
        if !fs.exists(&store).map_err(io_error(&store))? {
            return Ok(());
        }

        let newest = Checkpoint::list(fs, &store)?.pop();
        let mut unrecorded = ReceivedId::list(fs, &store)?;
        let received = self.find_recorded(&unrecorded, newest)?;
        unrecorded.retain(|id| Some(*id) != received);
        scan.inventory.unrecorded = unrecorded;

        let (index, loaded) = match (received, newest) {
            (Some(id), _) => (id.index, id.load(fs, &store)),
            (None, Some(id)) => (id.index, Checkpoint::load(fs, &store, id)),
            (None, None) => return Ok(()),
        };

        let state = match loaded {
            Ok(loaded) => {
                let (state, meta) = scan.checkpoint.insert(with_meta(loaded));
                let lineage = match self.lineage_proof(meta, received.is_some()) {
                    Ok(proof) => proof,
                    Err(error) => LineageProof::Unverifiable(fault(error)),
                };
                Ok(Continuity { lineage, replay: self.replay(Some((state, meta))) })
            }
            Err(error) => Err(fault(error)),
        };
        scan.inventory.checkpoint = Some(CheckpointFacts { index: Index(index), received, state });
        Ok(())
    }

    /// Returns the received snapshot that the WAL records as committed, if any. The WAL alone
    /// determines whether Raft accepted a snapshot.
    fn find_recorded(
        &self,
        received: &[ReceivedId],
        newest: Option<CheckpointId>,
    ) -> Result<Option<ReceivedId>, RecoverError> {
        // The WAL also records the member's own checkpoints. A received snapshot at or before the
        // newest checkpoint was therefore not accepted, even if a record matches it.
        let newest = newest.map_or(0, |newest| newest.index);
        let mut newer = received.iter().filter(|id| id.index > newest).peekable();
        if newer.peek().is_none() {
            return Ok(None);
        }

        let recorded = self.log.snapshots(Index(newest))?;
        let is_recorded = |id: &&ReceivedId| {
            recorded.iter().any(|meta| (meta.index.0, meta.term.0) == (id.index, id.term))
        };
        Ok(newer.find(is_recorded).copied())
    }

    /// Checks the log against the WAL position in the lineage file of checkpoint `meta`.
    /// `is_received` marks a snapshot from the leader, which needs no such file.
    fn lineage_proof(
        &self,
        meta: &SnapshotMeta,
        is_received: bool,
    ) -> Result<LineageProof, RecoverError> {
        let store = self.dir.store();
        let file = lineage::path(&store, meta.index);
        Ok(match lineage::read(self.fs, &store, meta.index).map_err(io_error(&file))? {
            Lineage::Known(position) => match self.log.passage(position, meta.index)? {
                Passage::Through => LineageProof::Continued,
                Passage::Elsewhere => LineageProof::Foreign,
                Passage::EndsInSegment | Passage::EndsBeforeSegment => LineageProof::BeyondLog,
            },
            Lineage::Missing if is_received || self.may_lack_lineage(meta)? => {
                LineageProof::Unneeded
            }
            Lineage::Missing | Lineage::Corrupt => LineageProof::Lost,
        })
    }

    /// Returns true if other files show that the checkpoint may never have had a lineage file.
    ///
    /// That file ties a checkpoint to its WAL. A received, imported or restored state can lack one,
    /// but then has a snapshot record in the WAL.
    fn may_lack_lineage(&self, meta: &SnapshotMeta) -> Result<bool, RecoverError> {
        // An import was interrupted, or an earlier release wrote the checkpoint.
        let id = CheckpointId { index: meta.index.0 };
        if !self.overview.has(Marker::LogBegun)
            || id.format(self.fs, &self.dir.store())? < LINEAGE_SINCE
        {
            return Ok(true);
        }
        Ok(self.log.snapshots(meta.index)?.iter().any(|record| record.id() == meta.id()))
    }

    /// Checks that the log can be replayed on `base`, and returns how far it reaches.
    fn replay(&self, base: Option<(&Store, &SnapshotMeta)>) -> Result<Replayable, FileFault> {
        let from = base.map(|(_, meta)| meta);
        let replay = self.log.read(from).map_err(fault)?;
        let first = from.map_or(Index::ZERO, |from| from.index);
        let is_untouched = replay.hard_state == Default::default();

        // Only the last version counts, because a downgrade may follow a newer one.
        let mut version = base.and_then(|(store, _)| store.membership().version());
        for entry in replay.entries.of_kind(EntryKind::Normal).read(self.fs) {
            version = Store::version_set_by(&entry.map_err(fault)?.data).or(version);
        }
        Ok(Replayable { last: first + replay.entries.len() as u64, is_untouched, version })
    }

    /// Checks that the log alone reproduces the state, which it may not if it records a snapshot.
    /// For example, a restored member's WAL is complete from index 1 but lacks the restored keys.
    fn replay_from_start(&self) -> Result<Replayable, FileFault> {
        let recorded = self.log.snapshots(Index::ZERO).map_err(fault)?;
        let index = recorded.iter().map(|record| record.index).max().unwrap_or_default();
        if index > Index::ZERO {
            let store = self.dir.store();
            let wal = self.dir.wal();
            return Err(fault(MismatchError::MissingCheckpoint { store, wal, index }));
        }
        self.replay(None)
    }

    /// Returns the extent of the log after its newest committed snapshot record.
    fn suffix(&self) -> Result<LogSuffix, FileFault> {
        // Earlier segments may be missing or incomplete.
        let records = quoin_wal::salvage(self.fs, &self.dir.wal()).map_err(fault)?;
        let committed = records.snapshots.into_iter().filter(|it| it.index <= records.commit);
        let from = committed.max_by_key(|record| record.index).unwrap_or_default();

        let replay = self.log.read(Some(&from)).map_err(fault)?;
        let last = from.index + replay.entries.len() as u64;
        Ok(LogSuffix { last, term: replay.hard_state.term.max(from.term), from })
    }

    /// Loads a database that etcd wrote into `scan`, and checks that the log continues it. In the
    /// result, `replay` is `Ok(None)` if the database is empty.
    fn read_etcd_database(&self, scan: &mut Scan) -> Result<DatabaseFacts, FileFault> {
        let import = self.read_database()?;
        let index = Index(import.index());

        let replay = match import::match_log(self.fs, self.dir, import) {
            Ok(Some((path, loaded))) => {
                let meta = meta_of(&loaded);
                let (_, loaded) = scan.database.insert((path, loaded));
                self.replay(Some((&loaded.store, &meta))).map(Some)
            }
            Ok(None) => Ok(None),
            Err(error) => Err(fault(error)),
        };
        Ok(DatabaseFacts { index, replay })
    }

    /// Loads quoin's own copy in `member/snap/db` into `scan`, and checks that the log continues
    /// it. `term` is that of its last entry.
    fn read_copy(&self, term: u64, scan: &mut Scan) -> Result<DatabaseFacts, FileFault> {
        let path = self.dir.database();
        let loaded = self.read_database()?.into_loaded_with_v2(term);
        let loaded = loaded
            .map_err(|reason| fault(TakeoverError::SnapFile { path: path.clone(), reason }))?;

        let meta = meta_of(&loaded);
        let (_, loaded) = scan.database.insert((path, loaded));
        let replay = self.replay(Some((&loaded.store, &meta))).map(Some);
        Ok(DatabaseFacts { index: meta.index, replay })
    }

    fn read_database(&self) -> Result<DbImport, FileFault> {
        DbImport::read(self.fs, &self.dir.database())
            .map_err(|error| fault(TakeoverError::from(error)))
    }
}

fn fault(error: impl Into<RecoverError>) -> FileFault {
    Arc::new(error.into())
}
