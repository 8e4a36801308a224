//! A cluster is founded once.

use quoin_tests::ports::free_port;
use quoin_tests::server::Launch;
use quoin_tests::temp_dir::TempDir;
use rustix::process::Signal;

use quoin_tests::manager_socket::ManagerSocket;

use super::*;

#[test]
fn generated_files_found_only_once() {
    let dir = TempDir::new("found-once");
    let path = |name: &str| dir.join(name).display().to_string();
    let names = ["m1", "m2", "m3"];
    let flags =
        names.map(|name| format!("--member={name}=127.0.0.1:{}:{}", free_port(), free_port()));
    utl().ok(&["cluster", "init", &path("prod"), &flags[0], &flags[1], &flags[2]]);
    member_files::copy(&dir.join("prod"), &dir.join("pristine"));

    let spawn = |site: &str, name: &str| {
        let launch = Launch::new(&subject_etcd(), &dir.join(site).join(name), name);
        Server::spawn(&launch.args(&["--config-file", "etcd.yaml"]))
    };
    let contexts = path("prod/client/contexts.yaml");
    let root = Etcdctl::bare(&subject_etcdctl()).env("ETCDCTL_CONTEXT_FILE", &contexts);
    let mut servers = names.map(|name| spawn("prod", name));
    servers.iter_mut().for_each(|server| server.wait_ready(START_TIMEOUT).unwrap());
    root.ok(&["put", "k", "precious"]);

    // One emptied member repairs itself, and needs no password for that.
    servers[0].kill();
    fs::remove_dir_all(dir.join("prod/m1/data")).unwrap();
    fs::remove_file(dir.join("prod/m1/root-password")).unwrap();
    servers[0] = spawn("prod", "m1");
    servers[0].wait_ready(START_TIMEOUT).unwrap();
    assert_eq!(root.ok(&["get", "k"]), "k\nprecious\n");

    // Two emptied members wait, even if their files are installed again.
    drop(servers);
    for name in &names[..2] {
        fs::remove_dir_all(dir.join("prod").join(name).join("data")).unwrap();
    }
    for (site, reason) in
        [("prod", "no member responds"), ("pristine", "all initial members must run")]
    {
        for server in &mut ["m1", "m2"].map(|name| spawn(site, name)) {
            server.expect_log(reason);
        }
    }
}

#[test]
fn emptied_member_that_lists_only_itself_is_rebuilt_from_its_callers() {
    let (mut cluster, _) = start(3, "grown");
    cluster.wipe(0);
    let member = &mut cluster.members[0];
    member.set("found-once", "true");
    member.settings.push(("initial-cluster", format!("{}={}", member.name, member.peer_url)));

    cluster.spawn(0);
    cluster.wait_log(0, "this member has lost its data; rebuilding from the leader");
    assert_eq!(keys(&cluster.members[0]), keys(&cluster.members[1]));
}

#[test]
fn member_that_waits_for_a_founder_says_so() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 2, "waiting");
    cluster.set_all(&[("found-once", "true")]);
    utl().ok(&["cluster", "found", &data_dir_flag(&cluster.members[0])]);
    cluster.members[0].add_metrics_url();
    let manager = ManagerSocket::new(cluster.dir());
    cluster.spawn_as(0, &manager.attach(cluster.launch(0)));
    cluster.wait_log(0, "waiting for its cluster");

    // A load balancer must not take it for a member that serves.
    let [waiting, missing] = &cluster.members[..] else { panic!("two members") };
    wait::until("the client port closes", || waiting.refuses_connections());
    manager.wait_for(&missing.peer_url);
    assert_eq!(rpc::http_get(waiting.metrics_url(), "/livez").0, 200);
    let (status, body) = rpc::http_get(waiting.metrics_url(), "/health");
    assert!(status == 503 && body.contains(&missing.peer_url), "{status} {body}");

    let at_metrics = Etcdctl::new(&subject_etcdctl(), &[waiting.metrics_url().to_owned()]);
    for (ctl, text) in [(waiting.ctl(), "waits to start"), (at_metrics, "waits for other members")]
    {
        let diagnosis = ctl.run(&["diagnose"]);
        assert!(diagnosis.stdout.contains(text), "{diagnosis:?}");
        assert!(diagnosis.code == 1 && !diagnosis.stdout.contains("restart"), "{diagnosis:?}");
    }

    utl().ok(&["cluster", "found", &data_dir_flag(missing)]);
    cluster.spawn(1);
    manager.wait_for("READY=1");
    cluster.ctl(0).ok(&["put", "k", "v"]);
}

#[test]
fn autopilot_founds_only_with_permission() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 1, "permission");
    let member = &mut cluster.members[0];
    member.set("autopilot-size", "1");
    member.settings.push(("autopilot-peers", member.peer_url.clone()));
    let found = ["cluster", "found", &data_dir_flag(member)];

    utl().ok(&found);
    cluster.start_all().unwrap();
    assert!(utl().run(&found).stderr.contains("already holds a member"));

    cluster.wipe(0);
    cluster.spawn(0);
    cluster.wait_log(0, "no member of the existing cluster responds");
}

#[test]
fn empty_member_does_not_found_beside_a_restored_one() {
    let (mut cluster, snapshot) = start(2, "beside-restored");
    cluster.wipe(1);
    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.spawn(0);
    assert_eq!(history(&cluster.members[0]).name, None);

    cluster.spawn(1);
    assert!(!cluster.server(1).wait_exit(START_TIMEOUT).unwrap().success());
    assert!(cluster.log(1).contains("already has data on another member"));

    cluster.members[1].set("initial-cluster-state", "existing");
    cluster.spawn(1);
    assert_eq!(keys(&cluster.members[1]), "old");
}

/// The listed node knows no member, and could found a cluster alone. Only their probes reach it.
#[test]
fn silent_replica_does_not_hide_the_cluster_from_a_blank_node() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, "silent");
    let [leader, listed] = [0, 2].map(|position| cluster.members[position].peer_url.clone());
    for (member, peers) in cluster.members.iter_mut().zip([&leader, &leader, &listed]) {
        member.set("autopilot-size", "1");
        member.settings.push(("autopilot-peers", peers.clone()));
        member.set("found-once", "false");
    }
    cluster.members[1].set("read-replica", "true");
    for position in 0..2 {
        cluster.restart(position);
    }

    // From here on, every round of the leader waits for the replica.
    cluster.server(1).signal(Signal::STOP);
    cluster.kill(0);
    cluster.members[0].settings[1].1 = listed;
    cluster.members[0].set("election-timeout", "3000");
    cluster.members[2].set("election-timeout", "3000");
    cluster.restart(0);
    cluster.spawn(2);
    cluster.wait_log(2, "the leader m1 has not added this node yet");
}
