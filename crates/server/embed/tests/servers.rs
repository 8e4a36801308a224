//! An application's view of embedded servers: storage, settings, errors and clusters.

use std::assert_matches;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use quoin_client::{Client, Credentials, Kv, Options};
use quoin_embed::{Builder, Error, Server};

const PATIENCE: Duration = Duration::from_secs(60);

fn kv(server: &Server) -> Kv {
    Client::connect_to([server.endpoint()]).expect("the endpoint is valid").kv()
}

async fn value(server: &Server, key: &str) -> Option<Vec<u8>> {
    kv(server).get(key).await.expect("the read succeeds").map(|pair| pair.value.to_vec())
}

fn free_urls<const N: usize>() -> [String; N] {
    let sockets = [(); N].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
    sockets.map(|socket| format!("http://{}", socket.local_addr().expect("it is bound")))
}

#[tokio::test]
async fn disposable_servers_are_independent_and_leave_no_files() {
    let (memory, temporary) = (Builder::in_memory().start(), Builder::temporary().start());
    let (memory, temporary) = (memory.unwrap(), temporary.unwrap());
    // More than one WAL segment, and a checkpoint.
    let large = vec![7; 1 << 20];
    for server in [&memory, &temporary] {
        for number in 0..5 {
            kv(server).put(format!("large/{number}"), &large).await.unwrap();
        }
        assert_eq!(value(server, "large/0").await.as_ref(), Some(&large));
    }
    kv(&memory).put("only", "here").await.unwrap();
    assert_eq!(value(&temporary, "only").await, None);
    let dir = temporary.data_dir().unwrap().to_owned();
    assert!(dir.join("member/wal").is_dir());
    assert_eq!((memory.data_dir(), Path::new("/quoin-in-memory").exists()), (None, false));
    assert_eq!((memory.stop(), temporary.stop()), (Ok(()), Ok(())));
    assert!(!dir.parent().unwrap().exists());
}

#[tokio::test]
async fn data_directory_is_exclusive_and_survives_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Builder::with_data_dir(dir.path().join("data")).set("log-level", "fatal");
    for round in 0..3 {
        let server = builder.clone().start().unwrap();
        kv(&server).put(round.to_string(), "kept").await.unwrap();
        assert_matches!(builder.clone().start(), Err(Error::Start(_)));
        assert_eq!(value(&server, "0").await, Some(b"kept".to_vec()));
        tokio::task::spawn_blocking(|| server.stop()).await.unwrap().unwrap();
    }
}

#[test]
fn invalid_settings_name_the_flag() {
    for (flag, value, reason) in [
        ("max-txn-opps", "1", "not defined: -max-txn-opps"),
        ("--max-txn-ops", "many", "max-txn-ops"),
        ("heartbeat-interval", "900", "--election-timeout"),
        ("data-dir", "x", "with_data_dir"),
        ("wal-dir", "x", "needs a data directory"),
        ("backup-to", "file:///x", "storage on disk"),
        ("auto-tls", "true", "storage on disk"),
        ("audit-log", "x", "process-wide"),
        ("audit-log=x", "", "not a flag name"),
        ("help", "true", "not a setting"),
    ] {
        let error = Builder::in_memory().set(flag, value).start().unwrap_err();
        assert_matches!(&error, Error::Config(text) if text.contains(reason), "{error}");
    }
    let running = Builder::in_memory().start().unwrap();
    let error = Builder::in_memory().set("listen-client-urls", running.endpoint()).start();
    assert!(error.unwrap_err().to_string().contains("address already in use"));
}

#[tokio::test]
async fn servers_have_their_own_logs_and_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("password"), "secret\n").unwrap();
    let logging = |name: &str| {
        let builder = Builder::in_memory().set("name", name).set("log-level", "info");
        builder.set("log-outputs", path(name))
    };
    let open = logging("first-member").start().unwrap();
    let closed = logging("second-member").set("initial-root-password-file", path("password"));
    let closed = closed.set("bcrypt-cost", 4).start().unwrap();
    kv(&open).put("key", "1").await.unwrap();
    assert!(kv(&closed).put("key", "1").await.is_err());
    let credentials = Credentials::Password { user: "root".into(), password: "secret".into() };
    let (endpoints, credentials) = (closed.client_urls().to_vec(), Some(credentials));
    let root = Client::connect(Options { endpoints, credentials, ..Options::default() });
    root.unwrap().kv().put("key", "1").await.unwrap();
    for (own, other) in [("first-member", "second-member"), ("second-member", "first-member")] {
        let log = std::fs::read_to_string(path(own)).unwrap();
        assert!(log.contains("became leader") && !log.contains(other), "{log}");
    }
}

#[tokio::test]
async fn cluster_survives_a_member_and_reports_a_removal() {
    let urls = free_urls::<3>();
    let cluster = format!("m0={},m1={},m2={}", urls[0], urls[1], urls[2]);
    let spawn = |number: usize| {
        let builder = Builder::in_memory().set("name", format!("m{number}"));
        let builder = builder.set("strict-reconfig-check", false).set("initial-cluster", &cluster);
        builder.set("listen-peer-urls", &urls[number]).spawn().unwrap()
    };
    let first = spawn(0);
    let short = Duration::from_millis(50);
    assert_eq!(first.wait_until_ready(short), Err(Error::NotReady(short)));
    let servers = [first, spawn(1), spawn(2)];
    servers.iter().for_each(|server| server.wait_until_ready(PATIENCE).unwrap());
    kv(&servers[0]).put("key", "1").await.unwrap();
    assert_eq!(value(&servers[2], "key").await, Some(b"1".to_vec()));

    let client = Client::connect_to([servers[0].endpoint()]).unwrap();
    let members = client.member_list(Default::default()).await.unwrap().members;
    let id = members.iter().find(|member| member.name == "m2").unwrap().id;
    client.member_remove(id).await.unwrap();
    assert_eq!(tokio::time::timeout(PATIENCE, servers[2].stopped()).await, Ok(Error::Removed));
    assert_eq!(value(&servers[1], "key").await, Some(b"1".to_vec()));
}

/// Without a cluster to join, these members would wait forever.
#[test]
fn waiting_members_can_be_stopped() {
    let [own, absent, third] = free_urls();
    let cluster = format!("embedded={own},absent={absent},third={third}");
    let dir = tempfile::tempdir().unwrap();
    let peers = format!("{own},{absent},{third}");
    let fixed = Builder::with_data_dir(dir.path().join("fixed")).set("initial-cluster", cluster);
    let piloted = Builder::with_data_dir(dir.path().join("piloted")).set("autopilot-size", 3);
    for builder in [fixed, piloted.set("autopilot-peers", peers).set("initial-cluster-token", "t")]
    {
        let server =
            builder.set("log-level", "fatal").set("listen-peer-urls", &own).spawn().unwrap();
        assert!(server.wait_until_ready(Duration::from_millis(200)).is_err());
        assert_eq!(server.stop(), Ok(()));
    }
}

#[tokio::test]
async fn advertised_host_name_gets_the_free_port() {
    let server = Builder::in_memory().set("advertise-client-urls", "http://localhost:0");
    let server = server.start().unwrap();
    assert!(server.endpoint().starts_with("http://localhost:"));
    assert_eq!(value(&server, "key").await, None);
}
