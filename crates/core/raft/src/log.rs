//! The log in memory: a compacted prefix, the entries after it, and how far they are written,
//! committed and applied.
//!
//! Storage is written in order by numbered writes, of which several may be in flight. A write makes
//! the log durable up to its last index. Replacing entries lowers that index in the writes in
//! flight, so an old write never makes newer entries with the same indexes count as durable, not
//! even if the replacement is replaced back by the original entries.
//!
//! Invariants:
//! - `base <= applied <= applying <= commit <= last`, and `applying <= persisted` unless a
//!   snapshot is being installed.
//! - `persisted <= writing <= last`.
//! - Entries up to `commit` never change.
//!
//! Not here: who may append, when something is committed.

use std::collections::VecDeque;

use crate::types::{Entry, EntryId, EntryKind, Index, Snapshot, Term};

/// A write to storage that has been handed out and not yet been acknowledged.
#[derive(Clone, Copy, Debug)]
struct Write {
    number: u64,
    /// The log is durable up to here once the write and all before it are.
    durable_to: Index,
    installs_snapshot: bool,
}

/// A received snapshot on its way to storage and state machine.
#[derive(Clone, Debug)]
struct Install {
    snapshot: Snapshot,
    is_handed_out: bool,
}

/// Entries handed out to be applied, with their size.
#[derive(Clone, Copy, Debug)]
struct Batch {
    last: Index,
    bytes: u64,
}

/// What an append from a leader came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Appended {
    /// The logs are equal up to this index.
    Matched(Index),
    /// The entry before the new ones is missing or another one.
    Mismatch,
    /// An entry contradicts a committed one. Nothing was changed.
    Contradiction(Index),
}

/// The log of one node.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    /// The last compacted entry.
    base: EntryId,
    entries: VecDeque<Entry>,
    /// The last index handed out to be written.
    writing: Index,
    /// The last index up to which storage is known to hold this very log.
    persisted: Index,
    writes: VecDeque<Write>,
    commit: Index,
    /// The last index handed out to be applied.
    applying: Index,
    /// The entries after `applied` up to `applying`, as they were handed out.
    batches: VecDeque<Batch>,
    applied: Index,
    install: Option<Install>,
}

impl Log {
    /// Takes over a durable log. The caller has checked it.
    pub(crate) fn new(base: EntryId, entries: Vec<Entry>, commit: Index, applied: Index) -> Self {
        let last = base.index + entries.len() as u64;
        assert!(base.index <= applied && applied <= commit && commit <= last);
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
            install: None,
        }
    }

    /// Returns the last compacted entry.
    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the first index that can be read.
    pub(crate) fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// Returns the last entry, or the compacted one before an empty log.
    pub(crate) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, Entry::id)
    }

    /// Returns the index of the last entry.
    pub(crate) fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    /// Returns the commit index.
    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the index up to which the state machine has applied the log.
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the index up to which storage is known to hold this very log.
    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    /// Returns true while a received snapshot is not yet installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.install.is_some()
    }

    /// Returns the term of the entry at `index`, also of the last compacted one.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Returns true if the log holds this entry, or has just compacted it.
    pub(crate) fn match_term(&self, id: EntryId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// Returns true if a log that ends with `last` is at least as up to date as this one.
    pub(crate) fn is_up_to_date(&self, last: EntryId) -> bool {
        let own = self.last();
        // The term goes before the length (Raft paper, 5.4.1): a long log from an old term may
        // lack what a shorter one from a later term has committed.
        (last.term, last.index) >= (own.term, own.index)
    }

    /// Returns entries from `from` on, at least one if there is one, then up to `max_bytes`.
    pub(crate) fn slice(&self, from: Index, max_bytes: u64) -> Vec<Entry> {
        let mut bytes = 0u64;
        let mut taken = Vec::new();
        for entry in self.range(from, self.last_index()) {
            bytes = bytes.saturating_add(entry.size());
            // One entry always goes, or one that is larger than the bound would block the follower.
            if bytes > max_bytes && !taken.is_empty() {
                break;
            }
            taken.push(entry.clone());
        }
        taken
    }

    /// Guesses where this log and another one part, when all that is known of the other is that
    /// it holds `term` at `index`: returns the last index up to there with at most that term,
    /// and its term, or no term where this log cannot tell.
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> (Index, Option<Term>) {
        let mut guess = index;
        // Terms never decrease along a log, so the other log has no entry of a later term than
        // `term` up to `index`. One response skips whole terms, where the paper goes back by
        // entries.
        loop {
            match self.term(guess) {
                Some(own) if own > term && guess > Index::ZERO => guess = guess.prev(),
                own => return (guess, own),
            }
        }
    }

    /// Appends entries of the leader that this node is.
    pub(crate) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_index().next(), "a log has no gaps");
        self.entries.push_back(entry);
    }

    /// Takes entries after `prev` from a leader. What is there already stays; what contradicts
    /// is replaced, with everything after it. The entries are consecutive.
    pub(crate) fn try_append(&mut self, prev: EntryId, mut entries: Vec<Entry>) -> Appended {
        // The consistency check of the paper (5.3): by induction, logs that agree here agree on
        // everything before.
        if !self.match_term(prev) {
            return Appended::Mismatch;
        }
        let last = prev.index + entries.len() as u64;
        // Appends are delayed and repeated. Cutting the log off at `prev` for an old one would lose
        // entries that this node has acknowledged since, so only a real conflict truncates.
        let Some(known) = entries.iter().position(|entry| !self.match_term(entry.id())) else {
            return Appended::Matched(last);
        };
        let from = prev.index + known as u64 + 1;
        // A correct leader holds every committed entry. If this one does not, a disk has lost or
        // changed something, and following it would spread the damage.
        if from <= self.commit {
            return Appended::Contradiction(from);
        }
        self.truncate(from);
        self.entries.extend(entries.drain(known..));
        Appended::Matched(last)
    }

    /// Raises the commit index.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last_index(), "nothing is committed that is not in the log");
        self.commit = self.commit.max(index);
    }

    /// Replaces the whole log by a snapshot, which is then to be handed out and installed.
    pub(crate) fn install(&mut self, snapshot: Snapshot) {
        assert!(snapshot.meta.index > self.commit, "a snapshot must not lose committed entries");
        // Up to the commit index the old log is a prefix of what the snapshot stands for. What is
        // beyond may differ from it, and so may whatever the writes in flight still bring.
        self.persisted = self.persisted.min(self.commit);
        for write in &mut self.writes {
            write.durable_to = Index::ZERO;
        }
        self.base = snapshot.meta.id();
        self.entries.clear();
        self.writing = self.base.index;
        self.commit = self.base.index;
        self.install = Some(Install { snapshot, is_handed_out: false });
    }

    /// Returns true if there is something to write.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.writing < self.last_index()
            || self.install.as_ref().is_some_and(|it| !it.is_handed_out)
    }

    /// Hands out what is to be written: a snapshot, then the entries after it.
    pub(crate) fn next_unwritten(&mut self, number: u64) -> (Option<Snapshot>, Vec<Entry>) {
        let snapshot = self.install.as_mut().filter(|it| !it.is_handed_out).map(|it| {
            it.is_handed_out = true;
            it.snapshot.clone()
        });
        let entries: Vec<Entry> =
            self.range(self.writing.next(), self.last_index()).cloned().collect();
        self.writing = self.last_index();
        let installs_snapshot = snapshot.is_some();
        self.writes.push_back(Write { number, durable_to: self.writing, installs_snapshot });
        (snapshot, entries)
    }

    /// Takes the news that the writes up to `number` are durable.
    pub(crate) fn written_to(&mut self, number: u64) {
        while let Some(write) = self.writes.front().copied().filter(|it| it.number <= number) {
            self.writes.pop_front();
            self.persisted = self.persisted.max(write.durable_to);
            // Only now has the state machine taken the snapshot over; entries that were handed out
            // before it are part of it.
            if write.installs_snapshot {
                self.install = None;
                self.applying = self.base.index;
                self.applied = self.base.index;
                self.batches.clear();
            }
        }
    }

    /// Hands out entries to be applied: committed, durable here, each once, while less than
    /// `max_bytes` wait to be applied.
    pub(crate) fn next_committed(&mut self, max_bytes: u64) -> Vec<Entry> {
        let Some(batch) = self.next_batch(max_bytes) else { return Vec::new() };
        let entries = self.range(self.applying.next(), batch.last).cloned().collect();
        self.applying = batch.last;
        self.batches.push_back(batch);
        entries
    }

    /// Records that the state machine has applied the log up to `index`. News that a snapshot
    /// has overtaken are ignored.
    pub(crate) fn applied_to(&mut self, index: Index) {
        if index <= self.applied || self.is_installing() {
            return;
        }
        assert!(index <= self.applying, "{index} was applied, but not handed out");
        self.applied = index;
        while self.batches.front().is_some_and(|it| it.last <= index) {
            self.batches.pop_front();
        }
    }

    /// Returns true if a committed membership change waits to be applied, or if a snapshot that
    /// may contain one does.
    pub(crate) fn has_unapplied_conf_change(&self) -> bool {
        self.is_installing() || self.has_conf_change(self.applied, self.commit)
    }

    /// Returns true if there is a membership change after `after` up to `to`.
    pub(crate) fn has_conf_change(&self, after: Index, to: Index) -> bool {
        self.conf_changes(after, to).next().is_some()
    }

    /// Iterates over the membership changes after `after` up to `to`.
    pub(crate) fn conf_changes(&self, after: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let from = after.max(self.base.index).next();
        self.range(from, to.max(self.base.index)).filter(|entry| match entry.kind {
            EntryKind::Normal => false,
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => true,
        })
    }

    /// Forgets the entries up to `to`, which must have been applied.
    pub(crate) fn compact(&mut self, to: Index) {
        if to <= self.base.index {
            return;
        }
        assert!(to <= self.applied, "compaction to {to} beyond applied index {}", self.applied);
        // The term of the last compacted entry stays: the next append is checked against it.
        let term = self.term(to).expect("an applied entry after the base is in the log");
        self.entries.drain(..self.offset(to.next()));
        self.base = EntryId { index: to, term };
    }

    /// Takes compacted entries back; the first one becomes the base. Returns false, and changes
    /// nothing, unless they are consecutive and end with the present base.
    pub(crate) fn prepend(&mut self, entries: Vec<Entry>) -> bool {
        let is_consecutive = entries.windows(2).all(|pair| pair[1].index == pair[0].index.next());
        let joins = entries.last().map(Entry::id) == Some(self.base);
        // While a snapshot is installed the base says where applying continues.
        if !is_consecutive || !joins || self.is_installing() {
            return false;
        }
        self.base = entries[0].id();
        self.entries.reserve(entries.len());
        entries.into_iter().skip(1).rev().for_each(|entry| self.entries.push_front(entry));
        true
    }

    fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.base.index.0)?.checked_sub(1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Iterates over the entries from `from` to `to`, both included. All of them must exist.
    fn range(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let end = self.offset(to.next());
        self.entries.range(self.offset(from).min(end)..end)
    }

    fn offset(&self, index: Index) -> usize {
        usize::try_from(index - self.first_index()).expect("the log fits in memory")
    }

    fn truncate(&mut self, from: Index) {
        let kept = from.prev();
        self.entries.truncate(self.offset(from));
        self.writing = self.writing.min(kept);
        self.persisted = self.persisted.min(kept);
        // The writes in flight carry the replaced entries. Their acknowledgement must not count for
        // the new ones at the same indexes: this node would vouch for entries it can still lose.
        for write in &mut self.writes {
            write.durable_to = write.durable_to.min(kept);
        }
    }

    fn next_batch(&self, max_bytes: u64) -> Option<Batch> {
        // Others may have committed what this disk has not taken yet. If it were applied now, a
        // crash would leave a state machine that is ahead of its own log.
        let end = self.commit.min(self.persisted);
        if self.is_installing() || end <= self.applying {
            return None;
        }
        let waiting: u64 = self.batches.iter().map(|it| it.bytes).sum();
        let mut batch = Batch { last: self.applying, bytes: 0 };
        for entry in self.range(self.applying.next(), end) {
            let bytes = batch.bytes.saturating_add(entry.size());
            // With nothing under way one entry always goes, or a large one would never be applied.
            let is_first = waiting == 0 && batch.bytes == 0;
            if waiting.saturating_add(bytes) > max_bytes && !is_first {
                break;
            }
            batch = Batch { last: entry.index, bytes };
        }
        (batch.bytes > 0).then_some(batch)
    }
}

#[cfg(test)]
mod tests;
