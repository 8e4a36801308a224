//! Read replicas serve clients like any member, are fed by followers, and never vote.

use std::time::Duration;

use quoin_tests::cluster::{Cluster, Member, retry_until_ready};
use quoin_tests::load::Load;
use quoin_tests::member_files::copy;
use quoin_tests::metrics::page;
use quoin_tests::programs::{reference_etcd, repetitions, subject_etcd};
use quoin_tests::rng::Rng;
use quoin_tests::wait;
use quoin_tests::witness::Witnesses;

const VOTERS: usize = 3;
const SETTINGS: [(&str, &str); 2] = [("auto-promote", "true"), ("strict-reconfig-check", "false")];

fn voters() -> Cluster {
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "replicas", &SETTINGS);
    for name in ["m2", "m3"] {
        cluster.grow(&subject_etcd(), name, &SETTINGS, &[]);
    }
    cluster
}

/// Adds and starts a replica with the settings that `member add` prints. Returns its ID.
fn add_replica(cluster: &mut Cluster, name: &str) -> String {
    let mut replica = Member::single_member(cluster.dir(), name).with(&SETTINGS);
    let urls = format!("--peer-urls={}", replica.peer_url);
    let add = ["member", "add", name, "--read-replica", &urls];
    let printed = retry_until_ready(&cluster.ctl(0), &add);
    assert!(printed.ends_with("ETCD_READ_REPLICA=\"true\"\n"), "{printed}");
    replica.set("read-replica", "true");
    cluster.start_added(replica, &subject_etcd(), &printed)
}

#[test]
fn replicas_serve_clients_and_never_vote() {
    let mut cluster = voters();
    let ids = ["r1", "r2"].map(|name| add_replica(&mut cluster, name));
    let (urls, replica) = (cluster.endpoints(), cluster.ctl(VOTERS));

    // Replicas leave the one learner slot free.
    let learner = |url| replica.run(&["member", "add", "learner", "--learner", url]);
    assert_eq!(learner("--peer-urls=http://127.0.0.1:1").stderr, "");
    assert!(learner("--peer-urls=http://127.0.0.1:2").stderr.contains("too many learner members"));
    let promoted = replica.run(&["member", "promote", &ids[1]]);
    assert!(promoted.stderr.contains("can only promote a learner member"), "{promoted:?}");
    let granted = replica.ok(&["lease", "grant", "600"]);
    let lease = granted.split_whitespace().nth(1).unwrap();
    assert!(replica.ok(&["lease", "keep-alive", "--once", lease]).contains("TTL(600)"));

    // Large writes show where the entries come from.
    let leader = cluster.leader_blocking();
    let sent = |to: &str| {
        let metrics = page(&urls[leader]);
        metrics.value("etcd_network_peer_sent_bytes_total", &[("To", to)])
    };
    wait::until("a follower feeds the replica", || {
        let before = sent(&ids[0]);
        replica.ok(&["put", "k-large", &"v".repeat(50_000)]);
        sent(&ids[0]) - before < 25_000.0
    });
}

#[test]
fn replicas_keep_all_guarantees_and_can_replace_the_cluster() {
    let mut cluster = voters();
    for name in ["r1", "r2"] {
        add_replica(&mut cluster, name);
    }
    let (urls, mut rng) = (cluster.endpoints(), Rng::new(Rng::seed_of_run("replicas")));
    let (load, witnesses) =
        (Load::start(&urls[VOTERS..], &mut rng), Witnesses::start(&urls[VOTERS..]));
    for position in (0..urls.len()).cycle().take(repetitions("REPLICA_KILLS", 5, 25)) {
        cluster.kill(position);
        std::thread::sleep(Duration::from_millis(700));
        cluster.restart(position);
    }
    let (history, summary) = load.judge(&urls);
    assert!(witnesses.judge(&history).unwrap() > 100);
    assert!(summary.answered > 100);

    let standby = cluster.ctl(VOTERS);
    let before = standby.ok(&["get", "", "--prefix"]);
    assert_eq!(standby.ok(&["member", "list"]).matches(", true\n").count(), 2);
    (0..urls.len()).for_each(|position| cluster.kill(position));
    cluster.members[VOTERS].set("force-new-cluster", "true");
    cluster.restart(VOTERS);
    assert_eq!(standby.ok(&["get", "", "--prefix"]), before);
    assert_eq!(standby.ok(&["put", "after", "1"]), "OK\n");
    assert_eq!(standby.ok(&["member", "list"]).lines().count(), 1);
}

/// A member that cannot continue is rebuilt if the quorum does not need it, as with any learner.
#[test]
fn learner_of_a_sole_voter_is_rebuilt_after_losing_entries() {
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "replicas", &SETTINGS[1..]);
    cluster.grow(&subject_etcd(), "learner", &[], &["--learner"]);
    let (data_dir, reader) = (cluster.members[1].data_dir.clone(), cluster.ctl(1));

    let old_copy = cluster.dir().join("old");
    cluster.kill(1);
    copy(&data_dir, &old_copy);
    cluster.restart(1);
    cluster.ctl(0).ok(&["put", "k", "v"]);
    let has_key = || reader.run(&["get", "k", "--consistency=s"]).stdout == "k\nv\n";
    wait::until("the learner has the key", has_key);

    cluster.wipe(1);
    std::fs::rename(&old_copy, &data_dir).unwrap();
    cluster.restart(1);
    cluster.wait_log(1, "rebuilt this member from its peers");
    wait::until("the rebuilt learner has the key", has_key);
}

#[test]
fn cluster_with_an_etcd_member_takes_no_replica() {
    let mut cluster = Cluster::start_with(&reference_etcd(), 1, "replicas", &SETTINGS[1..]);
    cluster.grow(&subject_etcd(), "m2", &SETTINGS, &[]);
    let add = ["member", "add", "r1", "--read-replica", "--peer-urls=http://127.0.0.1:1"];
    let outcome = cluster.ctl(1).run(&add);
    assert!(outcome.stderr.contains("not capable"), "{outcome:?}");
    let outcome = cluster.ctl(0).run(&add);
    assert!(outcome.stderr.contains("does not support read replicas"), "{outcome:?}");
}

/// etcd would count the replica against `--max-learners`, reject the change and panic.
#[test]
fn cluster_with_an_etcd_member_takes_no_learner_beside_a_replica() {
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "replicas", &SETTINGS);
    add_replica(&mut cluster, "r1");
    cluster.grow(&reference_etcd(), "m2", &[], &[]);

    let add = ["member", "add", "m3", "--learner", "--peer-urls=http://127.0.0.1:1"];
    let outcome = cluster.ctl(0).run(&add);
    assert!(outcome.stderr.contains("not capable"), "{outcome:?}");
}
