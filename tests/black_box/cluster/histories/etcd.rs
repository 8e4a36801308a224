//! Members whose state passes through etcd, which maintains neither the history nor the v2 store.

use std::path::Path;

use quoin_tests::cluster::make_leader;
use quoin_tests::http::{Connection, Request};
use quoin_tests::indicators::ClusterCondition;
use quoin_tests::load::Load;
use quoin_tests::programs::{older_etcd, reference_etcd, reference_etcdutl};
use quoin_tests::rng::Rng;

use super::*;

/// Restarts a member with `program`, on the same directory.
fn switch(cluster: &mut Cluster, position: usize, program: &Path) {
    let log = cluster.log(position);
    let conflicts = ["history mismatch", OTHER_HISTORY, "stays out of elections"];
    assert!(!conflicts.iter().any(|text| log.contains(text)), "{log}");
    cluster.switch(position, program);
}

fn wait_for_one_history(cluster: &Cluster) {
    let all = || Vec::from_iter(cluster.members.iter().map(history));
    wait::until_value("all share a history", all, |ids| {
        ids.iter().all(|id| id.is_shared_with(ids[0]))
    });
}

#[test]
fn rolling_move_from_etcd_and_back_has_no_conflict() {
    move_and_return(&reference_etcd());
}

/// `.ci/run full upgrade` builds that release.
#[test]
fn rolling_upgrade_from_the_last_release_and_back_has_no_conflict() {
    move_and_return(&older_etcd().expect("QUOIN_OLDER_ETCD names the etcd of the last release"));
}

fn move_and_return(origin: &Path) {
    let mut cluster = Cluster::start(origin, 3, "rolling");
    let urls = cluster.endpoints();
    let load = Load::start(&urls, &mut Rng::new(Rng::seed_of_run("rolling")));

    for position in 0..3 {
        switch(&mut cluster, position, &subject_etcd());
        // The leader runs `origin` in the first step, and has moved in the second.
        runtime().block_on(make_leader(&urls, 1));
        let step = format!("with {} of 3 members moved", position + 1);
        cluster.indicators().check(ClusterCondition::Healthy, &step);
    }
    wait_for_one_history(&cluster);
    (0..3).for_each(|position| switch(&mut cluster, position, origin));

    assert!(load.judge(&urls).1.answered > 0);
}

#[test]
fn member_restored_after_a_move_from_etcd_is_not_overwritten() {
    let mut cluster = Cluster::start(&reference_etcd(), 3, "adopted");
    (0..3).for_each(|position| switch(&mut cluster, position, &subject_etcd()));
    wait_for_one_history(&cluster);
    let snapshot = cluster.dir().join("saved.db").display().to_string();
    cluster.ctl(0).until_ok(&["put", "k", "precious"]);
    cluster.ctl(0).until_ok(&["snapshot", "save", &snapshot]);
    cluster.ctl(0).until_ok(&["del", "k"]);

    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.spawn(0);
    cluster.wait_log(0, OTHER_HISTORY);
    assert_eq!(try_histories(&cluster.members[0]).unwrap().local.unwrap().keys, 1);
}

/// etcd runs with members that were restored from snapshots with different leases.
#[test]
fn unused_lease_that_one_member_lacks_raises_no_alarm() {
    let mut cluster = Cluster::start(&reference_etcd(), 3, "uneven-leases");
    let [earlier, later] =
        ["earlier.db", "later.db"].map(|name| cluster.dir().join(name).display().to_string());
    cluster.ctl(0).until_ok(&["snapshot", "save", &earlier]);
    let granted = cluster.ctl(0).ok(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    cluster.ctl(0).ok(&["snapshot", "save", &later]);

    (0..3).for_each(|position| cluster.wipe(position));
    for (member, snapshot) in cluster.members.iter().zip([&later, &later, &earlier]) {
        member.restore(&reference_etcdutl(), snapshot, &[]).success();
    }
    cluster.start_all().unwrap();
    (0..3).for_each(|position| switch(&mut cluster, position, &subject_etcd()));

    for position in 0..3 {
        cluster.wait_log(position, "members have different leases, but the same keys");
        cluster.ctl(position).until_ok(&["put", "k", "v"]);
    }
    assert_eq!(cluster.ctl(0).ok(&["alarm", "list"]), "");
    assert_eq!(history(&cluster.members[2]), HistoryId::UNKNOWN);

    cluster.ctl(0).ok(&["lease", "revoke", lease]);
    wait_for_one_history(&cluster);
}

/// etcd runs with members whose roles differ, because its checks compare only keys.
#[test]
fn member_whose_state_differs_withdraws_alone() {
    let mut cluster = Cluster::start(&reference_etcd(), 3, "uneven-roles");
    let [earlier, later] =
        ["earlier.db", "later.db"].map(|name| cluster.dir().join(name).display().to_string());
    cluster.ctl(0).until_ok(&["snapshot", "save", &earlier]);
    cluster.ctl(0).ok(&["role", "add", "later"]);
    cluster.ctl(0).ok(&["snapshot", "save", &later]);

    (0..3).for_each(|position| cluster.wipe(position));
    for (member, snapshot) in cluster.members.iter().zip([&earlier, &later, &later]) {
        member.restore(&reference_etcdutl(), snapshot, &[]).success();
    }
    cluster.members[0].add_metrics_url();
    cluster.start_all().unwrap();
    cluster.set_all(&[("state-check-interval", "300000000")]);
    (0..2).for_each(|position| switch(&mut cluster, position, &subject_etcd()));
    runtime().block_on(make_leader(&cluster.endpoints(), 0));
    switch(&mut cluster, 2, &subject_etcd());

    sides::wait_until_withdrawn(&mut cluster, 0, "differs from that of the majority");
    wait::until("it hands over", || cluster.members[0].metric("etcd_server_is_leader") == 0.0);
    cluster.ctl(1).until_ok(&["put", "k", "v"]);
    assert_eq!(cluster.ctl(1).ok(&["alarm", "list"]), "");
    let diagnosis = || cluster.ctl_all().run(&["diagnose"]).stdout;
    let diagnosis =
        wait::until_value("the cause", diagnosis, |it| it.contains("m1 has other data"));
    assert!(diagnosis.contains("member replace m1"), "{diagnosis}");

    // It still votes, and stays withdrawn without the majority that it differs from.
    cluster.kill(2);
    cluster.ctl(1).until_ok(&["put", "k", "v"]);
    assert!(cluster.members[0].refuses_connections());

    // No majority is left once the dead member is removed.
    let list = cluster.ctl(1).ok(&["member", "list"]);
    let dead = list.lines().find(|line| line.contains(", m3,")).and_then(|it| it.split(',').next());
    cluster.ctl(1).until_ok(&["member", "remove", dead.unwrap()]);
    // This command outlasts several comparisons.
    cluster.ctl(1).run(&["diagnose"]);
    cluster.ctl(1).ok(&["put", "k", "v"]);
    assert!(cluster.members[0].refuses_connections());
}

/// The faulty member has the longest log, so it leads when the first one has missed a write.
#[test]
fn member_that_has_lost_a_key_does_not_pass_its_state_on() {
    let mut cluster = Cluster::start(&reference_etcd(), 3, "lost-key");
    let [lacking, whole] =
        ["lacking.db", "whole.db"].map(|name| cluster.dir().join(name).display().to_string());
    cluster.ctl(0).until_ok(&["snapshot", "save", &lacking]);
    cluster.ctl(0).ok(&["put", "precious", "1"]);
    cluster.ctl(0).ok(&["snapshot", "save", &whole]);

    (0..3).for_each(|position| cluster.wipe(position));
    for (member, snapshot) in cluster.members.iter().zip([&whole, &whole, &lacking]) {
        member.restore(&reference_etcdutl(), snapshot, &[]).success();
    }
    cluster.members[2].add_metrics_url();
    cluster.start_all().unwrap();
    cluster.stop(0);
    cluster.ctl(2).until_ok(&["put", "missed", "1"]);
    (1..3).for_each(|position| cluster.stop(position));

    (0..3).for_each(|position| cluster.set_program(position, &subject_etcd()));
    [0, 2].into_iter().for_each(|position| cluster.spawn(position));
    assert_eq!(keys(&cluster.members[0]), "missed precious");
    cluster.spawn(1);
    sides::wait_until_withdrawn(&mut cluster, 2, "differs from that of the majority");
    cluster.members[..2].iter().for_each(|member| assert_eq!(keys(member), "missed precious"));

    // It does not take the leadership back, even on request.
    wait::until("it hands over", || cluster.members[2].metric("etcd_server_is_leader") == 0.0);
    let id = cluster.ctl(0).member_id("m3");
    for position in 0..2 {
        let moved = cluster.ctl(position).run(&["--command-timeout=2s", "move-leader", &id]);
        assert_ne!(moved.code, 0, "{moved:?}");
    }
    assert_eq!(cluster.members[2].metric("etcd_server_is_leader"), 0.0);
}

#[test]
fn both_restore_tools_start_the_same_history_with_a_bumped_revision() {
    let (mut cluster, snapshot) = start(2, "both-tools");
    let flags = [SAME_IDS, "--bump-revision=1000", "--mark-compacted"];
    cluster.restore(0, &snapshot, &flags);
    cluster.wipe(1);
    cluster.members[1].restore(&reference_etcdutl(), &snapshot, &flags).success();

    cluster.start_all().unwrap();
    wait_for_one_history(&cluster);
}

#[test]
fn v2_lock_survives_a_snapshot_from_etcd() {
    let settings = [("snapshot-count", "20"), ("snapshot-catchup-entries", "5")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 3, "v2-snapshot", &settings);
    let urls = cluster.endpoints();
    let first = history(&cluster.members[0]);
    let lock = |position: usize, name: &str| {
        let request =
            Request::new("PUT", &format!("/v2/keys/{name}?prevExist=false")).form("value=1");
        wait::until_ok("the lock is decided", || {
            let response = Connection::new(&urls[position]).send(&request)?;
            if response.head.status < 500 { Ok(response.head.status) } else { Err(response.text()) }
        })
    };

    // The third member misses one lock, and then catches up from etcd.
    assert_eq!(lock(2, "seen"), 201);
    cluster.stop(2);
    assert_eq!(lock(0, "missed"), 201);
    cluster.stop(0);
    cluster.set_program(0, &reference_etcd());
    cluster.spawn(0);
    runtime().block_on(make_leader(&urls[..2], 0));
    (0..40).for_each(|_| drop(cluster.ctl(0).until_ok(&["put", "k", "v"])));
    cluster.start_all().unwrap();
    assert_eq!(history(&cluster.members[2]), HistoryId::UNKNOWN);
    assert_eq!(rpc::http_get(&urls[2], "/v2/keys/seen").0, 200);

    switch(&mut cluster, 0, &subject_etcd());
    for position in [2, 1, 0] {
        assert_eq!([lock(position, "missed"), lock(position, "seen")], [412; 2]);
    }
    wait_for_one_history(&cluster);
    assert_eq!(history(&cluster.members[2]), first);
}
