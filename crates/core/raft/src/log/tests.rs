use bytes::Bytes;
use proptest::prelude::*;

use super::{AppendOutcome, Log};
use crate::types::{ConfState, Entry, EntryId, EntryKind, Index, RaftSnapshot, SnapshotMeta, Term};

fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// Returns entries with the given terms, starting at index `first`.
fn entries(first: u64, terms: &[u64]) -> Vec<Entry> {
    (first..)
        .zip(terms)
        .map(|(index, &term)| Entry {
            kind: EntryKind::Normal,
            term: Term(term),
            index: Index(index),
            data: Bytes::from(format!("{index}@{term}")),
        })
        .collect()
}

fn log(terms: &[u64]) -> Log {
    Log::new(id(0, 0), entries(1, terms), Index(0), Index(0))
}

fn terms(log: &Log) -> Vec<u64> {
    log.slice(log.first_index(), u64::MAX).iter().map(|entry| entry.term.0).collect()
}

fn snapshot(index: u64, term: u64) -> RaftSnapshot {
    let meta = SnapshotMeta { index: Index(index), term: Term(term), conf: ConfState::default() };
    RaftSnapshot { meta, data: Bytes::new() }
}

fn check_append(own: &[u64], prev: EntryId, sent: &[u64], expected: AppendOutcome, after: &[u64]) {
    let mut log = log(own);
    let outcome = log.try_append(prev, entries(prev.index.0 + 1, sent));
    assert_eq!(outcome, expected);
    assert_eq!(terms(&log), after);
}

#[test]
fn append_keeps_matching_entries_and_replaces_conflicts() {
    let matched = |index| AppendOutcome::Matched(Index(index));
    check_append(&[], id(0, 0), &[1], matched(1), &[1]);
    check_append(&[1, 1, 2], id(3, 2), &[2, 2], matched(5), &[1, 1, 2, 2, 2]);
    check_append(&[1, 1, 2], id(1, 1), &[3], matched(2), &[1, 3]);
    check_append(&[1, 1, 2], id(0, 0), &[1, 1, 3, 3], matched(4), &[1, 1, 3, 3]);
    check_append(&[1, 1, 2], id(3, 1), &[3], AppendOutcome::Mismatch, &[1, 1, 2]);
    check_append(&[1, 1, 2], id(4, 2), &[3], AppendOutcome::Mismatch, &[1, 1, 2]);
    check_append(&[1, 1, 2], id(2, 1), &[], matched(2), &[1, 1, 2]);
}

/// A delayed, shorter append must not truncate entries acknowledged since, which may already be
/// committed.
#[test]
fn stale_append_does_not_truncate_matching_tail() {
    check_append(&[1, 1, 1, 1], id(0, 0), &[1, 1], AppendOutcome::Matched(Index(2)), &[1, 1, 1, 1]);
}

#[test]
fn committed_entries_are_never_replaced() {
    let mut log = log(&[1, 1, 1]);
    log.commit_to(Index(2));
    assert_eq!(
        log.try_append(id(0, 0), entries(1, &[1, 2])),
        AppendOutcome::CommittedConflict(Index(2))
    );
    assert_eq!(terms(&log), [1, 1, 1]);
}

#[test]
fn find_conflict_skips_whole_terms() {
    let log = log(&[1, 3, 3, 4, 4, 5, 5, 5, 6]);
    let guess = |index, term| log.find_conflict_by_term(Index(index), Term(term));
    assert_eq!(guess(8, 3), (Index(3), Some(Term(3))));
    assert_eq!(guess(9, 2), (Index(1), Some(Term(1))));
    assert_eq!(guess(9, 6), (Index(9), Some(Term(6))));
    assert_eq!(guess(9, 0), (Index(0), Some(Term(0))));
    assert_eq!(guess(12, 1), (Index(12), None), "the term beyond the log is unknown");
}

#[test]
fn find_conflict_stops_at_compacted_prefix() {
    let log = Log::new(id(5, 4), entries(6, &[4, 6]), Index(5), Index(5));
    assert_eq!(log.find_conflict_by_term(Index(7), Term(1)), (Index(4), None));
}

#[test]
fn slices_are_bounded_but_never_empty() {
    let log = log(&[1, 1, 1, 1]);
    let size = log.slice(Index(1), u64::MAX)[0].size();
    assert_eq!(log.slice(Index(2), 0).len(), 1);
    assert_eq!(log.slice(Index(2), 2 * size).len(), 2);
    assert_eq!(log.slice(Index(5), u64::MAX).len(), 0);
}

/// Entries A are being written, B replaces them, and then A replaces B. The first write must not
/// mark A as durable, because the pending write of B will overwrite A in storage.
#[test]
fn old_write_does_not_persist_restored_entries() {
    let mut log = log(&[1]);
    let take = |log: &mut Log, term| log.try_append(id(1, 1), entries(2, &[term, term]));
    take(&mut log, 2);
    log.next_unwritten(1);
    take(&mut log, 3);
    log.next_unwritten(2);
    take(&mut log, 2);
    log.written_to(1);
    assert_eq!(log.persisted(), Index(1));
    log.next_unwritten(3);
    log.written_to(2);
    assert_eq!(log.persisted(), Index(1));
    log.written_to(3);
    assert_eq!(log.persisted(), Index(3));
}

#[test]
fn entries_are_delivered_only_when_locally_durable() {
    let mut log = log(&[1]);
    log.try_append(id(1, 1), entries(2, &[1, 1]));
    log.commit_to(Index(3));
    assert_eq!(log.next_committed(u64::MAX).len(), 1);
    log.next_unwritten(1);
    assert_eq!(log.next_committed(u64::MAX), []);
    log.written_to(1);
    assert_eq!(log.next_committed(u64::MAX).len(), 2);
    assert_eq!(log.next_committed(u64::MAX), []);
}

#[test]
fn delivery_waits_for_the_state_machine() {
    let mut log = log(&[1; 6]);
    log.commit_to(Index(6));
    let size = log.slice(Index(1), 0)[0].size();
    assert_eq!(log.next_committed(2 * size).len(), 2);
    assert_eq!(log.next_committed(3 * size).len(), 1);
    assert_eq!(log.next_committed(3 * size).len(), 0);
    log.applied_to(Index(1));
    assert_eq!(log.next_committed(3 * size).len(), 0, "a batch counts until it is fully applied");
    log.applied_to(Index(2));
    assert_eq!(log.next_committed(3 * size).len(), 2);
    log.applied_to(Index(5));
    assert_eq!(log.next_committed(0).len(), 1, "one entry is always delivered");
}

#[test]
fn snapshot_replaces_log_and_blocks_delivery_until_installed() {
    let mut log = log(&[1, 1, 1]);
    log.commit_to(Index(2));
    log.next_committed(u64::MAX);
    log.try_append(id(3, 1), entries(4, &[1]));
    log.next_unwritten(1);
    log.install(snapshot(10, 2));
    assert!(log.is_installing() && log.has_unwritten());
    assert_eq!((log.last(), log.commit(), log.persisted()), (id(10, 2), Index(10), Index(2)));
    let (handed, rest) = log.next_unwritten(2);
    assert_eq!((handed.map(|it| it.meta.index), rest.len()), (Some(Index(10)), 0));
    log.written_to(1);
    assert!(log.is_installing(), "the first write does not contain the snapshot");
    log.applied_to(Index(2));
    log.written_to(2);
    assert!(!log.is_installing());
    assert_eq!((log.applied(), log.persisted()), (Index(10), Index(10)));
    log.applied_to(Index(2));
    assert_eq!(log.applied(), Index(10));
}

#[test]
fn compaction_keeps_term_of_last_compacted_entry() {
    let mut log = log(&[1, 2, 3]);
    log.commit_to(Index(3));
    log.next_committed(u64::MAX);
    log.applied_to(Index(2));
    log.compact(Index(2));
    log.compact(Index(1));
    assert_eq!((log.base(), log.term(Index(2))), (id(2, 2), Some(Term(2))));
    assert_eq!((log.term(Index(1)), terms(&log)), (None, vec![3]));
}

/// A model of storage that applies writes in order, truncating on overwrite.
#[derive(Default)]
struct Disk {
    terms: Vec<u64>,
}

impl Disk {
    fn write(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.terms.truncate(entry.index.0 as usize - 1);
            self.terms.push(entry.term.0);
        }
    }
}

proptest! {
    /// Appends and truncations race with in-flight writes. Storage must always hold the prefix that
    /// the log reports as durable, and the whole log once all writes complete.
    #[test]
    fn persisted_prefix_is_in_storage(
        steps in prop::collection::vec((0u8..4, 0u64..8, 1usize..4), 1..60)
    ) {
        let (mut log, mut disk) = (log(&[]), Disk::default());
        let (mut term, mut number) = (1, 0);
        let mut in_flight = std::collections::VecDeque::new();
        for (action, position, count) in steps {
            match action {
                0 | 1 => {
                    term += u64::from(action);
                    let prev = Index(position.min(log.last_index().0));
                    let prev = id(prev.0, log.term(prev).unwrap().0);
                    log.try_append(prev, entries(prev.index.0 + 1, &vec![term; count]));
                }
                2 => {
                    number += 1;
                    in_flight.push_back((number, log.next_unwritten(number).1));
                }
                _ => {
                    if let Some((number, entries)) = in_flight.pop_front() {
                        disk.write(&entries);
                        log.written_to(number);
                    }
                }
            }
            let persisted = log.persisted().0 as usize;
            prop_assert!(disk.terms.len() >= persisted);
            prop_assert_eq!(&disk.terms[..persisted], &terms(&log)[..persisted]);
        }
        in_flight.push_back((number + 1, log.next_unwritten(number + 1).1));
        for (number, entries) in in_flight {
            disk.write(&entries);
            log.written_to(number);
        }
        prop_assert_eq!(log.persisted(), log.last_index());
        prop_assert_eq!(&disk.terms, &terms(&log));
    }
}
