//! Members that respond but are broken, and what the tools report about them.

mod autopilot;
mod witness;

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::deployment::{ClusterLayout, Deployment, DeploymentFault as Fault};
use quoin_tests::http::{Connection, Request};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::install::succeed;
use quoin_tests::links::{self, isolated};
use quoin_tests::programs::{reference_etcdctl, subject_etcd, subject_etcdctl};
use quoin_tests::rpc::http_get;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{metrics, wait};

/// Runs `test` on a healthy cluster. It also gets the voters, with the leader first.
fn with_cluster(layout: ClusterLayout, test: impl FnOnce(&mut Deployment, &[usize])) {
    isolated(|| {
        let mut site = Deployment::start(layout);
        let voters = site.repair().voters();
        test(&mut site, &voters);
    });
}

fn metric(at: usize, name: &str) -> f64 {
    metrics::page(&Deployment::metrics_url(at)).value(name, &[])
}

#[test]
fn idle_follower_with_a_hung_disk_does_not_count() {
    with_cluster(ClusterLayout::plain(3), |site, voters| {
        let [leader, sick, other] = voters[..] else { panic!("{voters:?}") };
        let hung = site.inject(Fault::HungDisk, sick);
        wait::until("the leader knows", || metric(leader, "quoin_impaired_voters") == 1.0);
        wait::until("the member knows", || metric(sick, "quoin_disk_stalled") == 1.0);
        assert_eq!(metric(leader, "quoin_failure_tolerance"), 0.0);
        wait::until("it is not ready", || Deployment::probe(sick, "/readyz/failover").is_none());

        let ctl = site.ctl([leader]);
        for (command, verdict) in [("status", "tolerates no failure"), ("diagnose", "one more")] {
            let outcome = ctl.run(&[command]);
            assert!(
                outcome.stdout.contains(&format!("m{sick} cannot write its log")),
                "{outcome:?}"
            );
            assert!(outcome.stdout.contains(verdict) && outcome.code != 0, "{outcome:?}");
        }
        let refused = ctl.run(&["member", "remove", &format!("m{other}")]);
        assert!(refused.stderr.contains("unhealthy cluster"), "{refused:?}");
        site.wait_log(leader, "too few voters would store entries");

        site.clear(hung);
        assert_eq!(site.repair().tolerance(), 1);
    });
}

/// Reads need no disk, and still succeed.
#[test]
fn probes_fail_while_no_write_commits() {
    for (size, hung) in [(1, &[0][..]), (3, &[1, 2])] {
        let mut cluster = Cluster::start(&subject_etcd(), size, "no-commit");
        let leader = cluster.leader_blocking();
        let pids = Vec::from_iter(hung.iter().map(|at| cluster.server((leader + at) % size).pid()));
        let _hung = Vec::from_iter(pids.into_iter().map(HungDisk::hang));

        let put = cluster.ctl(leader).run(&["--command-timeout=1s", "put", "k", "v"]);
        assert_ne!(put.code, 0, "{put:?}");
        let status = |path| http_get(&cluster.members[leader].client_url, path).0;
        wait::until("the probes fail", || [status("/health"), status("/readyz")] == [503; 2]);
        assert_eq!([status("/livez"), status("/health?serializable=true")], [200; 2]);
    }
}

/// A rolling restart that continued would stop all writes.
#[test]
fn health_checks_wait_for_the_members_own_disk() {
    let mut cluster = Cluster::start(&subject_etcd(), 3, "own-disk");
    let leader = cluster.leader_blocking();
    let sick = (leader + 1) % 3;
    let urls = cluster.endpoints();
    let pid = cluster.server(sick).pid();
    let scripts_pass = || {
        [subject_etcdctl(), reference_etcdctl()].map(|program| {
            let ctl = Etcdctl::new(&program, &urls[leader..=leader]);
            ctl.line("endpoint health --cluster --command-timeout=3s").code == 0
        })
    };

    let hung = HungDisk::hang(pid);
    assert_eq!(scripts_pass(), [false; 2]);
    let (status, reason) = http_get(&urls[sick], "/health");
    assert!(status == 503 && reason.contains("disk has stalled"), "{status} {reason}");
    assert_eq!(http_get(&urls[sick], "/health?serializable=true").0, 200);
    assert_eq!(http_get(&urls[leader], "/health").0, 200);
    cluster.members[sick].client().put("k", b"still served").unwrap();
    drop(hung);

    let _slow = HungDisk::under(pid, Duration::from_millis(300));
    wait::until("a slow disk passes", || scripts_pass() == [true; 2]);
    assert_eq!(http_get(&urls[sick], "/health").0, 200);
}

/// The hung voter still completes reads.
#[test]
fn member_is_not_rebuilt_next_to_a_hung_disk() {
    with_cluster(ClusterLayout::plain(3), |site, voters| {
        let [_, sick, emptied] = voters[..] else { panic!("{voters:?}") };
        let hung = site.inject(Fault::HungDisk, sick);
        wait::until("the member knows", || metric(sick, "quoin_disk_stalled") == 1.0);
        site.wipe(emptied);
        site.set(emptied, "found-once", "true");
        site.spawn(emptied);
        site.wait_log(emptied, "the others have no quorum without it");

        site.clear(hung);
        site.wait_log(emptied, "rebuilt this member from its peers");
    });
}

/// Raft continues on its open streams, but the followers could not forward a lease renewal.
#[test]
fn leader_that_accepts_no_new_connection_fails_status() {
    with_cluster(ClusterLayout::plain(3), |site, voters| {
        let rule = format!("ip daddr {} tcp dport 2380 tcp flags syn", links::address(voters[0]));
        let chain = format!("type filter hook input priority 0; {rule} reject with tcp reset;");
        succeed(
            Command::new("nft").arg(format!("table ip closed {{ chain input {{ {chain} }}; }}")),
        );
        wait::until("status shows it", || {
            let status = site.status();
            status.members[voters[0]]["impairment"] == "partitioned" && status.tolerance() == 0
        });
        assert!(site.accepts_write(voters[1]));

        succeed(Command::new("nft").arg("delete table ip closed"));
        assert_eq!(site.repair().tolerance(), 1);
    });
}

#[test]
fn password_shows_the_hung_disks_that_prevent_a_login() {
    with_cluster(ClusterLayout { has_auth: true, ..ClusterLayout::plain(3) }, |site, voters| {
        let _hung = [1, 2].map(|at| site.inject(Fault::HungDisk, voters[at]));
        for (command, asked) in [("status", 0), ("status", 1), ("diagnose", 0)] {
            wait::until_ok("both disks are named", || {
                let outcome = site.ctl([voters[asked]]).run(&[command]);
                let named = outcome.stdout.matches("cannot write its log").count();
                if named == 2 { Ok(()) } else { Err(format!("{outcome:?}")) }
            });
        }
    });
}

#[test]
fn hung_or_frozen_learner_is_not_promoted() {
    with_cluster(ClusterLayout::plain(2), |site, _| {
        site.until_ok(&["move-leader", "m0"]);
        site.until_ok(&["member", "remove", "m1"]);
        site.wipe(1);
        site.until_ok(&["member", "add", "m1", "--learner", "--peer-urls", &site.peer_url(1)]);
        site.set(1, "initial-cluster-state", "existing");
        site.spawn(1);
        site.wait_log(1, "ready to serve client requests");

        let hung = site.inject(Fault::HungDisk, 1);
        wait::until("the learner knows", || metric(1, "quoin_disk_stalled") == 1.0);
        assert_ne!(site.ctl([0]).run(&["member", "promote", "m1"]).code, 0);
        site.wait_log(0, "cannot promote a learner that would not store entries");
        assert!(!site.ctl([0]).run(&["diagnose"]).stdout.contains("member promote"));

        site.clear(hung);
        let frozen = site.inject(Fault::Frozen, 1);
        assert_ne!(site.ctl([0]).run(&["member", "promote", "m1"]).code, 0);
        site.wait_log(0, r#""impairment":"down""#);
        site.clear(frozen);
        site.until_ok(&["member", "promote", "m1"]);
    });
}

#[test]
fn slow_disk_stays_reported_between_its_syncs() {
    with_cluster(ClusterLayout::plain(3), |site, voters| {
        let _slow = HungDisk::under(site.server(voters[1]).pid(), Duration::from_millis(1800));
        wait::until("the member knows", || metric(voters[1], "quoin_disk_stalled") == 1.0);
        for _ in 0..8 {
            std::thread::sleep(Duration::from_millis(500));
            assert_eq!(site.status().tolerance(), 0);
        }
    });
}

#[test]
fn followers_that_cannot_reach_each_other_tolerate_no_failure() {
    with_cluster(ClusterLayout::plain(3), |site, voters| {
        links::cut(voters[1], voters[2]);
        wait::until("status shows it", || {
            let status = site.status();
            status.members[voters[1]]["impairment"] == "partitioned" && status.tolerance() == 0
        });
    });
}

/// The leader sees no lag, because the cluster is idle.
#[test]
fn follower_that_is_too_far_for_an_election_tolerates_no_failure() {
    with_cluster(ClusterLayout { has_relays: true, ..ClusterLayout::plain(3) }, |site, voters| {
        let delayed = site.inject(Fault::Delayed(Duration::from_millis(1200)), voters[1]);
        wait::until("status shows it", || {
            let status = site.status();
            status.members[voters[1]]["impairment"] == "partitioned" && status.tolerance() == 0
        });

        site.clear(delayed);
        assert_eq!(site.repair().tolerance(), 1);
    });
}

#[test]
fn replica_is_rebuilt_without_an_election_and_notices_a_lost_leader() {
    with_cluster(ClusterLayout { has_replica: true, ..ClusterLayout::plain(1) }, |site, _| {
        site.ctl([1]).ok(&["put", "k", "v"]);
        site.wipe(1);
        site.set(1, "found-once", "true");
        site.spawn(1);
        site.wait_log(1, "rebuilt this member from its peers");
        assert_eq!(metric(0, "etcd_server_leader_changes_seen_total"), 1.0);
        wait::until("the replica serves", || site.accepts_write(1));

        let watch = Request::new("POST", "/v3/watch").header("Grpc-Metadata-hasleader", "true");
        let watch = watch.body("application/json", r#"{"create_request":{"key":"aw=="}}"#);
        let deadline = Instant::now() + wait::DEADLINE;
        let mut connection = Connection::new(&site.endpoints[1]);
        let head = connection.open(&watch, deadline).unwrap();
        site.kill(0);
        let body = connection.read_body(&head, deadline).unwrap();
        assert!(String::from_utf8_lossy(&body).contains("no leader"));
    });
}

/// A follower keeps sending entries to the replica, so it keeps its leader.
#[test]
fn replica_that_cannot_serve_fails_status() {
    with_cluster(ClusterLayout { has_replica: true, ..ClusterLayout::plain(3) }, |site, voters| {
        const REPLICA: usize = 3;
        let wait_for = |site: &Deployment, impairment: &str, gauge: &str| {
            wait::until("the replica knows", || metric(REPLICA, gauge) == 1.0);
            wait::until("status shows it", || {
                let status = site.status();
                status.members[REPLICA]["impairment"] == impairment && status.tolerance() == 1
            });
            assert_eq!(site.ctl([voters[1]]).run(&["status"]).code, 1);
        };

        let hung = site.inject(Fault::HungDisk, REPLICA);
        wait_for(site, "disk-stalled", "quoin_disk_stalled");
        site.clear(hung);

        links::cut(REPLICA, voters[0]);
        wait_for(site, "partitioned", "quoin_leader_unreachable");
        links::heal(REPLICA, voters[0]);
        site.repair();
        assert_eq!(metric(REPLICA, "quoin_leader_unreachable"), 0.0);
    });
}

#[test]
fn single_member_keeps_a_session_through_a_disk_stall() {
    let mut cluster = Cluster::start(&subject_etcd(), 1, "stall");
    let ctl = cluster.ctl_all();
    let granted = ctl.ok(&["lease", "grant", "10"]);
    let lease = granted.split_whitespace().nth(1).expect("an ID");
    ctl.ok(&["put", "session", "held", "--lease", lease]);

    let hung = HungDisk::hang(cluster.server(0).pid());
    assert_ne!(ctl.run(&["put", "stuck", "v", "--command-timeout=1s"]).code, 0);
    for _ in 0..10 {
        assert!(ctl.ok(&["lease", "keep-alive", "--once", lease]).contains("TTL(10)"));
        std::thread::sleep(Duration::from_secs(2));
    }
    drop(hung);

    ctl.ok(&["put", "after", "v"]);
    assert_eq!(ctl.ok(&["get", "session", "--print-value-only"]), "held\n");
}

#[test]
fn unread_log_blocks_no_request() {
    let dir = TempDir::new("unread-log");
    let member = Member::single_member(dir.path(), "m");
    let launch = member.launch(&subject_etcd(), dir.path());
    let mut server =
        Command::new(&launch.program).args(&launch.args).stderr(Stdio::piped()).spawn().unwrap();

    // Each request logs the unknown check, which adds up to more than the queue holds.
    let request = Request::new("GET", &format!("/readyz?exclude={}", "x".repeat(6000)));
    let is_ready =
        || Connection::new(&member.client_url).send(&request).is_ok_and(|it| it.head.status == 200);
    let has_started = wait::try_until_ok("ready", || is_ready().then_some(()).ok_or("no")).is_ok();
    let keeps_serving = has_started && (0..1000).all(|_| is_ready());

    let pid = rustix::process::Pid::from_child(&server);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    let lines = BufReader::new(server.stderr.take().unwrap()).lines().map_while(Result::ok);
    let notices = lines.filter(|line| line.contains("dropped log lines")).count();
    server.wait().unwrap();
    assert!(keeps_serving && notices > 0, "{keeps_serving} {notices}");
}
