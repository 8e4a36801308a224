//! `--max-learners` is checked before a change is proposed, and never affects what apply accepts.

use quoin_tests::cluster::Member;
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::resizable::{ResizableCluster, retry_until_ready};
use quoin_tests::server::Server;
use quoin_tests::wait;

fn member(cluster: &ResizableCluster, name: &str, max_learners: &str) -> Member {
    let mut member = Member::single_member(cluster.dir(), name);
    member.settings.push(("max-learners", max_learners.to_owned()));
    member
}

/// Waits until all members list the same `count` members, and returns that list.
fn agreed_list(cluster: &ResizableCluster, count: usize) -> String {
    let list = |position| cluster.ctl(position).run(&["member", "list"]).stdout;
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
    let mut cluster = ResizableCluster::bootstrap(&program, &[("max-learners", "2")]);
    let ids = ["m2", "m3"].map(|name| {
        let learner = member(&cluster, name, "2");
        cluster.join(learner, &program, &["--learner"])
    });
    let third = ["member", "add", "m4", "--learner", "--peer-urls=http://127.0.0.1:1"];
    assert!(cluster.ctl(0).run(&third).stderr.contains("too many learner members"));
    for id in &ids {
        retry_until_ready(&cluster.ctl(0), &["member", "promote", id]);
    }
    let before = agreed_list(&cluster, 3);
    let dir = cluster.dir().to_owned();
    let (restarted, server) = &mut cluster.members[1];
    server.kill();
    restarted.settings.retain(|(key, _)| *key != "max-learners");
    *server = Server::start(&restarted.launch(&program, &dir)).unwrap();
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
        let mut cluster = ResizableCluster::bootstrap(&reference_etcd(), &settings);
        let mut ours = member(&cluster, "m2", &setting);
        ours.settings.push(("strict-reconfig-check", "false".to_owned()));
        cluster.join(ours, &subject_etcd(), &[]);
        for number in 1..=3 {
            let url = format!("--peer-urls=http://127.0.0.1:{number}");
            let outcome = cluster.ctl(asked).run(&["member", "add", "new", "--learner", &url]);
            let is_refused = outcome.stderr.contains("too many learner members");
            assert_eq!(is_refused, number > limit, "{asked} {limit} {number}: {outcome:?}");
            agreed_list(&cluster, 2 + number.min(limit));
        }
    }
}
