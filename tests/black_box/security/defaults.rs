//! Under default settings, no client gets data that the operator has closed to it.

use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdutl};
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{http, wait};

fn v2_status(member: &Member) -> String {
    http::get(&member.client_url, "/v2/keys").head.status_line()
}

#[test]
fn a_watch_ends_with_its_permission() {
    let cluster = Cluster::start_with(&subject_etcd(), 1, "lost-right", &[("bcrypt-cost", "4")]);
    let ctl = cluster.ctl(0);
    ctl.ok_lines(&["role add app", "role grant-permission app read secret"]);
    for user in ["revoked", "deleted", "kept"] {
        ctl.ok_lines(&[&format!("user add {user}:pw"), &format!("user grant-role {user} app")]);
    }
    ctl.ok(&["put", "secret", "first"]);
    ctl.enable_auth("pw");

    let proxy = Proxy::of(&cluster, &[]);
    let watch = |ctl: Etcdctl, user: &str, path: &str| {
        let ctl = ctl.env("ETCDCTL_USER", &format!("{user}:pw"));
        let mut launch = ctl.launch(cluster.dir(), "watch").args(&["secret", "--rev=1"]);
        launch.name = format!("{user}-{path}");
        let mut watch = Server::spawn(&launch);
        watch.expect_log("first");
        watch
    };
    let both = |user| [watch(cluster.ctl(0), user, "direct"), watch(proxy.ctl(), user, "proxied")];
    let [kept, revoked, deleted] = ["kept", "revoked", "deleted"].map(both);

    let root = ctl.env("ETCDCTL_USER", "root:pw");
    root.ok_lines(&["user revoke-role revoked app", "user delete deleted", "put secret rotated"]);
    for mut watch in kept {
        watch.expect_log("rotated");
    }
    for mut watch in revoked.into_iter().chain(deleted) {
        wait::until("the watch ends", || watch.try_exit().is_some());
        assert!(!watch.log_text().contains("rotated"), "{}", watch.log_text());
    }
}

#[test]
fn only_a_watch_with_a_password_continues_after_auth_enable() {
    let cluster = Cluster::start_with(&subject_etcd(), 1, "late-auth", &[("bcrypt-cost", "4")]);
    cluster.ctl(0).ok(&["put", "secret", "first"]);
    let watch = |name: &str, ctl: Etcdctl| {
        let mut launch = ctl.launch(cluster.dir(), "watch").args(&["secret", "--rev=1"]);
        launch.name = name.to_owned();
        let mut watch = Server::spawn(&launch);
        watch.expect_log("first");
        watch
    };
    let mut anonymous = watch("anonymous", cluster.ctl(0));
    let tools = [("quoin", cluster.ctl(0)), ("etcd", cluster.reference_ctl(0))];
    let watches = tools.map(|(name, ctl)| watch(name, ctl.env("ETCDCTL_USER", "root:pw")));

    cluster.ctl(0).enable_auth("pw");
    cluster.ctl(0).ok(&["--user=root:pw", "put", "secret", "rotated"]);
    for mut watch in watches {
        watch.expect_log("rotated");
    }
    wait::until("the anonymous watch ends", || anonymous.try_exit().is_some());
    assert!(!anonymous.log_text().contains("rotated"));
}

#[test]
fn a_v2_watch_ends_with_its_user() {
    let cluster = Cluster::start_with(&subject_etcd(), 1, "v2-lost-right", &[("bcrypt-cost", "4")]);
    let ctl = cluster.ctl(0);
    ctl.enable_auth("pw");
    let root = ctl.env("ETCDCTL_USER", "root:pw");
    root.ok_lines(&["user add gone:pw", "user grant-role gone root"]);
    let request = |method, target, login| {
        let login = format!("Basic {}", STANDARD.encode(login));
        http::Request::new(method, target).header("Host", "etcd").header("Authorization", &login)
    };

    let url = &cluster.members[0].client_url;
    let deadline = Instant::now() + wait::DEADLINE;
    let mut watch = http::Connection::new(url);
    let head = watch.open(&request("GET", "/v2/keys/a?wait=true", "gone:pw"), deadline).unwrap();
    assert_eq!(head.status, 200);

    root.ok(&["user", "delete", "gone"]);
    let put = request("PUT", "/v2/keys/a", "root:pw").form("value=rotated");
    assert_eq!(http::Connection::new(url).send(&put).unwrap().head.status, 201);
    assert_eq!(watch.read_body(&head, deadline).unwrap(), b"");
}

#[test]
fn v2_is_off_on_a_member_that_joins_etcd() {
    let mut cluster = Cluster::start(&reference_etcd(), 1, "v2-joined");
    cluster.grow(&subject_etcd(), "m2", &[], &[]);
    wait::until("the new member follows", || v2_status(&cluster.members[1]).contains("404"));
}

#[test]
fn a_foreign_page_needs_cors() {
    let put_from = |url: &str, origin: &str| {
        let request = http::Request::new("POST", "/v3/kv/put");
        let request = request.header("Host", url.trim_start_matches("http://"));
        let request = request.header("Origin", origin).body("text/plain", r#"{"key":"YQ=="}"#);
        http::Connection::new(url).send(&request).unwrap().head.status_line()
    };

    let (cluster, url) = Cluster::alone_by_flags(&subject_etcd(), "origin", &[]);
    assert_eq!(put_from(&url, "https://foreign.test"), "HTTP/1.1 403 Forbidden");
    assert_eq!(cluster.members[0].client().get("a").unwrap(), None);
    assert_eq!(put_from(&url, &url), "HTTP/1.1 200 OK");

    let (_cluster, url) = Cluster::alone_by_flags(&subject_etcd(), "any-origin", &[("cors", "*")]);
    assert_eq!(put_from(&url, "https://foreign.test"), "HTTP/1.1 200 OK");
}

#[test]
fn v2_stays_off_after_a_migration_until_it_is_enabled() {
    let mut cluster = Cluster::start(&reference_etcd(), 1, "v2-migrated");
    cluster.ctl(0).ok(&["put", "a", "1"]);
    cluster.switch(0, &subject_etcd());
    assert_eq!(v2_status(&cluster.members[0]), "HTTP/1.1 404 Not Found");

    cluster.grow(&subject_etcd(), "m2", &[], &[]);
    wait::until("the new member follows", || v2_status(&cluster.members[1]).contains("404"));
    cluster.switch(0, &subject_etcd());
    assert_eq!(v2_status(&cluster.members[0]), "HTTP/1.1 404 Not Found");

    cluster.members[0].set("enable-v2", "true");
    cluster.switch(0, &subject_etcd());
    assert_eq!(v2_status(&cluster.members[0]), "HTTP/1.1 200 OK");
}

#[test]
fn v2_is_off_without_the_json_gateway() {
    let settings = [("enable-grpc-gateway", "false")];
    let (cluster, _) = Cluster::alone_by_flags(&subject_etcd(), "v2-no-gateway", &settings);
    assert!(!v2_status(&cluster.members[0]).contains("200"));
}

#[test]
fn a_process_can_write_no_core_file() {
    let mut cluster = Cluster::start(&subject_etcd(), 1, "core-limit");
    let pid = cluster.server(0).pid().as_raw_nonzero();
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max core file size"));
    assert_eq!(line.unwrap().split_whitespace().next(), Some("0"));
}

#[test]
fn a_witness_for_other_hosts_needs_client_certificates() {
    let dir = TempDir::new("open-witness");
    let url = format!("--listen-url=http://0.0.0.0:{}", free_port());
    let launch = Launch::new(&subject_etcd(), dir.path(), "witness");
    let launch = launch.args(&["witness", &url, "--data-dir=witness"]);
    Server::spawn(&launch).expect_failure(&["--trusted-ca-file, or set --insecure"]);
    Server::spawn(&launch.args(&["--insecure"])).expect_log("the witness is ready");
}

#[test]
fn the_root_password_variable_enables_authentication() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 1, "root-variable");
    cluster.members[0].env.push(("ETCD_ROOT_PASSWORD", "secret".to_owned()));
    cluster.start_all().unwrap();

    cluster.ctl(0).run(&["put", "a", "1"]).assert_fails("user name is empty");
    cluster.ctl(0).ok(&["--user=root:secret", "put", "a", "1"]);
    assert!(!cluster.log(0).contains("secret"));
}

#[test]
fn a_restore_can_require_authentication() {
    let cluster = Cluster::start_with(&subject_etcd(), 1, "require-auth", &[("bcrypt-cost", "4")]);
    let at = |name: &str| cluster.dir().join(name).display().to_string();
    let restore = |name: &str| {
        let target = at(&format!("{name}.etcd"));
        let args = ["snapshot", "restore", &at(name), "--data-dir", &target, "--require-auth"];
        Etcdctl::bare(&subject_etcdutl()).run(&args)
    };

    cluster.ctl(0).ok(&["snapshot", "save", &at("open")]);
    restore("open").assert_fails("authentication is disabled in this data");
    assert!(!cluster.dir().join("open.etcd").exists());

    cluster.ctl(0).enable_auth("pw");
    cluster.ctl(0).ok(&["--user=root:pw", "snapshot", "save", &at("closed")]);
    restore("closed").success();
}
