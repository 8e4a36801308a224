//! Tests the numbers of `docs/guides/disk.md`, which it reads from that page.
//!
//! The tests that fill a quota take too long for the gate. Their names start with `disk_`.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quoin_api::etcdserverpb::TxnRequest;
use quoin_tests::blocking::{NO_SPACE, put_all};
use quoin_tests::member_files::allocated_bytes;
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::MIB;
use quoin_tests::{metrics, wait};

use super::SmallMember;

const GUIDE: &str = include_str!("../../../../docs/guides/disk.md");
/// More transactions than any quota in these tests admits.
const TXNS_MAX: u64 = 10_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const SAMPLES_MAX: usize = 100_000;

/// Returns the factor or the size in bytes that follows `words` in the guide.
fn documented(words: &str) -> u64 {
    let text = GUIDE.replace('\n', " ");
    let (_, rest) = text.split_once(words).unwrap_or_else(|| panic!("the guide lacks {words:?}"));
    let mut rest = rest.trim_start().split([' ', ',', '.']);
    let number = rest.next().and_then(|word| word.parse::<u64>().ok());
    match (number, rest.next()) {
        (Some(number), Some("times")) => number,
        (Some(number), Some("MB")) => number * 1_000_000,
        (Some(number), Some("MiB")) => number * MIB,
        other => panic!("{other:?} follows {words:?} in the guide"),
    }
}

#[test]
fn reserve_of_an_empty_member_has_the_documented_size() {
    let reserve = documented("`du` does not. It is");
    let member = SmallMember::start(512 * MIB, &[]);
    member.client.put("key", b"value").expect("a put");

    // The two measurements differ by more while the member allocates a file.
    let hidden = || member.disk.used_bytes().saturating_sub(allocated_bytes(member.disk.path()));
    let is_reserve = |bytes: &u64| (reserve..reserve + MIB).contains(bytes);
    wait::until_value("df exceeds du by the reserve", hidden, is_reserve);
}

#[test]
fn disk_of_the_documented_size_holds_the_quota() {
    const QUOTA_BYTES: u64 = 512 * MIB;
    const KEYS_PER_TXN: u64 = 100;
    let factor = documented("Give each member a disk of");
    let mut rng = Rng::new(1);
    let txn = |keys: &mut dyn Iterator<Item = u64>| {
        put_all(keys.map(|key| {
            let length = rng.between(100, 16_000) as usize;
            (format!("/objects/{key:08}"), rng.bytes(length))
        }))
    };
    check_sizing(QUOTA_BYTES, factor, KEYS_PER_TXN, txn);
}

#[test]
fn disk_of_the_documented_size_holds_the_quota_in_small_keys() {
    const QUOTA_BYTES: u64 = 32 * MIB;
    const KEYS_PER_TXN: u64 = 2000;
    let factor = documented("the quota. Allow");
    let mut rng = Rng::new(1);
    let txn = |keys: &mut dyn Iterator<Item = u64>| {
        put_all(keys.map(|key| (format!("/{key:09}"), rng.bytes(10))))
    };
    let usage = check_sizing(QUOTA_BYTES, factor, KEYS_PER_TXN, txn);

    assert!(GUIDE.replace('\n', " ").contains("each take about twice the quota"));
    for bytes in [usage.store_bytes, usage.snap_bytes] {
        assert_eq!((bytes + QUOTA_BYTES / 2) / QUOTA_BYTES, 2, "{usage:?}");
    }
}

/// The sizes of a member's directories.
#[derive(Clone, Copy, Debug)]
struct DirectorySizes {
    store_bytes: u64,
    snap_bytes: u64,
}

impl DirectorySizes {
    fn of(data_dir: &Path) -> Self {
        Self {
            store_bytes: allocated_bytes(&data_dir.join("member/store")),
            snap_bytes: allocated_bytes(&data_dir.join("member/snap")),
        }
    }
}

/// Runs a member at its quota on the disk that the guide asks for. `txn` writes the given keys.
/// Returns the sizes at the quota, without dead records.
fn check_sizing(
    quota_bytes: u64,
    factor: u64,
    keys_per_txn: u64,
    txn: impl FnMut(&mut dyn Iterator<Item = u64>) -> TxnRequest,
) -> DirectorySizes {
    let disk_bytes = factor * quota_bytes + documented("`--quota-backend-bytes`, plus");
    let settings = [
        ("quota-backend-bytes", quota_bytes.to_string()),
        ("max-txn-ops", keys_per_txn.to_string()),
        ("auto-disarm", "true".to_owned()),
    ];
    let mut member = SmallMember::start(disk_bytes, &settings);
    let data_dir = member.cluster.members[0].data_dir.clone();

    let (stop, stopped) = mpsc::channel::<()>();
    let sampled = data_dir.clone();
    let sampler = std::thread::spawn(move || {
        let is_running =
            |_: &usize| stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout);
        let samples = (0..SAMPLES_MAX).take_while(is_running).map(|_| DirectorySizes::of(&sampled));
        samples.map(|sizes| sizes.store_bytes + sizes.snap_bytes).max()
    });
    let sizes = churn_at_quota(&mut member, quota_bytes, keys_per_txn, txn);
    drop(stop);
    let peak_bytes = sampler.join().expect("the sampler does not panic").expect("a sample");

    let reserve_bytes = member.disk.used_bytes().saturating_sub(allocated_bytes(&data_dir));
    let in_quotas = |bytes: u64| bytes as f64 / quota_bytes as f64;
    println!(
        "in quotas: store {:.2}, snap {:.2}, peak of both {:.2}, reserve {:.2}",
        in_quotas(sizes.store_bytes),
        in_quotas(sizes.snap_bytes),
        in_quotas(peak_bytes),
        in_quotas(reserve_bytes),
    );
    // With a larger quota, the constant part of the disk could not make up for a wrong factor.
    assert!(peak_bytes <= factor * quota_bytes, "the store and member/snap exceed the factor");
    check_has_space(&mut member);
    sizes
}

fn check_has_space(member: &mut SmallMember) {
    let log = member.cluster.server(0).log_text();
    for event in ["no quorum has disk space", "not enough free", "failed to save snapshot"] {
        assert!(!log.contains(event), "the member logged {event:?}");
    }
}

/// Fills three quarters of the quota with keys. Then repeatedly overwrites random keys up to the
/// quota and compacts, which leaves dead records in every segment. Returns the sizes before the
/// first compaction.
fn churn_at_quota(
    member: &mut SmallMember,
    quota_bytes: u64,
    keys_per_txn: u64,
    mut txn: impl FnMut(&mut dyn Iterator<Item = u64>) -> TxnRequest,
) -> DirectorySizes {
    const COMPACTIONS: usize = 4;
    let stored_bytes = |member: &SmallMember| member.client.status().db_size_in_use as u64;
    let loaded = (0..TXNS_MAX).take_while(|_| stored_bytes(member) < quota_bytes / 4 * 3);
    let mut keys = 0;
    for _ in loaded {
        member.client.txn(txn(&mut (keys..keys + keys_per_txn))).expect("the quota has room");
        keys += keys_per_txn;
    }

    let mut rng = Rng::new(2);
    let stride = keys / keys_per_txn;
    let mut reach_quota = |member: &SmallMember| {
        let rejected = (0..TXNS_MAX).find_map(|_| {
            let mut keys = (0..keys_per_txn).map(|part| part * stride + rng.below(stride));
            member.client.txn(txn(&mut keys)).err()
        });
        assert_eq!(rejected.expect("the quota is reached").message(), NO_SPACE);
        // The quota charges a put more than its record takes.
        assert!(stored_bytes(member) > quota_bytes / 100 * 97, "a write failed below the quota");
    };
    reach_quota(member);
    wait_for_database(member);
    let sizes = DirectorySizes::of(&member.cluster.members[0].data_dir);

    for _ in 0..COMPACTIONS {
        member.client.compact().expect("a compaction");
        member.wait_for_alarm(false);
        reach_quota(member);
    }
    wait_for_database(member);

    // This has two copies of the full size.
    member.cluster.ctl_all().ok(&["defrag", "--command-timeout=10m"]);
    check_has_space(member);
    sizes
}

/// Waits until `member/snap/db` is a database with every write.
fn wait_for_database(member: &mut SmallMember) {
    let read = || {
        check_has_space(member);
        let page = metrics::page(&member.cluster.members[0].client_url);
        ["quoin_snap_db_is_marker", "quoin_snap_db_age_seconds"].map(|name| page.value(name, &[]))
    };
    wait::until_value("member/snap/db is current", read, |values| *values == [0.0, 0.0]);
}
