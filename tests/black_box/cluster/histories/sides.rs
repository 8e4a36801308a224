//! After an accident, only the side with a claim to the cluster serves.

use std::time::Duration;

use quoin_tests::ctl::Outcome;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::links;
use quoin_tests::ports::free_port;
use quoin_tests::programs::reference_etcd;
use rustix::process::Signal;

use super::*;

const OUTSIDER: &str = "is not that of the working cluster that lists it";
const SUPERSEDED: &str = "another history has removed this member";
const REBUILDING: &str = "this member has lost its data; rebuilding from the leader";

/// Longer than any timeout of a member.
const LONG_SILENCE: Duration = Duration::from_secs(12);

/// Waits until a member refuses clients, and gives `reason` in its log and its probes.
#[track_caller]
pub(super) fn wait_until_withdrawn(cluster: &mut Cluster, position: usize, reason: &str) {
    cluster.wait_log(position, reason);
    let member = &cluster.members[position];
    wait::until("the member refuses clients", || member.refuses_connections());

    let readiness = || rpc::http_get(member.metrics_url(), "/readyz");
    wait::until_value("the probe has the reason", readiness, |(_, text)| text.contains(reason));
    let statuses =
        ["/livez", "/readyz", "/health"].map(|it| rpc::http_get(member.metrics_url(), it).0);
    assert_eq!(statuses, [200, 503, 503]);
}

/// Waits until a member has exited with code 0, because a forced one has removed it.
#[track_caller]
pub(super) fn wait_until_superseded(cluster: &mut Cluster, position: usize) {
    let status = cluster.server(position).wait_exit(START_TIMEOUT);
    let log = cluster.log(position);
    assert!(status.is_some_and(|it| it.success()) && log.contains(SUPERSEDED), "{status:?} {log}");
    assert!(!has_kept_files(&cluster.members[position]));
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
    let diagnosis = || cluster.ctl_all().run(&["diagnose"]).stdout;
    wait::until_value("diagnose has the remedy", diagnosis, |it| it.contains("a reverted disk"));

    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.spawn(0);
    wait_until_withdrawn(&mut cluster, 0, OUTSIDER);
    cluster.ctl(1).until_ok(&["put", "new", "1"]);
    let diagnosis = || cluster.ctl_all().run(&["diagnose"]).stdout;
    let diagnosis = wait::until_value("the cause", diagnosis, |it| it.contains("m1 leaves the"));
    assert!(!diagnosis.contains("is down"), "{diagnosis}");

    keep(&cluster.members[1], &[report_at_peer_port(&cluster.members[0]).unwrap().id()]);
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
        cluster.wait_log(0, REBUILDING);
        assert_eq!(keys(&cluster.members[0]), "old");

        let marker = cluster.members[0].data_dir.join("member/rebuild");
        wait::until("the rebuild is over", || !marker.exists());
        cluster.stop(0);
        assert!(!has_kept_files(&cluster.members[0]));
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
fn former_members_exit_once_they_reach_the_forced_member() {
    let (mut cluster, _) = start(3, "former");
    (0..3).for_each(|position| cluster.kill(position));
    utl().ok(&["recover", "--yes", &data_dir_flag(&cluster.members[0])]);
    cluster.restart(0);
    cluster.ctl(0).ok(&["put", "new", "1"]);
    cluster.stop(0);
    (1..3).for_each(|position| cluster.spawn(position));
    assert_eq!(keys(&cluster.members[1]), "old");

    cluster.restart(0);
    (1..3).for_each(|position| wait_until_superseded(&mut cluster, position));
    cluster.spawn(2);
    wait_until_superseded(&mut cluster, 2);
    assert_eq!(keys(&cluster.members[0]), "new old");
}

#[test]
fn majority_serves_again_if_it_starts_without_the_forced_member() {
    let (mut cluster, _) = start(3, "forced");
    cluster.stop(2);
    cluster.ctl(0).until_ok(&["put", "original", "1"]);
    cluster.members[2].set(FORCE, "true");
    cluster.restart(2);
    assert_eq!(keys(&cluster.members[2]), "old");
    (0..2).for_each(|position| wait_until_superseded(&mut cluster, position));

    cluster.stop(2);
    (0..2).for_each(|position| cluster.spawn(position));
    cluster.members[..2].iter().for_each(|it| assert_eq!(keys(it), "old original"));
}

#[test]
fn former_members_stop_before_the_forced_member_serves() {
    let (mut cluster, _) = start(3, "forced-order");
    cluster.kill(0);
    cluster.ctl(1).until_ok(&["put", "original", "1"]);

    // The member's wait grows with this timeout, so a busy machine cannot change the order.
    cluster.members[0].set_all(&[(FORCE, "true"), ("election-timeout", "4000")]);
    cluster.spawn(0);
    cluster.wait_log(0, "forcing restart member");
    cluster.members[0].unset(FORCE);
    cluster.restart(0);
    for position in 1..3 {
        let log = cluster.log(position);
        assert!(log.contains(SUPERSEDED), "{log}");
    }

    cluster.ctl(0).ok(&["put", "new", "1"]);
    (1..3).for_each(|position| wait_until_superseded(&mut cluster, position));
}

#[test]
fn forced_member_serves_next_to_a_cluster_whose_disks_hang() {
    let (mut cluster, _) = start(3, "forced-hung");
    let hung = [1, 2].map(|position| HungDisk::hang(cluster.server(position).pid()));
    cluster.kill(0);
    cluster.members[0].set(FORCE, "true");
    cluster.restart(0);

    cluster.ctl(0).ok(&["put", "new", "1"]);
    for member in &cluster.members[1..] {
        wait::until("the member refuses clients", || member.refuses_connections());
    }
    drop(hung);
    (1..3).for_each(|position| wait_until_superseded(&mut cluster, position));
}

#[test]
fn restored_member_serves_if_it_starts_while_the_disks_of_its_cluster_hang() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "restored-hung");
    let snapshot = cluster.dir().join("saved.db");
    cluster.ctl(1).ok(&["snapshot", "save", &snapshot.display().to_string()]);
    cluster.restore(0, &snapshot, &[SAME_IDS]);

    let _hung = [1, 2].map(|position| HungDisk::hang(cluster.server(position).pid()));
    for member in &cluster.members[1..] {
        wait::until("its disk has stalled", || member.metric("quoin_disk_stalled") == 1.0);
    }
    cluster.spawn(0);
    assert_eq!(keys(&cluster.members[0]), "old");
}

/// The other members are frozen, as if cut off, and then restart in turn. Neither proves them gone.
#[test]
fn outsider_exits_only_once_its_cluster_has_stopped() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "outlasted");
    revert_first_member(&mut cluster);
    wait_until_withdrawn(&mut cluster, 0, OUTSIDER);

    (1..3).for_each(|position| cluster.server(position).signal(Signal::STOP));
    std::thread::sleep(LONG_SILENCE);
    assert!(cluster.members[0].refuses_connections());
    (1..3).for_each(|position| cluster.server(position).signal(Signal::CONT));
    for position in 1..3 {
        cluster.kill(position);
        cluster.restart(position);
    }
    assert!(cluster.is_running(0) && cluster.members[0].refuses_connections());

    (1..3).for_each(|position| cluster.kill(position));
    cluster.server(0).expect_failure(&["has conceded to has stopped"]);
    cluster.restart(0);
    assert_eq!(keys(&cluster.members[0]), "");
}

/// The first host of an abandoned cluster is reinstalled and used, and then the other hosts boot.
#[test]
fn member_in_use_keeps_its_data_next_to_an_abandoned_cluster() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "in-use");
    boot_emptied_first(&mut cluster);
    for key in ["a", "b", "c"] {
        cluster.ctl(0).until_ok(&["put", key, "1"]);
    }

    (1..3).for_each(|position| cluster.spawn(position));
    wait_until_withdrawn(&mut cluster, 0, OUTSIDER);
    let status = || cluster.ctl_all().run(&["status"]);
    wait::until_value("status names it", status, |it| it.stdout.contains("m1 has the most data"));

    (1..3).for_each(|position| cluster.kill(position));
    cluster.server(0).wait_exit(START_TIMEOUT).unwrap();
    cluster.restart(0);
    assert_eq!(keys(&cluster.members[0]), "a b c");
    assert!(!has_kept_files(&cluster.members[0]));
}

/// The member does not concede, because the others have no quorum.
#[test]
fn status_fails_for_a_reverted_member_that_serves_beside_its_cluster() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "reverted-serves");
    cluster.kill(2);
    revert_first_member(&mut cluster);
    assert_eq!(keys(&cluster.members[0]), "");

    for ctl in [cluster.ctl(0), cluster.ctl(1), cluster.ctl_all()] {
        let status = || ctl.run(&["status"]);
        let names_it = |it: &Outcome| it.stdout.contains("m2 has the most data");
        assert_eq!(wait::until_value("status names the member", status, names_it).code, 1);
    }
}

/// Stored data can have this marker, on a member that was forced next to its working cluster.
#[test]
fn member_with_the_file_conceded_starts_only_as_the_operator_chooses() {
    let (mut cluster, _) = start(3, "conceded");
    cluster.stop(2);
    utl().ok(&["recover", "--yes", &data_dir_flag(&cluster.members[2])]);
    let data_dir = cluster.members[2].data_dir.clone();
    let marker = data_dir.join("member/conceded");
    fs::write(&marker, "34c6a9fd\n1-9f3c 0-x\n").unwrap();
    cluster.ctl(0).until_ok(&["put", "original", "1"]);

    cluster.spawn(2);
    cluster.server(2).expect_failure(&["move the data directory", "delete member/conceded"]);
    let check = Etcdctl::bare(&subject_etcd())
        .run(&["--check-config", &data_dir_flag(&cluster.members[2])]);
    assert!(check.code == 1 && check.stdout.contains("member/conceded"), "{check:?}");

    let aside = data_dir.with_extension("aside");
    fs::rename(&data_dir, &aside).unwrap();
    cluster.members[2].set("initial-cluster-state", "existing");
    cluster.restart(2);
    assert_eq!(keys(&cluster.members[2]), "old original");
    assert!(!cluster.log(0).contains(SUPERSEDED));

    (0..3).for_each(|position| cluster.stop(position));
    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(&aside, &data_dir).unwrap();
    fs::remove_file(&marker).unwrap();
    cluster.restart(2);
    assert_eq!(keys(&cluster.members[2]), "old");
}

/// Stops all members, and starts the first without its data.
fn boot_emptied_first(cluster: &mut Cluster) {
    (0..cluster.members.len()).for_each(|position| cluster.kill(position));
    cluster.wipe(0);
    cluster.spawn(0);
    history(&cluster.members[0]);
}

#[test]
fn emptied_first_member_sets_aside_what_it_wrote_and_rejoins() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "emptied-first");
    cluster.ctl(0).ok(&["put", "old", "2"]);
    boot_emptied_first(&mut cluster);
    cluster.ctl(0).until_ok(&["put", "meanwhile", "1"]);

    (1..3).for_each(|position| cluster.spawn(position));
    cluster.wait_log(0, REBUILDING);
    assert_eq!(keys(&cluster.members[0]), "old");
    assert!(has_kept_files(&cluster.members[0]));
}

#[test]
fn emptied_member_that_boots_first_rejoins_a_migrated_cluster() {
    for size in [2, 3] {
        let mut cluster = Cluster::start(&reference_etcd(), size, "emptied-migrated");
        cluster.ctl(0).ok(&["put", "old", "1"]);
        (0..size).for_each(|position| cluster.switch(position, &subject_etcd()));
        wait::until("all know the history", || {
            cluster.members.iter().all(|it| history(it).is_declared())
        });

        boot_emptied_first(&mut cluster);
        cluster.kill(0);
        cluster.spawn(0);
        (1..size).for_each(|position| cluster.spawn(position));
        assert_eq!(keys(&cluster.members[0]), "old");
    }
}

/// All members boot without their volumes, and the first then gets its own back.
#[test]
fn member_with_the_data_is_not_rebuilt_from_a_majority_that_started_empty() {
    let (mut cluster, _) = start(3, "volumes");
    let volume = cluster.dir().join("volume");
    (0..3).for_each(|position| cluster.kill(position));
    fs::rename(&cluster.members[0].data_dir, &volume).unwrap();
    (1..3).for_each(|position| cluster.wipe(position));
    cluster.start_all().unwrap();

    cluster.wipe(0);
    fs::rename(&volume, &cluster.members[0].data_dir).unwrap();
    cluster.spawn(0);
    cluster.wait_log(0, OTHER_HISTORY);
    // The command waits for several rounds of the comparison.
    cluster.ctl(1).run(&["diagnose"]);
    assert_eq!(try_histories(&cluster.members[0]).unwrap().local.unwrap().keys, 1);
    assert!(!has_kept_files(&cluster.members[0]));
}

#[test]
fn leftover_flag_does_not_force_a_member_that_a_forced_peer_has_removed() {
    let mut cluster = Cluster::start_with(&subject_etcd(), 2, "both-forced", &[(FORCE, "true")]);
    (0..2).for_each(|position| cluster.kill(position));
    cluster.restart(0);
    cluster.ctl(0).ok(&["put", "new", "1"]);

    cluster.spawn(1);
    wait_until_superseded(&mut cluster, 1);
    assert_eq!(keys(&cluster.members[0]), "new");
}

/// The peers of a migrated cluster have a declared history, as a forced member has.
#[test]
fn first_forced_start_of_a_removed_member_takes_effect() {
    let mut cluster = Cluster::start_with(&reference_etcd(), 3, "removed", &[NO_HEALTH_CHECK]);
    cluster.ctl(0).ok(&["put", "old", "1"]);
    (0..3).for_each(|position| cluster.switch(position, &subject_etcd()));
    wait::until("all know the history", || {
        cluster.members.iter().all(|it| history(it).is_declared())
    });

    let id = cluster.ctl(0).member_id("m3");
    cluster.stop(2);
    cluster.ctl(0).until_ok(&["member", "remove", &id]);
    cluster.members[2].set(FORCE, "true");
    cluster.restart(2);

    cluster.ctl(2).ok(&["put", "alone", "1"]);
    assert_eq!([keys(&cluster.members[2]), keys(&cluster.members[0])], ["alone old", "old"]);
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
