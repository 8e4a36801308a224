//! Tests membership changes while clients write: `etcdctl member`, and joining with
//! `--initial-cluster-state=existing`.

use std::slice::from_ref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_api::etcdserverpb::{DowngradeRequest, PutRequest, StatusRequest};
use quoin_tests::cluster::{Cluster, Member, leader_known_to};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::resizable::{ResizableCluster, retry_until_ready};
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{programs, rpc, wait};

/// Timeout for background effects, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Timeout for one write attempt. A cluster that is waiting for a new member does not respond.
const TRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs an `etcdctl` command that must fail with `text` on stderr.
#[track_caller]
fn refused(ctl: &Etcdctl, args: &[&str], text: &str) {
    let outcome = ctl.run(args);
    assert!(outcome.code != 0 && outcome.stderr.contains(text), "{args:?}: {outcome:?}");
}

/// Background thread that writes sequential keys, and switches to the next member after an error.
struct Writer {
    urls: Arc<Mutex<Vec<String>>>,
    stopped: Arc<AtomicBool>,
    thread: JoinHandle<usize>,
}

impl Writer {
    fn start(urls: Vec<String>) -> Self {
        let (urls, stopped) = (Arc::new(Mutex::new(urls)), Arc::new(AtomicBool::new(false)));
        let (known, end) = (Arc::clone(&urls), Arc::clone(&stopped));
        let thread = std::thread::spawn(move || {
            runtime().block_on(async {
                let (mut written, mut tries) = (0, 0);
                while !end.load(Ordering::Relaxed) {
                    let urls = known.lock().expect("no panic").clone();
                    let mut kv = rpc::kv(rpc::channel(&urls[tries % urls.len()], TRY_TIMEOUT));
                    let key = format!("key{written}").into();
                    match kv.put(PutRequest { key, ..PutRequest::default() }).await {
                        Ok(_) => written += 1,
                        Err(_) => tries += 1,
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                written
            })
        });
        Self { urls, stopped, thread }
    }

    /// Stops the writer, and returns the number of acknowledged keys.
    fn stop(self) -> usize {
        self.stopped.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer does not panic")
    }
}

#[test]
fn cluster_grows_and_shrinks() {
    let program = programs::subject_etcd();
    let mut cluster = ResizableCluster::bootstrap(&program, &[]);
    let writer = Writer::start(cluster.urls());
    for name in ["m2", "m3"] {
        cluster.grow(&program, name, &[]);
        *writer.urls.lock().unwrap() = cluster.urls();
    }
    let leader = cluster.leader();
    let list = cluster.ctl(leader).ok(&["member", "list"]);
    assert_eq!(list.matches(", started, ").count(), 3, "{list}");

    let follower = (leader + 1) % 3;
    cluster.shrink(follower, leader);
    *writer.urls.lock().unwrap() = cluster.urls();
    // Ask the leader to remove itself.
    let leader = cluster.leader();
    cluster.shrink(leader, leader);
    *writer.urls.lock().unwrap() = cluster.urls();
    retry_until_ready(&cluster.ctl(0), &["put", "after", "all"]);
    let written = writer.stop();
    let kept = cluster.ctl(0).ok(&["get", "key", "--prefix", "--keys-only"]);
    assert!(written > 0 && kept.split_whitespace().count() >= written, "{written} keys: {kept}");
    let list = cluster.ctl(0).ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 1, "{list}");
}

#[test]
fn learner_is_promoted_automatically() {
    let program = programs::subject_etcd();
    let mut cluster = ResizableCluster::bootstrap(&program, &[("auto-promote", "true")]);
    cluster.grow(&program, "m2", &["--learner"]);
    cluster.members[0].1.wait_log("promoted a learner that has caught up", PATIENCE).unwrap();
    let list = cluster.ctl(0).ok(&["member", "list"]);
    assert_eq!(list.lines().filter(|line| line.ends_with(", false")).count(), 2, "{list}");
}

#[test]
fn learner_is_added_updated_and_promoted() {
    let program = programs::subject_etcd();
    let mut cluster = ResizableCluster::bootstrap(&program, &[]);
    let ctl = cluster.ctl(0);
    let taken = format!("--peer-urls={}", cluster.members[0].0.peer_url);
    refused(&ctl, &["member", "add", "m2", &taken], "Peer URLs already exists");
    refused(&ctl, &["member", "promote", "abc"], "member not found");
    let id = cluster.grow(&program, "m2", &["--learner"]);
    let third = ["member", "add", "m3", "--learner", "--peer-urls=http://127.0.0.1:1"];
    refused(&ctl, &third, "too many learner members in cluster");

    let elsewhere = cluster.members[1].0.peer_url.replace("127.0.0.1", "localhost");
    ctl.ok(&["member", "update", &id, &format!("--peer-urls={elsewhere}")]);
    let list = ctl.ok(&["member", "list"]);
    assert!(list.contains(&elsewhere) && list.contains(", true"), "{list}");
    retry_until_ready(&ctl, &["member", "promote", &id]);
    refused(&ctl, &["member", "promote", &id], "can only promote a learner member");
    // As a voter, the member serves writes, which a learner rejects.
    retry_until_ready(&cluster.ctl(1), &["put", "from", "the second"]);
    let list = ctl.ok(&["member", "list"]);
    assert!(list.contains(", started, m2, ") && !list.contains(", true"), "{list}");
}

#[test]
fn strict_reconfig_check_rejects_unsafe_changes() {
    const FEW: &str = "re-configuration failed due to not enough started members";
    for is_strict in [true, false] {
        let strict = ("strict-reconfig-check", if is_strict { "true" } else { "false" });
        let cluster = ResizableCluster::bootstrap(&programs::subject_etcd(), &[strict]);
        let ctl = cluster.ctl(0);
        let list = ctl.ok(&["member", "list"]);
        refused(&ctl, &["member", "remove", list.split(',').next().unwrap_or_default()], FEW);
        ctl.ok(&["member", "add", "m2", "--peer-urls=http://127.0.0.1:1"]);
        let third =
            ["--command-timeout=1s", "member", "add", "m3", "--peer-urls=http://127.0.0.1:2"];
        // Without the check, the request waits for a quorum that cannot form.
        refused(&ctl, &third, if is_strict { FEW } else { "context deadline exceeded" });
    }
}

/// The member must exit rather than bootstrap a cluster of its own.
#[test]
fn member_that_was_not_added_cannot_join() {
    let program = programs::subject_etcd();
    let cluster = ResizableCluster::bootstrap(&program, &[]);
    let mut member = Member::single_member(cluster.dir(), "m2");
    member.settings.push(("initial-cluster-state", "existing".to_owned()));
    let error = Server::start(&member.launch(&program, cluster.dir()));
    let error = error.expect_err("the member knows no peer");
    assert!(
        error.contains("could not retrieve cluster information from the given URLs"),
        "{error}"
    );
    let founder = &cluster.members[0].0.initial_cluster;
    member.initial_cluster = format!("{founder},{}", member.initial_cluster);
    let error = Server::start(&member.launch(&program, cluster.dir()));
    let error = error.expect_err("the cluster does not know the member");
    assert!(error.contains("member count is unequal"), "{error}");
}

/// After two of three members are lost, `--force-new-cluster` keeps the survivor's data, even if
/// etcd wrote it, and the cluster can grow again.
#[test]
fn force_new_cluster_keeps_data_and_can_grow() {
    for program in [programs::subject_etcd(), programs::reference_etcd()] {
        let mut cluster = Cluster::start(&program, 3, "alone");
        let mut member = cluster.members[0].clone();
        let ctl = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
        ctl.ok(&["put", "key", "value"]);
        let list = ctl.ok(&["member", "list"]);
        let id = list.lines().find(|line| line.contains(&member.peer_url)).expect("the member");
        (0..3).for_each(|position| cluster.kill(position));

        let subject = programs::subject_etcd();
        member.settings.push(("force-new-cluster", "true".to_owned()));
        let server = Server::start(&member.launch(&subject, cluster.dir()));
        let mut server = server.unwrap_or_else(|error| panic!("{error}"));
        assert!(server.log_text().contains("forcing restart member"));
        assert_eq!(ctl.ok(&["member", "list"]), format!("{id}\n"));
        assert_eq!(ctl.ok(&["get", "key", "--print-value-only"]), "value\n");
        ctl.ok(&["put", "key", "later"]);
        server.kill();

        member.settings.clear();
        let server = Server::start(&member.launch(&subject, cluster.dir()));
        let server = server.unwrap_or_else(|error| panic!("{error}"));
        let mut growing = ResizableCluster::of(vec![(member, server)], TempDir::new("grown"));
        growing.grow(&subject, "m4", &[]);
        assert_eq!(growing.ctl(1).ok(&["get", "key", "--print-value-only"]), "later\n");
    }
}

/// The cluster includes an etcd member, whose hashes must match quoin's.
#[test]
fn corruption_checks_pass_in_a_mixed_cluster() {
    let subject = programs::subject_etcd();
    let all = [subject.clone(), subject, programs::reference_etcd()];
    let mut cluster = Cluster::prepare_mixed(&all, "compare");
    for member in &mut cluster.members[..2] {
        let settings = [
            ("corrupt-check-time", "1000000000"),
            ("compact-hash-check-time", "1000000000"),
            ("feature-gates", "CompactHashCheck=true,InitialCorruptCheck=true"),
        ];
        member.settings.extend(settings.map(|(key, value)| (key, value.to_owned())));
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &cluster.endpoints()[..1]);
    for value in ["1", "2", "3"] {
        ctl.ok(&["put", "key", value]);
    }
    ctl.ok(&["compact", "3"]);
    let urls = cluster.endpoints();
    let leader = wait::until_ok("a quoin member leads", || {
        let leader = runtime().block_on(leader_known_to(&urls, 0)).ok_or("no leader")?;
        if leader != 2 {
            return Ok(leader);
        }
        // Only the quoin members have the checks enabled.
        let id = ctl.ok(&["member", "list"]);
        let id = id.lines().find(|line| line.contains(&cluster.members[0].peer_url));
        let id = id.and_then(|line| line.split(',').next()).expect("the member");
        Etcdctl::new(&programs::reference_etcdctl(), &urls[2..]).run(&["move-leader", id]);
        Err("etcd leads")
    });
    let server = cluster.server(leader);
    for line in [
        "initial corruption checking passed; no corruption",
        r#""msg":"finished peer corruption check","number-of-peers-checked":2"#,
        "finished compaction hash check",
    ] {
        server.wait_log(line, PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    }
    assert_eq!(ctl.ok(&["alarm", "list"]), "");
}

/// A downgrade lowers the cluster version until it is canceled.
#[test]
fn downgrade_is_validated_enabled_and_canceled() {
    use DowngradeAction::{Cancel, Enable, Validate};
    const WRONG: &str = "etcdserver: wrong downgrade target version format";
    const INVALID: &str = "etcdserver: invalid downgrade target version";
    const AGAIN: &str = "etcdserver: cluster has a downgrade job in progress";
    let settings = [("downgrade-check-time", "1000000000")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), 3, "downgrade", &settings);
    let urls = cluster.endpoints();
    let downgrade = |position: usize, action: DowngradeAction, version: &str| {
        let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
        runtime().block_on(async {
            let mut member = rpc::maintenance(rpc::channel(&urls[position], PATIENCE));
            let reply = member.downgrade(request).await;
            reply.map(|it| it.into_inner().version).map_err(|it| it.message().to_owned())
        })
    };
    let status = |position: usize| {
        runtime().block_on(async {
            let mut member = rpc::maintenance(rpc::channel(&urls[position], PATIENCE));
            let status = member.status(StatusRequest {}).await.expect("a status").into_inner();
            let info = status.downgrade_info.expect("the status always has downgrade info");
            (status.storage_version, info.target_version)
        })
    };
    let reaches = |position: usize, version: &str, target: &str| {
        let expected = (version.to_owned(), target.to_owned());
        wait::until_value(
            &format!("the versions are {expected:?}"),
            || status(position),
            |found| *found == expected,
        );
    };
    reaches(0, "3.7.0", "");
    assert_eq!(downgrade(0, Validate, "x"), Err(WRONG.to_owned()));
    assert_eq!(downgrade(0, Validate, "3.5"), Err(INVALID.to_owned()));
    assert_eq!(downgrade(0, Validate, "3.6"), Ok("3.7".to_owned()));
    assert_eq!(downgrade(1, Enable, "3.6.0"), Ok("3.7".to_owned()));
    // The cluster version may already be lowered, which makes the target invalid.
    assert!(downgrade(2, Enable, "3.6").is_err_and(|text| text == AGAIN || text == INVALID));
    for position in 0..3 {
        reaches(position, "3.6.0", "3.6.0");
        let peer = &cluster.members[position].peer_url;
        assert_eq!(rpc::http_get(peer, "/downgrade/enabled"), (200, "true".to_owned()));
    }
    assert_eq!(downgrade(2, Cancel, ""), Ok("3.6".to_owned()));
    (0..3).for_each(|position| reaches(position, "3.7.0", ""));
    // Canceling when no downgrade is in progress succeeds silently.
    assert_eq!(downgrade(0, Cancel, ""), Ok("3.7".to_owned()));
}

/// Each implementation admits members of the other, and followers forward leader-only requests.
#[test]
fn etcd_and_quoin_members_join_each_other() {
    let (etcd, ours) = (programs::reference_etcd(), programs::subject_etcd());
    let mut pairs = vec![(&etcd, &ours)];
    // An older etcd cannot join a cluster that quoin bootstrapped.
    if programs::etcd_version(&etcd) >= programs::etcd_version(&ours) {
        pairs.push((&ours, &etcd));
    }
    for (first, second) in pairs {
        let mut cluster = ResizableCluster::bootstrap(first, &[]);
        cluster.ctl(0).ok(&["put", "key", "value"]);
        cluster.grow(second, "m2", &[]);
        let id = cluster.grow(second, "m3", &["--learner"]);
        let follower = 1 - cluster.leader();
        retry_until_ready(&cluster.ctl(follower), &["member", "promote", &id]);
        for position in 0..3 {
            assert_eq!(cluster.ctl(position).ok(&["get", "key"]), "key\nvalue\n");
        }
    }
}
