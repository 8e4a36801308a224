//! Decides when to write a checkpoint and when writes must wait for one.
//!
//! There are three main triggers:
//! - The log has become long, large or expensive to replay.
//! - Unflushed records (those not yet in a segment file) use too much memory.
//! - The segment files hold many dead bytes, which a checkpoint reclaims by rewriting them.
//!
//! The first two thresholds scale with the size of the index that the checkpoint would write. If
//! the records are large and incompressible, they wait until the WAL seals its segment, so that the
//! checkpoint can refer to the values there. The third trigger also fires on an idle store, and
//! after a received snapshot, where the checkpoint removes the files of the replaced state.
//!
//! A member that lacks disk space does not wait for much to accumulate, and a failed
//! checkpoint is repeated until it succeeds.
//!
//! If clients write faster than checkpoints can flush, the [`Backlog`] decides which writes must
//! wait. They wait only while a checkpoint or its follow-up work is in progress.

use quoin_datadir::budget::{Demand, LogBacklog};
use quoin_raft::{Index, SnapshotMeta};
use quoin_store::Store;

use crate::NodeOptions;
use crate::backlog::{Backlog, WriteDelay};

#[cfg(test)]
mod tests;

/// The unflushed bytes that trigger a checkpoint are at least this fraction of a segment,
/// unless the memory limit forbids that.
const UNFLUSHED_DIVISOR: u64 = 4;
/// A checkpoint is due once the log has grown by this many segments, or as many times the unflushed
/// bytes that trigger one. Entries that store nothing, such as failed compares, count only here.
const LOG_MULTIPLE: u64 = 2;
/// A log of this many times that size is no longer bounded by checkpoints.
const LOG_BACKLOG_MULTIPLE: u64 = 2;
/// Replay work that triggers a checkpoint, in changed keys beyond one per entry. For a large store,
/// the threshold rises to one unit per [`INDEX_BYTES_PER_WORK`] bytes of its index.
const REPLAY_WORK_MIN: u64 = 250_000;
const INDEX_BYTES_PER_WORK: u64 = 16;
/// Proposals are delayed when the unflushed bytes exceed this multiple of the checkpoint
/// threshold. That is 128 MiB with a 32 MiB memory budget.
const BACKLOG_MULTIPLE: usize = 8;
/// The limit is at least this share of the key files, so that it covers the writes that arrive
/// while a checkpoint replaces them, and until the next one has flushed those writes.
const BACKLOG_INDEX_PERCENT: u64 = 250;
/// Under a memory limit, a checkpoint is due at this fraction of the backlog's share at the latest.
const DUE_DIVISOR: usize = 4;
/// Startup waits for a checkpoint when the unflushed bytes reach this multiple of the threshold.
const STARTUP_MULTIPLE: usize = 2;
/// Cooldown after a checkpoint if the index exceeds [`COOLDOWN_INDEX_BYTES`]. Without it, heavy
/// load would cause back-to-back checkpoints.
const COOLDOWN_TICKS: u64 = 10;
const COOLDOWN_INDEX_BYTES: u64 = 64 << 10;
/// The cooldown is cut short when the unflushed bytes reach this multiple of the checkpoint
/// threshold. This leaves time for the next checkpoint before proposals are delayed.
const COOLDOWN_MULTIPLE: usize = 3;
/// Segment files are rewritten only if that frees at least this fraction of a segment and, unless
/// space is scarce, the next fraction of their total size.
const WORTHWHILE_DIVISOR: u64 = 32;
const DEAD_DIVISOR: u64 = 16;
/// Minimum delay between a checkpoint and the next checkpoint that only reclaims disk space.
const REWRITE_TICKS: u64 = 20;
/// Delay after a failed checkpoint before memory pressure, dead bytes or a repair trigger another.
const RETRY_TICKS: u64 = 100;

/// An incremental checkpoint is charged this fraction of the key files, because it brings their
/// next complete rewrite closer.
const INCREMENT_DIVISOR: u64 = 4;
/// A checkpoint waits for a WAL segment to be sealed for at most this many ticks, and only until
/// the backlog reaches this multiple of the threshold, which is below [`BACKLOG_MULTIPLE`].
const SEAL_WAIT_TICKS: u64 = 50;
const SEAL_WAIT_MULTIPLE: usize = 7;
/// A checkpoint counts as aligned with a sealed segment if it has at most this many later bytes.
const SEAL_SLACK_BYTES: u64 = 6 << 20;

/// Schedules checkpoints.
#[derive(Debug)]
pub(crate) struct CheckpointScheduler {
    snapshot_count: u64,
    unflushed_max: usize,
    /// The share of the memory limit, which the backlog keeps to however large the index is.
    backlog_max: usize,
    segment_bytes: u64,
    /// Log index of the most recently started checkpoint, or of the state loaded at startup.
    last_index: Index,
    /// Log index of the newest checkpoint passed to the WAL for recording.
    logged: Index,
    /// Log index of the newest checkpoint that this process has written.
    written: Index,
    /// Size of the last checkpoint file.
    last_bytes: u64,
    /// The last entry of the newest sealed WAL segment, until it is applied.
    sealed: Option<Index>,
    /// Value of `log_bytes` when that entry was applied.
    log_bytes_at_seal: Option<u64>,
    /// The last entry of a sealed segment, until a checkpoint that releases it starts.
    unreleased: Option<Index>,
    /// The tick since which a due checkpoint has waited for a seal.
    awaits_seal_since: Option<u64>,
    /// Bytes of entries applied since the last checkpoint started.
    log_bytes: u64,
    /// Bytes of the earlier entries that no finished checkpoint covers.
    uncovered_bytes: u64,
    /// Bytes of records that this member's own writes added since the last checkpoint started.
    own_bytes: usize,
    /// Those that they added earlier, and that the last checkpoint flushes.
    earlier_own_bytes: usize,
    /// Whether the last checkpoint failed.
    has_failed: bool,
    lacks_space: bool,
    /// Whether no checkpoint has released the segments that the WAL kept before the disk became
    /// full.
    is_newly_full: bool,
    /// Value of [`Store::replay_work`] when the last checkpoint started.
    last_work: u64,
    in_progress: bool,
    /// Earliest ticks at which memory pressure or a repair (this field) and reclaimable files (the
    /// next field) may trigger a checkpoint.
    memory_not_before: u64,
    files_not_before: u64,
    cooldown_until: u64,
    /// Whether writes have waited for the checkpoint in progress, which then gets no cooldown.
    is_behind: bool,
    now: u64,
    /// Whether the segment files hold enough dead bytes to justify a rewrite.
    rewrites: bool,
    /// Whether a received snapshot left unused files, and whether the checkpoint in progress will
    /// remove them.
    has_unused_files: bool,
    removes_unused_files: bool,
    /// Index of the last entry that etcd must not replay: a v2 request or a downgrade.
    last_unreplayable: Index,
    is_stopping: bool,
    /// The last entry that lowered the cluster version.
    last_downgrade: Index,
    /// Whether the files are corrupt, and whether the checkpoint in progress will repair them.
    needs_repair: bool,
    is_repairing: bool,
    /// A finished checkpoint that the next turn records in the WAL.
    to_log: Option<SnapshotMeta>,
}

impl CheckpointScheduler {
    /// Creates the scheduler for a member whose initial state is at `last_index`.
    pub(crate) fn new(last_index: Index, options: &NodeOptions) -> Self {
        Self {
            snapshot_count: options.snapshot_count,
            unflushed_max: unflushed_max(options),
            backlog_max: options.memory.unflushed_bytes(),
            segment_bytes: options.segment_bytes,
            last_index,
            logged: last_index,
            last_bytes: 0,
            sealed: None,
            log_bytes_at_seal: None,
            written: Index::ZERO,
            unreleased: None,
            awaits_seal_since: None,
            log_bytes: 0,
            uncovered_bytes: 0,
            own_bytes: 0,
            earlier_own_bytes: 0,
            has_failed: false,
            lacks_space: false,
            is_newly_full: false,
            last_work: 0,
            in_progress: false,
            memory_not_before: 0,
            files_not_before: 0,
            cooldown_until: 0,
            is_behind: false,
            now: 0,
            rewrites: false,
            has_unused_files: false,
            removes_unused_files: false,
            last_unreplayable: Index::ZERO,
            is_stopping: false,
            last_downgrade: Index::ZERO,
            needs_repair: false,
            is_repairing: false,
            to_log: None,
        }
    }

    /// Adjusts the thresholds to a new memory limit in `options`.
    pub(crate) fn fit_memory(&mut self, options: &NodeOptions) {
        self.unflushed_max = unflushed_max(options);
        self.backlog_max = options.memory.unflushed_bytes();
    }

    /// Records that an entry of `bytes` bytes was applied.
    pub(crate) fn applied(&mut self, bytes: usize) {
        self.log_bytes += bytes as u64;
    }

    /// Records that a write of this member's own clients added `bytes` unflushed bytes.
    pub(crate) fn applied_own(&mut self, bytes: usize) {
        self.own_bytes = self.own_bytes.saturating_add(bytes);
    }

    /// Records that the WAL sealed a segment whose last entry is `index`.
    ///
    /// Checkpoints are timed by this, because they can link to or release only a sealed segment.
    pub(crate) fn log_sealed(&mut self, index: Index) {
        self.sealed = Some(index);
        self.unreleased = Some(index);
    }

    /// Sets whether the disk budget lacks space. A full disk cancels all delays, because the
    /// WAL uses up the reserve until a checkpoint succeeds.
    pub(crate) fn set_lacks_space(&mut self, lacks_space: bool) {
        if lacks_space && !self.lacks_space {
            self.memory_not_before = 0;
            self.files_not_before = 0;
            self.is_newly_full = true;
        }
        self.lacks_space = lacks_space;
    }

    /// Postpones the next checkpoint that only reclaims disk space, because the last one had no
    /// space to rewrite the segment files.
    pub(crate) fn collection_blocked(&mut self) {
        self.files_not_before = self.now.saturating_add(RETRY_TICKS);
    }

    /// Records that the entry at `index` was a v2 request. Shutdown covers it with a checkpoint,
    /// because etcd 3.6 panics if it replays one.
    pub(crate) fn applied_v2(&mut self, index: Index) {
        self.last_unreplayable = index;
    }

    /// Makes a checkpoint due immediately, because the cluster version was lowered. An older etcd
    /// panics if it replays the entry that set the higher version.
    pub(crate) fn applied_downgrade(&mut self, index: Index) {
        self.last_downgrade = index;
        self.last_unreplayable = index;
    }

    /// Makes a checkpoint due that repairs corrupt files. An empty store has no files.
    pub(crate) fn request_repair(&mut self, store: &Store) {
        self.needs_repair = store.applied().index > 0;
    }

    /// Returns true if the checkpoint in progress repairs corruption, so that it must write the
    /// whole key index instead of building on the existing files.
    pub(crate) fn is_repairing(&self) -> bool {
        self.is_repairing
    }

    /// Returns true if a repair is due or in progress.
    pub(crate) fn awaits_repair(&self) -> bool {
        self.needs_repair || self.is_repairing
    }

    /// Makes a checkpoint due if a v2 request or downgrade was applied after the last checkpoint.
    ///
    /// etcd replays the log from its last snapshot record and, since 3.6, panics on a v2 request.
    /// Returns true once the snapshot record has been handed to the WAL, or if none is needed, and
    /// no repair is pending.
    pub(crate) fn prepare_stop(&mut self) -> bool {
        self.is_stopping = true;
        self.last_unreplayable <= self.logged && !self.has_unlogged() && !self.awaits_repair()
    }

    /// Records that a snapshot from the leader was installed at `index`. The installation writes
    /// its own WAL record.
    pub(crate) fn installed(&mut self, index: Index) {
        self.last_index = index;
        self.logged = index;
        self.last_work = 0;
        self.uncovered_bytes = 0;
    }

    /// Schedules a checkpoint to remove unused files after a received snapshot was installed or
    /// rejected. The delay lets the log thread adopt or discard the snapshot's files first.
    pub(crate) fn snapshot_decided(&mut self) {
        self.has_unused_files = true;
        self.files_not_before = self.now.saturating_add(REWRITE_TICKS);
    }

    /// Advances the clock and reevaluates whether the segment files are worth rewriting. No rewrite
    /// is scheduled while `is_collecting`, because garbage collection is still changing the dead
    /// byte count.
    pub(crate) fn tick(&mut self, now: u64, store: &Store, is_collecting: bool) {
        self.now = now;

        // The cost of a rewrite is proportional to the live bytes, so a large store waits until a
        // significant fraction is dead.
        let (all, dead) = store.file_bytes();
        let share = if self.lacks_space { 0 } else { all / DEAD_DIVISOR };
        self.rewrites = !is_collecting && dead >= self.worthwhile_bytes().max(share);
    }

    /// Returns true if a checkpoint is in progress, or if a delay may be holding one back.
    pub(crate) fn has_timers(&self) -> bool {
        let seal = self.awaits_seal_since.map_or(0, |since| since + SEAL_WAIT_TICKS);
        let deadlines = [seal, self.memory_not_before, self.files_not_before, self.cooldown_until];
        self.in_progress || deadlines.iter().any(|deadline| self.now < *deadline)
    }

    /// Records that a checkpoint finished. `index_bytes` is the size of its file, or `None` if the
    /// write failed.
    pub(crate) fn finished(&mut self, now: u64, index_bytes: Option<u64>) {
        self.in_progress = false;
        self.has_failed = index_bytes.is_none();

        if let Some(index_bytes) = index_bytes {
            self.written = self.last_index;
            self.last_bytes = index_bytes;
            self.uncovered_bytes = 0;
            if !self.is_behind {
                self.cooldown_until = now.saturating_add(COOLDOWN_TICKS);
            }
            // Memory pressure waits only for the cooldown, because memory keeps filling.
            self.memory_not_before = now;
            self.files_not_before = now.saturating_add(REWRITE_TICKS);
        } else {
            // The next checkpoint inherits this one's tasks.
            self.has_unused_files |= self.removes_unused_files;
            self.needs_repair |= self.is_repairing;
            self.memory_not_before = now.saturating_add(RETRY_TICKS);
            self.files_not_before = now.saturating_add(RETRY_TICKS);
        }

        self.is_repairing = false;
        self.is_behind = false;
        self.rewrites = false;
    }

    /// Queues a snapshot record for the WAL, unless this checkpoint or a later one is already
    /// recorded.
    pub(crate) fn announce(&mut self, meta: SnapshotMeta) {
        if meta.index > self.logged {
            self.logged = meta.index;
            self.to_log = Some(meta);
        }
    }

    /// Continues from the checkpoint `loaded`, where `logged` is the WAL's last record up to it.
    ///
    /// They differ if the member stopped right after writing the checkpoint. Without the record,
    /// etcd would replay the entries before it.
    pub(crate) fn resume(&mut self, loaded: SnapshotMeta, logged: Index) {
        self.logged = logged;
        self.announce(loaded);
    }

    /// Returns true if a checkpoint is waiting to be recorded in the WAL.
    pub(crate) fn has_unlogged(&self) -> bool {
        self.to_log.is_some() || self.logged < self.written
    }

    /// Returns true until the last checkpoint is written and installed.
    pub(crate) fn is_busy(&self, store: &Store) -> bool {
        self.in_progress || store.is_installing_checkpoint()
    }

    /// Returns true if the last checkpoint has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Returns the index of the newest checkpoint that was passed to the WAL, or waits for that.
    pub(crate) fn logged(&self) -> Index {
        self.logged
    }

    /// Takes the checkpoint that is waiting to be recorded in the WAL.
    pub(crate) fn take_for_log(&mut self) -> Option<SnapshotMeta> {
        self.to_log.take()
    }

    /// Returns true if a checkpoint should start now, and marks it as in progress.
    pub(crate) fn start_if_due(&mut self, store: &Store) -> bool {
        let is_full = store.unflushed_bytes() > self.due_bytes(store);
        let awaits_seal = self.awaits_seal(store, is_full);
        let is_due = self.is_required() || (self.is_worthwhile(store, is_full) && !awaits_seal);

        if self.in_progress {
            // Once writes have to wait, the next checkpoint skips the cooldown.
            self.is_behind |= self.backlog(store).delay() != WriteDelay::None;
            return false;
        }
        // Until the store has absorbed the previous checkpoint's record locations, it cannot tell
        // which records are already on disk.
        if !is_due || self.is_cooling_down(store) || store.is_installing_checkpoint() {
            return false;
        }

        self.start(store);
        true
    }

    /// Like [`Self::start_if_due`], for a startup that waits for each checkpoint. Only memory
    /// justifies that delay. After a failure, as on a full disk, the records stay in memory.
    pub(crate) fn start_if_backlogged(&mut self, store: &Store) -> bool {
        let backlog = self.backlog(store);
        if backlog.factor() < STARTUP_MULTIPLE || backlog.is_flushing || self.has_failed {
            return false;
        }

        self.start(store);
        true
    }

    /// Returns true if a repair, a downgrade or the shutdown needs a checkpoint.
    fn is_required(&self) -> bool {
        (self.now >= self.memory_not_before && self.needs_repair)
            || self.last_downgrade > self.last_index
            || (self.is_stopping && self.last_unreplayable > self.last_index)
    }

    /// Returns true if a checkpoint would save enough replay time, memory or disk space. `is_full`
    /// is whether the unflushed bytes exceed their threshold.
    fn is_worthwhile(&self, store: &Store, is_full: bool) -> bool {
        let applied = Index(store.applied().index);
        let entries = applied.0.saturating_sub(self.last_index.0);

        // With many keys and few changes, a trigger based on the entry count alone would write far
        // more bytes than the changes.
        let cost = self.index_cost(store);
        let is_long = entries >= self.snapshot_count && self.log_bytes >= cost / 2;
        let work = store.replay_work().saturating_sub(self.last_work).saturating_sub(entries);
        let is_expensive = work >= REPLAY_WORK_MIN.max(cost / INDEX_BYTES_PER_WORK);
        let is_large = self.log_bytes >= self.log_bytes_max(store);

        let frees_log = self.lacks_space && self.frees_log(applied);
        let has_unused_files = self.has_unused_files && applied > Index::ZERO;
        let frees_files = self.rewrites || frees_log || has_unused_files;

        is_long
            || is_expensive
            || (self.now >= self.memory_not_before && (is_full || is_large || self.has_failed))
            || (self.now >= self.files_not_before && frees_files)
    }

    /// Returns true during the pause that prevents back-to-back checkpoints under load. A repair, a
    /// small key index or a large backlog of unflushed records skips it.
    fn is_cooling_down(&self, store: &Store) -> bool {
        self.now < self.cooldown_until
            && !self.needs_repair
            && self.index_cost(store) > COOLDOWN_INDEX_BYTES
            && self.backlog(store).factor() < COOLDOWN_MULTIPLE
    }

    /// Marks a checkpoint of the applied state as in progress, and resets the triggers.
    pub(crate) fn start(&mut self, store: &Store) {
        self.in_progress = true;
        self.removes_unused_files = std::mem::take(&mut self.has_unused_files);
        self.is_repairing = std::mem::take(&mut self.needs_repair);

        let applied = Index(store.applied().index);
        self.last_index = applied;
        self.last_work = store.replay_work();
        if self.log_bytes > 0 {
            self.is_newly_full = false;
        }
        if self.unreleased.is_some_and(|sealed| applied > sealed) {
            self.unreleased = None;
        }

        let inherited_bytes = if self.has_failed { self.earlier_own_bytes } else { 0 };
        self.earlier_own_bytes = inherited_bytes.saturating_add(self.own_bytes);
        self.own_bytes = 0;

        self.uncovered_bytes += self.log_bytes;
        self.log_bytes = 0;
        self.log_bytes_at_seal = None;
        self.awaits_seal_since = None;
    }

    /// Returns true if a checkpoint may let the WAL release segments, which needs a new entry.
    ///
    /// A disk that has just become full counts, because the WAL then keeps fewer old segments.
    fn frees_log(&self, applied: Index) -> bool {
        self.unreleased.is_some_and(|sealed| applied > sealed)
            || (self.is_newly_full && self.log_bytes > 0)
            || self.log_bytes >= self.worthwhile_bytes()
    }

    /// Returns true if the checkpoint should wait until the WAL seals its next segment.
    ///
    /// A checkpoint can link to large values in a sealed segment instead of copying them, so it
    /// waits briefly if they make up most of the log. `is_full` is whether the unflushed bytes
    /// exceed their threshold.
    fn awaits_seal(&mut self, store: &Store, is_full: bool) -> bool {
        if self.sealed.is_some_and(|sealed| sealed.0 <= store.applied().index) {
            self.sealed = None;
            self.log_bytes_at_seal = Some(self.log_bytes);
        }

        let is_linkable = store.linkable_bytes() as u64 > self.log_bytes / 8 * 7;
        if !is_full || !is_linkable || self.in_progress {
            return false;
        }

        let since = *self.awaits_seal_since.get_or_insert(self.now);
        let backlog = self.backlog(store);
        self.log_bytes_at_seal.is_none_or(|at| self.log_bytes - at > SEAL_SLACK_BYTES)
            && self.now < since.saturating_add(SEAL_WAIT_TICKS)
            && backlog.factor() < SEAL_WAIT_MULTIPLE
            && backlog.bytes < backlog.max_bytes
    }

    /// Estimates the bytes that the next checkpoint writes for its own file and the key index.
    ///
    /// A compaction makes it replace all key files. An incremental checkpoint is charged a fraction
    /// of them, because it brings their next rewrite closer.
    fn index_cost(&self, store: &Store) -> u64 {
        let (key_bytes, is_replaced) = store.key_files();
        let rewritten = if is_replaced { key_bytes } else { key_bytes / INCREMENT_DIVISOR };
        self.last_bytes.saturating_add(rewritten)
    }

    /// Returns the number of unflushed bytes that triggers a checkpoint.
    ///
    /// It grows with the key index, so that a large index is not written for few changes.
    fn due_bytes(&self, store: &Store) -> usize {
        let in_proportion = usize::try_from(self.index_cost(store) / 2).unwrap_or(usize::MAX);
        self.unflushed_max.max(in_proportion).min(self.backlog_max / DUE_DIVISOR)
    }

    /// Returns the fewest bytes that are worth a checkpoint to free them.
    fn worthwhile_bytes(&self) -> u64 {
        self.segment_bytes / WORTHWHILE_DIVISOR
    }

    /// Returns the growth of the log that triggers a checkpoint.
    fn log_bytes_max(&self, store: &Store) -> u64 {
        LOG_MULTIPLE.saturating_mul(self.segment_bytes.max(self.due_bytes(store) as u64))
    }

    /// Returns the bytes of the applied entries that no finished checkpoint covers.
    fn uncovered_log_bytes(&self) -> u64 {
        self.uncovered_bytes + self.log_bytes
    }

    /// Returns the disk space that the next checkpoints need, and whether they keep the WAL short.
    pub(crate) fn demand(&self, store: &Store) -> Demand {
        let bound = LOG_BACKLOG_MULTIPLE.saturating_mul(self.log_bytes_max(store));
        let log = if self.uncovered_log_bytes() <= bound {
            LogBacklog::Bounded
        } else if self.has_failed {
            LogBacklog::Stuck
        } else {
            LogBacklog::Large
        };

        let view = store.view();
        // The leases and the v2 store may have grown since the last checkpoint.
        let head_bytes = (view.lease_bytes() + view.v2().size()) as u64;
        Demand {
            unflushed_bytes: store.unflushed_bytes() as u64,
            index_bytes: store.checkpoint_bytes().max(head_bytes) + store.key_files().0,
            collection_bytes: store.collection_bytes(),
            stored_bytes: view.size() as u64,
            database_bytes: 0,
            log,
        }
    }

    /// Returns the unflushed bytes and the thresholds that apply to them.
    pub(crate) fn backlog(&self, store: &Store) -> Backlog {
        let bytes = store.unflushed_bytes();
        let due_bytes = self.due_bytes(store);
        let max_bytes = backlog_limit(due_bytes, store.key_files().0).min(self.backlog_max);
        let is_flushing = self.in_progress || store.is_installing_checkpoint();
        let own_bytes = self.earlier_own_bytes.saturating_add(self.own_bytes);
        Backlog { bytes, own_bytes, due_bytes, max_bytes, is_flushing }
    }
}

/// Returns the unflushed bytes that trigger a checkpoint of a small key index.
fn unflushed_max(options: &NodeOptions) -> usize {
    let min_bytes = usize::try_from(options.segment_bytes / UNFLUSHED_DIVISOR);
    let wanted_bytes = min_bytes.unwrap_or(usize::MAX).max(options.memory_budget / 2);
    wanted_bytes.min(options.memory.unflushed_bytes() / BACKLOG_MULTIPLE)
}

/// Returns the unflushed bytes above which proposals are delayed. `due_bytes` triggers a
/// checkpoint. The limit grows with the key files, to cover the writes during their rewrite.
fn backlog_limit(due_bytes: usize, key_file_bytes: u64) -> usize {
    let for_index = key_file_bytes.saturating_mul(BACKLOG_INDEX_PERCENT) / 100;
    due_bytes.saturating_mul(BACKLOG_MULTIPLE).max(usize::try_from(for_index).unwrap_or(usize::MAX))
}
