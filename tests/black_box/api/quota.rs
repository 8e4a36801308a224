//! Tests the storage quota, the NOSPACE alarm and automatic compaction.

use std::io::Write as _;
use std::time::Duration;

use prost::Message as _;
use quoin_api::etcdserverpb::kv_client::KvClient;
use quoin_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quoin_api::etcdserverpb::{CompactionRequest, HashKvRequest, PutRequest};
use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::frames::{DATA, END_STREAM, Frame, RawConnection, SETTINGS, WINDOW_UPDATE};
use quoin_tests::load::runtime;
use quoin_tests::metrics::page;
use quoin_tests::rng::Rng;
use quoin_tests::{programs, rpc, wait};

/// Timeout for background effects, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);
/// Enough puts to exceed a quota of 1 MiB.
const PUTS_MAX: usize = 40;
/// The number of physical compactions, each followed immediately by a `HashKV` request.
const COMPACTIONS: usize = 100;

const COMPACTED: &str = "Error: etcdserver: mvcc: required revision has been compacted";
const NO_SPACE: &str = "Error: etcdserver: mvcc: database space exceeded";

fn start(label: &str, settings: &[(&'static str, &str)]) -> (Cluster, Etcdctl) {
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, label, settings);
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &cluster.endpoints());
    (cluster, ctl)
}

/// Runs a command. Returns the last line of stderr if it fails, or `None` if it succeeds.
fn complaint(ctl: &Etcdctl, args: &[&str]) -> Option<String> {
    let outcome = ctl.run(args);
    if outcome.code == 0 { None } else { outcome.stderr.lines().last().map(str::to_owned) }
}

#[test]
fn full_store_rejects_growth_until_compacted_and_disarmed() {
    let (_cluster, ctl) = start("quota", &[("quota-backend-bytes", "1048576")]);
    let value = "v".repeat(64 << 10);
    let said = (0..PUTS_MAX).find_map(|_| complaint(&ctl, &["put", "key", &value]));
    assert_eq!(said.as_deref(), Some(NO_SPACE));
    let alarms = ctl.ok(&["alarm", "list"]);
    assert!(alarms.contains("alarm:NOSPACE"), "{alarms:?}");

    for growing in [&["put", "small", "v"][..], &["lease", "grant", "60"]] {
        let said = complaint(&ctl, growing).unwrap_or_default();
        assert!(said.contains("mvcc: database space exceeded"), "{growing:?}: {said}");
    }
    assert_eq!(ctl.ok(&["get", "key", "--keys-only"]), "key\n\n");
    assert_eq!(ctl.ok(&["del", "key"]), "1\n");

    // If the alarm is disarmed while the store is still full, the next put raises it again.
    ctl.ok(&["alarm", "disarm"]);
    assert_eq!(complaint(&ctl, &["put", "key", &value]).as_deref(), Some(NO_SPACE));

    let status = ctl.json(&["endpoint", "status", "-w", "json"]);
    let revision = status[0]["Status"]["header"]["revision"].to_string();
    ctl.ok(&["compaction", &revision, "--physical"]);
    ctl.ok(&["alarm", "disarm"]);
    assert_eq!(ctl.ok(&["put", "key", &value]), "OK\n", "compaction frees space immediately");
    assert_eq!(ctl.ok(&["alarm", "list"]), "");
}

/// A write must complete even if its response cannot be sent. Otherwise a client that never reads
/// would leave it pending, and charged to the quota, until a restart.
#[test]
fn writes_complete_even_if_the_client_does_not_read() {
    const PUTS: u32 = 300;
    let (cluster, ctl) = start("unread", &[]);
    let url = &cluster.endpoints()[0];
    ctl.ok(&["put", "key", &"v".repeat(100 << 10)]);
    // Small requests with large responses, and flow-control windows big enough to fill the socket.
    let key = "key".into();
    let put = PutRequest { key, prev_kv: true, ignore_value: true, ..PutRequest::default() };
    let message = [vec![0; 4], put.encode_length_delimited_to_vec()].concat();
    let mut bytes = Frame::new(SETTINGS, 0, &[0, 4, 0x40, 0, 0, 0]).bytes();
    bytes.extend(Frame::new(WINDOW_UPDATE, 0, &[0x40, 0, 0, 0]).bytes());
    for stream in (1..2 * PUTS).step_by(2) {
        bytes.extend(Frame::call(stream, "/etcdserverpb.KV/Put").bytes());
        bytes.extend(Frame { flags: END_STREAM, ..Frame::new(DATA, stream, &message) }.bytes());
    }
    let mut connection = RawConnection::open(url);
    connection.stream.write_all(&bytes).expect("the requests are sent");
    let value = |name| page(url).value(name, &[]);
    wait::until("no write is pending", || {
        value("etcd_mvcc_put_total") >= 2.0 && value("etcd_server_proposals_pending") == 0.0
    });
}

#[test]
fn auto_disarm_clears_nospace_when_space_is_freed() {
    let value = "v".repeat(64 << 10);
    let [(_manual, manual_ctl), (mut cluster, ctl)] = ["false", "true"].map(|wanted| {
        let settings = [("quota-backend-bytes", "1048576"), ("auto-disarm", wanted)];
        let (cluster, ctl) = start("auto-disarm", &settings);
        let puts = (0..PUTS_MAX).position(|_| complaint(&ctl, &["put", "key", &value]).is_some());
        // Sleep longer than the interval between size checks.
        std::thread::sleep(15 * PAUSE);
        assert!(ctl.ok(&["alarm", "list"]).contains("NOSPACE"), "the store is still full");
        ctl.ok(&["compaction", &puts.expect("the store fills up").to_string(), "--physical"]);
        (cluster, ctl)
    });
    cluster.wait_log(0, "disarmed the NOSPACE alarm");
    assert_eq!(ctl.ok(&["put", "key", &value]), "OK\n");
    assert_eq!(complaint(&manual_ctl, &["put", "key", "v"]).as_deref(), Some(NO_SPACE));
}

#[test]
fn negative_quota_disables_the_quota() {
    let (_cluster, ctl) = start("no-quota", &[("quota-backend-bytes", "-1")]);
    let value = "v".repeat(100 << 10);
    for _ in 0..PUTS_MAX {
        ctl.ok(&["put", "key", &value]);
    }
}

#[test]
fn history_is_compacted_by_age() {
    let settings = [("auto-compaction-mode", "periodic"), ("auto-compaction-retention", "\"1s\"")];
    let (_cluster, ctl) = start("periodic", &settings);
    ctl.ok(&["put", "key", "old"]);
    ctl.ok(&["put", "key", "new"]);
    let read = || complaint(&ctl, &["get", "key", "--rev=2"]);
    wait::until_value("revision 2 is compacted", read, |error| error.as_deref() == Some(COMPACTED));
    assert_eq!(ctl.ok(&["get", "key"]), "key\nnew\n");
}

/// A default member does not hash the compactions of a large store. `HashKV` at that revision then
/// returns what etcd returns after a restart.
#[test]
fn compaction_of_a_large_store_reads_no_records() {
    const VALUES: usize = 40;
    const VALUE_BYTES: usize = 500_000;
    let fill = |url: &str| {
        let (client, mut rng) = (BlockingClient::new(url), Rng::new(1));
        for key in 0..VALUES {
            client.put(&format!("key/{key}"), &rng.bytes(VALUE_BYTES)).expect("a put");
        }
        client.advance(30);
        client.latest_hash().1
    };

    // Checkpoints move the records to files, which two background jobs would also read.
    let settings = [("snapshot-count", "10"), ("snap-db-max-age", "0"), ("scrub-interval", "0")];
    let (mut subject, url) = Cluster::alone(&programs::subject_etcd(), "unhashed", &settings);
    let revision = fill(&url);
    subject.stop(0);
    subject.restart(0);

    let client = BlockingClient::new(&url);
    let before = subject.server(0).io_field("rchar:");
    client.compact().expect("a compaction");
    let read_bytes = subject.server(0).io_field("rchar:") - before;
    assert!(read_bytes < (VALUES * VALUE_BYTES / 10) as u64, "the member read {read_bytes} bytes");
    subject.wait_log(0, &format!(r#"scheduled compaction","compact-revision":{revision},"#));

    let (mut reference, url) = Cluster::alone(&programs::reference_etcd(), "unhashed-etcd", &[]);
    assert_eq!(fill(&url), revision);
    BlockingClient::new(&url).compact().expect("a compaction");
    reference.stop(0);
    reference.restart(0);
    // The current revision is the compacted one, which etcd 3.4 rejects if the request names it.
    assert_eq!(client.hash(revision), BlockingClient::new(&url).hash(0));
}

/// The member must notify the hashing thread before it responds to a physical compaction.
/// Otherwise, in a rare race, `HashKV` returns the hash of the compacted store instead of the
/// compaction's own hash, which members compare with each other.
#[test]
fn physical_compaction_hash_is_ready_when_it_responds() {
    let (cluster, _ctl) = start("physical", &[]);
    let runtime = runtime();
    runtime.block_on(async {
        let channel = rpc::channel(&cluster.members[0].client_url, PATIENCE);
        let (mut kv, mut maintenance) =
            (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
        let mut before = None;
        for round in 0..COMPACTIONS {
            let put = PutRequest { key: b"key".as_slice().into(), ..Default::default() };
            let put = kv.put(put).await.expect("a put").into_inner();
            let revision = put.header.map_or(0, |header| header.revision);
            let compaction = CompactionRequest { revision, physical: true };
            kv.compact(compaction).await.expect("a compaction");
            let hash = maintenance.hash_kv(HashKvRequest { revision }).await.expect("a hash");
            let hash = hash.into_inner();
            let expected = (revision, before.unwrap_or(-1));
            assert_eq!((hash.hash_revision, hash.compact_revision), expected, "round {round}");
            before = Some(revision);
        }
    });
}
