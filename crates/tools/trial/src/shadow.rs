//! quoin's store in a trial: one snapshot of etcd, and then the entries of its WAL.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use quoin_backup::{Error, Scratch};
use quoin_datadir::{DataDir, data_of, match_running_log};
use quoin_raft::{Entry, EntryId, Index};
use quoin_store::{DbImport, ImportError, SnapFile, Store, View, WriteOptions};
use quoin_vfs::{FileSystem, OpenMode, OsFs};
use quoin_wal::{Tailer, WalMetadata};

use crate::interruption::Interruption;
use crate::preflight::free_bytes;
use crate::record::{KeyRecord, RevisionEvents};
use crate::setup::Trial;
use crate::verdict::{Difference, Needs};

/// Records are flushed to the scratch directory once they take this much memory.
const UNFLUSHED_BYTES_MAX: usize = 32 << 20;
/// The rate of a flush, which may share a disk with etcd's WAL.
const FLUSH_BYTES_PER_S: f64 = 100e6;
/// The pace at which the imported snapshot is removed.
const FREED_BYTES_PER_STEP: u64 = 16 << 20;
const FREE_PAUSE: Duration = Duration::from_millis(20);
/// The keys and records of compacted revisions that one step drops.
const COLLECTED_PER_STEP: usize = 100_000;
/// A record that etcd is writing can look corrupt, so the WAL is read again.
const MATCH_ATTEMPTS: usize = 3;
const MATCH_PAUSE: Duration = Duration::from_millis(500);
/// The newest `.snap` file can be incomplete, or lack its WAL record after a crash.
const SNAP_FILES_KEPT: usize = 3;
/// The space for the WAL and the reserve in a member's disk size.
const FIXED_DISK_BYTES: u64 = 512 << 20;

/// A store that follows etcd's WAL.
pub(crate) struct Shadow {
    store: Store,
    tailer: Tailer,
    pub(crate) identity: WalMetadata,
    scratch: Scratch,
}

impl Shadow {
    /// Imports a snapshot of the member, and opens its WAL after that.
    pub(crate) fn load(trial: &Trial) -> Result<Self, Interruption> {
        let observed = trial.member.position()?;
        let identity = observed.identity;
        open_log(trial, observed.committed.index, identity)?;

        let scratch = create_scratch(trial, identity)?;
        let dir = keep_snap_files(trial, &scratch)?;
        let (applied, chunks) = trial.member.stream_snapshot()?;
        let stopped = || Error::Local("the trial was stopped during a snapshot".to_owned());
        let chunks = chunks.map(|chunk| if trial.is_stopped() { Err(stopped()) } else { chunk });
        let snapshot = scratch.write("snapshot.db", chunks)?;

        let mut store = import(scratch.fs().as_ref(), &dir, &snapshot, applied)?;
        // The store serves only one small read at a time, so it needs no cache.
        store.set_memory_budget(0);
        let tailer = open_log(trial, Index(store.applied().index), identity)?;

        let mut shadow = Self { store, tailer, identity, scratch };
        shadow.flush()?;
        remove_in_steps(shadow.scratch.fs().as_ref(), &snapshot).map_err(failed)?;
        Ok(shadow)
    }

    pub(crate) fn view(&self) -> View {
        self.store.view()
    }

    pub(crate) fn revision(&self) -> i64 {
        self.store.revision()
    }

    pub(crate) fn applied(&self) -> Index {
        Index(self.store.applied().index)
    }

    /// Checks that the WAL is still the one that the store has followed.
    pub(crate) fn check_log(&self) -> Result<(), Error> {
        Ok(self.tailer.check(&OsFs)?)
    }

    /// Returns the next entry, if the WAL has it and `committed` or a later record commits it.
    pub(crate) fn next_entry(&mut self, committed: EntryId) -> Result<Option<Entry>, Error> {
        Ok(self.tailer.next(&OsFs, committed)?.map(|tailed| tailed.entry))
    }

    /// Applies `entry`, and returns the events of its revision, if it has one.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<Option<RevisionEvents>, Interruption> {
        let before = self.revision();
        let applied =
            data_of(entry).and_then(|data| self.store.apply(entry.index.0, entry.term.0, data));
        applied.map_err(|fatal| rejected("entry", entry.index, before, fatal))?;
        self.store.discard_output();

        let revision = self.revision();
        if revision == before {
            return Ok(None);
        }
        assert_eq!(revision, before + 1, "an entry creates at most one revision");
        let view = self.view();
        let events = view.events_from(revision).map_err(failed)?;
        let records = events.map(|event| event.map(|it| KeyRecord::new(&it.pair, it.is_delete)));
        let records = records.collect::<Result<_, _>>().map_err(failed)?;
        Ok(Some(RevisionEvents { revision, records, skip: None }))
    }

    /// Writes the new records to the scratch directory once they take too much memory.
    pub(crate) fn flush_if_due(&mut self) -> Result<(), Interruption> {
        if self.store.unflushed_bytes() > UNFLUSHED_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    /// Drops some records of compacted revisions.
    pub(crate) fn collect(&mut self) {
        self.store.collect(COLLECTED_PER_STEP);
    }

    /// Returns what a member with this store and a cache of `cache_bytes` needs.
    pub(crate) fn needs(&self, etcd_used_bytes: u64, cache_bytes: usize) -> Needs {
        let store = &self.store;
        let (key_file_bytes, _) = store.key_files();
        let flushed_bytes = store.segments().bytes + key_file_bytes + store.checkpoint_bytes();
        let store_bytes = flushed_bytes + store.unflushed_bytes() as u64;
        let memory_bytes = quoin_platform::memory_used().map(|used| (used + cache_bytes) as u64);

        // `member/snap/db` takes up to 1.5 snapshots, and one more during a defragmentation.
        Needs {
            keys: self.view().keys(),
            store_bytes,
            disk_bytes: store_bytes + etcd_used_bytes * 5 / 2 + FIXED_DISK_BYTES,
            memory_bytes,
        }
    }

    fn flush(&mut self) -> Result<(), Interruption> {
        // The first checkpoint copies the whole snapshot, and a later one may rewrite as much.
        self.scratch.check_space(self.view().size() as u64).map_err(failed)?;
        let dir = self.scratch.path().join("store");
        let fs = self.scratch.fs().as_ref();
        fs.create_dir_all(&dir).map_err(failed)?;

        let mut pace = |bytes: usize| {
            std::thread::sleep(Duration::from_secs_f64(bytes as f64 / FLUSH_BYTES_PER_S));
        };
        let checkpoint = self.store.checkpoint(self.view().conf());
        let written = checkpoint.write_paced(fs, &dir, &WriteOptions::default(), &mut pace);
        drop(checkpoint);

        self.store.install_checkpoint(written.map_err(failed)?);
        while self.store.continue_install(1) {}
        Ok(())
    }
}

/// Opens the member's WAL after the entry at `index`.
fn open_log(trial: &Trial, index: Index, identity: WalMetadata) -> Result<Tailer, Interruption> {
    let wal = trial.dir.wal();
    let tailer = Tailer::open(&OsFs, &wal, index).map_err(Error::from)?;
    if tailer.metadata() == Some(identity) {
        return Ok(tailer);
    }

    let endpoint = &trial.member.endpoint;
    Err(Interruption::LogLost(format!(
        "{wal:?} is not the WAL of member {:x} at {endpoint}; set --endpoint to the client URL of \
         the member on this host",
        identity.node.0
    )))
}

/// Creates the trial's directory, and checks that a snapshot and its import fit there.
fn create_scratch(trial: &Trial, identity: WalMetadata) -> Result<Scratch, Interruption> {
    let status = trial.member.status()?;
    let file_bytes = status.db_size.cast_unsigned();
    let used_bytes = status.db_size_in_use.cast_unsigned();

    let path = trial.scratch_dir.join(format!("quoin-trial-{:x}", identity.node.0));
    let mut scratch = Scratch::create(&path).map_err(failed)?;
    // Leave etcd the space for a defragmentation, which copies its database.
    if OsFs.volume(&path) == OsFs.volume(&trial.dir.snap()) {
        let root_only_bytes = OsFs.available_bytes(&path).saturating_sub(free_bytes(&path));
        scratch = scratch.with_reserve(file_bytes.max(FIXED_DISK_BYTES) + root_only_bytes);
    }
    scratch.check_space(file_bytes + used_bytes).map_err(failed)?;
    Ok(scratch)
}

/// Copies the member's newest `.snap` files, and returns a directory with them and its WAL.
///
/// The import needs a file from before the snapshot. etcd keeps only five, so it can purge all of
/// those while it sends a large snapshot.
fn keep_snap_files(trial: &Trial, scratch: &Scratch) -> Result<DataDir, Interruption> {
    let kept = DataDir::new(scratch.path()).with_wal(&trial.dir.wal());
    std::fs::create_dir_all(kept.snap()).map_err(failed)?;

    let source = trial.dir.snap();
    let unreadable = |path: &Path, error: &std::io::Error| {
        Interruption::Unavailable(format!("cannot read {path:?}: {error}"))
    };
    let mut names = OsFs.list(&source).map_err(|error| unreadable(&source, &error))?;
    names.retain(|name| Path::new(name).extension().is_some_and(|it| it == "snap"));
    names.sort();

    for name in names.iter().rev().take(SNAP_FILES_KEPT) {
        // etcd may be writing or purging the file. The import fails if it has no usable one.
        let path = source.join(name);
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(unreadable(&path, &error)),
        };
        if SnapFile::read(&bytes).is_ok() {
            let copy = scratch.fs().create(&kept.snap().join(name));
            copy.and_then(|copy| copy.write_at(&bytes, 0)).map_err(failed)?;
        }
    }
    Ok(kept)
}

/// Loads `snapshot`, which includes the entry at `applied`, as a takeover of `dir` would.
fn import(
    fs: &dyn FileSystem,
    dir: &DataDir,
    snapshot: &Path,
    applied: u64,
) -> Result<Store, Interruption> {
    let mut reason = String::new();
    for _ in 0..MATCH_ATTEMPTS {
        let import = match DbImport::read(fs, snapshot) {
            Ok(import) => import,
            Err(ImportError::File(error)) => return Err(failed(error)),
            Err(error) => return Err(rejected("snapshot", Index(applied), 0, error)),
        };
        match match_running_log(fs, dir, snapshot, import.with_min_index(applied)) {
            Ok(loaded) => return Ok(loaded.store),
            Err(error) => reason = error.to_string(),
        }
        std::thread::sleep(MATCH_PAUSE);
    }
    Err(Interruption::LogLost(reason))
}

/// Removes a large file. Freeing all its blocks at once would stall etcd's syncs on the same disk.
fn remove_in_steps(fs: &dyn FileSystem, path: &Path) -> std::io::Result<()> {
    let file = fs.open(path, OpenMode::ReadWrite)?;
    let steps = file.len()? / FREED_BYTES_PER_STEP;
    for step in (1..=steps).rev() {
        file.set_len(step * FREED_BYTES_PER_STEP)?;
        std::thread::sleep(FREE_PAUSE);
    }
    fs.remove(path)
}

/// Returns the difference that quoin rejects an entry or a snapshot.
fn rejected(kind: &'static str, index: Index, revision: i64, error: impl Display) -> Interruption {
    let name = index.to_string();
    let etcd = "accepted".to_owned();
    Interruption::Differs(vec![Difference { kind, name, revision, etcd, quoin: error.to_string() }])
}

fn failed(error: impl Display) -> Interruption {
    Interruption::Failed(format!("cannot use --scratch-dir: {error}"))
}
