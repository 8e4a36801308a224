//! Nodes with one cluster ID and different histories keep their data and report each other, and
//! only one side serves.

mod clients;
mod etcd;
mod founding;
mod fuzzer;
mod procedures;
mod sides;

use std::fs;
use std::path::PathBuf;

use quoin_api::history::HistoryId;
use quoin_api::quoinpb::history_client::HistoryClient;
use quoin_api::quoinpb::{HistoriesRequest, HistoriesResponse, NodeHistory};
use quoin_tests::cluster::{Cluster, Member, SAME_IDS};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::programs::{subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::{http, member_files, metrics, rpc, wait};

const OTHER_HISTORY: &str = "another node has another history";
const FORCE: &str = "force-new-cluster";
/// With the check, every addition waits until the members have been connected for 5 s.
const NO_HEALTH_CHECK: (&str, &str) = ("strict-reconfig-check", "false");

fn utl() -> Etcdctl {
    Etcdctl::bare(&subject_etcdutl())
}

fn data_dir_flag(member: &Member) -> String {
    format!("--data-dir={}", member.data_dir.display())
}

fn try_histories(member: &Member) -> Result<HistoriesResponse, tonic::Status> {
    runtime().block_on(async {
        let mut client = HistoryClient::new(rpc::channel(&member.client_url, wait::DEADLINE));
        Ok(client.histories(HistoriesRequest {}).await?.into_inner())
    })
}

/// Returns what a member that may be withdrawn reports to its peers.
fn report_at_peer_port(member: &Member) -> Result<NodeHistory, String> {
    let request = http::Request::new("GET", "/quoin/history").header("Connection", "close");
    let text = http::Connection::new(&member.peer_url).send(&request)?.text();
    let report: serde_json::Value = serde_json::from_str(&text).map_err(|_| text)?;

    let number = |name: &str| report[name].as_u64().expect("a number");
    Ok(NodeHistory {
        history: report["history"].as_str().expect("a history").to_owned(),
        member_id: number("member"),
        process: number("process"),
        keys: number("keys"),
        ..NodeHistory::default()
    })
}

fn history(member: &Member) -> HistoryId {
    wait::until_ok("the member responds", || try_histories(member)).local.unwrap_or_default().id()
}

/// Starts a cluster in which every member has the key `old`, and saves a snapshot of it.
fn start(size: usize, label: &str) -> (Cluster, String) {
    let mut cluster = Cluster::prepare(&subject_etcd(), size, label);
    cluster.members.iter_mut().for_each(Member::add_metrics_url);
    cluster.start_all().unwrap();
    cluster.ctl(0).ok(&["put", "old", "1"]);
    for member in &cluster.members {
        assert_eq!(keys(member), "old");
    }
    let snapshot = cluster.dir().join("saved.db").display().to_string();
    cluster.ctl(0).ok(&["snapshot", "save", &snapshot]);
    (cluster, snapshot)
}

/// Founds a cluster on one member and adds the others, as kubeadm does. Every member has the key
/// `old`. The directory `alone` is a copy of the first member's from before that.
fn start_grown(programs: &[PathBuf], label: &str) -> Cluster {
    let mut cluster = Cluster::start_with(&programs[0], 1, label, &[NO_HEALTH_CHECK]);
    cluster.stop(0);
    member_files::copy(&cluster.members[0].data_dir, &cluster.dir().join("alone"));
    cluster.members[0].add_metrics_url();
    cluster.restart(0);

    for (number, program) in (2..).zip(&programs[1..]) {
        cluster.grow(program, &format!("m{number}"), &[NO_HEALTH_CHECK], &[]);
    }
    cluster.ctl(0).until_ok(&["put", "old", "1"]);
    cluster.members.iter().for_each(|member| assert_eq!(keys(member), "old"));
    cluster
}

/// Returns the keys that a linearizable read finds, once one succeeds.
fn keys(member: &Member) -> String {
    let listed = member.ctl().until_ok(&["get", "", "--prefix", "--keys-only"]);
    listed.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Lets the first two members found an empty cluster and write `new`. Then starts the third.
fn found_again_without_the_third(cluster: &mut Cluster) {
    cluster.kill(2);
    (0..2).for_each(|position| cluster.wipe(position));
    (0..2).for_each(|position| cluster.spawn(position));
    cluster.ctl(0).until_ok(&["put", "new", "1"]);
    cluster.spawn(2);
    (0..3).for_each(|position| cluster.wait_log(position, OTHER_HISTORY));
}

fn keep(kept: &Member, discarded: &[HistoryId]) {
    let ids: Vec<String> = discarded.iter().map(ToString::to_string).collect();
    utl().ok(&["cluster", "keep", &data_dir_flag(kept), "--discard", &ids.join(",")]);
}

fn has_kept_files(member: &Member) -> bool {
    member.data_dir.join("member/wal.kept-1").exists()
}

fn wait_until_healthy(cluster: &Cluster) {
    cluster.ctl_all().until_ok(&["status"]);
}

#[test]
fn survivor_of_a_second_founding_is_reported_until_the_operator_chooses() {
    let (mut cluster, _) = start(3, "refounded");
    let first = history(&cluster.members[2]);
    found_again_without_the_third(&mut cluster);
    let [founder, _, survivor] = &cluster.members[..] else { panic!("three members") };

    assert_eq!(history(survivor), first);
    assert_ne!(survivor.ctl().run(&["--command-timeout=1s", "get", "old"]).code, 0);
    assert_eq!(founder.ctl().ok(&["alarm", "list"]), "");
    assert_eq!(metrics::page(&founder.client_url).value("quoin_history_conflicts", &[]), 1.0);
    for command in ["status", "diagnose"] {
        let outcome = founder.ctl().run(&[command]);
        let text = outcome.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_ne!(outcome.code, 0, "{outcome:?}");
        assert!(!text.contains("network") && !text.contains("peer URLs"), "{outcome:?}");
        for id in [first, history(founder)] {
            assert!(text.contains(&format!("history {id}, revision 2, keys: 1")), "{outcome:?}");
        }
    }

    // The revisions are equal here, so one more write decides.
    founder.ctl().ok(&["put", "new", "2"]);
    let status = || survivor.ctl().run(&["status"]).stdout;
    wait::until_value("status names the side", status, |it| it.contains("m1 and m2 have the most"));

    keep(founder, &[first]);
    assert_eq!(keys(survivor), "new");
    assert!(has_kept_files(survivor));
    wait_until_healthy(&cluster);
}

#[test]
fn only_restored_member_can_be_kept_against_an_empty_majority() {
    let (mut cluster, snapshot) = start(3, "restored-one");
    cluster.restore(2, &snapshot, &[SAME_IDS]);
    found_again_without_the_third(&mut cluster);

    keep(&cluster.members[2], &[history(&cluster.members[0])]);
    for member in &cluster.members {
        assert_eq!(keys(member), "old");
    }
    assert_eq!(Vec::from_iter(cluster.members.iter().map(has_kept_files)), [true, true, false]);
    wait_until_healthy(&cluster);
}

#[test]
fn three_restores_with_one_id_fail_status_and_can_be_joined() {
    let (mut cluster, snapshot) = start(3, "restored-each");
    let peers: Vec<String> = cluster.members.iter().map(|it| it.peer_url.clone()).collect();
    for position in 0..3 {
        cluster.wipe(position);
        let member = &mut cluster.members[position];
        utl().ok(&["snapshot", "restore", &snapshot, &data_dir_flag(member)]);
        member.set("autopilot-size", "3");
        member.settings.push(("autopilot-peers", peers.join(",")));
    }
    cluster.start_all().unwrap();

    let outcome = cluster.ctl_all().run(&["status"]);
    assert_eq!((outcome.code, outcome.stdout.matches("Conflict:").count()), (1, 3), "{outcome:?}");

    cluster.ctl(0).ok(&["put", "own", "1"]);
    keep(&cluster.members[0], &[1, 2].map(|position| history(&cluster.members[position])));
    for member in &cluster.members {
        assert_eq!(keys(member), "old own");
    }
}

/// No member dials another, so only a client that asks all of them sees the conflict.
#[test]
fn three_restores_that_do_not_know_each_other_fail_diagnose() {
    let (mut cluster, snapshot) = start(3, "restored-apart");
    for position in 0..3 {
        cluster.wipe(position);
        utl().ok(&["snapshot", "restore", &snapshot, &data_dir_flag(&cluster.members[position])]);
    }
    cluster.start_all().unwrap();

    let outcome = cluster.ctl_all().run(&["diagnose"]);
    assert!(outcome.code == 1 && outcome.stdout.contains("3 different histories"), "{outcome:?}");
}

#[test]
fn copy_of_a_member_at_another_address_takes_no_part() {
    let (mut cluster, _) = start(3, "twin");
    cluster.stop(2);
    let copy = Member::single_member(cluster.dir(), "copy");
    member_files::copy(&cluster.members[2].data_dir, &copy.data_dir);
    cluster.start_all().unwrap();

    let mut server = Server::spawn(&copy.launch(&subject_etcd(), cluster.dir()));
    server.expect_log("two nodes have the same member ID");
    cluster.wait_log(0, "two nodes have the same member ID");
    cluster.ctl(2).until_ok(&["put", "new", "1"]);
    assert_eq!(try_histories(&copy).unwrap().local.unwrap().keys, 1);
    assert_eq!(cluster.ctl(0).run(&["status"]).code, 1);

    server.kill();
    wait_until_healthy(&cluster);
}
