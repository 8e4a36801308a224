//! Moves 1 GiB of Secrets from etcd to quoin. A released API server fills its cache with pages of
//! 10,000 keys, so it reads them in one response. The storage layer of 1.38 uses `RangeStream`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::{from_conda_forge, go_program, succeed};
use quoin_tests::links::isolated;
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::server::{Launch, Server};
use quoin_tests::{metrics, wait};

/// Each has 256 KiB.
const SECRETS: usize = 4096;
const MEMORY_BYTES_MAX: u64 = 512 << 20;
const PATIENCE: Duration = Duration::from_mins(5);

#[test]
fn api_server_starts_on_a_gibibyte_of_secrets() {
    let kubernetes = from_conda_forge("kubernetes");
    let storage = go_program("clients/kubernetes-storage", ".");
    isolated(|| {
        let mut cluster = Cluster::start(&reference_etcd(), 1, "secrets");
        let url = cluster.endpoints().remove(0);
        let dir = cluster.dir().to_owned();
        let run_storage = |command: &str, number: usize| {
            let output = Command::new(&storage).args([&url, command, &number.to_string()]).output();
            let output = output.expect("the program was built");
            assert_eq!(output.stdout, format!("{SECRETS}\n").as_bytes(), "{command}: {output:?}");
        };
        run_storage("create", SECRETS);

        cluster.stop(0);
        cluster.set_program(0, &subject_etcd());
        cluster.spawn(0);
        let peak = cluster.server(0).peak_memory_during(|| {
            wait::until("the member serves", || quoin_tests::load::accepts_write(&url, PATIENCE));
            list_through_api_server(&kubernetes, &dir, &url);
            run_storage("list", 0);
            run_storage("list", 3000);
            run_storage("watch", SECRETS);
        });
        println!("the member's anonymous memory peaked at {} MiB", peak >> 20);
        assert!(peak < MEMORY_BYTES_MAX);

        let method = [("grpc_method", "RangeStream")];
        let streams = metrics::page(&url).value("grpc_server_started_total", &method);
        assert_eq!(streams as u64, 4, "the storage layer must not fall back to `Range`");
    });
}

fn list_through_api_server(kubernetes: &Path, dir: &Path, url: &str) {
    let path = |name: &str| dir.join(name).display().to_string();
    succeed(Command::new("openssl").args(["genrsa", "-out", &path("accounts.key"), "2048"]));
    std::fs::write(path("tokens.csv"), "secret,admin,1,system:masters\n").expect("a new file");
    let launch = Launch::new(&kubernetes.join("kube-apiserver"), dir, "api").args(&[
        &format!("--etcd-servers={url}"),
        &format!("--cert-dir={}", path("certificates")),
        &format!("--token-auth-file={}", path("tokens.csv")),
        &format!("--service-account-key-file={}", path("accounts.key")),
        &format!("--service-account-signing-key-file={}", path("accounts.key")),
        "--service-account-issuer=https://localhost",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
    ]);
    let api = Server::spawn(&launch);

    let kubectl = |args: &[&str]| {
        let connection =
            ["--server=https://127.0.0.1:6443", "--insecure-skip-tls-verify", "--token=secret"];
        let kubectl = Etcdctl::bare(&kubernetes.join("kubectl")).env("HOME", &path(""));
        let outcome = kubectl.run(&[&connection, args].concat());
        if outcome.code == 0 { Ok(outcome.stdout) } else { Err(outcome.stderr) }
    };
    let ready = wait::within(PATIENCE, || kubectl(&["get", "--raw", "/readyz"]));
    ready.unwrap_or_else(|error| panic!("{error}\n{}", api.log_tail()));
    let listed = kubectl(&["get", "secrets", "--no-headers", "--chunk-size=0"]).expect("a list");
    assert_eq!(listed.lines().count(), SECRETS);
}
