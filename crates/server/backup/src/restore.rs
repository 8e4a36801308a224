//! Restores a state by loading a snapshot and replaying later entries with the store's apply
//! function.
//!
//! At every mark, the replayed state is checked against the revision and hash that the member
//! reported.

use std::path::PathBuf;

use quoin_datadir::data_of;
use quoin_log as log;
use quoin_raft::Entry;
use quoin_store::{Checkpoint, Store};

use crate::ancestry::find_fork;
use crate::batch::LogBatch;
use crate::error::Error;
use crate::marks::Mark;
use crate::names::Point;
use crate::plan::{Goal, RestorePlan};
use crate::planted::InjectedBackupBug;
use crate::repository::Repository;
use crate::scratch::{Scratch, failed};
use crate::snapshot::SnapshotFile;
use crate::timeline::Timeline;

/// Replayed values are flushed to the scratch directory once they take more than this much memory.
const UNFLUSHED_BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 64 << 20 };

/// Executes a plan and returns the restored state.
///
/// The returned store reads its values from `scratch`, so keep that directory until a checkpoint
/// has been written elsewhere.
///
/// # Errors
/// Fails if a required object is missing or corrupt.
pub fn restore(
    repository: &Repository,
    plan: &RestorePlan<'_>,
    scratch: &Scratch,
) -> Result<Store, Error> {
    let RestorePlan { timeline, goal, .. } = *plan;
    let fork = find_fork(repository, timeline)?;
    let restored = restore_to_goal(repository, timeline, scratch, goal);
    let Some(fork) = fork else { return restored };

    // A forked timeline can restore only the states before its fork.
    match restored {
        Ok(store) if store.applied().index < fork.index => Ok(store),
        Ok(_) | Err(_) => Err(fork.error(timeline)),
    }
}

/// Chooses the snapshots from which a replay may start, and replays up to `goal`.
fn restore_to_goal(
    repository: &Repository,
    timeline: &Timeline,
    scratch: &Scratch,
    goal: Goal,
) -> Result<Store, Error> {
    let replay_from = |snapshots: &[Point]| {
        replay_from_first_intact(repository, timeline, scratch, goal, snapshots)
    };

    // Try the newest snapshot first, because it needs the shortest replay.
    let mut usable = timeline.snapshots.clone();
    usable.retain(|snapshot| goal.compare(*snapshot).is_le());
    usable.reverse();
    if let Goal::Entry(_) = goal {
        return replay_from(&usable);
    }

    // Changes to users, leases and v2 keys do not increment the revision. A snapshot at the target
    // revision may include hours of such changes, so use it only if there is no earlier snapshot.
    let (mut reached, before): (Vec<Point>, Vec<Point>) =
        usable.into_iter().partition(|snapshot| goal.compare(*snapshot).is_eq());
    reached.reverse();
    let Some(&first) = reached.first() else { return replay_from(&before) };
    if before.is_empty() {
        reached.retain(|snapshot| snapshot.index == first.index);
        return replay_from(&reached);
    }

    replay_from(&before).map_err(|error| match error {
        Error::Corrupt { .. } => Error::Target(format!(
            "{error}; `--at entry:{}` restores the same revision, with later changes of users, \
             leases and v2 keys",
            first.index
        )),
        error => error,
    })
}

/// Replays up to `goal` from the first of `snapshots` that is not corrupt.
fn replay_from_first_intact(
    repository: &Repository,
    timeline: &Timeline,
    scratch: &Scratch,
    goal: Goal,
    snapshots: &[Point],
) -> Result<Store, Error> {
    let mut failure = None;
    for snapshot in snapshots {
        if let Some(error) = &failure {
            log::warn!("trying an older snapshot of the backup", "error" => format!("{error}"));
        }

        match TimelineReplay::start(repository, timeline, scratch, *snapshot) {
            Ok(mut replay) => {
                replay.run_to(goal)?;
                return replay.into_store();
            }
            Err(error @ Error::Corrupt { .. }) => failure = Some(error),
            Err(error) => return Err(error),
        }
    }

    let no_snapshot = || Error::corrupt(timeline.id, "has no snapshot at or before the target");
    Err(failure.unwrap_or_else(no_snapshot))
}

/// A replay in progress: a store to which the entries of a timeline are being applied.
pub(crate) struct TimelineReplay<'a> {
    repository: &'a Repository,
    timeline: &'a Timeline,
    scratch: &'a Scratch,
    store: Store,
    /// The running checksum of the member's WAL at the last applied entry, if known.
    log_checksum: Option<u32>,
    /// Whether the snapshot included the v2 store.
    has_v2: bool,
    /// Whether the store has flushed segments to the scratch directory.
    is_flushed: bool,
}

impl<'a> TimelineReplay<'a> {
    /// Downloads and loads `snapshot`.
    pub(crate) fn start(
        repository: &'a Repository,
        timeline: &'a Timeline,
        scratch: &'a Scratch,
        snapshot: Point,
    ) -> Result<Self, Error> {
        let file = SnapshotFile::download(repository, scratch, timeline.id, snapshot)?;
        let mut store = file.load().map_err(|reason| {
            Error::corrupt(timeline.id.manifest(snapshot), format!("cannot be loaded: {reason}"))
        })?;
        // This store serves no reads, so a value cache would only take memory from the running
        // member.
        store.set_memory_budget(0);

        let has_v2 = !file.manifest.v2_store.is_empty();
        let log_checksum = file.manifest.log_checksum;
        Ok(Self { repository, timeline, scratch, store, log_checksum, has_v2, is_flushed: false })
    }

    /// Applies entries until the store reaches `goal`.
    pub(crate) fn run_to(&mut self, goal: Goal) -> Result<(), Error> {
        if self.has_reached(goal) {
            return Ok(());
        }

        let timeline = self.timeline;
        let last = timeline.batches.iter().find(|batch| goal.compare(batch.end).is_ge());
        let Some(last) = last else {
            return Err(timeline.missing(timeline.unlogged_end()));
        };
        let chain = timeline.chain(self.point(), *last)?;

        let with_entries = chain.iter().filter(|batch| batch.has_entries());
        let names = with_entries.map(|batch| timeline.id.batch(*batch));
        for (name, payload) in names.clone().zip(self.repository.read_all(names)) {
            let batch = LogBatch::decode(&name, payload?)?;
            self.apply_batch(&name, &batch, goal)?;
            // Free the batch before a flush, which needs memory of its own.
            drop(batch);
            if self.has_reached(goal) {
                return Ok(());
            }

            if self.store.unflushed_bytes() > UNFLUSHED_BYTES_MAX {
                self.flush()?;
            }
        }

        Err(Error::corrupt(timeline.id.batch(*last), "has fewer entries than its name indicates"))
    }

    fn apply_batch(&mut self, name: &str, batch: &LogBatch, goal: Goal) -> Result<(), Error> {
        let mut marks = batch.marks.0.iter().peekable();
        let applied = self.store.applied().index;

        for (position, entry) in batch.entries(name).enumerate() {
            let entry = entry?;
            let index = entry.index.0;
            // The first batch may start before the snapshot.
            if index <= applied {
                continue;
            }

            if !self.continues(batch.checksum_after(position)) {
                let problem =
                    format!("belongs to a different history than the state before entry {index}");
                return Err(Error::corrupt(name, problem));
            }
            self.log_checksum = batch.checksum_after(position + 1);

            let failed = |fatal| Error::corrupt(name, format!("cannot be applied: {fatal}"));
            self.apply(&entry).map_err(failed)?;

            while let Some(mark) = marks.next_if(|mark| mark.index <= index) {
                if mark.index == index && !self.matches(mark) {
                    let problem =
                        format!("produces a state that differs from the member's at entry {index}");
                    return Err(Error::corrupt(name, problem));
                }
            }
            if self.has_reached(goal) {
                break;
            }
        }

        self.store.discard_output();
        Ok(())
    }

    /// Returns whether an entry that follows the WAL checksum `preceding` may be applied. An
    /// unknown checksum on either side passes.
    fn continues(&self, preceding: Option<u32>) -> bool {
        let (Some(expected), Some(actual)) = (self.log_checksum, preceding) else { return true };
        expected == actual || InjectedBackupBug::JoinByIndex.is_planted()
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), quoin_store::Fatal> {
        let data = data_of(entry)?;
        self.store.apply(entry.index.0, entry.term.0, data).map(drop)
    }

    fn matches(&self, mark: &Mark) -> bool {
        self.store.revision() >= mark.revision
            && mark.state_hash.is_none_or(|hash| hash == self.store.view().state_point().state)
    }

    fn has_reached(&self, goal: Goal) -> bool {
        goal.compare(self.point()).is_eq()
    }

    fn point(&self) -> Point {
        Point {
            index: self.store.applied().index,
            revision: self.store.revision(),
            ..Point::default()
        }
    }

    /// Writes a checkpoint to the scratch directory and returns the checkpoint's directory.
    fn flush(&mut self) -> Result<PathBuf, Error> {
        // The first checkpoint copies the whole snapshot, and a later one may rewrite as much.
        self.scratch.check_space(self.store.view().size() as u64)?;
        let dir = self.scratch.path().join("store");
        let fs = self.scratch.fs().as_ref();
        fs.create_dir_all(&dir).map_err(|error| failed(&dir, &error))?;

        let conf = self.store.view().conf();
        let written = self.store.checkpoint(conf).write(fs, &dir).map_err(Error::local)?;
        self.store.install_checkpoint(written);
        while self.store.continue_install(1) {}
        self.is_flushed = true;
        Ok(dir)
    }

    /// Writes the state as a checkpoint and loads it back, as a member does at startup.
    pub(crate) fn reload(mut self) -> Result<Store, Error> {
        let dir = self.flush()?;
        let fs = self.scratch.fs().as_ref();
        drop(self);

        match Checkpoint::load_newest(fs, &dir).map_err(Error::local)? {
            Some(loaded) => Ok(loaded.store),
            None => Err(Error::Local(format!("{dir:?} has no checkpoint"))),
        }
    }

    fn into_store(self) -> Result<Store, Error> {
        let Self { mut store, scratch, has_v2, is_flushed, .. } = self;
        if !has_v2 {
            if store.view().v2().is_used() {
                log::warn!("the v2 data of the backed-up server is not restored");
            }
            // A v2 store built from the replayed entries alone would be partial but look complete.
            store.clear_v2();
        }

        if !is_flushed {
            return Ok(store);
        }

        // A checkpoint of this store in another directory would still refer to the scratch
        // segments. Only a store loaded from a database has all its records copied, so export and
        // reload it.
        let file = SnapshotFile::from_view(scratch, &store.view())?;
        drop(store);
        file.load().map_err(Error::Local)
    }
}
