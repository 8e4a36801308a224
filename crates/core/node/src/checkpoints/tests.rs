use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::compare::CompareResult;
use quoin_api::etcdserverpb::{Compare, InternalRaftRequest, PutRequest, TxnRequest};
use quoin_raft::{Index, NodeId, SnapshotMeta};
use quoin_store::{EntryData, Store};

use super::{
    Backlog, COOLDOWN_INDEX_BYTES, COOLDOWN_MULTIPLE, COOLDOWN_TICKS, CheckpointScheduler,
    REPLAY_WORK_MIN, RETRY_TICKS, REWRITE_TICKS, SEAL_SLACK_BYTES, SEAL_WAIT_MULTIPLE,
    SEAL_WAIT_TICKS, WriteDelay, backlog_limit,
};
use crate::NodeOptions;

const UNFLUSHED_MIN: usize = 8 << 20;

struct SchedulerFixture {
    store: Store,
    checkpoints: CheckpointScheduler,
    now: u64,
}

impl SchedulerFixture {
    fn new(snapshot_count: u64, memory_budget: usize) -> Self {
        let options = NodeOptions {
            id: NodeId(1),
            election_ticks: 10,
            heartbeat_ticks: 1,
            request_timeout_ticks: 70,
            read_retry_ticks: 5,
            snapshot_count,
            memory_budget,
            memory: crate::MemoryBudget::UNLIMITED,
            segment_bytes: 32 << 20,
            catchup_entries: 5_000,
            pre_vote: true,
            seed: 1,
            start_ms: 1,
            tick_ms: 100,
            lease_checkpoint_ticks: 100,
            lease_checkpoints: true,
        };
        let checkpoints = CheckpointScheduler::new(Index(0), &options);
        Self { store: Store::new(), checkpoints, now: 0 }
    }

    fn put(&mut self, bytes: usize) {
        self.put_value(vec![0; bytes]);
    }

    /// Puts `mebibytes` values of 1 MiB that look incompressible.
    fn put_linkable(&mut self, mebibytes: usize) {
        let value = (0..=u8::MAX).collect::<Vec<_>>().repeat(4096);
        (0..mebibytes).for_each(|_| self.put_value(value.clone()));
    }

    fn put_value(&mut self, value: Vec<u8>) {
        let key = Bytes::from(self.store.applied().index.to_string());
        let put = PutRequest { key, value: value.into(), ..PutRequest::default() };
        let request = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
        let entry = Bytes::from(request.encode_to_vec());
        let index = self.store.applied().index + 1;
        self.store.apply(index, 1, EntryData::Normal(&entry)).expect("the put is valid");
        self.checkpoints.applied(entry.len());
    }

    fn starts(&mut self) -> bool {
        self.checkpoints.start_if_due(&self.store)
    }

    fn wait(&mut self, ticks: u64) {
        self.now += ticks;
        self.checkpoints.tick(self.now, &self.store, false);
    }
}

#[test]
fn long_log_triggers_one_checkpoint_at_a_time() {
    let mut member = SchedulerFixture::new(10, 0);
    (0..9).for_each(|_| member.put(1));
    assert!(!member.starts());
    member.put(1);
    assert!(member.starts());
    (0..20).for_each(|_| member.put(1));
    assert!(!member.starts(), "a checkpoint is in progress");
    member.checkpoints.finished(member.now, Some(100));
    assert!(member.starts());
}

/// etcd 3.6 panics if it replays the entry that raised the cluster version to 3.7.
#[test]
fn downgrade_triggers_checkpoint_and_delays_stop() {
    let mut member = SchedulerFixture::new(10, 0);
    member.put(1);
    member.checkpoints.applied_downgrade(Index(1));
    assert!(member.starts());
    assert!(!member.checkpoints.prepare_stop());
    member.checkpoints.finished(member.now, Some(100));
    member.checkpoints.announce(SnapshotMeta { index: Index(1), ..SnapshotMeta::default() });
    assert!(member.checkpoints.take_for_log().is_some() && member.checkpoints.prepare_stop());
    assert!(!member.starts());
}

#[test]
fn repair_delays_stop_until_a_later_checkpoint_succeeds() {
    let mut member = SchedulerFixture::new(1, 0);
    member.checkpoints.request_repair(&member.store);
    assert!(!member.starts() && member.checkpoints.prepare_stop(), "the store is empty");
    member.put(1);
    assert!(member.starts());
    member.checkpoints.request_repair(&member.store);
    assert!(!member.checkpoints.is_repairing(), "this checkpoint started too early");
    member.checkpoints.finished(member.now, Some(100));
    assert!(!member.checkpoints.prepare_stop());
    assert!(member.starts() && member.checkpoints.is_repairing());
    member.checkpoints.finished(member.now, None);
    assert!(!member.starts() && !member.checkpoints.prepare_stop());
    member.wait(RETRY_TICKS);
    assert!(member.starts() && member.checkpoints.is_repairing());
    assert!(!member.checkpoints.prepare_stop());
    member.checkpoints.finished(member.now, Some(100));
    assert!(!member.starts() && !member.checkpoints.prepare_stop(), "the WAL lacks its record");

    let index = Index(member.store.applied().index);
    member.checkpoints.announce(SnapshotMeta { index, ..SnapshotMeta::default() });
    assert!(member.checkpoints.take_for_log().is_some() && member.checkpoints.prepare_stop());
}

#[test]
fn repair_skips_the_cooldown() {
    let mut member = SchedulerFixture::new(1, 0);
    member.put(1);
    assert!(member.starts());
    member.checkpoints.finished(member.now, Some(2 * COOLDOWN_INDEX_BYTES));
    member.put(1);
    assert!(!member.starts());
    member.checkpoints.request_repair(&member.store);
    assert!(member.starts());
}

/// A few small entries must not cause a large store to rewrite its index.
#[test]
fn log_threshold_scales_with_index_size() {
    let mut member = SchedulerFixture::new(10, 0);
    (0..10).for_each(|_| member.put(1));
    assert!(member.starts());
    member.checkpoints.finished(member.now, Some(40_000));
    (0..19).for_each(|_| member.put(1000));
    assert!(!member.starts());
    member.put(1000);
    assert!(member.starts());
}

/// A log with few entries and bytes can still take minutes to replay.
#[test]
fn expensive_entries_trigger_checkpoint() {
    const KEYS: u64 = 1001;
    let mut member = SchedulerFixture::new(10_000, 0);
    (0..KEYS).for_each(|_| member.put(1));
    // The comparison is true for every key, because no key has version 0.
    let (key, range_end, result) = ("\0".into(), "\0".into(), CompareResult::Greater.into());
    let compare = vec![Compare { key, range_end, result, ..Compare::default() }];
    let txn = Some(TxnRequest { compare, ..TxnRequest::default() });
    let entry = Bytes::from(InternalRaftRequest { txn, ..Default::default() }.encode_to_vec());
    for _ in 0..2 {
        for _ in 0..REPLAY_WORK_MIN / (KEYS - 1) {
            assert!(!member.starts());
            let index = member.store.applied().index + 1;
            member.store.apply(index, 1, EntryData::Normal(&entry)).unwrap();
        }
        assert!(member.starts());
        member.checkpoints.finished(member.now, Some(100));
    }
}

#[test]
fn unflushed_bytes_trigger_checkpoint() {
    for (budget, bytes) in [(0, UNFLUSHED_MIN), (64 << 20, 32 << 20)] {
        let mut member = SchedulerFixture::new(10_000, budget);
        (0..bytes / (1 << 20) - 1).for_each(|_| member.put(1 << 20));
        assert!(!member.starts());
        member.put(1 << 20);
        assert!(member.starts());
        // The write fails, for example on a full disk.
        member.checkpoints.finished(member.now, None);
        member.wait(RETRY_TICKS - 1);
        assert!(!member.starts());
        member.wait(1);
        assert!(member.starts());
        member.checkpoints.finished(member.now, Some(1));
        member.wait(REWRITE_TICKS);
        assert!(member.starts(), "the store still counts the records as unflushed");
    }
}

#[test]
fn large_index_causes_cooldown_unless_memory_fills() {
    let mut member = SchedulerFixture::new(1, 0);
    member.checkpoints.finished(member.now, Some(COOLDOWN_INDEX_BYTES + 1));
    member.put(UNFLUSHED_MIN);
    member.wait(COOLDOWN_TICKS - 1);
    assert!(!member.starts());
    member.wait(1);
    assert!(member.starts());
    member.checkpoints.finished(member.now, Some(COOLDOWN_INDEX_BYTES + 1));
    for _ in 1..COOLDOWN_MULTIPLE {
        assert!(!member.starts());
        member.put(UNFLUSHED_MIN);
    }
    assert!(member.starts());
}

#[test]
fn checkpoint_is_recorded_in_wal_once() {
    let mut member = SchedulerFixture::new(10, 0);
    let is_announced = |checkpoints: &mut CheckpointScheduler, index| {
        checkpoints.announce(SnapshotMeta { index: Index(index), ..SnapshotMeta::default() });
        checkpoints.take_for_log().is_some()
    };
    assert!(is_announced(&mut member.checkpoints, 5));
    assert!(!is_announced(&mut member.checkpoints, 5));
    member.checkpoints.installed(Index(9));
    assert!(!is_announced(&mut member.checkpoints, 7));
    assert!(is_announced(&mut member.checkpoints, 10));
}

/// Otherwise a follower that receives many snapshots and few writes would keep the files of every
/// snapshot.
#[test]
fn received_snapshot_triggers_checkpoint_until_one_succeeds() {
    let mut member = SchedulerFixture::new(10_000, 0);
    member.put(1);
    member.checkpoints.snapshot_decided();
    assert!(!member.starts());
    member.wait(REWRITE_TICKS);
    assert!(member.starts());
    member.checkpoints.finished(member.now, None);
    member.wait(RETRY_TICKS);
    assert!(member.starts());
    member.checkpoints.finished(member.now, Some(1));
    member.wait(RETRY_TICKS);
    assert!(!member.starts());
}

/// Returns a member whose checkpoint is due, but waits for the WAL to seal its segment.
fn awaiting_seal() -> SchedulerFixture {
    let mut member = SchedulerFixture::new(10_000, 0);
    member.put_linkable((UNFLUSHED_MIN >> 20) + 1);
    assert!(!member.starts());
    member
}

#[test]
fn linkable_values_wait_until_a_sealed_segment_is_applied() {
    let mut member = awaiting_seal();
    member.checkpoints.log_sealed(Index(member.store.applied().index + 1));
    assert!(!member.starts(), "the segment's last value has no record yet");
    member.put_linkable(1);
    assert!(member.starts());
    member.checkpoints.finished(member.now, Some(100));
    member.wait(SEAL_WAIT_TICKS);
    assert!(!member.starts(), "the next checkpoint waits for its own seal");
}

#[test]
fn seal_long_before_the_checkpoint_is_due_does_not_count() {
    let mut member = SchedulerFixture::new(10_000, 0);
    member.put_linkable(1);
    member.checkpoints.log_sealed(Index(1));
    assert!(!member.starts());
    member.put_linkable(UNFLUSHED_MIN.max(SEAL_SLACK_BYTES as usize) >> 20);
    assert!(!member.starts());
}

#[test]
fn seal_wait_is_limited_in_time_and_memory() {
    let mut member = awaiting_seal();
    member.wait(SEAL_WAIT_TICKS - 1);
    assert!(!member.starts());
    member.wait(1);
    assert!(member.starts());

    let mut member = awaiting_seal();
    member.put_linkable(
        ((SEAL_WAIT_MULTIPLE * UNFLUSHED_MIN - member.store.unflushed_bytes()) >> 20).max(1),
    );
    assert!(!member.starts());
    member.checkpoints.applied_own(member.store.unflushed_bytes());
    let backlog = member.checkpoints.backlog(&member.store);
    assert_eq!(backlog.delay(), WriteDelay::None, "a delay would keep the segment from filling");
    member.put_linkable(1);
    assert!(member.starts());
}

#[test]
fn seal_wait_ends_for_other_data_a_downgrade_or_a_stop() {
    let mut member = awaiting_seal();
    member.put(2 << 20);
    assert!(member.starts(), "too little of the log is linkable");

    let mut member = awaiting_seal();
    member.checkpoints.applied_downgrade(Index(1));
    assert!(member.starts());

    let mut member = awaiting_seal();
    member.checkpoints.applied_v2(Index(1));
    assert!(!member.checkpoints.prepare_stop() && member.starts());
}

#[test]
fn own_writes_count_until_a_checkpoint_has_flushed_them() {
    let mut member = SchedulerFixture::new(10_000, 0);
    let mut own_bytes_at_start = |added_bytes, index_bytes| {
        member.put(1);
        member.checkpoints.applied_own(added_bytes);
        member.checkpoints.start(&member.store);
        let own_bytes = member.checkpoints.backlog(&member.store).own_bytes;
        member.checkpoints.finished(member.now, index_bytes);
        own_bytes
    };

    assert_eq!(own_bytes_at_start(100, None), 100);
    assert_eq!(own_bytes_at_start(20, Some(1)), 120, "the first checkpoint failed");
    assert_eq!(own_bytes_at_start(3, Some(1)), 3);
}

/// Replacing the 250 MB of key files of 10 million keys takes about 15 s, while Kubernetes writes
/// 255 MB. The threshold is back at its incremental value when the next checkpoint flushes those.
#[test]
fn writes_do_not_wait_after_a_large_index_was_replaced() {
    let bytes = 255_000_000 + 100_000_000;
    let due_bytes = 31_000_000;
    let backlog = |key_file_bytes| Backlog {
        bytes,
        own_bytes: bytes,
        due_bytes,
        max_bytes: backlog_limit(due_bytes, key_file_bytes),
        is_flushing: true,
    };
    assert_eq!(backlog(250_000_000).delay(), WriteDelay::None);
    assert!(backlog(1_000_000).is_full(), "a small index does not raise the limit");
}

#[test]
fn full_disk_releases_a_sealed_segment_after_the_next_entry() {
    let mut member = SchedulerFixture::new(10_000, 0);
    member.put(1);
    member.checkpoints.set_lacks_space(true);
    member.checkpoints.log_sealed(Index(1));
    assert!(member.starts(), "a full disk releases the segments that were kept");
    member.checkpoints.finished(member.now, Some(1));

    member.wait(REWRITE_TICKS);
    assert!(!member.starts(), "only a checkpoint after the sealed entry releases its segment");
    member.put(1);
    assert!(member.starts());
    member.checkpoints.finished(member.now, Some(1));

    member.wait(REWRITE_TICKS);
    member.put(1);
    assert!(!member.starts());
}

#[test]
fn backlog_takes_at_most_a_quarter_of_the_memory_limit() {
    let backlog_max = |memory| {
        let options = NodeOptions { memory, segment_bytes: 64 << 20, ..crate::tests::options() };
        CheckpointScheduler::new(Index(0), &options).backlog(&Store::new()).max_bytes
    };
    assert_eq!(backlog_max(crate::MemoryBudget::new(128 << 20)), 16 << 20);
    assert_eq!(backlog_max(crate::MemoryBudget::UNLIMITED), 128 << 20);
}

#[test]
fn large_index_does_not_raise_the_backlog_beyond_its_share() {
    let memory = crate::MemoryBudget::new(128 << 20);
    let options = NodeOptions { memory, ..crate::tests::options() };
    let mut checkpoints = CheckpointScheduler::new(Index(0), &options);
    checkpoints.finished(0, Some(40 << 20));

    let backlog = checkpoints.backlog(&Store::new());
    assert_eq!((backlog.due_bytes, backlog.max_bytes), (4 << 20, 16 << 20));
}
