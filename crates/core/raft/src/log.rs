//! The in-memory log: a compacted prefix, the entries after it, and cursors for the written,
//! committed and applied indexes.
//!
//! Storage writes are numbered and complete in order, and several may be in flight. Each write
//! makes the log durable up to its last index. Truncating the log lowers that index in all
//! in-flight writes. An old write therefore never marks newer entries at the same indexes as
//! durable, even if the original entries are later restored.
//!
//! A committed entry is on a quorum's disks, so it may be applied before it is durable here. Until
//! then it is *unsynced*.
//!
//! Invariants:
//! - `applied <= applying <= commit <= last`.
//! - `base <= applied` and `base <= persisted`, unless a snapshot is being installed.
//! - No membership change is unsynced.
//! - `persisted <= writing <= last`.
//! - Entries up to `commit` never change.
//!
//! The callers decide when to append and commit.

use std::collections::VecDeque;

use crate::types::{Entry, EntryId, EntryKind, Index, RaftSnapshot, Term};

/// The memory for an unsynced entry's queued write and acknowledgment, besides the entry itself.
const UNSYNCED_OVERHEAD_BYTES: u64 = 512;

/// A storage write that was issued to the driver but is not yet acknowledged.
#[derive(Clone, Copy, Debug)]
struct Write {
    number: u64,
    /// The log is durable up to this index once this write and all earlier writes complete.
    durable_to: Index,
    installs_snapshot: bool,
}

/// A received snapshot that storage and the state machine have not installed yet.
#[derive(Clone, Debug)]
struct PendingSnapshot {
    snapshot: RaftSnapshot,
    is_issued: bool,
}

/// A batch of committed entries delivered to the driver: its last index and its size.
#[derive(Clone, Copy, Debug)]
struct Batch {
    last: Index,
    bytes: u64,
}

/// The result of appending entries from a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendOutcome {
    /// The log matches the leader's up to this index.
    Matched(Index),
    /// The entry preceding the new entries is missing or has a different term.
    Mismatch,
    /// The entry at this index conflicts with a committed entry. The log is unchanged.
    CommittedConflict(Index),
}

/// A node's in-memory log.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    /// The last compacted entry.
    base: EntryId,
    entries: VecDeque<Entry>,
    /// The last index issued to the driver for writing.
    writing: Index,
    /// Storage is known to match this log up to this index.
    persisted: Index,
    writes: VecDeque<Write>,
    commit: Index,
    /// The last index delivered to the driver for applying.
    applying: Index,
    /// The delivered batches that cover the entries after `applied`, up to `applying`.
    batches: VecDeque<Batch>,
    applied: Index,
    /// The memory for the entries after `persisted`, up to `applying`.
    unsynced_bytes: u64,
    unsynced_bytes_max: u64,
    install: Option<PendingSnapshot>,
}

impl Log {
    /// Creates a log from durable entries that the caller has validated.
    pub(crate) fn new(base: EntryId, entries: Vec<Entry>, commit: Index, applied: Index) -> Self {
        let last = base.index + entries.len() as u64;
        assert!(
            base.index <= applied && applied <= commit && commit <= last,
            "the applied and commit indexes are in order and within the log"
        );

        Self {
            base,
            entries: entries.into(),
            writing: last,
            persisted: last,
            writes: VecDeque::new(),
            commit,
            applying: applied,
            batches: VecDeque::new(),
            applied,
            unsynced_bytes: 0,
            unsynced_bytes_max: 0,
            install: None,
        }
    }

    /// Returns the last compacted entry.
    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the index that follows the last compacted entry.
    pub(crate) fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// Returns the ID of the last entry, or of the last compacted entry if the log is empty.
    pub(crate) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, Entry::id)
    }

    pub(crate) fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the index up to which the state machine has applied the log.
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the index up to which storage is known to match this log.
    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    /// Returns the memory that the unsynced entries take.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    pub(crate) fn set_unsynced_bytes_max(&mut self, bytes: u64) {
        self.unsynced_bytes_max = bytes;
    }

    /// Returns the applied index if that entry is unsynced, and otherwise zero.
    pub(crate) fn unsynced_applied(&self) -> Index {
        if self.applied > self.persisted { self.applied } else { Index::ZERO }
    }

    /// Returns true while a received snapshot is not yet installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.install.is_some()
    }

    /// Returns the term at `index`, if that entry is in the log or is the last compacted entry.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Returns true if the log's term at `id.index` equals `id.term`. The last compacted entry
    /// counts.
    pub(crate) fn match_term(&self, id: EntryId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// Returns true if a log whose last entry is `last` is at least as up to date as this log.
    pub(crate) fn is_up_to_date(&self, last: EntryId) -> bool {
        let own = self.last();
        // Compare terms before lengths (Raft paper, 5.4.1): a long log from an old term may lack
        // entries committed in a later term.
        (last.term, last.index) >= (own.term, own.index)
    }

    /// Returns the entries starting at `from`, up to `max_bytes` in total. The first entry is
    /// included regardless of its size.
    pub(crate) fn slice(&self, from: Index, max_bytes: u64) -> Vec<Entry> {
        let mut bytes = 0u64;
        let mut taken = Vec::new();
        for entry in self.range(from, self.last_index()) {
            bytes = bytes.saturating_add(entry.size());
            // Always include one entry, or an oversized entry would block the follower forever.
            if bytes > max_bytes && !taken.is_empty() {
                break;
            }
            taken.push(entry.clone());
        }
        taken
    }

    /// Finds the last index at which this log could match another log that has `term` at `index`.
    ///
    /// Returns the highest index up to `index` whose term is at most `term`, and that entry's term.
    /// The term is `None` if the index is compacted or beyond the end of this log.
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> (Index, Option<Term>) {
        let mut guess = index;
        // Terms never decrease along a log, so the other log has no term above `term` up to
        // `index`. This skips whole terms per round trip, whereas the Raft paper backs up one entry
        // at a time.
        loop {
            match self.term(guess) {
                Some(own) if own > term && guess > Index::ZERO => guess = guess.prev(),
                own => return (guess, own),
            }
        }
    }

    /// Appends an entry created by this node as the leader.
    pub(crate) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_index().next(), "a log has no gaps");
        debug_assert!(entry.term >= self.last().term, "terms never decrease along a log");
        self.entries.push_back(entry);
    }

    /// Appends consecutive entries from a leader after `prev`. Matching entries are kept. The first
    /// conflicting entry and all entries after it are replaced.
    pub(crate) fn try_append(&mut self, prev: EntryId, mut entries: Vec<Entry>) -> AppendOutcome {
        // The consistency check (Raft paper, 5.3): by induction, logs that match at `prev` match on
        // all earlier entries.
        if !self.match_term(prev) {
            return AppendOutcome::Mismatch;
        }

        let last = prev.index + entries.len() as u64;
        // Truncate only on a real conflict. Appends can be delayed or duplicated, and truncating at
        // `prev` for a stale one would drop entries that this node has since acknowledged.
        let Some(known) = entries.iter().position(|entry| !self.match_term(entry.id())) else {
            return AppendOutcome::Matched(last);
        };

        let from = prev.index + known as u64 + 1;
        // A correct leader has every committed entry. A conflict here means that a disk lost or
        // changed data, and obeying the leader would spread the corruption.
        if from <= self.commit {
            return AppendOutcome::CommittedConflict(from);
        }

        self.truncate(from);
        self.entries.extend(entries.drain(known..));
        self.debug_assert_cursors();
        AppendOutcome::Matched(last)
    }

    /// Advances the commit index to `index`. Never lowers it.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last_index(), "the commit index must be within the log");
        self.commit = self.commit.max(index);
    }

    /// Replaces the whole log with a snapshot, which the next `Ready` delivers for installation.
    pub(crate) fn install(&mut self, snapshot: RaftSnapshot) {
        assert!(snapshot.meta.index > self.commit, "a snapshot must not lose committed entries");

        // The old log is a prefix of the snapshot only up to the commit index. Later entries,
        // including those in in-flight writes, may conflict with it.
        self.persisted = self.persisted.min(self.commit);
        for write in &mut self.writes {
            write.durable_to = Index::ZERO;
        }

        self.base = snapshot.meta.id();
        self.entries.clear();
        self.unsynced_bytes = 0;
        self.writing = self.base.index;
        self.commit = self.base.index;
        self.install = Some(PendingSnapshot { snapshot, is_issued: false });
        self.debug_assert_cursors();
    }

    /// Returns true if there are entries or a snapshot that have not been issued for writing.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.writing < self.last_index() || self.install.as_ref().is_some_and(|it| !it.is_issued)
    }

    /// Issues write `number` and returns its contents: the pending snapshot, if any, and the
    /// unwritten entries.
    pub(crate) fn next_unwritten(&mut self, number: u64) -> (Option<RaftSnapshot>, Vec<Entry>) {
        let mut snapshot = None;
        if let Some(pending) = &mut self.install
            && !pending.is_issued
        {
            pending.is_issued = true;
            snapshot = Some(pending.snapshot.clone());
        }

        let entries: Vec<Entry> =
            self.range(self.writing.next(), self.last_index()).cloned().collect();
        self.writing = self.last_index();

        let installs_snapshot = snapshot.is_some();
        self.writes.push_back(Write { number, durable_to: self.writing, installs_snapshot });
        (snapshot, entries)
    }

    /// Records that all writes up to `number` are durable.
    pub(crate) fn written_to(&mut self, number: u64) {
        while let Some(&write) = self.writes.front()
            && write.number <= number
        {
            self.writes.pop_front();
            self.unsynced_bytes -= self.unsynced_cost(self.applying.min(write.durable_to));
            self.persisted = self.persisted.max(write.durable_to);
            // The state machine has now installed the snapshot, which supersedes all entries
            // delivered before it.
            if write.installs_snapshot {
                self.install = None;
                self.applying = self.base.index;
                self.applied = self.base.index;
                self.batches.clear();
            }
        }
        self.debug_assert_cursors();
    }

    /// Returns the next committed entries to apply. Each entry is returned once, and at most
    /// `max_bytes` are outstanding at a time.
    pub(crate) fn next_committed(&mut self, max_bytes: u64) -> Vec<Entry> {
        let Some(batch) = self.next_batch(max_bytes) else { return Vec::new() };
        let entries: Vec<Entry> = self.range(self.applying.next(), batch.last).cloned().collect();

        self.unsynced_bytes += entries.iter().map(|entry| self.cost_of(entry)).sum::<u64>();
        self.applying = batch.last;
        self.batches.push_back(batch);
        self.debug_assert_cursors();
        entries
    }

    /// Records that the state machine has applied the log up to `index`. Ignores an index that is
    /// stale or superseded by a snapshot.
    pub(crate) fn applied_to(&mut self, index: Index) {
        if index <= self.applied || self.is_installing() {
            return;
        }
        assert!(index <= self.applying, "index {index} was applied but never delivered");

        self.applied = index;
        while self.batches.front().is_some_and(|it| it.last <= index) {
            self.batches.pop_front();
        }
    }

    /// Returns true if a committed membership change is unapplied, or if a snapshot that may
    /// contain one is being installed.
    pub(crate) fn has_unapplied_conf_change(&self) -> bool {
        self.is_installing() || self.has_conf_change(self.applied, self.commit)
    }

    /// Returns true if a log that stops at `other` is more up to date than this one.
    pub(crate) fn is_behind(&self, other: EntryId) -> bool {
        self.is_up_to_date(other) && self.last() != other
    }

    /// Returns the first unapplied membership change, whether or not it is committed.
    pub(crate) fn next_conf_change(&self) -> Option<&Entry> {
        self.conf_changes(self.applied, self.last_index()).next()
    }

    /// Returns true if there is a membership change in the index range `(after, to]`.
    pub(crate) fn has_conf_change(&self, after: Index, to: Index) -> bool {
        self.conf_changes(after, to).next().is_some()
    }

    /// Returns true if a membership change after `after` is committed.
    pub(crate) fn has_committed_conf_change(&self, after: Index) -> bool {
        // Skip the unsynced entries: they include no change, and a hung disk leaves many.
        self.has_conf_change(after, self.persisted.min(self.commit))
            || self.has_conf_change(after.max(self.applying), self.commit)
    }

    /// Iterates over the membership changes in the index range `(after, to]`.
    pub(crate) fn conf_changes(&self, after: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let from = after.max(self.base.index).next();
        self.range(from, to.max(self.base.index)).filter(|entry| match entry.kind {
            EntryKind::Normal => false,
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => true,
        })
    }

    /// Discards the entries up to and including `to`, which must be applied and durable.
    pub(crate) fn compact(&mut self, to: Index) {
        if to <= self.base.index {
            return;
        }
        assert!(to <= self.applied, "compaction to {to} beyond applied index {}", self.applied);
        assert!(to <= self.persisted, "compaction to {to} beyond durable index {}", self.persisted);

        // Keep the last compacted entry's term for the consistency check of the next append.
        let term = self.term(to).expect("an applied entry after the base is in the log");
        self.entries.drain(..self.offset(to.next()));
        self.base = EntryId { index: to, term };
    }

    /// Restores compacted entries to the front of the log. The first entry becomes the new base.
    ///
    /// Returns false and changes nothing unless the entries are consecutive and the last one is the
    /// current base.
    pub(crate) fn prepend(&mut self, entries: Vec<Entry>) -> bool {
        let is_consecutive = entries.windows(2).all(|pair| pair[1].index == pair[0].index.next());
        let joins = entries.last().map(Entry::id) == Some(self.base);
        // During a snapshot installation, the base marks where applying resumes and must not move.
        if !is_consecutive || !joins || self.is_installing() {
            return false;
        }

        self.base = entries[0].id();
        self.entries.reserve(entries.len());
        for entry in entries.into_iter().skip(1).rev() {
            self.entries.push_front(entry);
        }
        true
    }

    /// Checks the order of the cursors, as the module's invariants state it.
    fn debug_assert_cursors(&self) {
        debug_assert!(self.applied <= self.applying, "only delivered entries are applied");
        debug_assert!(self.applying <= self.commit, "only committed entries are delivered");
        debug_assert!(self.commit <= self.last_index(), "the commit index is within the log");
        debug_assert!(self.persisted <= self.writing, "only issued entries are durable");
        debug_assert!(self.writing <= self.last_index(), "issued entries are within the log");
        if !self.is_installing() {
            debug_assert!(self.base.index <= self.applied, "only applied entries are compacted");
            debug_assert!(self.base.index <= self.persisted, "only durable entries are compacted");
            let is_ahead = self.applying > self.persisted;
            debug_assert_eq!(is_ahead, self.unsynced_bytes > 0, "the unsynced entries are counted");
        }
    }

    fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.base.index.0)?.checked_sub(1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Iterates over the entries in `from..=to`, all of which must exist.
    fn range(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let end = self.offset(to.next());
        self.entries.range(self.offset(from).min(end)..end)
    }

    fn offset(&self, index: Index) -> usize {
        usize::try_from(index - self.first_index()).expect("the log fits in memory")
    }

    /// Removes the entries from index `from` on.
    fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "committed entries never change");

        let kept = from.prev();
        self.entries.truncate(self.offset(from));
        self.writing = self.writing.min(kept);
        self.persisted = self.persisted.min(kept);

        // In-flight writes contain the truncated entries. Their completion must not mark the
        // replacements as durable, or this node would acknowledge entries that it can still lose.
        for write in &mut self.writes {
            write.durable_to = write.durable_to.min(kept);
        }
    }

    /// Returns the extent of the next entries to apply, or `None` if none can be delivered now.
    /// `max_bytes` also covers the batches that are delivered but not yet applied.
    fn next_batch(&self, max_bytes: u64) -> Option<Batch> {
        if self.is_installing() || self.commit <= self.applying {
            return None;
        }

        let waiting: u64 = self.batches.iter().map(|it| it.bytes).sum();
        let mut batch = Batch { last: self.applying, bytes: 0 };
        let mut unsynced_bytes = self.unsynced_bytes;
        for entry in self.range(self.applying.next(), self.commit) {
            if !self.may_deliver(entry, unsynced_bytes) {
                break;
            }
            unsynced_bytes += self.cost_of(entry);

            let bytes = batch.bytes.saturating_add(entry.size());
            // If nothing is outstanding, always deliver one entry, or an oversized entry would
            // never be applied.
            let is_first = waiting == 0 && batch.bytes == 0;
            if waiting.saturating_add(bytes) > max_bytes && !is_first {
                break;
            }
            batch = Batch { last: entry.index, bytes };
        }
        if batch.bytes > 0 { Some(batch) } else { None }
    }

    /// Returns true if the committed `entry` may follow unsynced entries of `unsynced_bytes`.
    fn may_deliver(&self, entry: &Entry, unsynced_bytes: u64) -> bool {
        // A node that forgot a change could campaign among voters that it has helped to replace.
        let is_change = entry.kind != EntryKind::Normal;
        let fits = unsynced_bytes + self.cost_of(entry) <= self.unsynced_bytes_max;
        entry.index <= self.persisted || (!is_change && fits)
    }

    /// Returns what `entry` adds to the unsynced bytes while it is delivered.
    fn cost_of(&self, entry: &Entry) -> u64 {
        if entry.index > self.persisted { entry.size() + UNSYNCED_OVERHEAD_BYTES } else { 0 }
    }

    /// Returns the memory for the unsynced entries up to `to`.
    fn unsynced_cost(&self, to: Index) -> u64 {
        if self.is_installing() || to <= self.persisted {
            return 0;
        }
        self.range(self.persisted.next(), to).map(|entry| self.cost_of(entry)).sum()
    }
}

#[cfg(test)]
mod tests;
