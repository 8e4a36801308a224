//! Runs unmodified third-party etcd client libraries, each from a script in its own language. The
//! scripts cover keys, transactions, watches, leases, locks, elections, users and TLS, as far as
//! the library supports them.
//!
//! Each script runs first against upstream etcd, to validate the script, and then against the
//! server under test. Its arguments are the TLS port, the plaintext port and the path of the CA
//! certificate.

mod contenders;

use std::path::{Path, PathBuf};
use std::process::Command;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::{from_conda_forge, from_pypi, go_program, npm, once, online, succeed};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcd, reference_etcdctl, subject_etcd};
use quoin_tests::temp_dir::TempDir;

/// Timeout of one script, in seconds.
const SECONDS_MAX: &str = "120";

/// The command that runs a script.
struct Script {
    program: PathBuf,
    /// Arguments that precede the ports and the CA path.
    args: Vec<String>,
    env: Option<(&'static str, String)>,
}

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Runs a script against both servers. Its last output line must be `NAME: all done`.
fn check(name: &str, script: &Script) {
    for program in [reference_etcd(), subject_etcd()] {
        let dir = TempDir::new("clients");
        let authority = CertificateAuthority::new(&dir.join("ca"));
        authority.sign("server", "DNS:localhost,IP:127.0.0.1");
        let mut member = Member::single_member(dir.path(), "m1");
        let (tls_port, port) = (free_port(), free_port());
        let plain = format!("http://127.0.0.1:{port}");
        member.client_url = format!("https://127.0.0.1:{tls_port},{plain}");
        member.settings.push(("cert-file", authority.path("server.pem")));
        member.settings.push(("key-file", authority.path("server.key")));
        // Keep logins fast: each one computes a bcrypt hash.
        member.set("bcrypt-cost", "4");
        let _server = member.launch_by_flags(&program, dir.path()).start();
        // tooz does not support authentication, and the Rust script creates its own users.
        if !matches!(name, "tooz" | "etcd-client") {
            add_users(&plain);
        }

        let mut command = Command::new("timeout");
        // Clear the environment, so that this machine's settings, such as CA bundles, do not apply.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(script.env.clone()).arg(SECONDS_MAX).arg(&script.program);
        command.args(&script.args).args([tls_port.to_string(), port.to_string()]);
        let output = command.arg(authority.path("ca.pem")).current_dir(dir.path()).output();
        let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_done = stdout.lines().last() == Some(&format!("{name}: all done"));
        assert!(output.status.success() && is_done, "{program:?}: {command:?}\n{stdout}{stderr}");
    }
}

/// Creates `root` and an `app` user for libraries that cannot create users, and enables
/// authentication.
fn add_users(url: &str) {
    let etcdctl = Etcdctl::new(&reference_etcdctl(), &[url.to_owned()]);
    etcdctl.ok_lines(&[
        "user add root:secret",
        "user grant-role root root",
        "role add app",
        "role grant-permission app --prefix readwrite app/",
        "role grant-permission app --prefix readwrite /locks/",
        "role grant-permission app --prefix readwrite /skydns/",
        "user add app:secret",
        "user grant-role app app",
        "auth enable",
    ]);
}

fn python_script(name: &str) -> Script {
    // etcd3's generated code is too old for protobuf's C implementation.
    let protobuf = match name {
        "etcd3_client" | "runaway" => "python",
        _ => "upb",
    };
    Script {
        program: from_pypi("clients/python").join("python3"),
        args: vec![text(&file(&format!("python/{name}.py")))],
        env: Some(("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", protobuf.to_owned())),
    }
}

#[test]
fn python_etcd3() {
    check("etcd3", &python_script("etcd3_client"));
}

#[test]
fn python_etcd3gw() {
    check("etcd3gw", &python_script("etcd3gw_client"));
}

#[test]
fn python_aetcd() {
    check("aetcd", &python_script("aetcd_client"));
}

#[test]
fn python_tooz() {
    check("tooz", &python_script("tooz_coordinator"));
}

#[test]
fn coredns() {
    let mut script = python_script("coredns_records");
    script
        .args
        .extend([text(&from_conda_forge("coredns").join("coredns")), free_port().to_string()]);
    check("CoreDNS", &script);
}

fn node_script(name: &str) -> Script {
    let env = Some(("NODE_PATH", text(&npm("clients/node", &file("node")))));
    Script { program: "node".into(), args: vec![text(&file(name))], env }
}

#[test]
fn node_etcd3() {
    check("etcd3 for Node", &node_script("node/client.js"));
}

fn java_script(name: &str) -> Script {
    let versions = file("java/pom.xml");
    let root = once("clients/java", &[&versions], |root| {
        let mut maven = online("mvn");
        maven.args(["--quiet", "--batch-mode", "--file"]).arg(&versions);
        maven.arg("org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies");
        succeed(maven.arg(format!("-DoutputDirectory={}", text(&root.join("lib")))));
    });
    let args = ["-cp".to_owned(), text(&root.join("lib/*")), text(&file(name))];
    Script { program: "java".into(), args: args.into(), env: None }
}

#[test]
fn java_jetcd() {
    check("jetcd", &java_script("java/JetcdClient.java"));
}

#[test]
fn go_clientv3() {
    let program = go_program("clients/go", ".");
    check("clientv3", &Script { program, args: Vec::new(), env: None });
}

#[test]
fn rust_etcd_client() {
    let files = ["rust/src/main.rs", "rust/Cargo.toml", "rust/Cargo.lock"].map(file);
    let root = once("clients/rust", &files.each_ref().map(PathBuf::as_path), |root| {
        let mut cargo = online("cargo");
        cargo.args(["build", "--quiet", "--locked", "--manifest-path"]).arg(&files[1]);
        succeed(cargo.arg("--target-dir").arg(root));
    });
    let program = root.join("debug/quoin-tests-etcd-client");
    check("etcd-client", &Script { program, args: Vec::new(), env: None });
}
