//! An in-memory model of the log that a member's disk must contain.
//!
//! The simulator reports every appended record and every sync to the shadow. After a crash, the
//! recovered log must consist of all synced records plus some prefix of the unsynced ones.

use quoin_node::LogWork;
use quoin_raft::{EntryId, EntryKind, HardState, Index, NodeId, Raft, Term};

use super::{Violation, ensure};

/// A WAL record, which survives a crash entirely or not at all.
#[derive(Clone, Copy, Debug)]
enum ShadowRecord {
    Snapshot(EntryId),
    Entry(EntryId),
    State(HardState),
}

/// A Raft log's terms and hard state, without entry payloads.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogModel {
    base: EntryId,
    /// The terms of the entries after the base.
    terms: Vec<Term>,
    hard_state: HardState,
    /// A snapshot and the terms of the entries after it. Replaces the log once the commit index
    /// reaches the snapshot.
    installing: Option<(EntryId, Vec<Term>)>,
}

impl LogModel {
    /// Returns the initial log of each member of a new cluster with `members` members.
    fn first(members: usize) -> Self {
        let commit = Index(members as u64);
        let hard_state = HardState { term: Term(1), vote: NodeId::NONE, commit };
        Self { terms: vec![Term(1); members], hard_state, ..Self::default() }
    }

    /// Returns the ID of the last entry.
    pub(crate) fn last(&self) -> EntryId {
        let term = self.terms.last().copied().unwrap_or(self.base.term);
        EntryId { index: self.base.index + self.terms.len() as u64, term }
    }

    /// Returns the hard state.
    pub(crate) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns true if the log contains the entry, or if the entry precedes the log's snapshot.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        id.index < self.base.index || self.term(id.index) == Some(id.term)
    }

    fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let offset = index.0.checked_sub(self.base.index.0)?.checked_sub(1)?;
        self.terms.get(usize::try_from(offset).ok()?).copied()
    }

    fn append(&mut self, record: ShadowRecord) {
        match record {
            ShadowRecord::Snapshot(id) if self.holds(id) => {}
            ShadowRecord::Snapshot(id) => self.installing = Some((id, Vec::new())),
            ShadowRecord::Entry(id) => {
                let (base, terms) = match &mut self.installing {
                    Some((base, terms)) => (*base, terms),
                    None => (self.base, &mut self.terms),
                };
                let offset = id.index - base.index.next();
                terms.truncate(usize::try_from(offset).expect("a log fits in memory"));
                terms.push(id.term);
            }
            ShadowRecord::State(hard_state) => {
                self.hard_state = hard_state;
                let installed =
                    self.installing.take_if(|(base, _)| hard_state.commit >= base.index);
                if let Some((base, terms)) = installed {
                    self.base = base;
                    self.terms = terms;
                }
            }
        }
    }

    /// Returns true if `raft` is in the state that recovery from this log would produce.
    fn matches_recovered(&self, raft: &Raft) -> bool {
        let status = raft.status();
        let last = self.last();
        let HardState { term, vote, commit } = self.hard_state;
        // Recovery discards the vote if the entries show a later term than the hard state.
        let (term, vote) = if last.term > term { (last.term, NodeId::NONE) } else { (term, vote) };
        // A membership change in the log proves that the previous one is committed.
        let entries = raft.entries_from(Index(1), u64::MAX);
        let changes = entries.iter().rev().filter(|entry| entry.kind != EntryKind::Normal);
        let proven = changes.map(|entry| entry.index).nth(1).unwrap_or(Index::ZERO);
        raft.last_entry() == last
            && (status.term, status.vote) == (term, vote)
            && status.commit == commit.max(status.compacted).max(proven)
            && (status.compacted.0..=last.index.0)
                .map(Index)
                .all(|index| raft.term_at(index) == self.term(index) || index < self.base.index)
    }
}

/// A member's durable log, plus the unsynced records that may or may not survive a crash.
#[derive(Debug, Default)]
pub(crate) struct ShadowLog {
    durable: LogModel,
    unsynced: Vec<ShadowRecord>,
    /// Logs lost to disk corruption since the member was last allowed to vote.
    lost: Vec<LogModel>,
}

impl ShadowLog {
    /// Returns the log that survives any crash.
    pub(crate) fn durable(&self) -> &LogModel {
        &self.durable
    }

    /// Returns whether this member counts toward the quorum for `entry`, because it has the entry
    /// or had it before losing its disk.
    ///
    /// A late acknowledgment of a lost entry is safe. The member does not vote until it has the
    /// entry again, so any majority that elects a leader still includes a member that has the
    /// entry.
    pub(crate) fn counts_toward_quorum(&self, entry: EntryId) -> bool {
        self.durable.holds(entry) || self.lost.iter().any(|log| log.holds(entry))
    }

    /// Records that the member discarded its corrupt files and restarts with an empty log, unable
    /// to vote.
    pub(crate) fn start_rebuild(&mut self) {
        self.unsynced.clear();
        self.lost.push(std::mem::take(&mut self.durable));
    }

    /// Records that the member has been rebuilt and may vote again.
    pub(crate) fn finish_rebuild(&mut self) {
        self.lost.clear();
    }

    /// Records appended log work. Returns true if it overwrites existing entries.
    pub(crate) fn append(&mut self, work: &LogWork) -> bool {
        let last = self.written().last();
        let snapshot = work.snapshot.as_ref().map(|meta| ShadowRecord::Snapshot(meta.id()));
        let entries = work.entries.iter().map(|entry| ShadowRecord::Entry(entry.id()));
        let state = work.hard_state.map(ShadowRecord::State);
        self.unsynced.extend(snapshot.into_iter().chain(entries).chain(state));
        work.entries.first().is_some_and(|first| first.index <= last.index)
    }

    /// Marks all appended records as durable.
    pub(crate) fn synced(&mut self) {
        for record in self.unsynced.drain(..) {
            self.durable.append(record);
        }
    }

    /// Checks that a recovered log is one that a crash could have left, and adopts it. Other files
    /// on the disk, such as a received snapshot, must not affect the log.
    ///
    /// `members` is the initial cluster size for a founding member, or 0 for a member that joined
    /// later.
    pub(crate) fn recovered(&mut self, raft: &Raft, members: usize) -> Result<(), Violation> {
        let mut candidate = self.durable.clone();
        // A member with only a term was being rebuilt, even if this recovery has completed that.
        let is_new = candidate.last().index == Index::ZERO && candidate.hard_state.term.0 == 0;
        if members > 0 && is_new {
            candidate = LogModel::first(members);
        }

        let mut found = None;
        let records = self.unsynced.iter().map(Some);
        for record in [None].into_iter().chain(records) {
            if let Some(record) = record {
                candidate.append(*record);
            }
            if candidate.matches_recovered(raft) {
                found = Some(candidate.clone());
            }
        }

        ensure(found.is_some(), || {
            let (last, status) = (raft.last_entry(), raft.status());
            format!(
                "the log was recovered up to {last:?} with {status:?}, but {:?} was synced with \
                 {:?} and {:?} written after it",
                self.durable.last(),
                self.durable.hard_state,
                self.unsynced
            )
        })?;

        let mut found = found.expect("checked above");
        found.installing = None;
        self.durable = found;
        self.unsynced = Vec::new();
        if !raft.is_refilling() {
            self.finish_rebuild();
        }
        Ok(())
    }

    fn written(&self) -> LogModel {
        let mut log = self.durable.clone();
        self.unsynced.iter().for_each(|record| log.append(*record));
        log
    }
}

#[cfg(test)]
mod tests;
