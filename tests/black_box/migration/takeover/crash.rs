//! Tests the way back to etcd after a crash of all members, as `docs/guides/moving.md` has it.
//!
//! The planted bug is real: quoin cannot decode a transaction that is nested more deeply than etcd
//! allows by default. No member accepts such a request, so the test writes the entry into their
//! logs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, InternalRaftRequest, RangeRequest, RequestHeader};
use quoin_raft::{Entry, EntryKind, HardState};
use quoin_tests::blocking::{BlockingClient, put_request, txn_of};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::ledger::Ledger;
use quoin_tests::programs::{etcd_3_5, etcd_3_6, reference_etcd, subject_etcd, subject_etcdutl};
use quoin_tests::wait;
use quoin_vfs::OsFs;
use quoin_wal::{Wal, WalOptions};

use super::check_same_hash;

const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const NESTING: usize = 150;

#[test]
fn etcd_3_7_applies_the_entry_that_stops_every_member() {
    let cluster = Cluster::start(&subject_etcd(), 3, "crash-3-7");
    crash_and_return(cluster, &reference_etcd(), "--target-version=3.6");
}

#[test]
fn etcd_3_6_applies_the_entry_that_stops_every_member_after_a_migration() {
    let etcd = etcd_3_6();
    let mut cluster = Cluster::start(&etcd, 3, "crash-3-6");
    (0..3).for_each(|position| cluster.switch(position, &subject_etcd()));
    super::held_version::wait_for_version(&cluster, "3.7.0");
    crash_and_return(cluster, &etcd, "--target-version=3.6");
}

#[test]
fn export_rejects_an_entry_that_the_checkpoint_includes() {
    let mut cluster = Cluster::start(&subject_etcd(), 1, "stop-too-early");
    cluster.ctl(0).ok_lines(&["put a 1", "put b 2", "defrag"]);
    cluster.stop(0);

    let source = format!("--data-dir={}", cluster.members[0].data_dir.display());
    let target = format!("--output-dir={}", cluster.dir().join("exported").display());
    let outcome =
        Etcdctl::bare(&subject_etcdutl()).run(&["export", &source, &target, "--stop-before=3"]);
    outcome.assert_fails("--stop-before must be above");
}

#[test]
fn etcd_3_5_applies_the_entry_that_stops_every_member_during_a_hold() {
    let etcd = etcd_3_5();
    let mut cluster = Cluster::start_with(&etcd, 3, "crash-3-5", &[("snapshot-count", "30")]);
    super::held_version::wait_for_version(&cluster, "3.5.0");
    for position in 0..3 {
        // The members get checkpoints at different entries.
        cluster.members[position].set("snapshot-count", &(20 + 17 * position).to_string());
        cluster.switch(position, &subject_etcd());
    }
    crash_and_return(cluster, &etcd, "--target-version=3.5");
}

fn crash_and_return(mut cluster: Cluster, etcd: &Path, target: &str) {
    let ledger = Ledger::start(cluster.endpoints(), WRITE_TIMEOUT);
    let client = cluster.members[0].client();
    wait::until("the clients write", || client.status().header.unwrap().revision > 150);
    let ledger = ledger.stop();
    let updated = update_after_rejected_txn(&client);
    let index = plant_entry(&mut cluster);

    for position in 0..3 {
        cluster.spawn(position);
        let log = cluster.server(position).expect_failure(&[]);
        let last_line = log.lines().last().unwrap();
        let command = format!("`etcdutl export --stop-before={index} {target}`");
        let names_all = [&format!("entry {index} "), &command, "After a crash"];
        assert!(names_all.iter().all(|text| last_line.contains(text)), "{last_line}");

        cluster.export(position, &[target, &format!("--stop-before={index}")]);
        cluster.set_program(position, etcd);
    }

    cluster.start_all().unwrap();
    for member in &cluster.members {
        ledger.check(&member.client());
        assert_eq!(member.client().get(updated).unwrap(), Some(b"new".to_vec()));
        assert_eq!(member.client().get("planted").unwrap(), Some(b"1".to_vec()));
    }
    cluster.ctl(0).until_ok(&["put", "later", "1"]);
    check_same_hash(&cluster.members);
}

/// Sends a transaction that quoin rejects and that etcd 3.5 would apply from its log, and then an
/// update that compares a revision. Returns the updated key.
fn update_after_rejected_txn(client: &BlockingClient) -> &'static str {
    let future = RangeRequest { key: "a".into(), revision: 1 << 40, ..RangeRequest::default() };
    let rejected = [Request::RequestPut(put_request("a", "1")), Request::RequestRange(future)];
    client.txn(txn_of(rejected)).unwrap_err();

    let key = "compared";
    let revision = client.put(key, b"old").unwrap();
    let unchanged = Compare {
        key: key.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let mut update = txn_of([Request::RequestPut(put_request(key, "new"))]);
    update.compare.push(unchanged);
    assert!(client.txn(update).unwrap().succeeded);
    key
}

/// Kills the members, and appends one committed entry to their logs. Returns its index.
fn plant_entry(cluster: &mut Cluster) -> u64 {
    let open = |cluster: &Cluster, position: usize| {
        let dir = cluster.members[position].data_dir.join("member/wal");
        let from = quoin_wal::snapshots(&OsFs, &dir).unwrap().pop().unwrap();
        let (wal, replay) =
            Wal::open(Arc::new(OsFs), &dir, Some(&from), &WalOptions::default()).unwrap();
        (wal, replay.hard_state, replay.entries.last().unwrap_or(from.id()))
    };
    // The entry needs the same index in all logs.
    wait::until("the members stop with equal logs", || {
        (0..3).for_each(|position| cluster.kill(position));
        let [first, second, third] = [0, 1, 2].map(|position| open(cluster, position).2);
        let is_equal = first == second && second == third;
        if !is_equal {
            cluster.start_all().unwrap();
        }
        is_equal
    });

    let mut txn = txn_of([Request::RequestPut(put_request("planted", "1"))]);
    for _ in 0..NESTING {
        txn = txn_of([Request::RequestTxn(txn)]);
    }
    let header = Some(RequestHeader { id: 1, ..RequestHeader::default() });
    let data = InternalRaftRequest { header, txn: Some(txn), ..Default::default() }.encode_to_vec();

    let append = |position| {
        let (mut wal, hard_state, last) = open(cluster, position);
        let index = last.index.next();
        let entry =
            Entry { kind: EntryKind::Normal, term: last.term, index, data: data.clone().into() };
        wal.append(Some(&HardState { commit: index, ..hard_state }), &[entry]).unwrap();
        wal.sync().unwrap();
        index.0
    };
    [0, 1, 2].map(append)[0]
}
