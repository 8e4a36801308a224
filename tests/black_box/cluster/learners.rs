//! `--max-learners` is checked before a change is proposed, and never affects what apply accepts.

use quoin_tests::cluster::{Cluster, retry_until_ready};
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::wait;

/// Waits until all members list the same `count` members, and returns that list.
fn agreed_list(cluster: &Cluster, count: usize) -> String {
    let list = |position| cluster.reference_ctl(position).run(&["member", "list"]).stdout;
    let read = || (0..cluster.members.len()).map(list).collect::<Vec<_>>();
    let mut lists = wait::until_value(&format!("all list {count} members"), read, |lists| {
        lists.iter().all(|list| *list == lists[0] && list.lines().count() == count)
    });
    lists.remove(0)
}

/// If apply enforced the limit, a member that replays its log under the default limit would drop a
/// voter and could elect itself alone.
#[test]
fn restart_without_max_learners_keeps_all_voters() {
    let program = subject_etcd();
    let mut cluster = Cluster::start_with(&program, 1, "learners", &[("max-learners", "2")]);
    let ids = ["m2", "m3"]
        .map(|name| cluster.grow(&program, name, &[("max-learners", "2")], &["--learner"]));
    let third = ["member", "add", "m4", "--learner", "--peer-urls=http://127.0.0.1:1"];
    assert!(cluster.reference_ctl(0).run(&third).stderr.contains("too many learner members"));
    for id in &ids {
        retry_until_ready(&cluster.reference_ctl(0), &["member", "promote", id]);
    }
    let before = agreed_list(&cluster, 3);
    cluster.members[1].unset("max-learners");
    cluster.restart(1);
    assert_eq!(agreed_list(&cluster, 3), before);
}

/// etcd proposes a learner without checking the limit, and each etcd member enforces its own limit
/// during apply.
#[test]
fn mixed_cluster_agrees_on_learners() {
    // Each case is the member that gets the request (0 is etcd, 1 is quoin) and both members'
    // limit.
    for (asked, limit) in [(0, 1), (0, 2), (1, 2)] {
        let setting = limit.to_string();
        let settings = [("max-learners", setting.as_str()), ("strict-reconfig-check", "false")];
        let mut cluster = Cluster::start_with(&reference_etcd(), 1, "learners", &settings);
        cluster.grow(&subject_etcd(), "m2", &settings, &[]);
        for number in 1..=3 {
            let url = format!("--peer-urls=http://127.0.0.1:{number}");
            let outcome =
                cluster.reference_ctl(asked).run(&["member", "add", "new", "--learner", &url]);
            let is_refused = outcome.stderr.contains("too many learner members");
            assert_eq!(is_refused, number > limit, "{asked} {limit} {number}: {outcome:?}");
            agreed_list(&cluster, 2 + number.min(limit));
        }
    }
}
