//! Tests the web console in headless Chromium, served both by a member and by `etcdctl console`.
//!
//! The browser flows are the scripts in `tests/scenarios/console`. `QUOIN_SCREENSHOTS=DIR` keeps
//! their screenshots.

mod changes;
mod director;
mod identities;
mod outages;

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{PutRequest, StatusRequest};
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::server::{Launch, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{install, load, programs, rpc};

const ENABLED: (&str, &str) = ("enable-console", "true");
const WRITABLE: (&str, &str) = ("console-writable", "true");
/// A longer election timeout, because a starting browser saturates all cores and could otherwise
/// trigger an election.
const PATIENT: (&str, &str) = ("election-timeout", "2000");
const CHEAP_PASSWORDS: (&str, &str) = ("bcrypt-cost", "4");
const RANGE: [&str; 2] = ["-d", r#"{"key":"YQ=="}"#];

/// Returns the command that runs a flow on the console at `link`.
fn flow(script: &str, link: &str, gateway: &str) -> Command {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/console");
    let mut node = Command::new("node");
    node.arg(scripts.join(script)).env("NODE_PATH", install::npm("console", &scripts));
    node.env("LINK", link).env("GATEWAY", gateway);
    node
}

/// Returns the command that runs a flow on the first member's own console.
fn member_flow(script: &str, cluster: &Cluster) -> Command {
    let url = &cluster.endpoints()[0];
    flow(script, &format!("{url}/console/"), url)
}

/// Returns the command for a flow that kills the second and the third member.
fn outage_flow(script: &str, cluster: &mut Cluster, link: &str) -> Command {
    let pids = [1, 2].map(|position| cluster.server(position).pid().as_raw_nonzero().to_string());
    let mut node = flow(script, link, &cluster.endpoints()[0]);
    node.env("PIDS", pids.join(","));
    node
}

fn screenshot_dir(cluster: &Cluster) -> OsString {
    std::env::var_os("QUOIN_SCREENSHOTS").unwrap_or(cluster.dir().into())
}

#[track_caller]
fn pass(flow: &mut Command) {
    assert!(flow.status().expect("Node is installed").success(), "{flow:?}");
}

/// A running `etcdctl console`.
struct Tool {
    link: String,
    _process: Server,
}

impl Tool {
    fn start(dir: &Path, flags: &[&str]) -> Self {
        Self::spawn(&Self::launch(dir, flags))
    }

    fn launch(dir: &Path, flags: &[&str]) -> Launch {
        Launch::new(&programs::subject_etcdctl(), dir, "console").args(&["console"]).args(flags)
    }

    fn spawn(launch: &Launch) -> Self {
        let mut process = Server::spawn(launch);
        process.expect_log("#secret=");
        let link = process.log_text().lines().last().expect("the link").to_owned();
        Self { link, _process: process }
    }

    fn origin_and_secret(&self) -> (&str, &str) {
        self.link.split_once("/console/#secret=").expect("a link with a secret")
    }

    /// Sends a request with the console secret and asserts on the response.
    #[track_caller]
    fn check(&self, path: &str, args: &[&str], status: u16, text: &str) {
        let (origin, secret) = self.origin_and_secret();
        let header = format!("x-console-secret: {secret}");
        check(&format!("{origin}{path}"), &[&["-H", &header], args].concat(), status, text);
    }
}

/// Fetches `url` with curl, and asserts that the response has `status` and contains `text`.
#[track_caller]
fn check(url: &str, args: &[&str], status: u16, text: &str) {
    let mut curl = Command::new("curl");
    let output = curl.args(["-si", "--noproxy", "*", url]).args(args).output().expect("curl");
    let response = String::from_utf8_lossy(&output.stdout);
    let is_expected = response.starts_with(&format!("HTTP/1.1 {status}"));
    assert!(is_expected && response.contains(text), "{url} {args:?}: {response}");
}

/// A single member that serves clients over TLS.
struct SecureMember {
    url: String,
    authority: CertificateAuthority,
    _server: Server,
    dir: TempDir,
}

impl SecureMember {
    fn start(label: &str, flags: &[&str]) -> Self {
        let dir = TempDir::new(label);
        let authority = CertificateAuthority::new(&dir.join("ca"));
        authority.sign("server", "IP:127.0.0.1");
        let mut member = Member::single_member(dir.path(), "m1");
        member.secure_clients(&authority, "server");
        let launch = member.launch_by_flags(&programs::subject_etcd(), dir.path());
        let server = launch.args(flags).start();
        Self { url: member.client_url, authority, _server: server, dir }
    }

    fn pass_writing_flow(&self, link: &str) {
        let trusted = self.authority.path("ca.pem");
        pass(flow("write.js", link, &self.url).env("NODE_EXTRA_CA_CERTS", trusted));
    }
}

fn enable_auth(etcdctl: &Etcdctl) {
    etcdctl.ok(&["put", "a", "value"]);
    etcdctl.enable_auth("pw");
}

#[test]
fn console_is_disabled_by_default() {
    let etcd = programs::subject_etcd();
    let off = Cluster::start(&etcd, 1, "console-off");
    check(&format!("{}/console/", off.endpoints()[0]), &[], 404, "");

    let on = Cluster::start_with(&etcd, 1, "console-on", &[ENABLED]);
    let url = format!("{}/console", on.endpoints()[0]);
    check(&url, &[], 307, "console/");
    check(&format!("{url}/"), &[], 200, "default-src 'none'");
    check(&format!("{url}/"), &["-X", "PUT"], 405, "GET, HEAD");
    check(&format!("{url}/missing.js"), &[], 404, "");

    for flags in [&["--console-writable"][..], &["--enable-console", "--enable-grpc-gateway=0"]] {
        let refusal = Server::start(&Launch::new(&etcd, off.dir(), "refused").args(flags));
        let refusal = refusal.expect_err("the flags contradict each other");
        assert!(refusal.contains(&format!("{} requires", flags[0])), "{refusal}");
    }
}

#[test]
fn member_console_shows_the_cluster() {
    let settings = [ENABLED, PATIENT];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 3, "console", &settings);
    let link = format!("{}/console", cluster.endpoints()[0]);
    let screenshots = screenshot_dir(&cluster);
    pass(outage_flow("read.js", &mut cluster, &link).env("SCREENSHOTS", screenshots));
}

#[test]
fn clients_are_found_from_keys_and_leases() {
    let etcd = programs::subject_etcd();
    let cluster = Cluster::start_with(&etcd, 3, "console-clients", &[ENABLED, PATIENT]);
    pass(&mut member_flow("clients.js", &cluster));
}

#[test]
fn keys_are_browsed_and_edited() {
    let settings = [ENABLED, WRITABLE, ("enable-v2", "true")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "console-keys", &settings);
    let url = &cluster.endpoints()[0];
    let mut keys = flow("keys.js", &format!("{url}/console/"), url);
    pass(keys.env("SCREENSHOTS", screenshot_dir(&cluster)));

    let tool = Tool::start(cluster.dir(), &["--endpoints", url]);
    tool.check("/v2/keys/?recursive=true", &[], 200, "/old/a b?");
    tool.check("/v2/keys/missing", &[], 404, "Key not found");
    tool.check("/v2/members", &[], 404, "Not Found");
    tool.check("/metrics/recent", &[], 200, "now_unix_ms");
    tool.check("/console/validate?format=yaml", &["-d", "a: b: c"], 400, "line 1");
}

#[test]
fn operators_edit_access_and_sign_in_without_a_quorum() {
    let settings = [ENABLED, WRITABLE, PATIENT, CHEAP_PASSWORDS];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 3, "console-admin", &settings);
    let [url, dead] = [0, 1].map(|position| cluster.endpoints().remove(position));
    pass(&mut outage_flow("admin.js", &mut cluster, &format!("{url}/console/")));

    // The first endpoint is down, so the page must move on to the second.
    let contexts = cluster.dir().join("contexts.yaml");
    let context = format!("contexts:\n  prod:\n    endpoints: [\"{dead}\", \"{url}\"]\n");
    std::fs::write(&contexts, context).unwrap();
    let launch = Tool::launch(cluster.dir(), &["--context=prod", "--user=root:secret"]);
    let tool = Tool::spawn(&launch.env("ETCDCTL_CONTEXT_FILE", contexts.to_str().unwrap()));
    pass(flow("outage.js", &tool.link, &url).env("SCREENSHOTS", screenshot_dir(&cluster)));
    let range = r#"{"key":"L2FwcC9jb2xvcg==","serializable":true}"#;
    tool.check("/v3/kv/range", &["-H", "x-console-endpoint: 1", "-d", range], 200, "Ymx1ZQ==");
}

#[test]
fn etcdctl_console_shows_an_upstream_cluster() {
    // The flow writes through the JSON gateway, which etcd 3.4 disables when started from a
    // configuration file.
    let settings = [("enable-grpc-gateway", "true"), PATIENT];
    let etcd = programs::reference_etcd();
    let mut cluster = Cluster::start_with(&etcd, 3, "console-etcd", &settings);
    let tool = Tool::start(cluster.dir(), &["--endpoints", &cluster.endpoints().join(",")]);
    pass(&mut outage_flow("read.js", &mut cluster, &tool.link));
    // The flow has left only the first member alive.
    tool.check("/metrics", &["-H", "x-console-endpoint: 0"], 200, "etcd_server_has_leader 0");
    tool.check("/metrics", &["-H", "x-console-endpoint: 1"], 503, "");
    tool.check("/metrics", &["-H", "x-console-endpoint: 3"], 404, "no such endpoint");
}

#[test]
fn users_sign_in_over_tls_and_edit() {
    let member = SecureMember::start("console-users", &["--enable-console", "--console-writable"]);
    member.pass_writing_flow(&format!("{}/console/", member.url));
}

#[test]
fn users_sign_in_and_edit_through_etcdctl_console() {
    let member = SecureMember::start("console-tool-users", &[]);
    let flags = ["--endpoints", &member.url, "--cacert=ca/ca.pem", "--writable"];
    member.pass_writing_flow(&Tool::start(member.dir.path(), &flags).link);
}

#[test]
fn etcdctl_console_uses_credentials_only_for_its_own_reads() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "console-guard");
    let urls = cluster.endpoints();
    let etcdctl = Etcdctl::new(&programs::subject_etcdctl(), &urls);
    enable_auth(&etcdctl);
    let tool = Tool::start(cluster.dir(), &["--endpoints", &urls[0], "--user=root:pw"]);
    let (origin, _) = tool.origin_and_secret();
    assert!(origin.starts_with("http://127.0.0.1:"), "{origin}");
    tool.check("/v3/kv/range", &RANGE, 200, "dmFsdWU=");

    for path in ["/v3/kv/range", "/metrics", "/console/settings", "/console/decode"] {
        for args in [&[][..], &RANGE, &["-H", "x-console-secret: guess"], &["-X", "OPTIONS"]] {
            check(&format!("{origin}{path}"), args, 403, "whole link");
        }
    }
    tool.check("/metrics", &["-H", "Host: rebound.test"], 403, "by IP address");
    tool.check("/metrics", &["-H", "Origin: http://other.test"], 403, "other sites");
    let delete = r#"{"success":[{"request_delete_range":{"key":"YQ=="}}]}"#;
    tool.check("/v3/kv/txn", &["-d", delete], 403, "--writable");
    tool.check("/v3/kv/deleterange", &RANGE, 403, "--writable");
    tool.check("/v3/auth/user/delete", &["-d", r#"{"name":"root"}"#], 403, "--writable");
    for path in ["/v3/kv/put", "/v3/kv/%74xn", "/v3beta/kv/put", "/v3/auth/disable", "/v2/keys/a"] {
        tool.check(path, &RANGE, 403, "does not forward");
    }
    tool.check("/v3/kv/range", &["-d", "{"], 400, "JSON");

    // Setting the password revokes the console's token, so it must log in again. The key is
    // unchanged.
    let passwd = ["--user=root:pw", "user", "passwd", "root", "--interactive=false"];
    assert_eq!(etcdctl.run_with_input(&passwd, "pw\n").code, 0);
    tool.check("/v3/kv/range", &RANGE, 200, "dmFsdWU=");
}

#[test]
fn etcdctl_console_uses_client_certificate_without_gateway() {
    let flags = ["--client-cert-auth", "--trusted-ca-file=ca/ca.pem", "--enable-grpc-gateway=0"];
    let member = SecureMember::start("console-certificate", &flags);
    member.authority.sign("root", "DNS:operator");
    let etcdctl = Etcdctl::new(&programs::subject_etcdctl(), std::slice::from_ref(&member.url))
        .env("ETCDCTL_CACERT", &member.authority.path("ca.pem"))
        .env("ETCDCTL_CERT", &member.authority.path("root.pem"))
        .env("ETCDCTL_KEY", &member.authority.path("root.key"));
    enable_auth(&etcdctl);
    let endpoints = format!("--endpoints={}", member.url);
    let flags = [&endpoints, "--cacert=ca/ca.pem", "--cert=ca/root.pem", "--key=ca/root.key"];
    let tool = Tool::start(member.dir.path(), &flags);
    tool.check("/v3/kv/range", &RANGE, 200, "dmFsdWU=");
    tool.check("/metrics", &[], 200, "etcd_server_has_leader 1");
}

/// Also prints put latencies, alternating between a closed and an open console. Set
/// `CONSOLE_ROUNDS=5` for reliable figures.
#[test]
fn open_console_adds_no_raft_entries() {
    let rounds = std::env::var("CONSOLE_ROUNDS").map_or(1, |it| it.parse().expect("a number"));
    let period = Duration::from_secs(if rounds > 1 { 4 } else { 1 });
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "console-open", &[ENABLED]);
    let (url, runtime) = (&cluster.endpoints()[0], load::runtime());
    let (mut closed, mut open) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        closed.extend(runtime.block_on(put_latencies(url, period)));
        let before = runtime.block_on(entries_other_than_puts(url));
        let mut node = flow("open.js", &format!("{url}/console/"), url);
        let mut browser = node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Node");
        let mut steps = BufReader::new(browser.stdout.take().expect("a pipe")).lines();
        assert_eq!(steps.next().and_then(Result::ok).as_deref(), Some("ok opened"));
        open.extend(runtime.block_on(put_latencies(url, period)));
        // `wait` closes the script's stdin, which makes it exit.
        assert!(browser.wait().expect("the browser was started").success());
        assert_eq!(runtime.block_on(entries_other_than_puts(url)), before);
    }
    for (state, mut times) in [("closed", closed), ("open", open)] {
        times.sort_unstable();
        let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
        println!("console {state}: {} puts, p50 {p50:.2?}, p99 {p99:.2?}", times.len());
    }
}

async fn entries_other_than_puts(url: &str) -> u64 {
    let mut member = rpc::maintenance(rpc::channel(url, START_TIMEOUT));
    let status = member.status(StatusRequest {}).await.expect("a status").into_inner();
    status.raft_applied_index - status.header.expect("a header").revision.unsigned_abs()
}

/// Lets the machine settle for half of `period`, then returns the latencies of sequential puts sent
/// for `period`.
async fn put_latencies(url: &str, period: Duration) -> Vec<Duration> {
    tokio::time::sleep(period / 2).await;
    let mut kv = rpc::kv(rpc::channel(url, START_TIMEOUT));
    let put = PutRequest { key: "key".into(), value: vec![0; 256].into(), ..PutRequest::default() };
    let (end, mut times) = (Instant::now() + period, Vec::new());
    while Instant::now() < end {
        let begun = Instant::now();
        kv.put(put.clone()).await.expect("a put");
        times.push(begun.elapsed());
    }
    times
}
