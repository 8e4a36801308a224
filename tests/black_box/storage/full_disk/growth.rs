//! Tests that clients cannot take disk space that the quota does not count.

use quoin_api::etcdserverpb::Compare;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_tests::blocking::{prefix_request, put_all};
use quoin_tests::member_files::{allocated_bytes, has_open, store_files, wait_for_checkpoint};
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::MIB;
use quoin_tests::{load, rpc, wait};

use super::{SmallMember, VALUE_BYTES};

/// So large that the disk budget frees nothing early.
const DISK_BYTES: u64 = 2048 * MIB;

#[test]
fn unread_range_stream_pins_no_deleted_file() {
    // Far more than the flow control window and the member's buffers take.
    const KEYS: usize = 40;
    const CHECKPOINT_ENTRIES: usize = 10;
    let settings = [("snapshot-count", CHECKPOINT_ENTRIES.to_string())];
    let mut member = SmallMember::start(DISK_BYTES, &settings);
    let config = member.cluster.members[0].clone();
    let client = &member.client;
    let mut rng = Rng::new(1);
    for key in 0..KEYS {
        client.put(&format!("/{key}"), &rng.bytes(VALUE_BYTES)).expect("a put");
    }
    wait_for_checkpoint(&config.data_dir, client.advance(CHECKPOINT_ENTRIES));
    let mut segments = store_files(&config.data_dir, "segment-");
    segments.retain(|path| path.metadata().is_ok_and(|file| file.len() > 4 * MIB));
    assert!(segments.iter().any(|path| has_open(member.cluster.server(0), path)));

    // The connection is read only while `block_on` runs.
    let runtime = load::runtime();
    let mut stream = runtime.block_on(async {
        let mut kv = rpc::kv(rpc::streams(&config.client_url));
        let mut stream = kv.range_stream(prefix_request("/")).await.expect("a stream").into_inner();
        stream.message().await.expect("a chunk").expect("the range has keys");
        stream
    });
    assert_eq!(client.delete_prefix("/").expect("a delete"), KEYS as i64);
    client.compact().expect("a compaction");
    for path in &segments {
        let is_freed = || !path.exists() && !has_open(member.cluster.server(0), path);
        wait::until(&format!("{} is freed", path.display()), is_freed);
    }

    let error = (0..KEYS).find_map(|_| runtime.block_on(stream.message()).err());
    let error = error.expect("the stream was still open");
    assert_eq!(error.message(), "etcdserver: mvcc: required revision has been compacted");
}

/// The transactions store nothing, and are too few for `--snapshot-count`.
#[test]
fn failed_compares_do_not_grow_the_wal_without_bound() {
    const WAL_BYTES_MAX: u64 = 256 * MIB;
    const TXNS: usize = 320;
    let member = SmallMember::start(DISK_BYTES, &[]);
    let mut txn = put_all([("key".to_owned(), Rng::new(1).bytes(VALUE_BYTES))]);
    txn.compare.push(Compare {
        key: "key".into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(99)),
        ..Compare::default()
    });
    for _ in 0..TXNS {
        assert!(!member.client.txn(txn.clone()).expect("a txn").succeeded);
    }

    let wal = member.cluster.members[0].data_dir.join("member/wal");
    wait::until_value("the WAL is short", || allocated_bytes(&wal), |it| *it <= WAL_BYTES_MAX);
    assert!(member.client.status().raft_applied_index > TXNS as u64, "the log had the txns");
}
