//! Checks that clients of the surviving members do not notice the death of the leader, that one bad
//! link does not replace it, and that leadership follows `--leader-priority`.
//!
//! `FAILOVERS` sets the number of kills. `REFERENCE_FAILOVERS` adds kills of etcd's leader, spread
//! over the run, whose results are only printed. `LOSSY_ROUNDS` sets the rounds of faults under
//! packet loss.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use quoin_tests::cluster::{Cluster, make_leader, retry_until_ready, wait_for_leader};
use quoin_tests::go_client::GoClient;
use quoin_tests::http::{Connection, Request};
use quoin_tests::links::{self, isolated};
use quoin_tests::load::runtime;
use quoin_tests::metrics::page;
use quoin_tests::programs::{reference_etcd, repetitions, subject_etcd};
use quoin_tests::wait;
use rustix::process::Signal;
use serde_json::Value;

/// How long the load runs before the leader is killed.
const HEAD_START: Duration = Duration::from_millis(50);

/// A cluster whose leader is killed under load, with the clients' counts for each kill.
struct Trial {
    client: GoClient,
    cluster: Cluster,
    results: Vec<Value>,
}

impl Trial {
    fn start(program: &Path) -> Self {
        // A short log keeps the restarts quick.
        let cluster = Cluster::start_with(program, 3, "failover", &[("snapshot-count", "10000")]);
        let client = GoClient::start("failover", &cluster.endpoints());
        Self { client, cluster, results: Vec::new() }
    }

    fn kill_leader(&mut self) {
        let leader = self.cluster.leader_blocking();
        self.client.run(&format!("start {leader}"));
        sleep(HEAD_START);
        self.cluster.kill(leader);
        self.results.push(serde_json::from_str(&self.client.run("stop")).expect("JSON"));
        self.cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    }

    fn counts(&self, name: &str) -> Vec<u64> {
        self.results.iter().map(|result| result[name].as_u64().expect("a count")).collect()
    }

    fn print(&self, label: &str) {
        let mut gaps = self.counts("gap_us");
        gaps.sort_unstable();
        let at =
            |percent: usize| Duration::from_micros(gaps[(gaps.len() * percent).div_ceil(100) - 1]);
        let [calls, failed, wrong] =
            ["calls", "failed", "wrong"].map(|name| self.counts(name).iter().sum::<u64>());
        println!(
            "{label}: {} kills, slowest write {:?} (p50, p99, max); of {calls} calls, {failed} \
             failed and {wrong} were wrong",
            gaps.len(),
            [50, 99, 100].map(at),
        );
    }
}

#[test]
fn no_request_fails_when_the_leader_is_killed() {
    let kills = repetitions("FAILOVERS", 10, 100);
    let reference_kills = repetitions("REFERENCE_FAILOVERS", 0, 0);
    let mut trial = Trial::start(&subject_etcd());
    let mut reference = (reference_kills > 0).then(|| Trial::start(&reference_etcd()));
    let mut retried = 0.0;
    for kill in 0..kills {
        trial.kill_leader();
        let counts = &trial.results[kill];
        assert!(
            counts["failed"] == 0 && counts["wrong"] == 0,
            "{counts}\n{}",
            trial.cluster.logs()
        );
        let leader = &trial.cluster.members[trial.cluster.leader_blocking()];
        retried += page(&leader.client_url).value("quoin_writes_retried_total", &[]);
        let is_due = |it: &&mut Trial| it.results.len() * kills <= kill * reference_kills;
        reference.as_mut().filter(is_due).map(Trial::kill_leader);
    }
    trial.print("quoin");
    reference.inspect(|reference| reference.print("etcd"));
    assert!(retried > 0.0, "no write was lost with its leader, so the test proves nothing");
}

/// The dead leader's clients reconnect before the election is over. clientv3 repeats no login or
/// watch that is rejected for lack of a leader.
#[test]
fn requests_that_need_a_leader_wait_for_the_failover() {
    let settings = [("election-timeout", "8000")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 3, "needs-leader", &settings);
    let leader = cluster.leader_blocking();
    let [survivor, paused] = [1, 2].map(|offset| (leader + offset) % 3);
    let url = cluster.members[survivor].client_url.clone();
    let ctl = cluster.ctl(survivor);
    ctl.ok(&["user", "add", "root:secret"]);
    ctl.ok(&["auth", "enable"]);

    cluster.server(paused).signal(Signal::STOP);
    cluster.kill(leader);
    wait::until("the election begins", || page(&url).value("etcd_server_has_leader", &[]) == 0.0);

    let post = move |path: &str, header: (&str, &str), body: &str| {
        let request = Request::new("POST", path).header(header.0, header.1);
        Connection::new(&url).send(&request.body("application/json", body)).unwrap().text()
    };
    let requests = std::thread::spawn(move || {
        let credentials = r#"{"name": "root", "password": "secret"}"#;
        let login = post("/v3/auth/authenticate", ("Grpc-Metadata-Hasleader", "true"), credentials);
        let response: Value = serde_json::from_str(&login).unwrap();
        let token = response["token"].as_str().unwrap_or_else(|| panic!("{login}"));
        post("/v3/kv/put", ("Authorization", token), r#"{"key": "aw=="}"#)
    });
    let logins = || {
        let metrics = page(&cluster.members[survivor].client_url);
        metrics.value("grpc_server_started_total", &[("grpc_method", "Authenticate")])
    };
    wait::until("the login has arrived", || logins() > 0.0);
    cluster.server(paused).signal(Signal::CONT);

    let put = requests.join().unwrap();
    assert!(put.contains("revision"), "{put}");
}

#[test]
fn one_bad_link_does_not_replace_the_leader() {
    isolated(|| {
        let mut cluster = Cluster::prepare(&subject_etcd(), 3, "bad-link");
        links::connect(&mut cluster.members);
        // A busy machine must not cause an election of its own.
        cluster.set_all(&[("election-timeout", "3000")]);
        cluster.start_all().unwrap();
        let leader = cluster.leader_blocking();
        let (follower, pause) = ((leader + 1) % 3, || sleep(Duration::from_millis(400)));
        for _ in 0..repetitions("BAD_LINKS", 2, 10) {
            links::rejecting(follower, leader, pause);
            pause();
            links::cut(leader, follower);
            pause();
            links::heal(leader, follower);
            pause();
            let log = cluster.log(follower);
            assert!(log.contains("refuses connections"), "the follower had no evidence:\n{log}");
            cluster.kill(follower);
            cluster.start_all().unwrap();
        }
        let changes = page(&cluster.members[leader].client_url);
        let changes = changes.value("etcd_server_leader_changes_seen_total", &[]);
        assert_eq!((changes, cluster.leader_blocking()), (1.0, leader));
    });
}

/// Retransmissions can delay the only remaining follower beyond the election timeout, so the number
/// of elections is random and only printed. None of them may come from fast failover.
#[test]
fn packet_loss_is_not_evidence_of_a_dead_leader() {
    isolated(|| {
        let mut cluster = Cluster::prepare(&subject_etcd(), 3, "lossy");
        links::connect(&mut cluster.members);
        cluster.start_all().unwrap();
        let ctl = cluster.ctl_all();
        let term = || {
            let status = retry_until_ready(&ctl, &["endpoint", "status", "-w", "json"]);
            let status: Value = serde_json::from_str(&status).expect("JSON");
            let terms = (0..3).map(|member| status[member]["Status"]["raftTerm"].as_u64());
            terms.max().flatten().expect("a term")
        };
        let assert_no_evidence = |cluster: &mut Cluster| {
            let logs = [0, 1, 2].map(|member| cluster.log(member)).concat();
            assert!(!logs.contains("refuses connections"), "{logs}");
        };
        let (first_term, rounds) = (term(), repetitions("LOSSY_ROUNDS", 1, 10));
        (0..3).for_each(|member| links::lose_packets(member, 5));
        for round in 0..rounds {
            let roles = |cluster: &Cluster| {
                let leader = cluster.leader_blocking();
                (leader, (leader + 1 + round % 2) % 3)
            };
            let (leader, follower) = roles(&cluster);
            for (from, to) in [(leader, follower), (follower, leader)] {
                links::cut(from, to);
                // The write makes the follower's log stale, and may fail during an election.
                ctl.run(&["put", "key", "value", "--command-timeout=500ms"]);
                // Longer than the longest randomized election timeout.
                sleep(Duration::from_millis(2200));
                links::heal(from, to);
                sleep(Duration::from_millis(300));
            }
            assert_no_evidence(&mut cluster);
            cluster.kill(roles(&cluster).1);
            cluster.start_all().unwrap();
            assert_no_evidence(&mut cluster);
        }
        links::lose_no_packets();
        println!("{} new terms in {rounds} rounds", term() - first_term);
    });
}

#[test]
fn leadership_returns_to_the_preferred_member() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, "priority");
    for (member, priority) in cluster.members.iter_mut().zip(["0", "1", "7"]) {
        member.set_all(&[("heartbeat-interval", "50"), ("election-timeout", "400")]);
        member.set("leader-priority", priority);
    }
    let wait_for = |cluster: &Cluster, leader| {
        wait::until("the leader is right", || cluster.leader_blocking() == leader);
    };
    cluster.start_all().unwrap();
    wait_for(&cluster, 2);
    cluster.kill(2);
    wait_for(&cluster, 1);
    cluster.start_all().unwrap();
    wait_for(&cluster, 2);
    let log = cluster.log(1);
    assert!(log.contains("its leader priority is 7, and that of the leader is 1"), "{log}");
}

/// A closed port may be a failed proxy, behind which etcd renews leases without a quorum.
#[test]
fn etcd_leader_is_replaced_only_after_the_election_timeout() {
    let programs = [reference_etcd(), subject_etcd(), subject_etcd()];
    let mut cluster = Cluster::start_mixed(&programs, "etcd-leader");
    let urls = cluster.endpoints();
    runtime().block_on(make_leader(&urls, 0));

    cluster.kill(0);
    runtime().block_on(wait_for_leader(&urls, 1));
    for position in [1, 2] {
        let log = cluster.log(position);
        assert!(!log.contains("refuses connections at term"), "{log}");
    }
}
