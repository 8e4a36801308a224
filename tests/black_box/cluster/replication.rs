//! Tests that a three-member cluster, started from configuration files, behaves as one store
//! through any member and across failures.

use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::{Cluster, Member, leader_known_to};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::programs;
use quoin_tests::wait;

#[test]
fn cluster_stays_consistent_through_failover_and_quorum_loss() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "cluster");
    let urls = cluster.endpoints();
    each_member_sees_what_another_wrote(&cluster);
    let mut acknowledged: Vec<String> = Vec::new();
    for number in 0..50 {
        let key = format!("before{number}");
        let answer = BlockingClient::new(&urls[number % 3]).put(&key, key.as_bytes());
        answer.unwrap_or_else(|status| panic!("{status}\n{}", cluster.logs()));
        acknowledged.push(key);
    }

    let leader = leader(&urls);
    let survivor = (leader + 1) % 3;
    acknowledged.extend(a_new_leader_takes_over(&mut cluster, leader, survivor));

    cluster.kill((leader + 2) % 3);
    one_member_of_three_only_reads_what_it_has(&urls[survivor], &acknowledged);

    cluster.start_all().unwrap_or_else(|text| panic!("{text}"));
    for url in &urls {
        for key in &acknowledged {
            let found = BlockingClient::new(url).get(key);
            let found = found.unwrap_or_else(|status| panic!("{url}: {status}"));
            assert_eq!(found.as_deref(), Some(key.as_bytes()), "{key} through {url}");
        }
    }
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &urls);
    assert_eq!(ctl.ok(&["put", "after", "all"]), "OK\n");
}

fn each_member_sees_what_another_wrote(cluster: &Cluster) {
    let ctl: Vec<Etcdctl> = cluster.members.iter().map(Member::reference_ctl).collect();
    for round in 0..5 {
        let value = round.to_string();
        assert_eq!(ctl[0].ok(&["put", "shared", &value]), "OK\n");
        // Linearizable reads see the write immediately, even on a lagging member.
        for other in &ctl[1..] {
            assert_eq!(other.ok(&["get", "shared"]), format!("shared\n{value}\n"));
        }
    }
    let members = ctl[1].ok(&["member", "list"]);
    assert_eq!(members.lines().count(), 3, "{members}");
    assert_eq!(members.matches(", started, ").count(), 3, "{members}");
    for reader in &ctl {
        // Every member lists the same names and URLs in the same order.
        assert_eq!(reader.ok(&["member", "list"]), members);
    }
}

/// Kills the leader and returns the keys written successfully afterward.
fn a_new_leader_takes_over(cluster: &mut Cluster, leader: usize, survivor: usize) -> Vec<String> {
    let url = cluster.endpoints()[survivor].clone();
    cluster.kill(leader);
    let mut attempts = 0;
    let first = wait::until_ok("a survivor accepts a write", || {
        attempts += 1;
        let key = format!("failover{attempts}");
        let answer = BlockingClient::new(&url).put(&key, key.as_bytes());
        answer.map(|_| key).map_err(|status| format!("{status}\n{}", cluster.logs()))
    });

    let mut acknowledged = vec![first];
    for number in 0..20 {
        let key = format!("survivors{number}");
        let answer = BlockingClient::new(&url).put(&key, key.as_bytes());
        answer.unwrap_or_else(|status| panic!("{status}\n{}", cluster.logs()));
        acknowledged.push(key);
    }
    acknowledged
}

fn one_member_of_three_only_reads_what_it_has(url: &str, acknowledged: &[String]) {
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &[url.to_owned()]);
    for timeout in ["--command-timeout=2s", "--command-timeout=20s"] {
        let outcome = ctl.run(&[timeout, "put", "minority", "lost"]);
        let said = &outcome.stderr;
        let expected = ["etcdserver: request timed out", "context deadline exceeded"];
        let known = expected.iter().any(|text| said.contains(text));
        assert!(outcome.code != 0 && known, "{timeout}: {outcome:?}");
    }
    for key in ["shared", acknowledged[0].as_str()] {
        let found = ctl.ok(&["get", key, "--consistency=s", "--keys-only"]);
        assert_eq!(found, format!("{key}\n\n"));
    }
    let outcome = ctl.run(&["--command-timeout=2s", "get", "shared"]);
    assert_ne!(outcome.code, 0, "a linearizable read without a quorum: {outcome:?}");
    // Listing alarms needs a quorum, or a lagging member could miss an active alarm.
    let outcome = ctl.run(&["--command-timeout=2s", "alarm", "list"]);
    assert_ne!(outcome.code, 0, "alarms without a quorum: {outcome:?}");
}

/// Waits until all members agree on the leader and returns its index.
fn leader(urls: &[String]) -> usize {
    wait::until_ok("all members know the same leader", || {
        let known = (0..urls.len()).map(|asked| runtime().block_on(leader_known_to(urls, asked)));
        let known: Vec<Option<usize>> = known.collect();
        let agreed = known[0].filter(|_| known.iter().all(|other| *other == known[0]));
        agreed.ok_or_else(|| format!("{known:?}"))
    })
}
