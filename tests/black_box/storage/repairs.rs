//! Removes and corrupts files in ways that a member must survive without a rebuild: it repairs the
//! file, does not need it, or lacks space for a second copy. `damage` tests the rebuilds.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::Cluster;
use quoin_tests::member_files::{
    allocated_bytes, copy, corrupt, inspect, reserve_bytes, store_files, wait_for_checkpoint,
    wal_segments,
};
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::{programs, wait};

use crate::storage::full_disk::fill_until_withdrawn;

const KEYS: usize = 20;
const SMALL_VALUE_BYTES: usize = 1000;
const LARGE_VALUE_BYTES: usize = 1 << 20;
const CHECKPOINT_ENTRIES: usize = 50;
const SCRUB_OFTEN: &str = "500000000";

const CORRUPT: &str = "found corruption";
const REPAIRED: &str = "scrub found no remaining corruption";
const REBUILDING: &str = "restarting to rebuild this member";
const REBUILT: &str = "rebuilt this member from its peers";

fn prepare(members: usize, scrub_interval: &str) -> Cluster {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), members, "repairs");
    cluster.set_all(&[
        ("snapshot-count", &CHECKPOINT_ENTRIES.to_string()),
        ("scrub-interval", scrub_interval),
        ("snap-db-max-age", "0"),
        // With this much memory, only the entry count triggers a checkpoint.
        ("memory-budget-bytes", "67108864"),
    ]);
    cluster
}

/// Starts the stopped members, and returns a client of the first member.
fn start(cluster: &mut Cluster) -> BlockingClient {
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    BlockingClient::new(&cluster.members[0].client_url)
}

fn value(key: usize, bytes: usize) -> Vec<u8> {
    Rng::new(key as u64).bytes(bytes)
}

/// Writes the keys, and waits until every member has them in a checkpoint.
fn load(cluster: &Cluster, client: &BlockingClient, value_bytes: usize) {
    for key in 0..KEYS {
        client.put(&format!("key{key}"), &value(key, value_bytes)).expect("a put");
    }
    // This triggers one checkpoint, so no later one replaces a file that a test damages.
    let index = client.advance(CHECKPOINT_ENTRIES);
    for member in &cluster.members {
        wait_for_checkpoint(&member.data_dir, index);
    }
}

/// Returns the number of keys that `client` can read. None may have a wrong value.
fn readable_keys(client: &BlockingClient, value_bytes: usize) -> usize {
    let read = (0..KEYS).filter_map(|key| Some((key, client.get(&format!("key{key}")).ok()?)));
    read.map(|(key, found)| assert!(found == Some(value(key, value_bytes)), "key{key}")).count()
}

fn largest_segment(data_dir: &Path) -> PathBuf {
    let segments = store_files(data_dir, "segment-").into_iter();
    segments.max_by_key(|path| path.metadata().map_or(0, |file| file.len())).expect("a segment")
}

#[test]
fn missing_segment_with_a_corrupt_record_fails_no_checkpoint() {
    let mut cluster = prepare(1, "0");
    let data_dir = cluster.members[0].data_dir.clone();
    let client = start(&mut cluster);
    load(&cluster, &client, SMALL_VALUE_BYTES);
    // Empty the cache, so that the open file has the only copy of the records.
    cluster.stop(0);
    let client = start(&mut cluster);

    let segment = largest_segment(&data_dir);
    corrupt(&segment);
    std::fs::remove_file(&segment).expect("the file exists");
    for _ in 0..2 {
        wait_for_checkpoint(&data_dir, client.advance(2 * CHECKPOINT_ENTRIES));
    }
    assert!(!cluster.log(0).contains("failed to save snapshot"));

    cluster.kill(0);
    assert_eq!(readable_keys(&start(&mut cluster), SMALL_VALUE_BYTES), KEYS - 1);
}

#[test]
fn removed_store_directory_is_written_again() {
    let mut cluster = prepare(1, SCRUB_OFTEN);
    let data_dir = cluster.members[0].data_dir.clone();
    let client = start(&mut cluster);
    load(&cluster, &client, SMALL_VALUE_BYTES);
    cluster.stop(0);
    start(&mut cluster);

    std::fs::remove_dir_all(data_dir.join("member/store")).expect("the directory exists");
    cluster.wait_log(0, REPAIRED);

    // This log is short enough to replace the store, so check that the start does not need it.
    cluster.kill(0);
    let plan = inspect(&data_dir, &[]);
    assert!(plan.stdout.contains("result: starts from the checkpoint"), "{plan:?}");
    assert_eq!(readable_keys(&start(&mut cluster), SMALL_VALUE_BYTES), KEYS);
}

/// A copy in two passes, as by `rsync` without `--delete`, leaves a stale and torn WAL segment.
/// Only a finding of the scrub could start a rebuild, so one member is enough.
#[test]
fn stale_wal_segment_may_be_corrupt_or_deleted() {
    let mut cluster = prepare(1, "0");
    let data_dir = cluster.members[0].data_dir.clone();
    let client = start(&mut cluster);
    load(&cluster, &client, SMALL_VALUE_BYTES);
    let stale = wal_segments(&data_dir).remove(0);
    let saved = cluster.dir().join("saved.wal");
    copy(&stale, &saved);
    corrupt(&saved);
    release_newest_wal_segment(&client, &data_dir);

    cluster.stop(0);
    copy(&saved, &stale);
    // A member with backups keeps stale segments.
    let backups = cluster.dir().join("backups");
    std::fs::create_dir(&backups).expect("a new directory");
    let url = format!("file://{}", backups.display());
    cluster.set_all(&[("scrub-interval", SCRUB_OFTEN), ("backup-to", &url), ("max-wals", "2")]);
    let client = start(&mut cluster);
    cluster.wait_log(0, "scrub found no corruption");

    std::fs::remove_file(&stale).expect("the member has kept the segment");
    release_newest_wal_segment(&client, &data_dir);
    assert_eq!(readable_keys(&client, SMALL_VALUE_BYTES), KEYS);
    let log = cluster.log(0);
    assert!(!log.contains(CORRUPT) && !log.contains("failed to remove"));
}

/// Writes until the member has removed the WAL segment that it is appending to now.
fn release_newest_wal_segment(client: &BlockingClient, data_dir: &Path) {
    const SEGMENTS_MAX: usize = 4;
    const PUTS_PER_SEGMENT: usize = 64;
    let newest = wal_segments(data_dir).pop().expect("a WAL segment");
    let value = vec![0; LARGE_VALUE_BYTES];
    for _ in (0..SEGMENTS_MAX * PUTS_PER_SEGMENT).take_while(|_| newest.exists()) {
        client.put("filler", &value).expect("a put");
    }
    wait::until("the WAL segment is removed", || {
        client.advance(CHECKPOINT_ENTRIES);
        !newest.exists()
    });
}

/// A rebuild needs two healthy peers, so the second member depends on the repaired one.
#[test]
fn repaired_member_no_longer_counts_as_corrupt() {
    let mut cluster = prepare(3, SCRUB_OFTEN);
    let client = start(&mut cluster);
    load(&cluster, &client, SMALL_VALUE_BYTES);

    corrupt(&wait_for_checkpoint(&cluster.members[0].data_dir, 0));
    cluster.wait_log(0, REPAIRED);

    cluster.stop(1);
    corrupt(&largest_segment(&cluster.members[1].data_dir));
    cluster.spawn(1);
    cluster.wait_log(1, REBUILT);
    assert!(!cluster.log(0).contains(REBUILDING));
}

/// The free space is enough for writes, but not for a second copy of the store.
#[test]
fn corrupt_member_keeps_voting_until_a_rebuild_fits() {
    const FREE_BYTES: u64 = 16 * MIB;
    let disk = SmallDisk::new(160 * MIB);
    let data_dir = disk.path().join("data");
    let mut cluster = prepare(3, SCRUB_OFTEN);
    cluster.members[0].data_dir = data_dir.clone();
    let client = start(&mut cluster);
    load(&cluster, &client, LARGE_VALUE_BYTES);
    // Empty the cache, from which the member could repair the record.
    cluster.stop(0);
    let client = start(&mut cluster);
    let operator_file = data_dir.join("member/snap/db.bak");
    std::fs::write(operator_file, "precious").expect("a new file");
    let segment = largest_segment(&data_dir);

    let mut filled_at = Instant::now();
    wait::until("the member has no space left to give up", || {
        // The WAL is sealed only before an entry. If that fails for the member's last one, it keeps
        // the whole segment, so let the member resume and fill the disk again.
        if filled_at.elapsed() > Duration::from_secs(20) {
            disk.free_all();
            wait::until_ok("the member serves again", || client.get("probe"));
            filled_at = Instant::now();
        }

        let wal_bytes = allocated_bytes(&data_dir.join("member/wal"));
        // A removed segment takes space until its last `close` returns.
        let known_bytes = allocated_bytes(disk.path()) + reserve_bytes(cluster.server(0));
        let is_freeing = disk.used_bytes() > known_bytes + MIB;
        // The member must later store each write that it misses, in the space that is freed.
        disk.fill();
        let member = &cluster.members[0];
        if !member.refuses_connections() {
            fill_until_withdrawn(&disk, &member.client_url, &cluster.members[1].client());
        }
        wal_bytes < FREE_BYTES && !is_freeing
    });
    disk.free(FREE_BYTES);
    wait::until_ok("the member serves again", || client.get("probe"));
    corrupt(&segment);
    cluster.wait_log(0, "the disk has no room for a rebuild");

    cluster.kill(1);
    wait::until_ok("the corrupt member completes a quorum", || client.delete_prefix("advance"));
    assert_eq!(readable_keys(&client, LARGE_VALUE_BYTES), KEYS - 1);
    assert!(!cluster.log(0).contains(REBUILDING));

    start(&mut cluster);
    disk.free_all();
    cluster.wait_log(0, REBUILT);
    wait::until("all keys are readable", || readable_keys(&client, LARGE_VALUE_BYTES) == KEYS);
    let kept = data_dir.join("member/snap.kept-1/db.bak");
    assert_eq!(wait::until_ok("db.bak is kept", || std::fs::read_to_string(&kept)), "precious");
}
