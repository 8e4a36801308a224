//! Runs a released Kubernetes API server and controller manager against a three-member TLS cluster,
//! and kills each member once while they store and watch their state.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::{from_conda_forge, succeed};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::server::{Launch, START_TIMEOUT, Server};

/// Timeout for any Kubernetes operation, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
/// Contents of the API server's static token file: one admin user.
const USERS: &str = "secret,admin,1,system:masters\n";

/// Returns the directory of the Kubernetes binaries pinned in `tests/kubernetes/packages.txt`.
fn programs() -> PathBuf {
    from_conda_forge("kubernetes")
}

/// Polls `done` until it returns true, and panics after `PATIENCE`.
#[track_caller]
fn wait(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !done() {
        assert!(Instant::now() < deadline, "timed out after {PATIENCE:?}: {what}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Starts three members that serve clients over TLS and require client certificates.
fn secure_cluster() -> (Cluster, CertificateAuthority) {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, "kubernetes");
    let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
    authority.sign("server", "DNS:localhost,IP:127.0.0.1");
    authority.sign("client", "DNS:localhost");
    for member in &mut cluster.members {
        member.client_url = member.client_url.replace("http:", "https:");
        let [certificate, key, ca] =
            ["server.pem", "server.key", "ca.pem"].map(|file| authority.path(file));
        let security = format!(
            "{{cert-file: {certificate}, key-file: {key}, trusted-ca-file: {ca}, \
             client-cert-auth: true}}"
        );
        member.settings.push(("client-transport-security", security));
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    (cluster, authority)
}

/// Starts the API server, and returns it with a `kubectl` configured to use it.
fn api_server(
    programs: &Path,
    cluster: &Cluster,
    authority: &CertificateAuthority,
) -> (Server, Etcdctl) {
    let (dir, port) = (cluster.dir(), free_port());
    let path = |name: &str| dir.join(name).display().to_string();
    let key = ["genrsa", "-out", "tokens.key", "2048"];
    succeed(Command::new("openssl").args(key).current_dir(dir));
    std::fs::write(dir.join("users.csv"), USERS).expect("the directory is writable");
    let flags = [
        format!("--etcd-servers={}", cluster.endpoints().join(",")),
        format!("--etcd-cafile={}", authority.path("ca.pem")),
        format!("--etcd-certfile={}", authority.path("client.pem")),
        format!("--etcd-keyfile={}", authority.path("client.key")),
        format!("--secure-port={port}"),
        "--bind-address=127.0.0.1".to_owned(),
        format!("--cert-dir={}", path("api")),
        format!("--service-account-key-file={}", path("tokens.key")),
        format!("--service-account-signing-key-file={}", path("tokens.key")),
        "--service-account-issuer=https://localhost".to_owned(),
        "--service-cluster-ip-range=10.0.0.0/24".to_owned(),
        "--endpoint-reconciler-type=none".to_owned(),
        "--authorization-mode=RBAC".to_owned(),
        format!("--token-auth-file={}", path("users.csv")),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let launch = Launch::new(&programs.join("kube-apiserver"), dir, "api").args(&flags);
    let server = Server::spawn(&launch);
    let settings = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: it\n\
         clusters: [{{name: it, cluster: {{server: 'https://127.0.0.1:{port}', \
         insecure-skip-tls-verify: true}}}}]\nusers: [{{name: it, user: {{token: secret}}}}]\n\
         contexts: [{{name: it, context: {{cluster: it, user: it, namespace: shop}}}}]\n"
    );
    std::fs::write(dir.join("kubeconfig"), settings).expect("the directory is writable");
    let kubectl = Etcdctl::bare(&programs.join("kubectl"));
    let kubectl = kubectl.env("KUBECONFIG", &path("kubeconfig")).env("HOME", &path("home"));
    wait("ready", || kubectl.run(&["get", "--raw", "/readyz"]).code == 0);
    (server, kubectl)
}

fn controllers(programs: &Path, dir: &Path) -> Server {
    let path = |name: &str| dir.join(name).display().to_string();
    let flags = [
        format!("--kubeconfig={}", path("kubeconfig")),
        format!("--service-account-private-key-file={}", path("tokens.key")),
        format!("--secure-port={}", free_port()),
        "--bind-address=127.0.0.1".to_owned(),
        format!("--cert-dir={}", path("controllers")),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let program = programs.join("kube-controller-manager");
    Server::spawn(&Launch::new(&program, dir, "controllers").args(&flags))
}

#[test]
fn kubernetes_works_while_each_member_is_killed_once() {
    let programs = programs();
    let (mut cluster, authority) = secure_cluster();
    let (_api, kubectl) = api_server(&programs, &cluster, &authority);
    let _controllers = controllers(&programs, cluster.dir());
    let pods = || kubectl.run(&["get", "pods", "--output=name"]).stdout.lines().count();

    kubectl.ok(&["create", "namespace", "shop"]);
    kubectl.ok(&["create", "deployment", "web", "--image=none", "--replicas=5"]);
    wait("5 pods", || pods() == 5);
    for position in 0..3 {
        cluster.kill(position);
        let name = format!("map-{position}");
        // An in-flight request may report failure even though it was applied.
        wait("a write without one member", || {
            let made = kubectl.run(&["create", "configmap", &name, "--from-literal=a=b"]);
            made.code == 0 || made.stderr.contains("already exists")
        });
        cluster.spawn(position);
        cluster.wait_ready(position, START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }
    // The controllers see this change through watches that have failed over between members.
    wait("scaled", || kubectl.run(&["scale", "deployment", "web", "--replicas=2"]).code == 0);
    wait("2 pods", || pods() == 2);
    let maps = kubectl.ok(&["get", "configmaps", "--output=name"]);
    (0..3).for_each(|at| assert!(maps.contains(&format!("configmap/map-{at}\n")), "{maps}"));

    kubectl.ok(&["delete", "namespace", "shop", "--timeout=90s"]);
    let etcdctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    let etcdctl = etcdctl.env("ETCDCTL_CACERT", &authority.path("ca.pem"));
    let etcdctl = etcdctl.env("ETCDCTL_CERT", &authority.path("client.pem"));
    let etcdctl = etcdctl.env("ETCDCTL_KEY", &authority.path("client.key"));
    let keys = etcdctl.ok(&["get", "/registry/", "--prefix", "--keys-only"]);
    assert!(keys.contains("/registry/namespaces/default\n"), "{keys}");
    assert!(!keys.contains("/shop/") && !keys.contains("/shop\n"), "{keys}");
}
