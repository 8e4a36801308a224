//! Tests the hold of the cluster version after a migration from etcd 3.4 or 3.5.

use std::path::Path;

use quoin_tests::cluster::{Cluster, Member, make_leader};
use quoin_tests::load::{Load, runtime};
use quoin_tests::member_files::contents;
use quoin_tests::programs::{
    etcd_3_5, etcd_3_6, reference_v2_etcd, reference_v2_etcdctl, subject_etcd, subject_etcdutl,
};
use quoin_tests::rng::Rng;
use quoin_tests::{http, wait};

use super::{check_same_hash, save};

/// The leader logs this once it has decided not to raise the version.
const HOLDING: &str = "holding the cluster version";

fn cluster_version(member: &Member) -> String {
    let text = http::get(&member.client_url, "/version").text();
    let versions: serde_json::Value = serde_json::from_str(&text).expect("the versions are JSON");
    versions["etcdcluster"].as_str().unwrap_or_default().to_owned()
}

pub(super) fn wait_for_version(cluster: &Cluster, version: &str) {
    for member in &cluster.members {
        wait::until_value(version, || cluster_version(member), |found| found == version);
    }
}

/// Swaps the binary of one member, and waits until the clients have written through the change.
fn swap(cluster: &mut Cluster, position: usize, program: &Path) {
    cluster.switch(position, program);

    let revision = || cluster.members[position].client().latest_hash().1;
    let before = revision();
    wait::until_value("the clients write", revision, |now| *now > before + 20);
}

#[test]
fn three_members_swap_from_etcd_3_5_and_back_under_load() {
    let (etcd, quoin) = (etcd_3_5(), subject_etcd());
    let mut cluster = Cluster::start_with(&etcd, 3, "held-3-5", &[("snapshot-count", "100")]);
    wait_for_version(&cluster, "3.5.0");
    let load = Load::start(&cluster.endpoints(), &mut Rng::new(Rng::seed_of_run("held-3-5")));

    (0..3).for_each(|position| swap(&mut cluster, position, &quoin));
    runtime().block_on(make_leader(&cluster.endpoints(), 2));
    cluster.wait_log(2, HOLDING);
    wait_for_version(&cluster, "3.5.0");

    // The members also name their history now, with an entry that etcd has to pass over.
    let ctl = cluster.ctl_all();
    let status = || ctl.run(&["status", "-w", "json"]).stdout;
    let expected = [r#""healthy":true"#, r#""held_version":"3.5""#, r#""history":""#];
    wait::until_value("status shows the hold and the history", status, |text| {
        expected.iter().all(|part| text.contains(part))
    });
    cluster.ctl(0).run(&["downgrade", "enable", "3.4"]).assert_fails("invalid downgrade target");

    (0..3).for_each(|position| swap(&mut cluster, position, &etcd));
    let (_, summary) = load.judge(&cluster.endpoints());
    println!("{summary:?}");
    check_same_hash(&cluster.members);
}

/// etcd 3.4 applies the entries that quoin has written, and crashes on a type that it lacks.
#[test]
fn etcd_3_4_applies_the_log_of_a_held_cluster() {
    let (etcd, quoin) = (reference_v2_etcd(), subject_etcd());
    let mut cluster = Cluster::start_with(&etcd, 1, "held-3-4", &[("bcrypt-cost", "4")]);
    wait_for_version(&cluster, "3.4.0");
    let ctl = cluster.ctl(0);
    ctl.ok(&["put", "a", "1"]);

    cluster.switch(0, &quoin);
    cluster.wait_log(0, HOLDING);
    let status = ctl.ok(&["status"]);
    assert!(status.contains("held at 3.4") && status.contains("downgrade cancel"), "{status}");
    ctl.ok(&["user", "add", "early:no-clear-text"]);
    let files = contents(&cluster.members[0].data_dir);
    assert!(!files.values().any(|bytes| memchr::memmem::find(bytes, b"no-clear-text").is_some()));

    // An etcd that starts on quoin's database skips the older entries, so one has to follow live.
    cluster.grow(&etcd, "m2", &[], &["--learner"]);
    assert!(ctl.ok(&["auth", "status"]).contains("Authentication Status: false"));
    assert_eq!(ctl.ok(&["downgrade", "cancel"]), "Downgrade cancel success, cluster version 3.4\n");
    ctl.ok_lines(&["lease grant 600", "user add root:secret", "put b 2"]);
    let read = || cluster.ctl(1).ok(&["get", "b", "--consistency=s"]);
    wait::until_value("etcd applies the entries", read, |text| text == "b\n2\n");

    cluster.switch(0, &etcd);
    assert_eq!(ctl.ok(&["get", "a", "c", "--print-value-only"]), "1\n2\n");
    ctl.ok_lines(&["user grant-role root root", "auth enable"]);
    // The dial timeout also covers the login, and quoin's hash has the default cost.
    ctl.ok(&["--user=root:secret", "--dial-timeout=30s", "put", "c", "3"]);
}

#[test]
fn only_the_operator_cancels_the_hold() {
    let quoin = subject_etcd();
    let mut cluster = Cluster::start(&etcd_3_5(), 1, "held-end");
    wait_for_version(&cluster, "3.5.0");
    cluster.switch(0, &quoin);

    let id = cluster.grow(&quoin, "m2", &[], &["--learner"]);
    cluster.restart(0);
    cluster.wait_log(0, HOLDING);
    wait_for_version(&cluster, "3.5.0");

    // The stopped member could be an etcd.
    cluster.stop(1);
    cluster.ctl(0).run(&["downgrade", "cancel"]).assert_fails(&format!("member {id} does not"));

    cluster.restart(1);
    let printed = cluster.reference_ctl(0).ok(&["downgrade", "cancel"]);
    assert_eq!(printed, "Downgrade cancel success, cluster version 3.7\n");
    wait_for_version(&cluster, "3.7.0");
    assert!(!cluster.ctl(0).run(&["status"]).stdout.contains("held"));
}

#[test]
fn restored_cluster_is_held_with_either_tool() {
    let etcd = reference_v2_etcd();
    let mut cluster = Cluster::start(&etcd, 1, "held-restore");
    let file = cluster.dir().join("etcd.snap");
    wait_for_version(&cluster, "3.4.0");
    cluster.ctl(0).ok(&["put", "a", "1"]);
    save(&cluster.members[0], &file);

    for tool in [subject_etcdutl(), reference_v2_etcdctl()] {
        cluster.wipe(0);
        cluster.members[0].restore(&tool, &file, &[]).success();
        cluster.switch(0, &subject_etcd());
        cluster.wait_log(0, HOLDING);
        cluster.ctl(0).ok(&["put", "b", "2"]);

        cluster.switch(0, &etcd);
        assert_eq!(cluster.ctl(0).ok(&["get", "a", "c", "--print-value-only"]), "1\n2\n");
        // As a leader without a version, it would set 3.0 while another member is down.
        assert!(!cluster.log(0).contains("setting up the initial cluster version"));
    }
}

/// The cluster version stays at 3.0 while a member has never started.
#[test]
fn etcd_3_4_applies_auth_requests_in_an_undecided_cluster() {
    let mut cluster = Cluster::prepare(&reference_v2_etcd(), 3, "held-undecided");
    // With a configuration file, etcd 3.4 does not serve JSON.
    cluster.uses_flags = true;
    cluster.set_all(&[("bcrypt-cost", "4")]);
    (0..2).for_each(|position| cluster.spawn(position));
    cluster.ctl(0).until_ok(&["put", "a", "1"]);
    let version = || cluster_version(&cluster.members[0]);
    wait::until_value("the version is 3.0", version, |found| found == "3.0.0");

    cluster.switch(0, &subject_etcd());
    cluster.ctl(0).until_ok(&["auth", "status"]);
    cluster.ctl(1).until_ok(&["put", "a", "2"]);

    cluster.ctl(0).ok_lines(&["user add root:secret", "user grant-role root root", "auth enable"]);
    check_root_password(&cluster.members[1]);
}

#[test]
fn password_is_usable_on_a_member_that_returns_to_etcd_3_4_in_an_undecided_cluster() {
    let etcd = reference_v2_etcd();
    let mut cluster = Cluster::prepare(&etcd, 5, "held-returning");
    cluster.uses_flags = true;
    cluster.set_all(&[("bcrypt-cost", "4")]);
    (0..4).for_each(|position| cluster.spawn(position));
    cluster.ctl(0).until_ok(&["put", "a", "1"]);
    let version = || cluster_version(&cluster.members[0]);
    wait::until_value("the version is 3.0", version, |found| found == "3.0.0");
    (0..4).for_each(|position| cluster.switch(position, &subject_etcd()));
    // This request makes the member learn that all running members are quoin.
    cluster.ctl(0).until_ok(&["user", "add", "alice:secret"]);

    cluster.stop(3);
    cluster.ctl(0).until_ok(&["put", "a", "2"]);
    cluster.ctl(0).ok_lines(&["user add root:secret", "user grant-role root root", "auth enable"]);
    cluster.switch(3, &etcd);
    check_root_password(&cluster.members[3]);
}

/// Checks root's password on an etcd 3.4, which would read a hash as an empty password.
fn check_root_password(member: &Member) {
    let url = &member.client_url;
    let login = |password: &str| {
        let body = format!(r#"{{"name":"root","password":"{password}"}}"#);
        let request = http::Request::new("POST", "/v3/auth/authenticate").header("Host", "etcd");
        let response = http::Connection::new(url).send(&request.body("application/json", &body));
        response.expect("etcd responds").text()
    };
    wait::until_value("etcd accepts the password", || login("secret"), |it| it.contains("token"));
    assert!(login("").contains("invalid user ID or password"));
}

#[test]
fn new_cluster_hashes_passwords_before_all_members_have_started() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, "held-new");
    cluster.set_all(&[("bcrypt-cost", "4")]);
    (0..2).for_each(|position| cluster.spawn(position));
    cluster.ctl(0).until_ok(&["put", "a", "1"]);
    let version = || cluster_version(&cluster.members[0]);
    wait::until_value("the version is 3.0", version, |found| found == "3.0.0");

    cluster.ctl(0).ok(&["user", "add", "alice:clear-text"]);
    cluster.stop(0);
    let files = contents(&cluster.members[0].data_dir.join("member/wal"));
    let is_logged = |text: &str| {
        files.values().any(|bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
    };
    assert!(is_logged("alice"));
    assert!(!is_logged("clear-text"));
}

/// `downgrade enable` undoes this step, so it needs no command.
#[test]
fn version_of_etcd_3_6_is_not_held() {
    let mut cluster = Cluster::start(&etcd_3_6(), 1, "held-3-6");
    wait_for_version(&cluster, "3.6.0");
    cluster.switch(0, &subject_etcd());
    wait_for_version(&cluster, "3.7.0");
}
