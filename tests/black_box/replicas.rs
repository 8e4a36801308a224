//! Read replicas serve clients like any member, are fed by followers, and never vote.

use std::time::Duration;

use quoin_tests::checker::check;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::{Load, read_everywhere, runtime};
use quoin_tests::member_files::copy;
use quoin_tests::metrics::page;
use quoin_tests::programs::{reference_etcd, repetitions, subject_etcd, subject_etcdctl};
use quoin_tests::resizable::{ResizableCluster, retry_until_ready};
use quoin_tests::rng::Rng;
use quoin_tests::server::Server;
use quoin_tests::wait;
use quoin_tests::witness::Witnesses;

const VOTERS: usize = 3;
const SETTINGS: [(&str, &str); 2] = [("auto-promote", "true"), ("strict-reconfig-check", "false")];

fn member(cluster: &ResizableCluster, name: &str) -> Member {
    let mut member = Member::single_member(cluster.dir(), name);
    member.settings.extend(SETTINGS.map(|(key, value)| (key, value.to_owned())));
    member
}

fn ctl(member: &Member) -> Etcdctl {
    Etcdctl::new(&subject_etcdctl(), std::slice::from_ref(&member.client_url))
}

fn voters() -> ResizableCluster {
    let mut cluster = ResizableCluster::bootstrap(&subject_etcd(), &SETTINGS);
    for name in ["m2", "m3"] {
        cluster.join(member(&cluster, name), &subject_etcd(), &[]);
    }
    cluster
}

/// Adds and starts a replica with the settings that `member add` prints. Returns its ID.
fn add_replica(cluster: &mut ResizableCluster, name: &str) -> String {
    let mut replica = member(cluster, name);
    let urls = format!("--peer-urls={}", replica.peer_url);
    let add = ["member", "add", name, "--read-replica", &urls];
    let printed = retry_until_ready(&ctl(&cluster.members[0].0), &add);
    assert!(printed.ends_with("ETCD_READ_REPLICA=\"true\"\n"), "{printed}");
    let members = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    replica.initial_cluster = members.expect("the settings").trim_matches('"').to_owned();
    replica.settings.push(("initial-cluster-state", "existing".to_owned()));
    replica.settings.push(("read-replica", "true".to_owned()));
    let server = Server::start(&replica.launch(&subject_etcd(), cluster.dir()));
    cluster.members.push((replica, server.expect("the replica starts")));
    printed.split_whitespace().nth(1).expect("an ID").to_owned()
}

fn restart(cluster: &mut ResizableCluster, position: usize) {
    let launch = cluster.members[position].0.launch(&subject_etcd(), cluster.dir());
    cluster.members[position].1 = Server::start(&launch).expect("the member restarts");
}

#[test]
fn replicas_serve_clients_and_never_vote() {
    let mut cluster = voters();
    let ids = ["r1", "r2"].map(|name| add_replica(&mut cluster, name));
    let (urls, replica) = (cluster.urls(), ctl(&cluster.members[VOTERS].0));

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
    let leader = cluster.leader();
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
    let (urls, mut rng) = (cluster.urls(), Rng::new(Rng::seed_of_run("replicas")));
    let (load, witnesses) =
        (Load::start(&urls[VOTERS..], &mut rng), Witnesses::start(&urls[VOTERS..]));
    for position in (0..urls.len()).cycle().take(repetitions("REPLICA_KILLS", 5, 100)) {
        cluster.members[position].1.kill();
        std::thread::sleep(Duration::from_millis(700));
        restart(&mut cluster, position);
    }
    let operations = load.stop();
    let history = runtime().block_on(read_everywhere(&urls)).unwrap();
    assert!(witnesses.judge(&history).unwrap() > 100);
    assert!(check(&operations, &history).unwrap().answered > 100);

    let standby = ctl(&cluster.members[VOTERS].0);
    let before = standby.ok(&["get", "", "--prefix"]);
    assert_eq!(standby.ok(&["member", "list"]).matches(", true\n").count(), 2);
    cluster.members.iter_mut().for_each(|(_, server)| server.kill());
    cluster.members[VOTERS].0.settings.push(("force-new-cluster", "true".to_owned()));
    restart(&mut cluster, VOTERS);
    assert_eq!(standby.ok(&["get", "", "--prefix"]), before);
    assert_eq!(standby.ok(&["put", "after", "1"]), "OK\n");
    assert_eq!(standby.ok(&["member", "list"]).lines().count(), 1);
}

/// A member that cannot continue is rebuilt if the quorum does not need it, as with any learner.
#[test]
fn learner_of_a_sole_voter_is_rebuilt_after_losing_entries() {
    let mut cluster = ResizableCluster::bootstrap(&subject_etcd(), &SETTINGS[1..]);
    let learner = Member::single_member(cluster.dir(), "learner");
    let data_dir = learner.data_dir.clone();
    let reader = ctl(&learner);
    cluster.join(learner, &subject_etcd(), &["--learner"]);

    let old_copy = cluster.dir().join("old");
    cluster.members[1].1.kill();
    copy(&data_dir, &old_copy);
    restart(&mut cluster, 1);
    ctl(&cluster.members[0].0).ok(&["put", "k", "v"]);
    let has_key = || reader.run(&["get", "k", "--consistency=s"]).stdout == "k\nv\n";
    wait::until("the learner has the key", has_key);

    cluster.members[1].1.kill();
    std::fs::remove_dir_all(&data_dir).unwrap();
    std::fs::rename(&old_copy, &data_dir).unwrap();
    restart(&mut cluster, 1);
    let server = &mut cluster.members[1].1;
    server.wait_log("rebuilt this member from its peers", Duration::from_secs(90)).unwrap();
    wait::until("the rebuilt learner has the key", has_key);
}

#[test]
fn cluster_with_an_etcd_member_takes_no_replica() {
    let mut cluster = ResizableCluster::bootstrap(&reference_etcd(), &SETTINGS[1..]);
    cluster.join(member(&cluster, "m2"), &subject_etcd(), &[]);
    let add = ["member", "add", "r1", "--read-replica", "--peer-urls=http://127.0.0.1:1"];
    let outcome = ctl(&cluster.members[1].0).run(&add);
    assert!(outcome.stderr.contains("not capable"), "{outcome:?}");
    let outcome = ctl(&cluster.members[0].0).run(&add);
    assert!(outcome.stderr.contains("does not support read replicas"), "{outcome:?}");
}

/// etcd would count the replica against `--max-learners`, reject the change and panic.
#[test]
fn cluster_with_an_etcd_member_takes_no_learner_beside_a_replica() {
    let mut cluster = ResizableCluster::bootstrap(&subject_etcd(), &SETTINGS);
    add_replica(&mut cluster, "r1");
    let mut etcd = member(&cluster, "m2");
    etcd.settings.clear();
    cluster.join(etcd, &reference_etcd(), &[]);

    let add = ["member", "add", "m3", "--learner", "--peer-urls=http://127.0.0.1:1"];
    let outcome = ctl(&cluster.members[0].0).run(&add);
    assert!(outcome.stderr.contains("not capable"), "{outcome:?}");
}
