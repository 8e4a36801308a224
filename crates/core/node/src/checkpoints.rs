//! When a checkpoint is due, and when writes must wait for one.
//!
//! There are three reasons: the log has grown long or expensive to replay; records that are
//! in no file fill the memory; or files are mostly dead, and a checkpoint rewrites them. The first
//! two cost an index of the whole store each time, so what they save must have grown in
//! proportion to it. The third one also strikes in a store that is idle, and after a snapshot was
//! received: the checkpoint removes the files of the state that is no longer used.
//!
//! Records that are in no file are in memory. Where clients write faster than checkpoints can,
//! proposals wait from [`BACKLOG_MULTIPLE`] times the bytes on that make a checkpoint due. They
//! wait only while a checkpoint or the work after it is under way, which ends by itself, so nothing
//! waits for ever.

use quoin_raft::{Index, SnapshotMeta};
use quoin_store::Store;

use crate::Options;

#[cfg(test)]
mod tests;

/// Bytes of records in no file that are no reason for a checkpoint, however small the budget is.
const UNFLUSHED_MIN: usize = 8 << 20;
/// Replay work, beyond one unit per entry, that makes a checkpoint due: that of changing as many
/// keys. A large store also waits for one unit per [`INDEX_BYTES_PER_WORK`] bytes of its index.
const REPLAY_WORK_MIN: u64 = 250_000;
const INDEX_BYTES_PER_WORK: u64 = 16;
/// How often the bytes that make a checkpoint due may be in no file before proposals wait: 128 MiB
/// with the memory budget of 32 MiB, or four times the index of a large store.
const BACKLOG_MULTIPLE: usize = 8;
/// Ticks of rest after a checkpoint with an index of more than [`REST_INDEX_BYTES`]. Under a high
/// load one would follow the other, and each writes the whole index again.
const REST_TICKS: u64 = 10;
const REST_INDEX_BYTES: u64 = 64 << 10;
/// The rest ends early when this many times the bytes that make a checkpoint due are in no file,
/// which leaves the next one time before proposals wait.
const REST_MULTIPLE: usize = 3;
/// Bytes that rewriting must give back at least, also as a part of all bytes of files.
const DEAD_MIN: u64 = 1 << 20;
const DEAD_PART: u64 = 16;
/// Ticks between the end of one checkpoint and the next for the sake of files.
const REWRITE_TICKS: u64 = 20;
/// Ticks until a checkpoint that could not be written is tried again for the sake of memory or
/// files.
const RETRY_TICKS: u64 = 100;

/// The time of the next checkpoint.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    snapshot_count: u64,
    unflushed_max: usize,
    /// The state of the checkpoint that was begun last, or that the member began with.
    last_index: Index,
    /// The index of the last one that the log knows.
    logged: Index,
    /// Bytes of the last index.
    last_bytes: u64,
    /// Bytes of entries since.
    log_bytes: u64,
    /// [`Store::replay_work`] when the last one began.
    last_work: u64,
    under_way: bool,
    /// When one may begin for the sake of memory, and of files.
    memory_not_before: u64,
    files_not_before: u64,
    rest_until: u64,
    now: u64,
    /// Whether rewriting files is worth it.
    rewrites: bool,
    /// Whether a received snapshot left unused files, and whether the checkpoint in progress will
    /// remove them.
    has_unused_files: bool,
    removes_unused_files: bool,
    /// The last entry that etcd must not replay.
    last_unreplayable: Index,
    is_stopping: bool,
    /// The last entry that lowered the cluster version.
    last_downgrade: Index,
    /// A checkpoint that the log shall name with the next turn.
    to_log: Option<SnapshotMeta>,
}

impl Checkpoints {
    /// For a member that begins with the state after an entry.
    pub(crate) fn new(last_index: Index, options: &Options) -> Self {
        Self {
            snapshot_count: options.snapshot_count,
            unflushed_max: UNFLUSHED_MIN.max(options.memory_budget / 2),
            last_index,
            logged: last_index,
            last_bytes: 0,
            log_bytes: 0,
            last_work: 0,
            under_way: false,
            memory_not_before: 0,
            files_not_before: 0,
            rest_until: 0,
            now: 0,
            rewrites: false,
            has_unused_files: false,
            removes_unused_files: false,
            last_unreplayable: Index::ZERO,
            is_stopping: false,
            last_downgrade: Index::ZERO,
            to_log: None,
        }
    }

    /// Takes note of an entry that was applied.
    pub(crate) fn applied(&mut self, bytes: usize) {
        self.log_bytes += bytes as u64;
    }

    /// Records that a v2 request was applied.
    pub(crate) fn applied_v2(&mut self, index: Index) {
        self.last_unreplayable = index;
    }

    /// Makes a checkpoint due at once, because the cluster version was lowered. The older etcd
    /// panics if it replays the entry that set the higher version.
    pub(crate) fn applied_downgrade(&mut self, index: Index) {
        (self.last_downgrade, self.last_unreplayable) = (index, index);
    }

    /// Makes a checkpoint due if there is a v2 request after the last one. etcd replays the log
    /// from its last snapshot record, and since 3.6 panics at such a request. Returns true once
    /// that record is on its way to the log, or is not needed.
    pub(crate) fn prepare_stop(&mut self) -> bool {
        self.is_stopping = true;
        self.last_unreplayable <= self.logged && self.to_log.is_none()
    }

    /// Takes note that a state of the leader was installed, which the log knows.
    pub(crate) fn installed(&mut self, index: Index) {
        (self.last_index, self.logged, self.last_work) = (index, index, 0);
    }

    /// Schedules a checkpoint after a received snapshot was installed or refused. The delay lets
    /// the log thread adopt or discard it first.
    pub(crate) fn snapshot_decided(&mut self) {
        self.has_unused_files = true;
        self.files_not_before = self.now.saturating_add(REWRITE_TICKS);
    }

    /// Looks at the files. While the store is being tidied, they are about to change.
    pub(crate) fn tick(&mut self, now: u64, store: &Store, tidying: bool) {
        self.now = now;
        // A small store is rewritten for a megabyte, a large one only for a part that matters:
        // rewriting costs what is alive.
        let (all, dead) = store.file_bytes();
        self.rewrites = !tidying && dead >= DEAD_MIN.max(all / DEAD_PART);
    }

    /// Takes note that a checkpoint was written with an index of so many bytes, or was not.
    pub(crate) fn ended(&mut self, now: u64, index_bytes: Option<u64>) {
        self.under_way = false;
        self.has_unused_files |= self.removes_unused_files && index_bytes.is_none();
        if index_bytes.is_some_and(|bytes| bytes > REST_INDEX_BYTES) {
            self.rest_until = now.saturating_add(REST_TICKS);
        }
        // Beyond that rest memory does not wait after a success: it is filled meanwhile.
        let (memory_pause, files_pause) =
            if index_bytes.is_some() { (0, REWRITE_TICKS) } else { (RETRY_TICKS, RETRY_TICKS) };
        self.memory_not_before = now.saturating_add(memory_pause);
        self.files_not_before = now.saturating_add(files_pause);
        self.last_bytes = index_bytes.unwrap_or(self.last_bytes);
        self.rewrites = false;
    }

    /// Lets the log know that there is a checkpoint, unless it knows of this one or a later one.
    pub(crate) fn announce(&mut self, meta: SnapshotMeta) {
        if meta.index > self.logged {
            self.logged = meta.index;
            self.to_log = Some(meta);
        }
    }

    /// Takes the checkpoint that the log does not know of.
    pub(crate) fn take_for_log(&mut self) -> Option<SnapshotMeta> {
        self.to_log.take()
    }

    /// Returns true if a checkpoint is to be written now, and takes note of that.
    pub(crate) fn begin_if_due(&mut self, store: &Store) -> bool {
        let applied = Index(store.applied().0);
        let entries = applied.0.saturating_sub(self.last_index.0);
        // Each checkpoint writes an index of the whole store. In a store with many keys and few
        // changes, one per so many entries would write far more than the changes themselves.
        let long_log = entries >= self.snapshot_count && self.log_bytes >= self.last_bytes / 2;
        let work = store.replay_work().saturating_sub(self.last_work).saturating_sub(entries);
        let is_expensive = work >= REPLAY_WORK_MIN.max(self.last_bytes / INDEX_BYTES_PER_WORK);
        let is_full = store.unflushed_bytes() > self.due_bytes();
        let frees_files = self.rewrites || (self.has_unused_files && applied > Index::ZERO);
        let due = long_log
            || is_expensive
            || self.last_downgrade > self.last_index
            || (self.is_stopping && self.last_unreplayable > self.last_index)
            || (self.now >= self.memory_not_before && is_full)
            || (self.now >= self.files_not_before && frees_files);
        let rests = self.now < self.rest_until && self.backlog(store).factor() < REST_MULTIPLE;
        // Until the last checkpoint is taken over, the store does not know what is in files
        // already.
        if !due || rests || self.under_way || store.is_placing() {
            return false;
        }
        self.under_way = true;
        self.removes_unused_files = std::mem::take(&mut self.has_unused_files);
        self.last_index = applied;
        self.log_bytes = 0;
        self.last_work = store.replay_work();
        true
    }

    /// Bytes of records in no file that make a checkpoint due.
    fn due_bytes(&self) -> usize {
        let in_proportion = usize::try_from(self.last_bytes / 2).unwrap_or(usize::MAX);
        self.unflushed_max.max(in_proportion)
    }

    /// What waits to be put into files.
    pub(crate) fn backlog(&self, store: &Store) -> Backlog {
        let (bytes, due_bytes) = (store.unflushed_bytes(), self.due_bytes());
        let max_bytes = due_bytes.saturating_mul(BACKLOG_MULTIPLE);
        let is_being_worked_off = self.under_way || store.is_placing();
        Backlog { bytes, due_bytes, max_bytes, is_being_worked_off }
    }
}

/// The records that wait to be put into files, and are in memory until then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Bytes of the records.
    pub bytes: usize,
    /// Bytes that make a checkpoint due.
    pub due_bytes: usize,
    /// Bytes beyond which proposals wait.
    pub max_bytes: usize,
    /// Whether a checkpoint or the work after it is under way.
    pub is_being_worked_off: bool,
}

impl Backlog {
    /// Whether proposals wait.
    pub(crate) fn holds_back(self) -> bool {
        self.is_being_worked_off && self.bytes > self.max_bytes
    }

    /// How often the bytes that make a checkpoint due are there: by so much the background must go
    /// faster.
    #[must_use]
    pub fn factor(self) -> usize {
        self.bytes / self.due_bytes.max(1)
    }
}
