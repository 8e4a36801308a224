//! Checks Raft's safety properties across all members: one leader per term, one vote per member and
//! term, and a single committed log.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_raft::{Entry, EntryId, EntryKind, Index, NodeId, Term};
use quoin_store::{EntryData, Store};

use super::{CheckResult, Violation, ensure};
use crate::trace::hash_of;

/// All leaders, votes and log entries observed in a run.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    committed: Vec<Entry>,
    /// For each committed entry, the term in which it was committed, which may be later than the
    /// entry's own term.
    committed_in: Vec<Term>,
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// Hash of every entry that any member has written to its log.
    written: BTreeMap<(Index, Term), u64>,
}

impl Agreement {
    /// Returns the index of the last committed entry.
    pub(crate) fn last(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Returns the committed entry at `index`.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let position = usize::try_from(index.0.checked_sub(1)?).ok()?;
        self.committed.get(position)
    }

    /// Records that `member` is the leader of `term`. Returns true the first time the term's leader
    /// is seen.
    pub(crate) fn record_leader(&mut self, member: NodeId, term: Term) -> Result<bool, Violation> {
        let known = self.leaders.insert(term, member);
        ensure(known.is_none_or(|known| known == member), || {
            format!("{known:?} and {member} are both leaders of term {term}")
        })?;
        Ok(known.is_none())
    }

    /// Returns the last entry committed before `term`, which the leader of `term` must have in its
    /// log.
    pub(crate) fn last_before(&self, term: Term) -> Option<EntryId> {
        let count = self.committed_in.partition_point(|committed_in| *committed_in < term);
        self.committed[..count].last().map(Entry::id)
    }

    /// Records that `member` sent a vote for `candidate`, and checks that it votes only once per
    /// term.
    pub(crate) fn votes(&mut self, member: NodeId, term: Term, candidate: NodeId) -> CheckResult {
        let known = self.votes.insert((member, term), candidate);
        ensure(known.is_none_or(|known| known == candidate), || {
            format!("{member} votes for {candidate} in term {term}, after it voted for {known:?}")
        })
    }

    /// Records that `member` wrote `entry` to its log, and checks that index and term determine the
    /// content.
    pub(crate) fn record_write(&mut self, member: NodeId, entry: &Entry) -> CheckResult {
        let hash = hash_of(&entry.data) ^ entry.kind as u64;
        let known = self.written.insert((entry.index, entry.term), hash);
        ensure(known.is_none_or(|known| known == hash), || {
            format!(
                "{member} writes conflicting content for entry {} of term {}",
                entry.index, entry.term
            )
        })
    }

    /// Records that `member`, while in `term`, considers `entry` committed. Returns true if it is
    /// the first member to do so.
    pub(crate) fn committed(
        &mut self,
        member: NodeId,
        term: Term,
        entry: &Entry,
    ) -> Result<bool, Violation> {
        if let Some(known) = self.entry(entry.index) {
            ensure(known == entry, || {
                format!("{member} committed {entry:?} where {known:?} had been committed")
            })?;
            return Ok(false);
        }
        ensure(entry.index == self.last().next(), || {
            format!("{member} committed entry {} after entry {}", entry.index, self.last())
        })?;
        let latest = self.committed_in.last().copied().unwrap_or_default();
        self.committed.push(entry.clone());
        self.committed_in.push(term.max(latest));
        Ok(true)
    }

    /// Replays the committed log up to `applied`, treating entry `skipped` as a no-op.
    pub(crate) fn replay(&self, applied: u64, skipped: u64) -> Result<Store, Violation> {
        let mut store = Store::new();
        for entry in self.committed.iter().take_while(|entry| entry.index.0 <= applied) {
            let data = if entry.index.0 == skipped { Bytes::new() } else { entry.data.clone() };
            apply(&mut store, entry.id(), &Entry { data, ..entry.clone() })?;
        }
        Ok(store)
    }

    /// Returns a store that contains the effects of all entries up to `applied` but reports
    /// `applied - 1` as its applied index. This works by dropping an empty entry, so it returns
    /// `None` if the log has none.
    pub(crate) fn replay_ahead(&self, applied: u64) -> Result<Option<Store>, Violation> {
        let named = self.committed.iter().take_while(|entry| entry.index.0 < applied);
        let is_empty = |entry: &Entry| entry.kind == EntryKind::Normal && entry.data.is_empty();
        let Some(empty) = self.committed.iter().position(is_empty) else { return Ok(None) };
        let contained = self.committed.iter().enumerate().filter(|(place, _)| *place != empty);
        let mut store = Store::new();
        for (name, (_, entry)) in named.zip(contained) {
            apply(&mut store, name.id(), entry)?;
        }
        Ok(Some(store))
    }
}

fn apply(store: &mut Store, name: EntryId, entry: &Entry) -> Result<(), Violation> {
    let data = match entry.kind {
        EntryKind::Normal => EntryData::Normal(&entry.data),
        EntryKind::ConfChange | EntryKind::ConfChangeV2 => EntryData::ConfChange(&entry.data),
    };
    let applied = store.apply(name.index.0, name.term.0, data);
    applied.map(drop).map_err(|fatal| fatal.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(0xa);
    const B: NodeId = NodeId(0xb);

    fn entry(index: u64, term: u64, data: &'static str) -> Entry {
        let data = Bytes::from_static(data.as_bytes());
        Entry { kind: EntryKind::Normal, term: Term(term), index: Index(index), data }
    }

    #[test]
    fn term_has_at_most_one_leader() {
        let mut agreement = Agreement::default();
        assert_eq!(agreement.record_leader(A, Term(1)), Ok(true));
        assert_eq!(agreement.record_leader(A, Term(1)), Ok(false));
        assert_eq!(agreement.record_leader(B, Term(2)), Ok(true));
        assert!(agreement.record_leader(B, Term(1)).is_err());
    }

    #[test]
    fn member_votes_once_per_term() {
        let mut agreement = Agreement::default();
        assert_eq!(agreement.votes(A, Term(1), B), Ok(()));
        assert_eq!(agreement.votes(A, Term(1), B), Ok(()));
        assert_eq!(agreement.votes(A, Term(2), A), Ok(()));
        assert!(agreement.votes(A, Term(1), A).is_err());
    }

    #[test]
    fn committed_entries_never_change_and_leave_no_gap() {
        let mut agreement = Agreement::default();
        assert_eq!(agreement.committed(A, Term(1), &entry(1, 1, "x")), Ok(true));
        assert_eq!(agreement.committed(B, Term(2), &entry(1, 1, "x")), Ok(false));
        assert!(agreement.committed(B, Term(2), &entry(1, 1, "y")).is_err());
        assert!(agreement.committed(B, Term(2), &entry(1, 2, "x")).is_err());
        assert!(agreement.committed(B, Term(2), &entry(3, 2, "z")).is_err());
    }

    #[test]
    fn index_and_term_identify_an_entry() {
        let mut agreement = Agreement::default();
        assert_eq!(agreement.record_write(A, &entry(1, 1, "x")), Ok(()));
        assert_eq!(agreement.record_write(B, &entry(1, 1, "x")), Ok(()));
        assert_eq!(agreement.record_write(B, &entry(1, 2, "y")), Ok(()));
        assert!(agreement.record_write(B, &entry(1, 1, "y")).is_err());
    }

    #[test]
    fn leader_must_hold_entries_committed_in_earlier_terms() {
        let mut agreement = Agreement::default();
        assert_eq!(agreement.last_before(Term(5)), None);
        for (index, term, leader) in [(1, 1, 1), (2, 3, 3), (3, 3, 5), (4, 5, 5)] {
            agreement.committed(A, Term(leader), &entry(index, term, "x")).unwrap();
        }
        let id = |index, term| Some(EntryId { index: Index(index), term: Term(term) });
        assert_eq!(agreement.last_before(Term(5)), id(2, 3));
        assert_eq!(agreement.last_before(Term(6)), id(4, 5));
    }
}
