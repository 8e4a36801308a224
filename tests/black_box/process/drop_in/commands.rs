//! Tests commands as a new user types them, and checks that errors name their cause.

use std::net::TcpStream;
use std::time::Duration;

use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::frames::{RawConnection, SETTINGS};
use quoin_tests::programs::{reference_v2_etcd, subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::rpc::{self, http_get};
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

#[track_caller]
fn assert_fails(outcome: &Outcome, texts: &[&str]) {
    let has_all = texts.iter().all(|text| outcome.stderr.contains(text));
    assert!(outcome.code != 0 && has_all, "{texts:?} in {outcome:#?}");
}

#[test]
fn walkthrough_works_without_etcdctl_api() {
    let mut cluster = Cluster::start(&subject_etcd(), 2, "as-typed");
    let endpoint = cluster.endpoints()[0].replace("http://127.0.0.1", "localhost");
    let ctl = Etcdctl::bare(&subject_etcdctl()).env("ETCDCTL_ENDPOINTS", &endpoint);
    assert_eq!(ctl.ok(&["member", "list"]).lines().count(), 2);
    assert_eq!(ctl.ok(&["set", "/ts/test/name", "ts1", "--command-timeout=9s"]), "ts1\n");
    assert_eq!(ctl.ok(&["get", "/ts/test/name"]), "ts1\n");
    assert_eq!(ctl.ok(&["get", "/ts/test/name", "--prefix"]), "");
    assert_eq!(ctl.clone().env("ETCDCTL_API", "3").ok(&["get", "/ts/test/name"]), "");
    ctl.ok(&["set", "/both", "v2"]);
    ctl.ok(&["put", "/both", "v3"]);
    assert_eq!(ctl.ok(&["get", "/both"]), "/both\nv3\n");

    let secure = ctl.run(&["--insecure-transport=false", "--command-timeout=300ms", "defrag"]);
    assert_fails(&secure, &["does not use TLS"]);

    cluster.kill(1);
    assert_eq!(ctl.ok(&["get", "/ts/test/name", "--command-timeout=20s"]), "ts1\n");
    for line in [&["get", "/both"][..], &["put", "k", "v"], &["--no-sync", "set", "/k", "v"]] {
        let outcome = ctl.run(&[&["--command-timeout=1s"], line].concat());
        assert_fails(&outcome, &["Cause: ", "has no leader", "context deadline exceeded"]);
    }
}

#[test]
fn tls_errors_name_the_flag_that_fixes_them() {
    let dir = TempDir::new("causes");
    let authority = CertificateAuthority::new(&dir.join("pki"));
    authority.sign("member", "IP:127.0.0.1");
    let [ca, cert, key] = ["ca.pem", "member.pem", "member.key"].map(|it| authority.path(it));
    let mut member = Member::single_member(dir.path(), "m");
    let address = member.client_url.replace("http://", "");
    member.client_url = format!("https://{address}");
    member.settings = vec![("cert-file", cert.clone()), ("key-file", "missing.key".to_owned())];
    let failure = Server::start(&member.launch_by_flags(&subject_etcd(), dir.path())).unwrap_err();
    assert!(failure.contains("invalid TLS configuration") && failure.contains("missing.key"));
    member.settings[1].1.clone_from(&key);
    member.settings.push(("trusted-ca-file", ca.clone()));
    let _server = member.launch_by_flags(&subject_etcd(), dir.path()).start();

    let plain = Etcdctl::new(&subject_etcdctl(), &[address]);
    let trusting = plain.clone().env("ETCDCTL_CACERT", &ca);
    let stranger = Etcdctl::new(&subject_etcdctl(), &[member.client_url]);
    for (ctl, cause) in [
        (&plain, "requires TLS; use https://"),
        (&stranger, "name the CA that signed it with --cacert"),
        (&trusting, "pass one with --cert and --key"),
    ] {
        let outcome = ctl.run(&["--command-timeout=300ms", "put", "k", "v"]);
        assert_fails(&outcome, &[cause]);
        assert!(outcome.stderr.ends_with("\nError: context deadline exceeded\n"), "{outcome:?}");
    }
    let ctl = trusting.env("ETCDCTL_CERT", &cert).env("ETCDCTL_KEY", &key);
    assert_eq!(ctl.ok(&["set", "/d/k", "v"]), "v\n");
    assert_eq!([ctl.ok(&["get", "/d/k"]), ctl.ok(&["ls", "/d"])], ["v\n", "/d/k\n"]);
}

#[test]
fn member_without_quorum_reports_status_across_restarts() {
    let mut cluster = Cluster::start_with(&subject_etcd(), 2, "alone", &[("bcrypt-cost", "4")]);
    let url = cluster.endpoints().remove(0);
    let anonymous = Etcdctl::new(&subject_etcdctl(), std::slice::from_ref(&url));
    anonymous.ok_lines(&[
        "put k v",
        "user add root:pw",
        "user grant-role root root",
        "auth enable",
    ]);
    let root = anonymous.clone().env("ETCDCTL_USER", "root:pw");
    cluster.kill(1);
    for _ in 0..2 {
        // The socket is bound early, and a request waits in its backlog until the member starts
        // accepting.
        wait::until("the port is bound", || TcpStream::connect(&url["http://".len()..]).is_ok());
        wait::until("there is no leader", || {
            http_get(&url, "/health").1.contains("RAFT NO LEADER")
        });
        assert!(root.ok(&["endpoint", "status"]).contains("etcdserver: no leader"));
        assert_fails(&anonymous.run(&["endpoint", "status"]), &["user name is empty"]);
        let wrong = anonymous.run(&["--user=root:wrong", "endpoint", "status"]);
        assert_fails(&wrong, &["authentication failed"]);
        let report = root.run(&["diagnose"]).stdout;
        assert!(report.contains("has lost its quorum") && report.contains("1 of 2"), "{report}");
        assert!(!report.contains("restart") && !report.contains("member remove"), "{report}");
        cluster.kill(0);
        cluster.spawn(0);
    }
    // Until it is ready, the member serves no data, because its startup checks have not verified
    // it.
    let read = root.run(&["--command-timeout=1s", "get", "--consistency=s", "k"]);
    assert!(read.code != 0 && read.stdout.is_empty(), "{read:?}");
    assert_eq!(http_get(&url, "/readyz?exclude=linearizable_read").0, 503);
    // The member withholds its SETTINGS frame until it is ready, so gRPC clients keep using their
    // other endpoints.
    let mut connection = RawConnection::open(&url);
    assert!(!matches!(connection.next(Duration::from_millis(300)), Ok(Some(_))));
    cluster.spawn(1);
    assert_eq!(connection.next(START_TIMEOUT).unwrap().unwrap().kind, SETTINGS);
    cluster.wait_ready(0, START_TIMEOUT).unwrap();
    assert_eq!(root.ok(&["get", "k"]), "k\nv\n");
}

#[tokio::test]
async fn history_finds_a_deletion_after_thousands_of_revisions_in_etcd_3_4() {
    let cluster = Cluster::start(&reference_v2_etcd(), 1, "long-history");
    let kv = rpc::kv(rpc::channel(&cluster.endpoints()[0], START_TIMEOUT));
    for _ in 0..40 {
        let mut puts = tokio::task::JoinSet::new();
        for mut kv in vec![kv.clone(); 200] {
            puts.spawn(async move {
                kv.put(PutRequest { key: "k".into(), ..Default::default() }).await
            });
        }
        assert!(puts.join_all().await.iter().all(Result::is_ok));
    }
    let ctl = cluster.ctl_all();
    ctl.ok(&["del", "k"]);
    assert_eq!(ctl.ok(&["history", "k", "--limit=1"]), "revision 8002: deleted\n");
    ctl.ok(&["put", "other", "v"]);
    ctl.ok(&["compaction", "8003"]);
    assert!(ctl.run(&["history", "k"]).stderr.contains("its history is compacted"));
    let canceled = "watch was canceled (mvcc: watcher range is empty)";
    assert_fails(&ctl.run(&["watch", "z", "a"]), &[canceled]);
}

#[test]
fn v2_data_is_backed_up_live_and_detected_before_v2_deprecation() {
    let dir = TempDir::new("v2-stages");
    let utl = Etcdctl::bare(&subject_etcdutl());
    for (name, program) in [("etcd", reference_v2_etcd()), ("quoin", subject_etcd())] {
        let mut member = Member::single_member(dir.path(), name);
        member.set("enable-v2", "true");
        let server = member.launch(&program, dir.path()).start();
        let source = format!("--data-dir={}", member.data_dir.display());
        assert!(utl.ok(&["check", "v2store", &source]).starts_with("No custom content found"));
        let ctl = member.ctl();
        ctl.ok(&["set", "/k", "v"]);
        assert_fails(&utl.run(&["check", "v2store", &source]), &["detected custom"]);
        member.data_dir = dir.join(format!("{name}-copy"));
        let target = format!("--backup-dir={}", member.data_dir.display());
        ctl.env("ETCDCTL_API", "2").ok(&["backup", &source, &target]);
        drop(server);

        let start = |stage: &str| {
            let mut settings = vec![("v2-deprecation", stage.to_owned())];
            settings.extend((stage == "not-yet").then(|| ("enable-v2", "true".to_owned())));
            Server::start(
                &Member { settings, ..member.clone() }.launch(&subject_etcd(), dir.path()),
            )
        };
        let refusal = start("write-only").unwrap_err();
        assert!(refusal.contains("detected disallowed custom content in v2store"), "{refusal}");
        for (stage, status) in [("write-only-skip-check", 404), ("not-yet", 200)] {
            let _server = start(stage).unwrap();
            assert_eq!(http_get(&member.client_url, "/v2/keys/k").0, status, "{name} {stage}");
        }
    }
}
