//! Tests peer TLS, including with etcd members, and probes the peer port with curl and openssl.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use prost::Message as _;
use quoin_api::raftpb::{Message, MessageType};
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcd, reference_etcdctl, subject_etcd};
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);
const HOSTS: &str = "DNS:localhost,IP:127.0.0.1";
const REJECTED: &str = "rejected connection on peer endpoint";

/// Prepares, but does not start, a cluster of `programs` with HTTPS peer URLs.
fn secure_cluster(programs: &[PathBuf], label: &str) -> Cluster {
    let mut cluster = Cluster::prepare_mixed(programs, label);
    for member in &mut cluster.members {
        for url in
            [&mut member.peer_url, &mut member.advertised_peer_url, &mut member.initial_cluster]
        {
            *url = url.replace("http://", "https://");
        }
    }
    cluster
}

fn start(cluster: &mut Cluster) {
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
}

/// Writes through each member, and asserts that every member can read the value.
fn check_writes(cluster: &Cluster) {
    for url in cluster.endpoints() {
        let ctl = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(&url));
        assert_eq!(ctl.ok(&["put", "key", &url]), "OK\n");
        for reader in cluster.endpoints() {
            let reader = Etcdctl::new(&reference_etcdctl(), &[reader]);
            assert_eq!(reader.ok(&["get", "key", "--print-value-only"]), format!("{url}\n"));
        }
    }
}

/// Returns a member's `peer-transport-security` entry for the configuration file.
fn security(authority: &CertificateAuthority, name: &str, more: &str) -> (&'static str, String) {
    let path = |file: &str| authority.path(file);
    let (cert, key, ca) =
        (path(&format!("{name}.pem")), path(&format!("{name}.key")), path("ca.pem"));
    let text = format!(
        "{{cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}, client-cert-auth: true\
         {more}}}"
    );
    ("peer-transport-security", text)
}

#[test]
fn members_connect_over_tls() {
    let programs = [subject_etcd(), subject_etcd(), reference_etcd()];
    let mut cluster = secure_cluster(&programs, "peer-tls");
    let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
    authority.sign("m4", HOSTS);
    for (position, name) in ["m1", "m2", "m3"].into_iter().enumerate() {
        authority.sign(name, HOSTS);
        // The first member uses a separate client certificate for outgoing connections.
        let other = format!(
            ", client-cert-file: {}, client-key-file: {}",
            authority.path("m4.pem"),
            authority.path("m4.key")
        );
        let more = if position == 0 { other.as_str() } else { "" };
        cluster.members[position].settings.push(security(&authority, name, more));
    }
    start(&mut cluster);
    check_writes(&cluster);

    // A certificate from a new CA takes effect on the next connection, once the peers trust that
    // CA.
    let second = CertificateAuthority::new(&cluster.dir().join("second"));
    second.sign("m1", HOSTS);
    let ca = [&authority, &second].map(|it| std::fs::read(it.path("ca.pem")).expect("a file"));
    std::fs::write(authority.path("ca.pem"), ca.concat()).expect("the CA file is writable");
    for file in ["m1.pem", "m1.key"] {
        std::fs::copy(second.path(file), authority.path(file)).expect("the file is copied");
    }
    for ending in ["pem", "key"] {
        let from = second.path(&format!("m1.{ending}"));
        std::fs::copy(from, authority.path(&format!("m4.{ending}"))).expect("the file is copied");
    }
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1, START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    let one_and_two = &cluster.endpoints()[..2];
    for url in one_and_two {
        let ctl = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(url));
        assert_eq!(ctl.ok(&["put", "key", "value"]), "OK\n");
    }
}

#[test]
fn auto_tls_generates_peer_certificates() {
    let programs = [subject_etcd(), reference_etcd(), subject_etcd()];
    let mut cluster = secure_cluster(&programs, "peer-auto");
    for member in &mut cluster.members {
        member.settings.push(("peer-transport-security", "{auto-tls: true}".to_owned()));
    }
    start(&mut cluster);
    check_writes(&cluster);
    let made = cluster.members[0].data_dir.join("fixtures/peer/cert.pem");
    assert!(made.is_file());
}

/// All certificates are trusted and valid for their source address, but the third member's client
/// certificate does not cover the host of its peer URL.
#[test]
fn verify_sender_rejects_a_stream_with_a_mismatched_certificate() {
    let mut cluster = secure_cluster(&[(); 3].map(|()| subject_etcd()), "peer-sender");
    let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
    authority.sign("member", HOSTS);
    authority.sign("other", "IP:127.0.0.1");
    let (cert, key) = (authority.path("other.pem"), authority.path("other.key"));
    let other = format!(", client-cert-file: {cert}, client-key-file: {key}");
    for (member, more) in cluster.members.iter_mut().zip(["", "", &other]) {
        for url in [&mut member.advertised_peer_url, &mut member.initial_cluster] {
            *url = url.replace("127.0.0.1", "localhost");
        }
        member.settings.push(security(&authority, "member", more));
        member.settings.push(("peer-verify-sender", "true".to_owned()));
    }
    (0..3).for_each(|position| cluster.spawn(position));
    for position in 0..2 {
        cluster.wait_ready(position, START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
        let refused = cluster.server(position).wait_log("not valid for its peer URLs", PATIENCE);
        refused.unwrap_or_else(|error| panic!("{error}"));
    }
    let log = cluster.server(0).log_text();
    let lines = log.lines().filter(|line| line.contains("not valid for its peer URLs"));
    let mut senders: Vec<&str> = lines.filter_map(|it| it.split("peer-id-from").nth(1)).collect();
    senders.dedup();
    assert_eq!(senders.len(), 1, "only the third member is rejected");
}

/// curl posts on behalf of a learner at 127.0.0.2 that never starts, so no stream is involved.
#[test]
fn verify_sender_rejects_posts_with_a_mismatched_certificate() {
    let mut fixture = Fixture::new("peer-posts");
    fixture.authority.sign("learner", "IP:127.0.0.1,IP:127.0.0.2");
    fixture.authority.sign("other", "IP:127.0.0.1");
    let mut server = fixture.set("peer-verify-sender", "true").start();
    let ctl = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(&fixture.member.client_url));
    let urls = "--peer-urls=https://127.0.0.2:1";
    let added = ctl.ok(&["member", "add", "m2", "--learner", urls, "--write-out=json"]);
    server.wait_log("added remote peer", PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    let added: serde_json::Value = serde_json::from_str(&added).expect("JSON");
    let [cluster_id, to, from] = ["/header/cluster_id", "/header/member_id", "/member/ID"]
        .map(|field| added.pointer(field).and_then(|id| id.as_u64()).expect("an ID"));
    // The URL in `X-PeerURLs` must not override the member's configured URL.
    let headers = format!(
        "X-Etcd-Cluster-ID: {cluster_id:x}\nX-Server-From: {from:x}\nX-Server-Version: 3.7.0\n\
         X-PeerURLs: https://127.0.0.1:1\n"
    );
    let file = |name: &str, content: &[u8]| {
        std::fs::write(fixture.dir.join(name), content).expect("the directory is writable");
        format!("@{}", fixture.dir.join(name).display())
    };
    let headers = file("headers", headers.as_bytes());
    let post = |client: &str, target: &str, body: &[u8]| {
        fixture.status(
            Some(client),
            target,
            &["-H", &headers, "--data-binary", &file("body", body)],
        )
    };
    let encoded = |kind: MessageType| {
        Message { r#type: kind.into(), to, from, term: 1, ..Message::default() }.encode_to_vec()
    };

    let message = encoded(MessageType::MsgHeartbeatResp);
    assert_eq!(post("other", "/raft", &message), "401");
    assert_eq!(post("learner", "/raft", &message), "204");

    let message = encoded(MessageType::MsgSnap);
    let snapshot = [&(message.len() as u64).to_be_bytes(), &message[..]].concat();
    assert_eq!(post("other", "/raft/snapshot", &snapshot), "401");
    // The learner's snapshot passes the check, and fails only because it is empty.
    assert_eq!(post("learner", "/raft/snapshot", &snapshot), "500");
    let failed = server.wait_log("failed to save incoming database snapshot", PATIENCE);
    failed.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(server.log_text().matches("receiving database snapshot").count(), 1);
}

/// A single member with peer TLS, and the CA that signs certificates for its peer port's clients.
struct Fixture {
    authority: CertificateAuthority,
    member: Member,
    dir: TempDir,
}

impl Fixture {
    fn new(label: &str) -> Self {
        let dir = TempDir::new(label);
        let authority = CertificateAuthority::new(&dir.join("ca"));
        authority.sign("server", HOSTS);
        let mut member = Member::single_member(dir.path(), "m1");
        let url = format!("https://127.0.0.1:{}", free_port());
        member.initial_cluster = format!("m1={url}");
        (member.peer_url, member.advertised_peer_url) = (url.clone(), url);
        let mut fixture = Self { authority, member, dir };
        fixture.set("peer-cert-file", "server.pem").set("peer-key-file", "server.key");
        fixture.set("peer-trusted-ca-file", "ca.pem").set("peer-client-cert-auth", "true");
        fixture
    }

    /// Adds a setting. A value that names a certificate, key or CRL file is resolved in the CA's
    /// directory.
    fn set(&mut self, setting: &'static str, value: &str) -> &mut Self {
        let is_file = [".pem", ".key", ".der"].iter().any(|ending| value.ends_with(ending));
        let value = if is_file { self.authority.path(value) } else { value.to_owned() };
        self.member.settings.push((setting, value));
        self
    }

    fn start(&self) -> Server {
        let launch = self.member.launch_by_flags(&subject_etcd(), self.dir.path());
        Server::start(&launch).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns true if a client with the named certificate, or without one, gets a response.
    fn gets_response(&self, client: Option<&str>, options: &[&str]) -> bool {
        let status = self.status(client, "/members", options);
        assert!(status == "200" || status == "000", "{status}");
        status == "200"
    }

    /// Sends a request with curl, and returns the HTTP status, or `000` if there is no response.
    fn status(&self, client: Option<&str>, target: &str, options: &[&str]) -> String {
        let path = |file: &str| self.authority.path(file);
        let mut command = Command::new("curl");
        command.args(["-s", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}"]);
        command.args(["--cacert", &path("ca.pem")]).args(options);
        if let Some(client) = client {
            let (cert, key) = (path(&format!("{client}.pem")), path(&format!("{client}.key")));
            command.args(["--cert", &cert, "--key", &key]);
        }
        let output = command.arg(format!("{}{target}", self.member.peer_url)).output();
        String::from_utf8_lossy(&output.expect("curl is installed").stdout).into_owned()
    }
}

/// Returns the last log line that rejects a connection for `reason`. Waits for it, because the
/// client may see the rejection before it is logged.
#[track_caller]
fn rejection(server: &mut Server, reason: &str) -> String {
    server.wait_log(reason, PATIENCE).unwrap_or_else(|error| panic!("{reason}: {error}"));
    let log = server.log_text();
    let line = log.lines().rfind(|line| line.contains(reason)).expect("the line was just found");
    assert!(line.contains(REJECTED), "{line}");
    line.to_owned()
}

#[test]
fn peers_without_a_valid_certificate_are_rejected() {
    let mut fixture = Fixture::new("peer-clients");
    fixture.set("peer-crl-file", "crl.der");
    for client in ["good", "revoked"] {
        fixture.authority.sign(client, HOSTS);
    }
    fixture.authority.sign_expired("expired", HOSTS);
    fixture.authority.revoke("revoked");
    let foreign = CertificateAuthority::new(&fixture.dir.join("foreign"));
    foreign.sign("good", HOSTS);
    for ending in ["pem", "key"] {
        let from = foreign.path(&format!("good.{ending}"));
        std::fs::copy(from, fixture.authority.path(&format!("foreign.{ending}"))).expect("files");
    }
    let mut server = fixture.start();
    assert!(fixture.gets_response(Some("good"), &[]));
    for (client, reason) in [
        (None, "tls: client didn't provide a certificate"),
        (Some("foreign"), "x509: certificate signed by unknown authority"),
        (Some("expired"), "x509: certificate has expired or is not yet valid"),
        (Some("revoked"), "transport: certificate serial "),
    ] {
        assert!(!fixture.gets_response(client, &[]), "{client:?}");
        rejection(&mut server, reason);
    }
    server.terminate(PATIENCE).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn only_peers_with_an_allowed_name_can_connect() {
    for (setting, value) in
        [("peer-cert-allowed-cn", "good,server"), ("peer-cert-allowed-hostname", "good.test")]
    {
        let mut fixture = Fixture::new("peer-names");
        fixture.authority.sign("good", &format!("DNS:good.test,{HOSTS}"));
        fixture.authority.sign("bad", &format!("DNS:bad.test,{HOSTS}"));
        fixture.set(setting, value);
        let mut server = fixture.start();
        assert!(fixture.gets_response(Some("good"), &[]), "{setting}");
        assert!(!fixture.gets_response(Some("bad"), &[]), "{setting}");
        rejection(&mut server, "client certificate authentication failed");
    }
}

#[test]
fn peer_address_must_match_its_certificate() {
    let mut fixture = Fixture::new("peer-address");
    fixture.authority.sign("elsewhere", "IP:127.0.0.2");
    fixture.authority.sign("named", "DNS:localhost");
    fixture.authority.sign("unknown", "DNS:*.invalid");
    let from_there = ["--interface", "127.0.0.2"];
    let mut server = fixture.start();
    assert!(!fixture.gets_response(Some("elsewhere"), &[]));
    let reason = "x509: certificate is valid for 127.0.0.2, not 127.0.0.1";
    let line = rejection(&mut server, reason);
    assert!(line.contains(r#""ip-addresses":["127.0.0.2"]"#), "{line}");
    assert!(fixture.gets_response(Some("elsewhere"), &from_there));
    assert!(fixture.gets_response(Some("named"), &[]));
    assert!(!fixture.gets_response(Some("unknown"), &[]));
    rejection(&mut server, "does not match any of DNSNames");
    server.kill();

    fixture.set("peer-skip-client-san-verification", "true");
    let _server = fixture.start();
    assert!(fixture.gets_response(Some("elsewhere"), &[]));
}
