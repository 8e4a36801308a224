//! Procedures that briefly put two sides next to each other, and must not lose service.

use quoin_tests::ports::free_port;

use super::*;

fn assert_none_conceded(cluster: &Cluster, positions: impl IntoIterator<Item = usize>) {
    for position in positions {
        let log = cluster.log(position);
        assert!(!log.contains("stays out of elections"), "{log}");
    }
}

#[test]
fn restore_on_all_members_works_together_and_one_at_a_time() {
    let (mut cluster, snapshot) = start(3, "restore-all");
    (0..3).for_each(|position| cluster.restore(position, &snapshot, &[SAME_IDS]));
    cluster.start_all().unwrap();
    cluster.ctl(0).until_ok(&["put", "saved", "1"]);
    cluster.ctl(0).ok(&["snapshot", "save", &snapshot]);
    cluster.ctl(0).ok(&["put", "lost", "1"]);

    for position in 0..3 {
        cluster.restore(position, &snapshot, &[SAME_IDS]);
        cluster.spawn(position);
        history(&cluster.members[position]);
    }
    cluster.members.iter().for_each(|member| assert_eq!(keys(member), "old saved"));
    assert_none_conceded(&cluster, 0..3);
}

/// The member cannot tell the running cluster from its own, and exits as etcd does.
#[test]
fn second_restore_of_a_snapshot_is_not_undone_by_a_rebuild() {
    let (mut cluster, snapshot) = start(3, "restore-twice");
    (0..3).for_each(|position| cluster.restore(position, &snapshot, &[SAME_IDS]));
    cluster.start_all().unwrap();
    cluster.ctl(0).until_ok(&["put", "lost", "1"]);

    let follower = (cluster.leader_blocking() + 1) % 3;
    assert_eq!(keys(&cluster.members[follower]), "lost old");
    cluster.restore(follower, &snapshot, &[SAME_IDS]);
    cluster.spawn(follower);
    assert!(!cluster.server(follower).wait_exit(START_TIMEOUT).unwrap().success());
    assert!(!has_kept_files(&cluster.members[follower]));
}

/// The restored members exit while the forced one runs, as etcd's do.
#[test]
fn restore_one_at_a_time_replaces_a_forced_member() {
    let (mut cluster, snapshot) = start(3, "restore-forced");
    (0..3).for_each(|position| cluster.kill(position));
    utl().ok(&["recover", "--yes", &data_dir_flag(&cluster.members[2])]);
    cluster.restart(2);

    for position in 0..2 {
        cluster.restore(position, &snapshot, &[SAME_IDS]);
        cluster.spawn(position);
        sides::wait_until_superseded(&mut cluster, position);
    }
    cluster.restore(2, &snapshot, &[SAME_IDS]);
    (0..3).for_each(|position| cluster.spawn(position));
    cluster.members.iter().for_each(|member| assert_eq!(keys(member), "old"));
}

/// The first member is restored while a former peer still runs, without a quorum.
#[test]
fn restore_on_the_first_member_replaces_a_cluster_without_a_quorum() {
    let mut cluster = start_grown(&vec![subject_etcd(); 3], "restore-first");
    let snapshot = cluster.dir().join("saved.db");
    cluster.ctl(0).ok(&["snapshot", "save", &snapshot.display().to_string()]);
    cluster.kill(1);

    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.restart(0);
    cluster.wait_log(0, OTHER_HISTORY);
    cluster.ctl(0).ok(&["put", "new", "1"]);
    assert_none_conceded(&cluster, [0]);
}

/// A former member keeps running on its old files meanwhile.
#[test]
fn forced_member_grows_a_new_cluster() {
    let (mut cluster, _) = start(3, "regrown");
    (0..2).for_each(|position| cluster.kill(position));
    cluster.members[0].set(FORCE, "true");
    cluster.members[0].set(NO_HEALTH_CHECK.0, NO_HEALTH_CHECK.1);
    cluster.restart(0);

    cluster.grow(&subject_etcd(), "m4", &[], &[]);
    cluster.grow(&subject_etcd(), "m5", &[], &[]);
    cluster.stop(0);
    cluster.restart(0);
    cluster.wait_log(0, "ignored --force-new-cluster");
    cluster.ctl(0).until_ok(&["put", "new", "1"]);
    assert_eq!(keys(&cluster.members[4]), "new old");
    assert_none_conceded(&cluster, [0, 3, 4]);
}

/// The original was itself forced once, and its flag is still set.
#[test]
fn clone_for_staging_serves_next_to_the_original() {
    let mut cluster = Cluster::start_with(&subject_etcd(), 3, "staging", &[(FORCE, "true")]);
    cluster.ctl(0).ok(&["put", "old", "1"]);
    assert_eq!(keys(&cluster.members[2]), "old");
    (0..3).for_each(|position| cluster.members[position].unset(FORCE));
    cluster.stop(2);
    let clone = Member::single_member(cluster.dir(), "clone").with(&[(FORCE, "true")]);
    member_files::copy(&cluster.members[2].data_dir, &clone.data_dir);
    cluster.restart(2);

    let _server = clone.launch(&subject_etcd(), cluster.dir()).start();
    clone.ctl().ok(&["put", "staging", "1"]);
    (0..3).for_each(|position| cluster.kill(position));
    cluster.start_all().unwrap();
    assert_eq!([keys(&cluster.members[2]), keys(&clone)], ["old", "old staging"]);
    assert_none_conceded(&cluster, 0..3);
}

#[test]
fn member_moves_to_another_address() {
    let (mut cluster, _) = start(3, "moved");
    let url = format!("http://127.0.0.1:{}", free_port());
    let id = cluster.ctl(0).member_id("m3");
    cluster.stop(2);
    cluster.ctl(0).until_ok(&["member", "update", &id, &format!("--peer-urls={url}")]);

    cluster.members[2].peer_url.clone_from(&url);
    cluster.members[2].advertised_peer_url = url;
    cluster.restart(2);
    assert_eq!(keys(&cluster.members[2]), "old");
    assert_none_conceded(&cluster, 0..3);
}
