use quoin_node::LogWork;
use quoin_raft::{Config, Entry, Restored, SnapshotMeta};

use super::*;

const MEMBERS: usize = 3;

fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

fn state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: NodeId(1), commit: Index(commit) }
}

/// Builds log work with entries and a hard state in `term`.
fn work(indexes: std::ops::RangeInclusive<u64>, term: u64, commit: u64) -> LogWork {
    let entry = |index| Entry { index: Index(index), term: Term(term), ..Entry::default() };
    let entries = indexes.map(entry).collect();
    LogWork { hard_state: Some(state(term, commit)), entries, ..LogWork::default() }
}

fn install(index: u64, term: u64) -> LogWork {
    let meta = SnapshotMeta { index: Index(index), term: Term(term), ..SnapshotMeta::default() };
    let hard_state = Some(state(term, index));
    LogWork { hard_state, snapshot: Some(meta), ..LogWork::default() }
}

/// Builds a recovered Raft whose log has entries with `terms` after `first`.
fn recovered(first: EntryId, terms: &[u64], hard_state: HardState) -> Raft {
    let entries = (1..).zip(terms).map(|(offset, &term)| Entry {
        index: first.index + offset,
        term: Term(term),
        ..Entry::default()
    });
    let entries = entries.collect();
    let applied = first.index;
    let restored = Restored { hard_state, first, entries, applied, ..Restored::default() };
    let config = Config {
        id: NodeId(1),
        election_ticks: 10,
        heartbeat_ticks: 1,
        max_size_per_message: 1 << 20,
        max_inflight_messages: 16,
        max_committed_bytes_per_ready: 1 << 20,
        max_uncommitted_bytes: 1 << 20,
        pre_vote: true,
        check_quorum: true,
        seed: 0,
    };
    Raft::new(config, restored).expect("the log is valid")
}

/// Builds a shadow with three synced entries in term 1, three in term 2, and the `unsynced` work.
fn shadow(unsynced: &[LogWork]) -> ShadowLog {
    let mut shadow = ShadowLog::default();
    let fresh = recovered(id(0, 0), &[1, 1, 1], HardState { vote: NodeId::NONE, ..state(1, 3) });
    shadow.recovered(&fresh, MEMBERS).expect("this is the initial log of a new member");
    shadow.append(&work(4..=6, 2, 4));
    shadow.synced();
    for work in unsynced {
        shadow.append(work);
    }
    shadow
}

fn check(unsynced: &[LogWork], first: EntryId, terms: &[u64], hard_state: HardState, fits: bool) {
    let raft = recovered(first, terms, hard_state);
    let result = shadow(unsynced).recovered(&raft, MEMBERS);
    assert_eq!(result.is_ok(), fits, "{result:?}");
}

#[test]
fn synced_records_must_be_recovered() {
    check(&[], id(0, 0), &[1, 1, 1, 2, 2, 2], state(2, 4), true);
    check(&[], id(0, 0), &[1, 1, 1, 2, 2], state(2, 4), false);
    check(&[], id(0, 0), &[1, 1, 1, 2, 2, 2], state(2, 3), false);
    check(&[], id(0, 0), &[1, 1, 1, 2, 2, 2, 2], state(2, 4), false);
    check(&[], id(0, 0), &[1, 1, 2, 2, 2, 2], state(2, 4), false);
    let other_vote = HardState { vote: NodeId(2), ..state(2, 4) };
    check(&[], id(0, 0), &[1, 1, 1, 2, 2, 2], other_vote, false);
}

#[test]
fn checkpoint_may_replace_the_log_prefix() {
    check(&[], id(4, 2), &[2, 2], state(2, 4), true);
    check(&[], id(5, 2), &[2], state(2, 5), true);
    check(&[], id(5, 2), &[], state(2, 5), false);
}

#[test]
fn any_prefix_of_unsynced_records_may_survive() {
    let unsynced = [work(7..=8, 2, 6)];
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 2, 2], state(2, 4), true);
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 2, 2, 2], state(2, 4), true);
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 2, 2, 2, 2], state(2, 6), true);
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 2, 2, 2], state(2, 6), false);
}

/// etcd once replayed stale entries that followed an overwritten one (etcd issue 22442).
#[test]
fn replaced_entries_must_not_come_back() {
    let unsynced = [work(5..=5, 3, 4)];
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 3], state(3, 4), true);
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 2, 2], state(2, 4), true);
    check(&unsynced, id(0, 0), &[1, 1, 1, 2, 3, 3], state(3, 4), false);
    let mut synced = shadow(&unsynced);
    synced.synced();
    let ghost = recovered(id(0, 0), &[1, 1, 1, 2, 2, 2], state(3, 4));
    assert!(synced.recovered(&ghost, MEMBERS).is_err());
}

#[test]
fn an_installed_snapshot_replaces_the_log() {
    let mut synced = shadow(&[install(20, 3), work(21..=22, 3, 20)]);
    synced.synced();
    assert_eq!(synced.durable().last(), id(22, 3));
    assert!(synced.durable().holds(id(4, 2)), "a snapshot covers the entries that it replaces");
    let raft = recovered(id(20, 3), &[3, 3], state(3, 20));
    assert_eq!(synced.recovered(&raft, MEMBERS), Ok(()));
}

/// Scenario: a snapshot from a non-member is on disk, and recovery must not start from it.
#[test]
fn snapshot_without_wal_record_is_ignored() {
    check(&[], id(20, 3), &[], state(2, 20), false);
    let half = LogWork { hard_state: None, ..install(20, 3) };
    check(&[half], id(20, 3), &[], state(2, 20), false);
    check(&[install(20, 3)], id(20, 3), &[], state(3, 20), true);
    check(&[install(20, 3)], id(0, 0), &[1, 1, 1, 2, 2, 2], state(2, 4), true);
}

#[test]
fn append_reports_overwritten_entries() {
    let mut shadow = shadow(&[]);
    assert!(!shadow.append(&work(7..=7, 2, 4)));
    assert!(shadow.append(&work(7..=7, 3, 4)));
}
