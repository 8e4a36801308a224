//! Tests `etcdctl clients`, and the names of clients in `top`.

use std::process::Command;

use quoin_tests::background::Background;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdctl};
use quoin_tests::server::Server;
use quoin_tests::wait;
use serde_json::Value;

/// Starts `etcdctl` with the words of `line`.
fn spawn(ctl: &Etcdctl, cluster: &Cluster, line: &str) -> Server {
    let words: Vec<&str> = line.split(' ').collect();
    let launch = ctl.launch(cluster.dir(), words[0]).args(&words[1..]);
    Server::spawn(&launch.args(&["--dial-timeout=60s"]))
}

/// Waits until `clients KEY` has these rows, each given as its role and its member.
#[track_caller]
fn await_roles(ctl: &Etcdctl, key: &str, expected: &[&str]) {
    wait::until_ok("the roles", || {
        let table = ctl.ok(&["clients", "--key", key]);
        let roles = table.lines().skip(1).map(|line| {
            let member = line.split(' ').find(|cell| cell.len() == 2 && cell.starts_with('m'));
            format!("{} {}", &line[..line.find(' ').unwrap()], member.unwrap_or("unknown"))
        });
        if roles.eq(expected.iter().copied()) { Ok(()) } else { Err(table) }
    });
}

fn put_with_curl(url: &str, agent: &str) {
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "-A", agent, &format!("{url}/v3/kv/put")]);
    // The key is `/loop/a`.
    assert!(curl.args(["-d", r#"{"key":"L2xvb3AvYQ=="}"#]).output().unwrap().status.success());
}

#[test]
fn queue_is_listed_in_order_and_what_is_unknown_is_named() {
    let programs = [subject_etcd(), subject_etcd(), reference_etcd()];
    let mut cluster = Cluster::start_mixed(&programs, "clients-queue");
    // The first endpoint is etcd.
    let ctl = Etcdctl::new(&subject_etcdctl(), &[2, 0].map(|at| cluster.endpoints()[at].clone()));

    let mut holder = spawn(&cluster.ctl(1), &cluster, "lock --ttl=600 /lock");
    await_roles(&ctl, "/lock", &["holds m2"]);
    let _on_etcd = spawn(&cluster.ctl(2), &cluster, "lock /lock");
    await_roles(&ctl, "/lock", &["holds m2", "waits unknown"]);
    let _last = spawn(&cluster.ctl(0), &cluster, "lock /lock");
    let roles = ["holds m2", "waits unknown", "waits m1", "watches m1"];
    await_roles(&ctl, "/lock", &roles);

    let list = ctl.json(&["clients", "-wjson", "/lock"]);
    assert!(list["unknown"][0].as_str().unwrap().contains("m3 are unknown, because it runs etcd"));
    assert!(list["claims"][0]["renewer"]["library"].as_str().unwrap().starts_with("etcdctl "));
    // A contender's key selects its whole queue.
    let lease = list["claims"][2]["lease"].as_i64().unwrap();
    await_roles(&ctl, &format!("/lock/{lease:x}"), &roles);

    // The lock is stuck until its lease expires.
    holder.kill();
    wait::until("the holder is gone", || ctl.ok(&["clients", "/lock"]).contains("(closed)"));
    cluster.ctl(2).run(&["clients"]).assert_fails("do not list clients");

    cluster.kill(1);
    cluster.kill(2);
    let alone = cluster.ctl(0).run(&["clients", "/lock"]);
    assert!(alone.success().stdout.contains("waits"), "{alone:?}");
    assert!(alone.stderr.contains("m2 are unknown, because it does not respond"), "{alone:?}");
    assert!(alone.stderr.contains("may be out of date"), "{alone:?}");
}

#[test]
fn writers_are_named_even_if_they_have_disconnected() {
    let gateway = [("enable-grpc-gateway", "true")];
    let cluster = Cluster::start_with(&subject_etcd(), 2, "clients-writers", &gateway);
    let url = cluster.endpoints()[1].clone();
    let _writer = Background::spawn(move |running| {
        while running.is_on() {
            put_with_curl(&url, "script\u{9b}2J");
        }
    });
    let ctl = cluster.ctl(0);

    wait::until("the script is listed", || {
        let list = ctl.json(&["clients", "-wjson", "--prefix=/loop/", "--sort-by=writes"]);
        let first = &list["clients"][0];
        first["member"] == "m2" && first["closed"] == true && first["address"] == "127.0.0.1"
    });
    assert_eq!(
        ctl.json(&["clients", "-wjson", "--prefix=/other/"])["clients"],
        Value::Array(Vec::new())
    );
    assert_eq!(
        ctl.json(&["clients", "-wjson", "--address=10.0.0.1"])["clients"],
        Value::Array(Vec::new())
    );

    let escaped = r#""script\u009b2J""#;
    assert!(ctl.ok(&["clients", "--address=127.0.0.1"]).contains(escaped));
    wait::until("top names the script", || {
        let top = ctl.ok(&["top", "--once", "--interval=1s", "--depth=1"]);
        top.contains("/loop/  from 127.0.0.1") && top.contains(escaped)
    });
}

#[test]
fn only_root_sees_the_users_and_certificates() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 1, "clients-users");
    let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
    for name in ["server", "root", "web"] {
        authority.sign(name, "IP:127.0.0.1");
    }
    cluster.members[0].secure_clients(&authority, "server");
    cluster.members[0].set("trusted-ca-file", &authority.path("ca.pem"));
    cluster.members[0].set_all(&[("client-cert-auth", "true"), ("bcrypt-cost", "4")]);
    let _server = cluster.members[0].launch_by_flags(&subject_etcd(), cluster.dir()).start();

    let as_holder = |name| cluster.ctl(0).presenting(&authority, name);
    let root = as_holder("root");
    root.ok_lines(&["user add alice:secret", "user grant-role alice root", "user add web:secret"]);
    root.enable_auth("secret");
    let _watcher = spawn(&as_holder("web"), &cluster, "watch /a --user=alice:secret");

    wait::until("alice is listed", || {
        root.json(&["clients", "-wjson", "--name=alice"])["clients"][0]["watches"] == 1
    });
    let table = root.ok(&["clients", "--sort-by=user"]);
    let users = table.lines().skip(1).map(|line| line.split_whitespace().nth(2).unwrap());
    assert_eq!(users.collect::<Vec<_>>(), ["alice", "root"], "{table}");
    as_holder("web").run(&["clients"]).assert_fails("permission denied");
}
