//! Tests `etcd grpc-proxy start` in both etcd and quoin: command output through each proxy, the
//! load that many clients put on the cluster, and startup errors.

use std::path::{Path, PathBuf};

use quoin_api::etcdserverpb::auth_client::AuthClient;
use quoin_api::etcdserverpb::{AuthenticateRequest, WatchCreateRequest};
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::ports::free_port;
use quoin_tests::programs;
use quoin_tests::programs::both;
use quoin_tests::rpc::{self, http_get};
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::users::Script;
use quoin_tests::wait;
use quoin_tests::watch::{WatchStream, watch_request};

/// Returns true for etcd 3.4 and older, whose proxy has fewer flags and HTTP endpoints.
fn is_old(program: &Path) -> bool {
    programs::etcd_version(program) < programs::Version { major: 3, minor: 5 }
}

fn metric(url: &str, path: &str, name: &str) -> f64 {
    let (code, page) = http_get(url, path);
    assert_eq!(code, 200, "{page}");
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {page}"))
}

/// Waits until the member at `url` has exactly `count` watchers.
async fn wait_for_watchers(url: &str, count: f64) {
    wait::until_ok_async(&format!("the member has {count} watchers"), async || {
        let watchers = metric(url, "/metrics", "etcd_debugging_mvcc_watcher_total");
        if watchers == count { Ok(()) } else { Err(watchers) }
    })
    .await;
}

/// `etcdctl` commands that must print the same output through both proxies, run in this order.
const COMMANDS: [&[&str]; 22] = [
    &["put", "a", "1"],
    &["put", "b", "2"],
    &["put", "b", "3", "--prev-kv"],
    &["get", "a", "c"],
    &["get", "", "--prefix", "--keys-only"],
    &["get", "a", "--from-key", "--limit=1"],
    &["get", "a", "--consistency=s"],
    &["get", "a", "--consistency=s"],
    &["put", "a", "4"],
    &["get", "a", "--consistency=s"],
    &["get", "a", "--rev=2"],
    &["get", "a", "--rev=100"],
    &["del", "b", "--prev-kv"],
    &["get", "b", "--consistency=s"],
    &["put", "b", "5", "--ignore-value"],
    &["lease", "timetolive", "7b"],
    &["lease", "revoke", "7b"],
    &["compaction", "5"],
    &["get", "a", "--rev=2"],
    &["alarm", "list"],
    &["role", "add", "r"],
    &["user", "grant-role", "nobody", "r"],
];

#[test]
fn command_output_matches_etcd_proxy() {
    let dir = TempDir::new("grpc-proxy");
    for flags in [&[][..], &["--namespace=/ns/"]] {
        let outputs = both().map(|(whose, program)| {
            let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy");
            let proxy = Proxy::start(&program, dir.path(), &cluster.endpoints(), flags);
            let ctl = proxy.ctl();
            let compare = "value(\"a\") = \"4\"\n\nput c 1\nget a\n\ndel a\n\n";
            let mut outputs: Vec<_> = COMMANDS.iter().map(|command| ctl.run(command)).collect();
            outputs.push(ctl.run_with_input(&["txn"], compare));
            // Keep only the last line: the client's log lines contain timestamps.
            for output in &mut outputs {
                output.stderr = output.stderr.lines().last().unwrap_or_default().to_owned();
            }
            let direct = cluster.ctl_all();
            let keys = direct.ok(&["get", "", "--prefix", "--keys-only"]);
            let namespace = flags.first().map_or("", |flag| &flag["--namespace=".len()..]);
            assert_eq!(keys, format!("{namespace}a\n\n{namespace}c\n\n"), "{whose}");
            proxy.stop();
            outputs
        });
        for (number, (reference, subject)) in outputs[0].iter().zip(&outputs[1]).enumerate() {
            assert_eq!(reference, subject, "{flags:?} {:?}", COMMANDS.get(number));
        }
    }
}

fn watch(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..watch_request(key) }
}

/// Reads at least `count` events from a stream and returns their revisions.
async fn revisions(stream: &mut WatchStream, count: usize) -> Vec<i64> {
    let mut found = Vec::new();
    while found.len() < count {
        let response = stream.receive().await;
        found.extend(response.events.into_iter().map(|it| it.kv.expect("a key").mod_revision));
    }
    found
}

#[tokio::test]
async fn watches_are_coalesced_into_one_upstream_watch() {
    const CLIENTS: usize = 10;
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-watch");
    let proxy = Proxy::of(&cluster, &[]);
    let ctl = proxy.ctl();
    ctl.ok(&["put", "k", "1"]);
    let mut streams = Vec::new();
    for _ in 0..CLIENTS {
        streams.push(WatchStream::created(&proxy.url(), watch("k", 0)).await);
    }
    // A watch from a past revision joins the shared watch once it has caught up.
    let mut late = WatchStream::open(rpc::streams(&proxy.url()), watch("k", 1)).await.unwrap();
    assert_eq!(revisions(&mut late, 1).await, [2]);
    ctl.ok(&["put", "k", "2"]);
    ctl.ok(&["put", "other", "x"]);
    ctl.ok(&["put", "k", "3"]);
    streams.push(late);
    for stream in &mut streams {
        assert_eq!(revisions(stream, 2).await, [3, 5]);
    }
    let url = &cluster.endpoints()[0];
    wait_for_watchers(url, 1.0).await;
    let name = "etcd_grpc_proxy_watchers_coalescing_total";
    assert_eq!(metric(&proxy.url(), "/proxy/metrics", name), CLIENTS as f64);

    let first = &mut streams[0];
    first.request_progress().await;
    let progress = first.receive().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 5));
    first.cancel(0).await;
    assert!(first.receive().await.canceled);
    streams.clear();
    wait_for_watchers(url, 0.0).await;
    proxy.stop();
}

/// A watch from a future revision must not be shared with watches from the current revision, which
/// would then miss events.
#[tokio::test]
async fn future_revision_watch_does_not_starve_other_watches() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-future");
    let proxy = Proxy::of(&cluster, &[]);
    let ctl = proxy.ctl();
    let _later = WatchStream::created(&proxy.url(), watch("k", 1 << 60)).await;
    wait_for_watchers(&cluster.endpoints()[0], 1.0).await;
    let mut now = WatchStream::created(&proxy.url(), watch("k", 0)).await;
    ctl.ok(&["put", "k", "1"]);
    assert_eq!(revisions(&mut now, 1).await, [2]);
    proxy.stop();
}

/// etcd ignores a progress request that it cannot satisfy yet. The proxy must not wait for that
/// response, or it would drop all later progress requests on the stream.
#[tokio::test]
async fn ignored_progress_request_does_not_block_later_ones() {
    // etcd 3.4 responds immediately, even if its watchers are not current.
    let reference = programs::reference_etcd();
    let program = if is_old(&reference) { programs::subject_etcd() } else { reference };
    let cluster = Cluster::start(&program, 1, "grpc-proxy-progress");
    let proxy = Proxy::of(&cluster, &[]);
    let ctl = cluster.ctl_all();
    let mut stream = WatchStream::open(rpc::streams(&proxy.url()), watch("k", 3)).await.unwrap();
    stream.request_progress().await;
    // The response to this request shows that the proxy has read the progress request.
    stream.create(watch("k", 3)).await;
    for _ in 0..2 {
        assert!(stream.receive().await.created);
    }
    ctl.ok(&["put", "other", "1"]);
    ctl.ok(&["put", "other", "2"]);
    stream.request_progress().await;
    let progress = stream.receive().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 3));
    proxy.stop();
}

/// The proxy must not serve one user's cached reads or shared watch to a user without permission.
#[tokio::test]
async fn cache_and_watches_do_not_leak_between_users() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-auth");
    let proxy = Proxy::of(&cluster, &[]);
    let mut script = Script::new(&proxy.url());
    for line in [
        "- user-add root pw",
        "- user-add alice pw",
        "- user-add bob pw",
        "- role-add root",
        "- role-add reader",
        "- allow reader READ secret",
        "- grant-role root root",
        "- grant-role alice reader",
        "- put secret value",
        "- get secret - serializable",
        "- enable",
        "- login root pw",
        "- login alice pw",
        "- login bob pw",
        "alice get secret - serializable",
        "alice get secret - serializable",
    ] {
        let answer = script.run(line).await;
        assert!(!answer.contains("etcdserver:"), "{line}: {answer}");
    }
    let answer = script.run("bob get secret - serializable").await;
    assert!(answer.contains("permission denied"), "{answer}");
    let stream = |who: &str| {
        let token = [("token", script.token(who).unwrap().to_owned())];
        let channel = rpc::streams(&proxy.url());
        async move {
            let token = token.each_ref().map(|(name, value)| (*name, value.as_str()));
            WatchStream::open_with(channel, watch("secret", 0), &token).await.unwrap()
        }
    };
    let mut alice = stream("alice").await;
    assert!(!alice.receive().await.canceled);
    let denied = stream("bob").await.receive().await;
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!((denied.watch_id, denied.cancel_reason.as_str()), (-1, reason));
    script.run("root put secret new").await;
    assert_eq!(revisions(&mut alice, 1).await.len(), 1);
    proxy.stop();
}

#[test]
fn watch_resumes_after_a_restart_has_invalidated_its_token() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-token");
    let direct = cluster.ctl_all();
    direct.enable_auth("pw");
    let proxy = Proxy::of(&cluster, &[]);
    let mut watchers =
        [programs::subject_etcdctl(), programs::reference_etcdctl()].map(|program| {
            let ctl = Etcdctl::new(&program, &[proxy.url()]);
            let launch = ctl.launch(cluster.dir(), "watch");
            Server::spawn(&launch.args(&["--user=root:pw", "--rev=1", "key"]))
        });
    direct.ok(&["--user=root:pw", "put", "key", "before the restart"]);
    for watcher in &mut watchers {
        watcher.expect_log("before the restart");
    }

    cluster.restart(0);
    direct.until_ok(&["--user=root:pw", "put", "key", "after the restart"]);

    for watcher in &mut watchers {
        watcher.expect_log("after the restart");
        assert_eq!(watcher.log_text().matches("before the restart").count(), 1);
    }
    proxy.stop();
}

#[tokio::test]
async fn login_with_an_invalid_token_succeeds_on_etcd_3_4() {
    let cluster = Cluster::start(&programs::reference_v2_etcd(), 1, "grpc-proxy-login");
    cluster.members[0].ctl().enable_auth("pw");
    let proxy = Proxy::of(&cluster, &[]);
    let login = AuthenticateRequest { name: "root".into(), password: "pw".into() };
    let mut request = tonic::Request::new(login);
    request.metadata_mut().insert("token", "invalid.1".parse().unwrap());

    let response = AuthClient::new(rpc::streams(&proxy.url())).authenticate(request).await;

    assert!(!response.unwrap().into_inner().token.is_empty());
    proxy.stop();
}

#[test]
fn metrics_and_health_cover_the_proxy_and_the_cluster() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-pages");
    let dir = TempDir::new("grpc-proxy-pages");
    for (whose, program) in both() {
        let metrics = format!("http://127.0.0.1:{}", free_port());
        let flag = format!("--metrics-addr={metrics}");
        let proxy = Proxy::start(&program, dir.path(), &cluster.endpoints(), &[&flag]);
        for url in [proxy.url(), metrics] {
            for (path, text) in [
                ("/metrics", "etcd_server_has_leader 1"),
                ("/proxy/metrics", "etcd_grpc_proxy_cache_keys_total"),
                ("/health", r#"{"health":"true""#),
                ("/proxy/health", r#"{"health":"true""#),
            ] {
                // etcd 3.4 has no `/proxy/` endpoints.
                if path.starts_with("/proxy") && is_old(&program) {
                    continue;
                }
                let (code, page) = http_get(&url, path);
                assert!(code == 200 && page.contains(text), "{whose} {url}{path}: {code} {page}");
            }
            assert_eq!(http_get(&url, "/x").0, 404, "{whose}");
        }
        proxy.stop();
    }
}

#[test]
fn proxies_with_the_same_prefix_are_listed_as_members() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-members");
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=60"];
    let start = |(_, program): (_, PathBuf)| {
        Proxy::start(&program, cluster.dir(), &cluster.endpoints(), &flags)
    };
    let proxies = both().map(start);
    for proxy in &proxies {
        let ctl = proxy.ctl();
        wait::until_value(
            "all proxies are listed",
            || ctl.ok(&["member", "list"]),
            |members| proxies.iter().all(|proxy| members.contains(&proxy.address)),
        );
    }
    proxies.into_iter().for_each(Proxy::stop);
}

#[test]
fn status_and_diagnose_do_not_take_the_proxy_for_the_cluster() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-status");
    let proxy = Proxy::of(&cluster, &[]);
    let endpoints = [format!("http://{}", proxy.address), cluster.endpoints().remove(0)];
    let ctl = |endpoints| Etcdctl::new(&programs::subject_etcdctl(), endpoints);
    for command in ["status", "diagnose"] {
        let refused = ctl(&endpoints[..1]).run(&[command]);
        assert!(refused.code == 2 && refused.stderr.contains("a gRPC proxy"), "{refused:?}");
        let report = ctl(&endpoints).run(&[command]).stdout;
        assert!(report.contains("1 of 1") && !report.contains(&proxy.address), "{report}");
    }
}

#[test]
fn proxy_serves_clients_over_tls() {
    let dir = TempDir::new("grpc-proxy-tls");
    let authority = CertificateAuthority::new(&dir.join("ca"));
    authority.sign("server", "DNS:localhost,IP:127.0.0.1");
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|file| authority.path(file));
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "grpc-proxy-tls");
    let flags = [
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
        format!("--trusted-ca-file={ca}"),
    ];
    let flags = flags.each_ref().map(String::as_str);
    let proxy = Proxy::of(&cluster, &flags);
    let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[format!("https://{}", proxy.address)]);
    assert_eq!(ctl.clone().presenting(&authority, "server").ok(&["put", "k", "v"]), "OK\n");
    let anybody = ctl.trusting(&authority).run(&["get", "k", "--command-timeout=1s"]);
    assert_ne!(anybody.code, 0, "{anybody:?}");
    proxy.stop();
}

#[test]
fn startup_errors_match_etcd() {
    let dir = TempDir::new("grpc-proxy-refusals");
    for (flags, text) in [
        (&["--resolver-prefix=x"][..], "invalid resolver-ttl 0"),
        (&["--resolver-ttl=5"], "invalid resolver-prefix \"\""),
        (
            &["--resolver-ttl=5", "--resolver-prefix=x", "--advertise-client-url="],
            "invalid advertise-client-url \"\"",
        ),
        (
            &["--auto-tls", "--self-signed-cert-validity=0"],
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
        (&["--listen-addr=x"], "listen tcp"),
        (&["--unknown"], "unknown flag: --unknown"),
        (&["--max-send-bytes=x"], "invalid argument \"x\" for \"--max-send-bytes\" flag: "),
    ] {
        for (whose, program) in both() {
            if flags[0] == "--auto-tls" && is_old(&program) {
                continue;
            }
            let launch = Launch::new(&program, dir.path(), whose);
            let launch = launch.args(&["grpc-proxy", "start"]).args(flags);
            Server::spawn(&launch).expect_failure(&[text]);
        }
    }
}
