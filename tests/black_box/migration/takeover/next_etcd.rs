//! Runs quoin with the prerelease of etcd 3.8 that `tests/programs/etcd-3.8/go.mod` pins.
//!
//! quoin counts as etcd 3.7, so it shares only clusters of that version with etcd 3.8. The other
//! tests of takeover let etcd bootstrap the cluster, which would give it version 3.8.

use quoin_tests::cluster::{Cluster, Member, SAME_IDS, make_leader, retry_until_ready};
use quoin_tests::http;
use quoin_tests::load::{Load, runtime};
use quoin_tests::member_files::contents;
use quoin_tests::programs::{etcd_3_8, subject_etcd};
use quoin_tests::rng::Rng;
use quoin_tests::server::Server;
use quoin_tests::wait;

use super::{SHORT_LOG, exchange_snapshots, fill, put_many, save};

#[test]
fn random_requests_leave_all_members_identical() {
    let programs = [subject_etcd(), etcd_3_8(), subject_etcd()];
    let cluster = Cluster::start_mixed(&programs, "next-random");
    wait_for_version(&cluster, "3.7.0");

    for (leader, asked) in [(0, 0), (0, 1), (1, 1), (1, 2)] {
        runtime().block_on(make_leader(&cluster.endpoints(), leader));
        fill(&cluster.members[asked], &format!("next-{leader}-{asked}"));
        // etcd compacts in the background, so the hashes may take a while to converge.
        let read = || [0, 1, 2].map(|member| cluster.members[member].client().latest_hash());
        wait::until_value("the members converge", read, |hashes| {
            hashes.iter().all(|hash| *hash == hashes[0])
        });
    }
}

#[test]
fn members_catch_up_from_each_others_snapshots() {
    let programs = [etcd_3_8(), etcd_3_8(), subject_etcd()];
    let mut cluster = Cluster::prepare_mixed(&programs, "next-snapshots");
    cluster.set_all(&SHORT_LOG);
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    wait_for_version(&cluster, "3.7.0");

    put_many(&cluster.members[0], "a", 0);
    exchange_snapshots(&mut cluster, 0);
}

#[test]
fn members_join_each_other() {
    let (next, quoin) = (etcd_3_8(), subject_etcd());
    let mut cluster = Cluster::start(&quoin, 1, "next-members");
    cluster.reference_ctl(0).ok(&["put", "key", "value"]);
    cluster.grow(&next, "m2", &[], &[]);

    runtime().block_on(make_leader(&cluster.endpoints(), 1));
    let id = cluster.grow(&quoin, "m3", &[], &["--learner"]);
    retry_until_ready(&cluster.reference_ctl(0), &["member", "promote", &id]);

    for position in 0..3 {
        assert_eq!(cluster.reference_ctl(position).ok(&["get", "key"]), "key\nvalue\n");
    }
}

#[test]
fn cluster_upgrades_to_etcd_and_returns_after_a_downgrade() {
    let (next, quoin) = (etcd_3_8(), subject_etcd());
    let mut cluster = Cluster::start(&quoin, 3, "next-circle");
    wait_for_version(&cluster, "3.7.0");
    let load = Load::start(&cluster.endpoints(), &mut Rng::new(Rng::seed_of_run("next-circle")));

    (0..3).for_each(|position| cluster.switch(position, &next));
    wait_for_version(&cluster, "3.8.0");

    cluster.reference_ctl(0).ok(&["downgrade", "enable", "3.7"]);
    wait_for_version(&cluster, "3.7.0");
    (0..3).for_each(|position| cluster.switch(position, &quoin));

    let (_, summary) = load.judge(&cluster.endpoints());
    println!("{summary:?}");
}

#[test]
fn directory_of_etcd_opens_only_after_a_downgrade() {
    // If quoin has run first, its log replays without etcd's database.
    for founder in [etcd_3_8(), subject_etcd()] {
        check_takeover_after_a_downgrade(Cluster::start(&founder, 1, "next-takeover"));
    }
}

fn check_takeover_after_a_downgrade(mut cluster: Cluster) {
    cluster.switch(0, &etcd_3_8());
    let member = cluster.members[0].clone();
    wait_for_version(&cluster, "3.8.0");
    fill(&member, "next-takeover");
    cluster.stop(0);

    let files = || ["member/snap", "member/wal"].map(|it| contents(&member.data_dir.join(it)));
    let before = files();
    Server::spawn(&member.launch(&subject_etcd(), cluster.dir())).expect_failure(&["3.8.0"]);
    assert!(before == files(), "files were changed");

    cluster.restart(0);
    let expected = member.client().latest_hash();
    member.reference_ctl().ok(&["downgrade", "enable", "3.7"]);
    wait_for_version(&cluster, "3.7.0");
    cluster.switch(0, &subject_etcd());
    assert_eq!(member.client().latest_hash(), expected);
    member.reference_ctl().ok(&["put", "after", "1"]);
}

#[test]
fn etcd_restores_a_snapshot_of_quoin() {
    let next = etcd_3_8();
    let cluster = Cluster::start(&subject_etcd(), 1, "next-restore");
    let file = cluster.dir().join("subject.snap");
    fill(&cluster.members[0], "next-restore");
    let expected = cluster.members[0].client().latest_hash();
    save(&cluster.members[0], &file);

    let restored = Member::single_member(cluster.dir(), "restored");
    restored.restore(&next.with_file_name("etcdutl"), &file, &[SAME_IDS]).success();
    let _server = restored.launch(&next, cluster.dir()).start();
    assert_eq!(restored.client().latest_hash(), expected);
}

/// Waits until every member reports `version` for both the cluster and its storage.
fn wait_for_version(cluster: &Cluster, version: &str) {
    let expected = format!(r#""etcdcluster":"{version}","storage":"{version}""#);
    for url in cluster.endpoints() {
        let read = || http::get(&url, "/version").text();
        wait::until_value(&expected, read, |text| text.contains(&expected));
    }
}
