//! A learner's full disk stops no write, and the learner does not vote until it has space.

use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::programs::subject_etcd;
use quoin_tests::small_disk::SmallDisk;
use quoin_tests::wait;

use super::{DISK_BYTES, fill_until_withdrawn};

const SETTINGS: [(&str, &str); 2] = [("max-learners", "2"), ("strict-reconfig-check", "false")];

fn learners(cluster: &Cluster) -> Vec<String> {
    let list = cluster.reference_ctl(0).ok(&["member", "list"]);
    let learners = list.lines().filter(|line| line.ends_with("true"));
    learners.filter_map(|line| line.split(", ").nth(2)).map(str::to_owned).collect()
}

#[test]
fn full_learner_is_promoted_only_once_it_has_space() {
    let disk = SmallDisk::new(DISK_BYTES);
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "learners", &SETTINGS);
    let mut full = Member::single_member(cluster.dir(), "full").with(&SETTINGS);
    full.data_dir = disk.path().join("data");
    let id = cluster.join(full, &subject_etcd(), &["--learner"]);
    fill_until_withdrawn(&disk, &cluster.members[1].client_url, &cluster.members[0].client());
    cluster.members[0].set("auto-promote", "true");
    cluster.restart(0);

    let refused = cluster.reference_ctl(0).run(&["member", "promote", &id]);
    assert!(refused.stderr.contains("in sync with leader"), "{refused:?}");
    assert!(cluster.log(0).contains("learner that is short of disk space"));

    // The full learner has been connected for longer, so the leader considers it first.
    cluster.grow(&subject_etcd(), "later", &SETTINGS, &["--learner"]);
    let left = wait::until_value("a promotion", || learners(&cluster), |names| names.len() < 2);
    assert_eq!(left, ["full"]);

    let client = BlockingClient::new(&cluster.endpoints()[0]);
    client.put("key", b"value").expect("a put");
    assert!(client.members_without_space().expect("the alarms").is_empty());

    disk.free_all();
    wait::until_value("the second promotion", || learners(&cluster), Vec::is_empty);
}
