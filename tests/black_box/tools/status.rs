//! Tests `etcdctl status`, member names as arguments, and `etcdctl member replace`.

mod verdict;

use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::wait;
use serde_json::Value;

fn status(ctl: &Etcdctl) -> Value {
    let outcome = ctl.run(&["status", "-w", "json"]);
    let report: Value = serde_json::from_str(&outcome.stdout)
        .unwrap_or_else(|error| panic!("{error}: {outcome:?}"));
    assert_eq!(outcome.code, i32::from(report["healthy"] != true), "{outcome:?}");
    report
}

fn member(report: &Value, name: &str) -> Value {
    let members = report["members"].as_array().expect("a list of members");
    let found = members.iter().find(|member| member["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {report}")).clone()
}

/// Checks that a wrong name, member ID or cluster ID fails and changes no member.
fn assert_mistakes_fail(ctl: &Etcdctl, urls: &str) {
    let members = ctl.ok(&["member", "list"]);
    let replace = |flags: &[&str]| ctl.run(&[&["member", "replace", "--no-wait"], flags].concat());
    for flags in [&["m33"][..], &["m33", urls], &["m3", "--force-id=1234"]] {
        replace(flags).assert_fails("use the command that it printed");
    }
    let foreign = replace(&["s3", urls, "--force-id=1234", "--cluster-id=abc"]);
    foreign.assert_fails("not abc; nothing was changed");
    assert_eq!(ctl.ok(&["member", "list"]), members);
}

/// Replaces a killed `m3`, and repeats the command after each step.
fn replace_lost_member(program: &Path, label: &str) {
    let mut cluster = Cluster::start(program, 3, label);
    let ctl = cluster.ctl(0);
    ctl.ok(&["put", "key", "value"]);
    wait::until("the cluster is healthy", || status(&ctl)["healthy"] == true);
    let report = status(&ctl);
    let old = member(&report, "m3");
    assert_eq!(report["failure_tolerance"], 1, "{report}");
    assert_eq!(old["quoin_version"].is_null(), programs::is_upstream(program), "{report}");
    assert!(old["lag"].is_u64() && old["db_size"].is_u64(), "{report}");
    ctl.run(&["member", "replace", "m3"]).assert_fails("m3 is running");
    assert_mistakes_fail(&ctl, "--peer-urls=http://127.0.0.1:1");

    cluster.wipe(2);
    wait::until("a survivor leads", || ctl.run(&["put", "key", "value"]).code == 0);
    let table = ctl.run(&["status"]);
    assert!(table.code == 1 && table.stdout.contains("\nDown:     m3: "), "{table:?}");
    ctl.run(&["member", "replace", "m33"]).assert_fails("the members are m1, m2, m3");
    let started = ctl.run(&["member", "replace", "m3", "--no-wait"]);
    assert_eq!(started.code, 0, "{started:?}");
    assert!(started.stderr.contains("\ninitial-cluster-state: \"existing\"\n"), "{started:?}");
    let (_, printed) = started.stderr.split_once(" member replace ").expect("a command");
    let printed = printed.lines().next().expect("a line").split(' ');
    let again: Vec<&str> = ["member", "replace"].into_iter().chain(printed).collect();
    let resume = |flag: &str| ctl.run(&[&again[..], &[flag]].concat());
    let settings = started.stdout.as_str();
    assert!(settings.lines().all(|line| line.starts_with("ETCD_")), "{settings}");
    assert!(settings.starts_with("ETCD_NAME=\"m3\"\n"), "{settings}");
    let new = member(&status(&ctl), "");
    assert_eq!((&new["role"], &new["peer_urls"]), (&"learner".into(), &old["peer_urls"]));
    assert_mistakes_fail(&ctl, &format!("--peer-urls={}", cluster.members[2].peer_url));
    let timed_out = resume("--wait-timeout=1ms");
    timed_out.assert_fails("not ready yet");
    assert_eq!(timed_out.stdout, settings);

    cluster.members[2].set("initial-cluster-state", "existing");
    cluster.spawn(2);
    wait::until("the learner has a name", || ctl.ok(&["member", "list"]).contains(" m3, "));
    for expected in ["m3 is replaced and is a voter", "Nothing changed: m3"] {
        let outcome = resume("--wait-timeout=60s");
        let last = outcome.stderr.lines().last().unwrap_or_default();
        assert!(outcome.code == 0 && last.starts_with(expected), "{outcome:?}");
    }
    let report = status(&ctl);
    let replaced = member(&report, "m3");
    assert_eq!((&replaced["id"], &replaced["role"]), (&new["id"], &"follower".into()));
    assert_eq!(report["failure_tolerance"], 1, "{report}");
}

#[test]
fn replaces_a_lost_quoin_member() {
    replace_lost_member(&programs::subject_etcd(), "status-replace");
}

#[test]
fn replaces_a_lost_etcd_member() {
    replace_lost_member(&programs::reference_etcd(), "status-replace-etcd");
}

#[test]
fn names_select_members_and_a_password_works_without_a_quorum() {
    let settings = [("bcrypt-cost", "4")];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 3, "status-auth", &settings);
    let all = cluster.ctl_all();
    all.ok(&["move-leader", "m1"]);
    assert_eq!(member(&status(&all), "m1")["role"], "leader");
    let urls = format!("--peer-urls={}", cluster.members[1].peer_url);
    let id = member(&status(&all), "m2")["id"].as_str().expect("an ID").to_owned();
    assert!(all.ok(&["member", "update", "m2", &urls]).contains(&id));
    all.run(&["member", "promote", "m2"]).assert_fails("can only promote a learner");
    all.run(&["member", "remove", "m4"]).assert_fails("bad member ID arg");
    all.enable_auth("secret");

    cluster.kill(1);
    cluster.kill(2);
    let root = cluster.ctl(0).env("ETCDCTL_USER", "root:secret");
    wait::until("the quorum is lost", || root.run(&["status"]).stdout.contains("LOST, 1 of 3"));
    assert_eq!(member(&status(&root), "m1")["reachable"], true);
    root.run(&["member", "replace", "m3"]).assert_fails("no quorum");
    let report = root.run(&["diagnose"]).stdout;
    for expected in [
        "m1 has the newest data of the members that respond: its log ends at term",
        "could not be asked",
        "etcdutl recover --data-dir DIR   # on m1",
    ] {
        assert!(report.contains(expected), "{report}");
    }
    let mistyped = cluster.ctl(0).env("ETCDCTL_USER", "root:wrong").run(&["status"]);
    assert_eq!((mistyped.code, mistyped.stdout.as_str()), (2, ""), "{mistyped:?}");
}
