//! Tests mixed clusters of quoin and etcd.
//!
//! With an etcd that has the v2 API, members migrate to quoin and back one at a time, under v2 and
//! v3 load. Other tests use an etcd that cannot apply v2 requests.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use quoin_tests::background::Background;
use quoin_tests::blocking::put_request;
use quoin_tests::cluster::{Cluster, make_leader};
use quoin_tests::compare::Session;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::generate::{Generator, splits_old_members};
use quoin_tests::http::{Connection, Request};
use quoin_tests::indicators::ClusterCondition;
use quoin_tests::load::runtime;
use quoin_tests::programs;
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::wait;
use serde_json::Value;

/// Timeout for one write attempt. A member that is being replaced does not respond.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of random requests sent under each leader.
const RANDOM_REQUESTS: usize = 400;
/// Pause between a writer's writes.
const WRITE_PAUSE: Duration = Duration::from_millis(5);
/// `--snapshot-count`, low enough that each member takes a few snapshots per test.
const SNAPSHOT_COUNT: &str = "300";

/// Sends one request on a new connection, and returns the status and the body.
fn http(method: &str, url: &str, path: &str, form: &str) -> Result<(u16, String), String> {
    let request = Request::new(method, path).form(form);
    let response = Connection::new(url).send_within(&request, TRY_TIMEOUT)?;
    Ok((response.head.status, response.text()))
}

fn get(url: &str, path: &str) -> Value {
    let (status, body) = http("GET", url, path, "").unwrap_or_else(|e| panic!("{url}{path}: {e}"));
    assert_eq!(status, 200, "{url}{path}: {body}");
    serde_json::from_str(&body).unwrap_or_else(|error| panic!("{url}{path}: {error}: {body}"))
}

#[track_caller]
fn change(method: &str, url: &str, path: &str, form: &str) {
    let (status, body) = http(method, url, path, form).unwrap_or_else(|e| panic!("{path}: {e}"));
    assert!(status == 200 || status == 201, "{method} {path}: {status} {body}");
}

/// The state that must be identical on all members.
#[derive(Clone, Debug, PartialEq)]
struct State {
    hash: u32,
    revision: i64,
    /// The v2 keys (including hidden ones), users and roles.
    v2: Vec<Value>,
}

fn prepare(label: &str) -> Cluster {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, label);
    cluster.set_all(&[("enable-v2", "true"), ("snapshot-count", SNAPSHOT_COUNT)]);
    cluster
}

fn move_back(cluster: &mut Cluster, member: usize) {
    cluster.stop(member);
    cluster.export(member, &[]);
    cluster.switch(member, &programs::reference_v2_etcd());
}

fn state(cluster: &Cluster, member: usize) -> State {
    let url = &cluster.members[member].client_url;
    let (hash, revision) = cluster.members[member].client().latest_hash();
    let paths = [
        "/v2/keys/?recursive=true&sorted=true",
        "/v2/keys/_hidden?recursive=true&sorted=true",
        "/v2/auth/users",
        "/v2/auth/users/alice",
        "/v2/auth/roles",
        "/v2/auth/roles/readers",
    ];
    let v2 = paths.iter().map(|path| without_ttl(get(url, path))).collect();
    State { hash, revision, v2 }
}

/// Waits until all members have the same state, and returns it. Writes must be paused.
#[track_caller]
fn check_same(cluster: &Cluster, step: &str) -> State {
    let read =
        || (0..cluster.members.len()).map(|member| state(cluster, member)).collect::<Vec<_>>();
    let mut states = wait::until_value(&format!("the members converge: {step}"), read, |states| {
        states.iter().all(|state| *state == states[0])
    });
    println!("{step}: revision {}, hash {}", states[0].revision, states[0].hash);
    states.remove(0)
}

fn cluster_version(cluster: &Cluster, member: usize) -> String {
    let version = get(&cluster.members[member].client_url, "/version");
    version["etcdcluster"].as_str().unwrap_or_default().to_owned()
}

/// Removes the `ttl` fields, which change between reads. The expiration times are stable and
/// remain.
fn without_ttl(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            fields.remove("ttl");
            fields.values_mut().for_each(|field| *field = without_ttl(field.take()));
        }
        Value::Array(values) => values.iter_mut().for_each(|it| *it = without_ttl(it.take())),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    value
}

/// One v2 and one v3 background writer. Each writes sequential keys, rotating through the members
/// and retrying a key until it is acknowledged.
struct Load {
    /// Writers hold this for reading during each write, so that `paused` can stop them.
    gate: Arc<RwLock<()>>,
    /// The v3 and the v2 writer, each with its number of acknowledged keys.
    writers: [(Background<()>, Arc<AtomicU64>); 2],
}

impl Load {
    fn start(urls: &[String]) -> Self {
        let gate = Arc::<RwLock<()>>::default();
        let writers = [put_v3, put_v2].map(|put| {
            let count = Arc::<AtomicU64>::default();
            let (gate, urls, counted) = (Arc::clone(&gate), urls.to_owned(), Arc::clone(&count));
            let writer = Background::spawn(move |running| {
                for url in urls.iter().cycle().take_while(|_| running.is_on()) {
                    let held = gate.read().unwrap_or_else(PoisonError::into_inner);
                    let is_written = put(url, counted.load(Ordering::Relaxed));
                    counted.fetch_add(u64::from(is_written), Ordering::Relaxed);
                    drop(held);
                    std::thread::sleep(WRITE_PAUSE);
                }
            });
            (writer, count)
        });
        Self { gate, writers }
    }

    /// Runs `look` with the writers paused, then waits until both make progress again.
    #[track_caller]
    fn paused<T>(&self, look: impl FnOnce() -> T) -> T {
        let held = self.gate.write().unwrap_or_else(PoisonError::into_inner);
        let seen = look();
        let before = self.acknowledged();
        drop(held);
        wait::until_value(
            &format!("the writers advance from {before:?}"),
            || self.acknowledged(),
            |now| now.0 > before.0 + 10 && now.1 > before.1 + 10,
        );
        seen
    }

    fn acknowledged(&self) -> (u64, u64) {
        self.writers.each_ref().map(|(_, count)| count.load(Ordering::Relaxed)).into()
    }

    /// Stops the writers, and returns the number of acknowledged (v3, v2) keys.
    fn stop(self) -> (u64, u64) {
        let counts = self.writers.map(|(writer, count)| {
            writer.stop();
            count.load(Ordering::Relaxed)
        });
        counts.into()
    }
}

fn put_v3(url: &str, number: u64) -> bool {
    let request = put_request(format!("load/{number}"), number.to_string());
    runtime().block_on(async { rpc::kv(rpc::channel(url, TRY_TIMEOUT)).put(request).await.is_ok() })
}

fn put_v2(url: &str, number: u64) -> bool {
    let answer = http("PUT", url, &format!("/v2/keys/load/{number}"), &format!("value={number}"));
    answer.is_ok_and(|(status, _)| status == 200 || status == 201)
}

/// Writes v2 and v3 keys of every kind, and a v2 user and role.
fn fill(cluster: &Cluster) {
    let urls = cluster.endpoints();
    change("PUT", &urls[0], "/v2/keys/a/b/c", "value=deep");
    change("PUT", &urls[1], "/v2/keys/empty", "dir=true");
    change("PUT", &urls[2], "/v2/keys/_hidden/key", "value=hidden");
    change("PUT", &urls[0], "/v2/keys/long", "value=lives&ttl=3600");
    change("PUT", &urls[1], "/v2/keys/short", "value=ends&ttl=5");
    change("PUT", &urls[1], "/v2/keys/dir-with-ttl", "dir=true&ttl=3600");
    for value in ["one", "two", "%3C%26%22%C3%A4"] {
        change("POST", &urls[2], "/v2/keys/queue", &format!("value={value}"));
    }
    change("PUT", &urls[0], "/v2/keys/a/b/c", "value=deeper&prevValue=deep");
    change("DELETE", &urls[0], "/v2/keys/a/b/c?prevValue=deeper", "");
    let role = r#"{"role":"readers","permissions":{"kv":{"read":["/a/*"],"write":[]}}}"#;
    change("PUT", &urls[0], "/v2/auth/roles/readers", role);
    let user = r#"{"user":"alice","password":"secret","roles":["readers"]}"#;
    change("PUT", &urls[1], "/v2/auth/users/alice", user);
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &urls);
    ctl.ok(&["put", "large", &"x".repeat(50_000)]);
    ctl.ok(&["put", "gone", "1"]);
    ctl.ok(&["del", "gone"]);
}

/// Returns the numbers of the (v3, v2) keys that exist under `load/`.
fn load_keys(url: &str) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &[url.to_owned()]);
    let v3 = ctl.ok(&["get", "load/", "--prefix", "--keys-only"]);
    let number = |key: &str| key.rsplit('/').next().and_then(|number| number.parse().ok());
    let v3 = v3.lines().filter_map(number).collect();
    let v2 = get(url, "/v2/keys/load");
    let nodes = v2["node"]["nodes"].as_array().expect("a directory").iter();
    let v2 = nodes.filter_map(|node| number(node["key"].as_str().unwrap_or_default())).collect();
    (v3, v2)
}

/// etcd 3.4 crashes on entries from newer versions, so while such a member is present, quoin
/// proposes only what etcd 3.4 would.
#[test]
fn rolling_migration_and_rollback_under_load() {
    let reference = programs::reference_v2_etcd();
    let version = programs::etcd_version(&reference);
    let target = format!("{}.{}", version.major, version.minor);
    let mut cluster = prepare("mixed-v2");
    cluster.switch_all(&reference);
    fill(&cluster);
    let load = Load::start(&cluster.endpoints());
    load.paused(|| check_same(&cluster, "all etcd"));
    // Migrate each member on its own, then two at once, with one of them leading.
    for member in 0..3 {
        cluster.switch(member, &programs::subject_etcd());
        load.paused(|| check_same(&cluster, "one quoin"));
        runtime().block_on(make_leader(&cluster.endpoints(), member));
        load.paused(|| check_same(&cluster, "one quoin, leading"));
        if member < 2 {
            move_back(&mut cluster, member);
            load.paused(|| check_same(&cluster, "all etcd again"));
        }
    }
    cluster.indicators().check(ClusterCondition::Healthy, "with one quoin, leading");
    cluster.switch(1, &programs::subject_etcd());
    load.paused(|| check_same(&cluster, "two quoin"));
    runtime().block_on(make_leader(&cluster.endpoints(), 0));
    load.paused(|| check_same(&cluster, "two quoin, etcd leading"));
    cluster.indicators().check(ClusterCondition::Healthy, "with two quoin, etcd leading");
    assert_eq!(cluster_version(&cluster, 1), format!("{target}.0"));
    for member in [1, 2] {
        move_back(&mut cluster, member);
        load.paused(|| check_same(&cluster, "back"));
    }
    // Once the operator has canceled the hold, the members can only roll back together.
    for member in 0..3 {
        cluster.switch(member, &programs::subject_etcd());
        load.paused(|| check_same(&cluster, "final migration"));
    }
    assert_eq!(cluster_version(&cluster, 0), format!("{target}.0"));
    cluster.ctl(0).ok(&["downgrade", "cancel"]);
    wait::until_value(
        "the version is 3.7",
        || cluster_version(&cluster, 0),
        |version| version == "3.7.0",
    );
    load.paused(|| check_same(&cluster, "all quoin"));
    cluster.indicators().check(ClusterCondition::Healthy, "with all quoin");
    let (v3, v2) = load.stop();
    println!("acknowledged: {v3} keys, {v2} keys of the v2 API");
    let before = check_same(&cluster, "all quoin, idle");
    for member in 0..3 {
        cluster.stop(member);
    }
    (0..3).for_each(|member| cluster.export(member, &["--target-version", &target]));
    cluster.switch_all(&reference);
    let after = check_same(&cluster, "all back");
    assert_eq!((after.hash, after.revision), (before.hash, before.revision));
    assert_eq!(cluster_version(&cluster, 0), format!("{target}.0"));
    for url in cluster.endpoints() {
        let found = load_keys(&url);
        let missing = |count: u64, found: &BTreeSet<u64>| -> Vec<u64> {
            (0..count).filter(|number| !found.contains(number)).collect()
        };
        assert_eq!((missing(v3, &found.0), missing(v2, &found.1)), (vec![], vec![]), "{url}");
    }
}

/// Applying a request must have the same effect in quoin and etcd.
#[test]
fn random_requests_leave_quoin_and_etcd_identical() {
    let (reference, subject) = (programs::reference_etcd(), programs::subject_etcd());
    let version = programs::etcd_version(&reference);
    let mut generator = Generator::new(Rng::seed_of_run("mixed"), version);
    let mut cluster = prepare("mixed-random");
    cluster.switch_all(&reference);
    (0..2).for_each(|member| cluster.switch(member, &subject));
    for leader in [0, 2, 1] {
        runtime().block_on(make_leader(&cluster.endpoints(), leader));
        runtime().block_on(async {
            let urls = cluster.endpoints();
            let session = |url: &String| Session::new(url, rpc::channel(url, START_TIMEOUT));
            let mut sessions: Vec<Session> = urls.iter().map(session).collect();
            for number in 0..RANDOM_REQUESTS {
                let request = generator.request();
                if splits_old_members(&request, version) {
                    continue;
                }
                let reply = sessions[number % urls.len()].call(&request).await;
                generator.learn(&request, &reply);
            }
        });
        // etcd compacts in the background, so the hashes may take a while to converge.
        let read = || [0, 1, 2].map(|member| cluster.members[member].client().latest_hash());
        wait::until_value("the members converge", read, |hashes| {
            hashes.iter().all(|hash| *hash == hashes[0])
        });
    }
}

/// An etcd version without the v2 API exits when it applies a v2 entry, so quoin must not propose
/// one.
#[test]
fn v2_writes_are_rejected_while_a_member_lacks_v2_support() {
    let mut cluster = prepare("refused-v2");
    // This etcd version has no `enable-v2` setting.
    cluster.members[2].unset("enable-v2");
    cluster.set_program(2, &programs::reference_etcd());
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let urls = cluster.endpoints();
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &urls);
    for url in &urls[..2] {
        let (status, body) = http("PUT", url, "/v2/keys/a", "value=1").expect("a response");
        let text = "v2 requests are refused while member ";
        assert!(status >= 400 && body.contains(text), "{status} {body}");
        // Reads are local and need no Raft entry.
        let (status, body) = http("GET", url, "/v2/keys/", "").expect("a response");
        assert_eq!(status, 200, "{body}");
    }
    ctl.ok(&["put", "a", "1"]);
    // After the last etcd member migrates, v2 writes succeed.
    cluster.members[2].set("enable-v2", "true");
    cluster.switch(2, &programs::subject_etcd());
    for url in &urls {
        let put = || http("PUT", url, "/v2/keys/a", "value=1").expect("a response");
        wait::until_value("a v2 write succeeds", put, |(status, _)| matches!(status, 200 | 201));
    }
    ctl.ok(&["put", "a", "2"]);
}
