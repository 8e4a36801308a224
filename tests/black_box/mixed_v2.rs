//! Tests mixed clusters of quoin and etcd.
//!
//! With an etcd that has the v2 API, members migrate to quoin and back one at a time, under v2 and
//! v3 load. Other tests use an etcd that cannot apply v2 requests.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use quoin_api::etcdserverpb::{HashKvRequest, PutRequest};
use quoin_tests::cluster::{Member, make_leader};
use quoin_tests::compare::Session;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::generate::{Generator, splits_old_members};
use quoin_tests::http::{Connection, Request};
use quoin_tests::programs;
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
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

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a single-threaded runtime").block_on(future)
}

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

/// A cluster in which each member runs either quoin or etcd.
struct Mixed {
    members: Vec<Member>,
    servers: Vec<Option<Server>>,
    // Declared last, so that the processes exit before their files are deleted.
    dir: TempDir,
}

/// The state that must be identical on all members.
#[derive(Clone, Debug, PartialEq)]
struct State {
    hash: u32,
    revision: i64,
    /// The v2 keys (including hidden ones), users and roles.
    v2: Vec<Value>,
}

impl Mixed {
    fn prepare(label: &str) -> Self {
        let dir = TempDir::new(label);
        let mut members: Vec<Member> =
            ["m1", "m2", "m3"].map(|name| Member::single_member(dir.path(), name)).into();
        let everyone: Vec<String> = members.iter().map(|it| it.initial_cluster.clone()).collect();
        for member in &mut members {
            member.initial_cluster = everyone.join(",");
            member.settings.push(("enable-v2", "true".to_owned()));
            member.settings.push(("snapshot-count", SNAPSHOT_COUNT.to_owned()));
        }
        Self { servers: members.iter().map(|_| None).collect(), members, dir }
    }

    fn urls(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url.clone()).collect()
    }

    fn spawn(&mut self, member: usize, program: &Path) {
        let launch = self.members[member].launch(program, self.dir.path());
        self.servers[member] = Some(Server::spawn(&launch));
    }

    fn wait_ready(&mut self, member: usize) {
        let server = self.servers[member].as_mut().expect("the member is running");
        server.wait_ready(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }

    fn start_all(&mut self, program: &Path) {
        (0..self.members.len()).for_each(|member| self.spawn(member, program));
        (0..self.members.len()).for_each(|member| self.wait_ready(member));
    }

    fn stop(&mut self, member: usize) {
        let mut server = self.servers[member].take().expect("the member is running");
        server.terminate(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Replaces an etcd member with quoin, on the unchanged data directory.
    fn migrate_to_quoin(&mut self, member: usize) {
        self.stop(member);
        self.spawn(member, &programs::subject_etcd());
        self.wait_ready(member);
    }

    /// Converts the data directory of a stopped quoin member to etcd's format.
    fn export(&self, member: usize, target: Option<&str>) {
        let data_dir = &self.members[member].data_dir;
        let exported = self.dir.join("exported");
        let mut command = Command::new(programs::subject_etcdutl());
        command.arg("export").arg("--data-dir").arg(data_dir).arg("--output-dir").arg(&exported);
        command.args(target.map(|version| format!("--target-version={version}")));
        let output = command.output().expect("etcdutl runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        std::fs::remove_dir_all(data_dir).expect("the directory is writable");
        std::fs::rename(&exported, data_dir).expect("the directory is writable");
    }

    fn move_back(&mut self, member: usize) {
        self.stop(member);
        self.export(member, None);
        self.spawn(member, &programs::reference_v2_etcd());
        self.wait_ready(member);
    }

    fn move_leader(&self, to: usize) {
        block_on(make_leader(&self.urls(), to));
    }

    /// Returns the member's `HashKV` hash and its current revision.
    fn hash(&self, member: usize) -> (u32, i64) {
        block_on(async {
            let channel = rpc::channel(&self.members[member].client_url, START_TIMEOUT);
            let answer = rpc::maintenance(channel).hash_kv(HashKvRequest { revision: 0 }).await;
            let answer = answer.expect("the member responds").into_inner();
            (answer.hash, answer.header.expect("every response has a header").revision)
        })
    }

    fn state(&self, member: usize) -> State {
        let url = &self.members[member].client_url;
        let (hash, revision) = self.hash(member);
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
    fn check_same(&self, step: &str) -> State {
        let read = || (0..self.members.len()).map(|member| self.state(member)).collect::<Vec<_>>();
        let mut states =
            wait::until_value(&format!("the members converge: {step}"), read, |states| {
                states.iter().all(|state| *state == states[0])
            });
        println!("{step}: revision {}, hash {}", states[0].revision, states[0].hash);
        states.remove(0)
    }

    fn version(&self, member: usize) -> String {
        let version = get(&self.members[member].client_url, "/version");
        version["etcdcluster"].as_str().unwrap_or_default().to_owned()
    }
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
    stop: Arc<AtomicBool>,
    v3: Arc<AtomicU64>,
    v2: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(urls: &[String]) -> Self {
        let (gate, stop) = (Arc::default(), Arc::default());
        let mut load =
            Self { gate, stop, v3: Arc::default(), v2: Arc::default(), threads: Vec::new() };
        let v2 = |url: &str, number: u64| {
            let path = format!("/v2/keys/load/{number}");
            let answer = http("PUT", url, &path, &format!("value={number}"));
            answer.is_ok_and(|(status, _)| status == 200 || status == 201)
        };
        load.write(urls, Arc::clone(&load.v2), v2);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a single-threaded runtime");
        let v3 = move |url: &str, number: u64| {
            let (key, value) = (format!("load/{number}").into(), number.to_string().into());
            let request = PutRequest { key, value, ..PutRequest::default() };
            let put = async { rpc::kv(rpc::channel(url, TRY_TIMEOUT)).put(request).await };
            runtime.block_on(put).is_ok()
        };
        load.write(urls, Arc::clone(&load.v3), v3);
        load
    }

    fn write(
        &mut self,
        urls: &[String],
        acknowledged: Arc<AtomicU64>,
        put: impl Fn(&str, u64) -> bool + Send + 'static,
    ) {
        let (gate, stop, urls) = (Arc::clone(&self.gate), Arc::clone(&self.stop), urls.to_owned());
        self.threads.push(std::thread::spawn(move || {
            for url in urls.iter().cycle() {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let held = gate.read().unwrap_or_else(PoisonError::into_inner);
                let number = acknowledged.load(Ordering::Relaxed);
                if put(url, number) {
                    acknowledged.store(number + 1, Ordering::Relaxed);
                }
                drop(held);
                std::thread::sleep(WRITE_PAUSE);
            }
        }));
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
        (self.v3.load(Ordering::Relaxed), self.v2.load(Ordering::Relaxed))
    }

    /// Stops the writers, and returns the number of acknowledged (v3, v2) keys.
    fn stop(mut self) -> (u64, u64) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a writer does not panic");
        }
        self.acknowledged()
    }
}

/// Writes v2 and v3 keys of every kind, and a v2 user and role.
fn fill(cluster: &Mixed) {
    let urls = cluster.urls();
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
    let mut cluster = Mixed::prepare("mixed-v2");
    cluster.start_all(&reference);
    fill(&cluster);
    let load = Load::start(&cluster.urls());
    load.paused(|| cluster.check_same("all etcd"));
    // Migrate each member on its own, then two at once, with one of them leading.
    for member in 0..3 {
        cluster.migrate_to_quoin(member);
        load.paused(|| cluster.check_same("one quoin"));
        cluster.move_leader(member);
        load.paused(|| cluster.check_same("one quoin, leading"));
        if member < 2 {
            cluster.move_back(member);
            load.paused(|| cluster.check_same("all etcd again"));
        }
    }
    cluster.migrate_to_quoin(1);
    load.paused(|| cluster.check_same("two quoin"));
    cluster.move_leader(0);
    load.paused(|| cluster.check_same("two quoin, etcd leading"));
    assert_eq!(cluster.version(1), format!("{target}.0"));
    for member in [1, 2] {
        cluster.move_back(member);
        load.paused(|| cluster.check_same("back"));
    }
    // Once all members run quoin, the cluster version rises, and they can only roll back together.
    for member in 0..3 {
        cluster.migrate_to_quoin(member);
        load.paused(|| cluster.check_same("final migration"));
    }
    wait::until_value("the version is 3.7", || cluster.version(0), |version| version == "3.7.0");
    load.paused(|| cluster.check_same("all quoin"));
    let (v3, v2) = load.stop();
    println!("acknowledged: {v3} keys, {v2} keys of the v2 API");
    let before = cluster.check_same("all quoin, idle");
    for member in 0..3 {
        cluster.stop(member);
    }
    (0..3).for_each(|member| cluster.export(member, Some(&target)));
    cluster.start_all(&reference);
    let after = cluster.check_same("all back");
    assert_eq!((after.hash, after.revision), (before.hash, before.revision));
    assert_eq!(cluster.version(0), format!("{target}.0"));
    for url in cluster.urls() {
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
    let mut cluster = Mixed::prepare("mixed-random");
    cluster.start_all(&reference);
    (0..2).for_each(|member| {
        cluster.stop(member);
        cluster.spawn(member, &subject);
        cluster.wait_ready(member);
    });
    for leader in [0, 2, 1] {
        cluster.move_leader(leader);
        block_on(async {
            let urls = cluster.urls();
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
        let read = || [0, 1, 2].map(|member| cluster.hash(member));
        wait::until_value("the members converge", read, |hashes| {
            hashes.iter().all(|hash| *hash == hashes[0])
        });
    }
}

/// An etcd version without the v2 API exits when it applies a v2 entry, so quoin must not propose
/// one.
#[test]
fn v2_writes_are_rejected_while_a_member_lacks_v2_support() {
    let (reference, subject) = (programs::reference_etcd(), programs::subject_etcd());
    let mut cluster = Mixed::prepare("refused-v2");
    // This etcd version has no `enable-v2` setting.
    cluster.members[2].settings.retain(|(key, _)| *key != "enable-v2");
    for (member, program) in [(0, &subject), (1, &subject), (2, &reference)] {
        cluster.spawn(member, program);
    }
    (0..3).for_each(|member| cluster.wait_ready(member));
    let urls = cluster.urls();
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
    cluster.migrate_to_quoin(2);
    for url in &urls {
        let put = || http("PUT", url, "/v2/keys/a", "value=1").expect("a response");
        wait::until_value("a v2 write succeeds", put, |(status, _)| matches!(status, 200 | 201));
    }
    ctl.ok(&["put", "a", "2"]);
}
