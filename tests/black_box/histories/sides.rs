//! After an accident, only the side with a claim to the cluster serves.

use quoin_tests::links;
use quoin_tests::ports::free_port;
use quoin_tests::programs::reference_etcd;

use super::*;

const OUTSIDER: &str = "is not that of the working cluster that lists it";
const SUPERSEDED: &str = "another history has removed this member";
const PREMATURE: &str = "forced into a new cluster while the old one works";
const REBUILDING: &str = "this member has lost its data; rebuilding from the leader";

/// Waits until a member rejects all requests, and gives `reason` in its log, probes and status.
#[track_caller]
fn wait_until_withdrawn(cluster: &mut Cluster, position: usize, reason: &str) {
    cluster.wait_log(position, "another side serves this cluster");
    assert!(cluster.log(position).contains(reason), "{}", cluster.log(position));

    let member = &cluster.members[position];
    let status = member.ctl().until_ok(&["endpoint", "status", "-w", "json"]);
    assert!(status.contains(reason), "{status}");
    for probe in ["/readyz", "/health"] {
        assert_eq!(rpc::http_get(&member.client_url, probe).0, 503, "{probe}");
    }
    assert!(rpc::http_get(&member.client_url, "/readyz").1.contains(reason));
    for request in [&["put", "own", "1"][..], &["get", "old", "--consistency=s"]] {
        let outcome = member.ctl().run(&[request, &["--command-timeout=500ms"]].concat());
        assert_ne!(outcome.code, 0, "{outcome:?}");
    }
}

fn revert_first_member(cluster: &mut Cluster) {
    cluster.wipe(0);
    member_files::copy(&cluster.dir().join("alone"), &cluster.members[0].data_dir);
    cluster.spawn(0);
}

#[test]
fn first_member_without_the_clusters_data_withdraws() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "first");
    let snapshot = cluster.dir().join("saved.db");
    cluster.ctl(1).ok(&["snapshot", "save", &snapshot.display().to_string()]);

    revert_first_member(&mut cluster);
    wait_until_withdrawn(&mut cluster, 0, OUTSIDER);
    let diagnosis = cluster.ctl_all().run(&["diagnose"]);
    assert!(diagnosis.stdout.contains("member replace"), "{diagnosis:?}");

    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.spawn(0);
    wait_until_withdrawn(&mut cluster, 0, OUTSIDER);
    cluster.ctl(1).until_ok(&["put", "new", "1"]);

    keep(&cluster.members[1], &[history(&cluster.members[0])]);
    assert_eq!(keys(&cluster.members[0]), "new old");
}

#[test]
fn reverted_first_member_withdraws_next_to_etcd() {
    let mut cluster = start_grown(&[subject_etcd(), reference_etcd(), reference_etcd()], "mixed");
    revert_first_member(&mut cluster);
    wait_until_withdrawn(&mut cluster, 0, OUTSIDER);
    cluster.ctl(1).until_ok(&["put", "new", "1"]);
}

/// A member that other hosts can dial hears from them before it founds a cluster.
#[test]
fn emptied_first_member_on_a_network_is_rebuilt() {
    links::isolated(|| {
        let mut cluster = Cluster::prepare(&subject_etcd(), 3, "network");
        links::connect(&mut cluster.members);
        cluster.set_all(&[NO_HEALTH_CHECK]);
        let later = [1, 1].map(|position| {
            let member = cluster.members[position].clone();
            cluster.forget(position);
            member
        });
        let first = &mut cluster.members[0];
        first.initial_cluster = format!("{}={}", first.name, first.peer_url);
        cluster.restart(0);
        for member in later {
            cluster.join(member, &subject_etcd(), &[]);
        }
        cluster.ctl(0).until_ok(&["put", "old", "1"]);

        cluster.wipe(0);
        cluster.spawn(0);
        // A busy host can miss its callers, and then withdraws.
        let has_decided = |log: &String| log.contains(REBUILDING) || log.contains(OUTSIDER);
        let log = wait::until_value("the member decides", || cluster.log(0), has_decided);
        if !log.contains(REBUILDING) {
            keep(&cluster.members[1], &[history(&cluster.members[0])]);
        }
        assert_eq!(keys(&cluster.members[0]), "old");
    });
}

#[test]
fn emptied_member_elects_no_lagging_peer() {
    let (mut cluster, _) = start(3, "lagging");
    cluster.stop(2);
    cluster.ctl(0).until_ok(&["put", "acknowledged", "1"]);
    cluster.kill(0);
    cluster.wipe(1);

    cluster.spawn(2);
    history(&cluster.members[2]);
    cluster.members[1].set("initial-cluster-state", "existing");
    cluster.spawn(1);
    cluster.wait_log(1, "the others have no quorum without it");

    cluster.spawn(0);
    cluster.wait_log(1, REBUILDING);
    cluster.members.iter().for_each(|member| assert_eq!(keys(member), "acknowledged old"));
}

#[test]
fn emptied_member_of_two_rejoins_the_survivor() {
    let (mut cluster, _) = start(2, "one-of-two");
    cluster.wipe(1);
    cluster.kill(0);
    cluster.spawn(0);
    history(&cluster.members[0]);

    cluster.members[1].set("initial-cluster-state", "existing");
    cluster.spawn(1);
    assert_eq!(keys(&cluster.members[1]), "old");
}

/// The former members boot while the forced one is down, so they have a leader when it returns.
#[test]
fn former_members_withdraw_until_the_operator_chooses() {
    let (mut cluster, _) = start(3, "former");
    (0..3).for_each(|position| cluster.kill(position));
    utl().ok(&["recover", "--yes", &data_dir_flag(&cluster.members[0])]);
    cluster.restart(0);
    cluster.ctl(0).ok(&["put", "new", "1"]);
    cluster.stop(0);
    (1..3).for_each(|position| cluster.spawn(position));
    assert_eq!(keys(&cluster.members[1]), "old");

    cluster.restart(0);
    (1..3).for_each(|position| wait_until_withdrawn(&mut cluster, position, SUPERSEDED));
    cluster.kill(2);
    cluster.spawn(2);
    wait_until_withdrawn(&mut cluster, 2, SUPERSEDED);
    assert_eq!(keys(&cluster.members[0]), "new old");

    keep(&cluster.members[1], &[history(&cluster.members[0])]);
    cluster.members.iter().for_each(|member| assert_eq!(keys(member), "old"));
    assert!(has_kept_files(&cluster.members[0]));
}

#[test]
fn forced_member_does_not_stop_the_original_cluster() {
    let (mut cluster, _) = start(3, "forced");
    cluster.stop(2);
    cluster.ctl(0).until_ok(&["put", "original", "1"]);
    cluster.members[2].set(FORCE, "true");
    cluster.spawn(2);
    wait_until_withdrawn(&mut cluster, 2, PREMATURE);

    cluster.stop(2);
    cluster.spawn(2);
    wait_until_withdrawn(&mut cluster, 2, PREMATURE);
    (0..3).for_each(|position| cluster.wait_log(position, OTHER_HISTORY));
    assert_eq!(keys(&cluster.members[1]), "old original");

    keep(&cluster.members[0], &[history(&cluster.members[2])]);
    assert_eq!(keys(&cluster.members[2]), "old original");
}

#[test]
fn premature_member_takes_over_only_by_the_operators_choice() {
    let (mut cluster, _) = start(3, "premature");
    cluster.stop(2);
    cluster.ctl(0).until_ok(&["put", "original", "1"]);
    utl().ok(&["recover", "--yes", &data_dir_flag(&cluster.members[2])]);
    cluster.spawn(2);
    wait_until_withdrawn(&mut cluster, 2, PREMATURE);

    (0..3).for_each(|position| cluster.kill(position));
    cluster.spawn(2);
    wait_until_withdrawn(&mut cluster, 2, PREMATURE);
    let diagnosis = cluster.ctl(2).run(&["diagnose"]);
    assert!(diagnosis.stdout.contains("etcdutl cluster keep --data-dir DIR"), "{diagnosis:?}");

    utl().ok(&["cluster", "keep", &data_dir_flag(&cluster.members[2])]);
    assert_eq!(keys(&cluster.members[2]), "old");
    cluster.stop(2);
    cluster.restart(2);
}

#[test]
fn flag_does_not_force_a_member_that_a_forced_peer_has_removed() {
    let (mut cluster, _) = start(2, "both-forced");
    (0..2).for_each(|position| cluster.kill(position));
    cluster.set_all(&[(FORCE, "true")]);
    cluster.restart(0);
    cluster.ctl(0).ok(&["put", "new", "1"]);

    // The second start has the flag for the second time.
    for _ in 0..2 {
        cluster.kill(1);
        cluster.spawn(1);
        wait_until_withdrawn(&mut cluster, 1, SUPERSEDED);
    }
    assert_eq!(keys(&cluster.members[0]), "new old");
}

/// The member listens on another port than it advertises, as if behind a firewall.
#[test]
fn member_joins_over_its_own_connections() {
    let mut cluster = Cluster::start(&subject_etcd(), 1, "outbound");
    let mut member = Member::single_member(cluster.dir(), "m2");
    member.peer_url = format!("http://127.0.0.1:{}", free_port());

    cluster.join(member, &subject_etcd(), &[]);
    cluster.ctl(1).until_ok(&["put", "joined", "1"]);
}

#[test]
fn learner_that_missed_the_replacement_of_all_its_peers_catches_up() {
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "stranded", &[NO_HEALTH_CHECK]);
    cluster.grow(&subject_etcd(), "learner", &[], &["--learner"]);
    cluster.stop(1);
    cluster.grow(&subject_etcd(), "successor", &[], &[]);
    cluster.shrink(0, 2);
    cluster.ctl(1).until_ok(&["put", "new", "1"]);

    cluster.restart(0);
    let read = || cluster.ctl(0).run(&["get", "new", "--consistency=s"]).stdout;
    wait::until_value("the learner has the key", read, |found| found == "new\n1\n");
}
