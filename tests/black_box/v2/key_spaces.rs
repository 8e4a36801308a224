//! No command silently misses or hides a key of the other API, and v2 keys need the v3 login.

use std::time::Instant;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdctl};
use quoin_tests::{http, wait};

fn run(ctl: &Etcdctl, line: &str) -> Outcome {
    ctl.run_with_input(&line.split(' ').collect::<Vec<_>>(), "\ndel /app/k\n\n\n")
}

/// Starts a member that has the v2 key `/app/k`.
fn start(settings: &[(&'static str, &str)]) -> (Cluster, Etcdctl) {
    let cluster = Cluster::start_with(&subject_etcd(), 1, "key-spaces", settings);
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    ctl.ok(&["set", "/app/k", "hunter2"]);
    (cluster, ctl)
}

#[test]
fn commands_report_a_key_in_the_other_key_space() {
    let (_cluster, ctl) = start(&[]);
    let explicit = ctl.clone().env("ETCDCTL_API", "3");
    let warns = |ctl, line| run(ctl, line).stderr.contains("v2 key space");
    for line in [
        "del /app/k",
        "del --prefix /ap",
        "txn",
        "get --prefix /app/",
        "export",
        "history /app/k",
        "diagnose",
        "tree",
        "du /app",
        "find /app/*",
        "diff --rev=1",
        "undo /app/k --rev=1",
        "put /app/k new",
        "get /app/k",
    ] {
        assert!(warns(&ctl, line), "{line}");
        assert!(!warns(&explicit, line), "{line}");
    }
    for line in ["put /app/other v", "del --prefix /b", "set /c v"] {
        assert_eq!(run(&ctl, line).stderr, "", "{line}");
    }
    for line in ["set /app/k newer", "update app/k newest", "rm /app/k", "rm -r /app"] {
        assert!(warns(&ctl, line), "{line}");
    }
}

#[test]
fn v2_reads_need_a_login_unless_v2_is_explicit() {
    for (settings, status) in [(&[][..], 401), (&[("enable-v2", "true")], 200)] {
        let (cluster, ctl) = start(settings);
        let mut early = http::Connection::new(&cluster.endpoints()[0]);
        let deadline = Instant::now() + wait::DEADLINE;
        let head =
            early.open(&http::Request::new("GET", "/v2/keys/new?wait=true"), deadline).unwrap();
        for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
            assert_eq!(run(&ctl, line).code, 0, "{line}");
        }

        for path in ["app/k", "app/k?quorum=true", "?recursive=true", "app/k?wait=true&waitIndex=1"]
        {
            let response = http::get(&cluster.endpoints()[0], &format!("/v2/keys/{path}"));
            assert_eq!(response.head.status, status, "{path}");
            assert_eq!(response.text().contains("hunter2"), status == 200, "{path}");
        }
        assert_eq!(run(&ctl, "--user=root:secret get /app/k").stdout, "hunter2\n");

        let login = http::Request::new("POST", "/v3/auth/authenticate")
            .body("application/json", r#"{"name":"root","password":"secret"}"#);
        let login = http::Connection::new(&cluster.endpoints()[0]).send(&login).unwrap();
        let login: serde_json::Value = serde_json::from_slice(&login.body).unwrap();
        assert_eq!(
            ctl.ok(&["--auth-jwt-token", login["token"].as_str().unwrap(), "get", "/app/k"]),
            "hunter2\n"
        );

        ctl.ok(&["--user=root:secret", "set", "/new", "v"]);
        assert_eq!(early.read_body(&head, deadline).unwrap().is_empty(), status == 401);
    }
}

#[test]
fn set_in_a_mixed_cluster_gives_the_reason_of_the_server() {
    let cluster = Cluster::start_mixed(&[subject_etcd(), reference_etcd()], "key-spaces-mixed");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints()[..1]);
    for line in ["--no-sync set /k v", "set /k v"] {
        wait::until_value(
            "the reason",
            || run(&ctl, line).stderr,
            |it| it.contains("refused while"),
        );
    }
}
