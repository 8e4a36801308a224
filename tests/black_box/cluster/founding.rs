//! Tests cluster bootstrap: members that start together query each other first, then elect a leader
//! early.

use std::io::{ErrorKind, Read as _};
use std::net::TcpListener;
use std::time::Duration;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::http::{Connection, Request, Response};
use quoin_tests::programs;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(60);
const SIZE: usize = 3;

fn host(url: &str) -> &str {
    url.strip_prefix("http://").expect("a plain URL")
}

/// Retries a GET until the port is bound and responds.
fn first_answer(url: &str, path: &str) -> Response {
    wait::until_ok(&format!("{url} responds"), || {
        Connection::new(url).send(&Request::new("GET", path))
    })
}

/// A starting member asks its peers whether they already know it. If it asked them one at a time,
/// or left its own peer port unserved meanwhile, each request would run into the 2 s timeout, and
/// five members would take 4 to 8 s to start.
#[test]
fn starting_member_queries_peers_concurrently_and_serves_its_port() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), SIZE, "founding");
    let silent = [1, 2].map(|other| {
        let host = host(&cluster.members[other].peer_url);
        TcpListener::bind(host).expect("the port was free a moment ago")
    });
    cluster.spawn(0);
    let mut asked = silent.iter().map(|listener| {
        let (mut stream, _) = listener.accept().expect("a question");
        let mut head = [0; 1024];
        let length = stream.read(&mut head).expect("a request");
        assert!(head[..length].starts_with(b"GET /members HTTP/1.1\r\n"));
        stream
    });
    let mut questions =
        [asked.next().expect("the first request"), asked.next().expect("the second request")];
    for stream in &mut questions {
        // If the member had abandoned the request, this read would return EOF.
        stream.set_nonblocking(true).expect("the socket becomes nonblocking");
        let error = stream.read(&mut [0; 1]).expect_err("the request is still pending");
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    let own = cluster.members[0].peer_url.clone();
    let answer = first_answer(&own, "/members");
    assert_eq!(answer.head.status, 503, "{answer:?}");
    assert!(answer.text().contains("starting"), "{}", answer.text());
    // Once the requests fail, the member starts without its peers.
    drop((questions, silent));
    cluster.wait_log(0, "starting local member");
    let answer = first_answer(&own, "/version");
    assert_eq!(answer.head.status, 200, "{}", answer.text());
}

#[test]
fn first_election_is_fast_forwarded_once_peers_connect() {
    const HASTENED: &str = "initialized peer connections; fast-forwarding election ticks";
    let mut cluster = Cluster::start(&programs::subject_etcd(), SIZE, "founding");
    for position in 0..SIZE {
        cluster.kill(position);
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let logs = (0..SIZE).map(|position| cluster.log(position));
    let lines: Vec<String> = logs
        .flat_map(|log| log.lines().map(str::to_owned).collect::<Vec<_>>())
        .filter(|line| line.contains(HASTENED))
        .collect();
    assert!(!lines.is_empty(), "no member fast-forwarded its election ticks");
    for line in lines {
        for field in [
            "\"forward-ticks\":8",
            "\"forward-duration\":\"800ms\"",
            "\"election-ticks\":10",
            "\"election-timeout\":\"1s\"",
            "\"active-remote-members\":2",
        ] {
            assert!(line.contains(field), "{field} is not in {line}");
        }
    }
}

/// Waits until the member is ready, then immediately returns its `/version` response.
fn versions_when_ready(server: &mut Server, url: &str) -> Value {
    server.wait_ready(PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    let body = first_answer(url, "/version").text();
    serde_json::from_str(&body).unwrap_or_else(|error| panic!("{body}: {error}"))
}

/// The cluster and storage versions must be set by the time the member logs `ready to serve client
/// requests`. Otherwise a snapshot saved right then has no storage version.
#[test]
fn ready_member_knows_its_versions() {
    const STARTS: usize = 5;
    let program = programs::subject_etcd();
    let version = programs::etcd_version(&program);
    let expected = format!("{}.{}.0", version.major, version.minor);
    for _ in 0..STARTS {
        let dir = TempDir::new("versions");
        let member = Member::single_member(dir.path(), "m1");
        let mut server = Server::spawn(&member.launch(&program, dir.path()));
        let versions = versions_when_ready(&mut server, &member.client_url);
        assert_eq!(versions["etcdcluster"], *expected, "{versions}");
        assert_eq!(versions["storage"], *expected, "{versions}");
        let file = dir.join("backup").display().to_string();
        member.ctl().ok(&["snapshot", "save", &file]);
        let tool = Etcdctl::bare(&programs::subject_etcdutl());
        let status = tool.json(&["snapshot", "status", &file, "-w", "json"]);
        assert_eq!(status["version"], *expected, "{status}");
    }
}

/// A cluster that bootstraps with one member absent starts at version 3.0. etcd 3.7.1 then reports
/// storage version 3.5, but does not persist it. The test covers a member that refuses connections,
/// and one that accepts them but never responds, which the others wait for.
#[test]
fn cluster_with_an_absent_member_starts_at_version_3_0() {
    for is_silent in [false, true] {
        let mut cluster = Cluster::prepare(&programs::subject_etcd(), SIZE, "versions");
        let third = host(&cluster.members[2].peer_url).to_owned();
        let silent = is_silent.then(|| TcpListener::bind(third).expect("a free port"));
        cluster.spawn(0);
        cluster.spawn(1);
        let url = cluster.members[0].client_url.clone();
        let versions = versions_when_ready(cluster.server(0), &url);
        drop(silent);
        assert_eq!(versions["etcdcluster"], "3.0.0", "{versions}");
        assert_eq!(versions["storage"], "3.5.0", "{versions}");
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[url]);
        let status = ctl.ok(&["endpoint", "status", "-w", "json"]);
        assert!(status.contains("\"storageVersion\":\"3.5.0\""), "{status}");
        let file = cluster.dir().join("backup").display().to_string();
        ctl.ok(&["snapshot", "save", &file]);
        let tool = Etcdctl::bare(&programs::subject_etcdutl());
        let status = tool.ok(&["snapshot", "status", &file, "-w", "json"]);
        assert!(status.contains("\"version\":\"\""), "{status}");
    }
}

/// A member must learn its peers' versions before it reports ready. Otherwise it rejects the first
/// v2 writes of a new cluster, because a peer of unknown version might be unable to apply them.
#[test]
fn ready_member_accepts_v2_writes() {
    let settings = [("enable-v2", "true")];
    for attempt in 0..3 {
        let program = programs::subject_etcd();
        let cluster = Cluster::start_with(&program, SIZE, "founding-v2", &settings);
        for (position, member) in cluster.members.iter().enumerate() {
            let path = format!("/v2/keys/{attempt}/{position}");
            let put = Request::new("PUT", &path).form("value=x");
            let answer = Connection::new(&member.client_url).send(&put);
            let answer = answer.expect("the ready member responds");
            assert_eq!(answer.head.status, 201, "{attempt} {position}: {}", answer.text());
        }
    }
}
