//! Tests TLS on the client port with `etcdctl`, curl and openssl.

use std::net::TcpStream;
use std::process::Command;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcdctl, subject_etcd};
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

const HOSTS: &str = "DNS:localhost,IP:127.0.0.1";
const REJECTED: &str = "rejected connection on client endpoint";

/// An unstarted member, and the CA that signs its certificates and those of its clients.
pub(crate) struct Fixture {
    pub(crate) authority: CertificateAuthority,
    pub(crate) member: Member,
    pub(crate) dir: TempDir,
}

impl Fixture {
    /// Creates a member with plain URLs, and a CA that has issued the certificate `server`.
    pub(crate) fn plain(label: &str) -> Self {
        let dir = TempDir::new(label);
        let authority = CertificateAuthority::new(&dir.join("ca"));
        authority.sign("server", HOSTS);
        Self { authority, member: Member::single_member(dir.path(), "m1"), dir }
    }

    fn new(label: &str) -> Self {
        let mut fixture = Self::plain(label);
        fixture.member.client_url = format!("https://127.0.0.1:{}", free_port());
        fixture
    }

    /// Sets a flag. A value that names a certificate, key or CRL file is resolved in the CA's
    /// directory.
    pub(crate) fn set(&mut self, flag: &'static str, value: &str) -> &mut Self {
        let is_file = [".pem", ".key", ".der"].iter().any(|ending| value.ends_with(ending));
        let value = if is_file { self.authority.path(value) } else { value.to_owned() };
        self.member.set(flag, &value);
        self
    }

    fn launch(&self) -> Launch {
        self.member.launch_by_flags(&subject_etcd(), self.dir.path())
    }

    pub(crate) fn start(&self) -> Server {
        self.launch().start()
    }

    pub(crate) fn with_certificate(label: &str) -> Self {
        let mut fixture = Self::new(label);
        fixture.set("cert-file", "server.pem").set("key-file", "server.key");
        fixture
    }

    /// Runs the official `etcdctl`, with the named client certificate if there is one.
    fn ctl(&self, client: Option<&str>, args: &[&str]) -> Outcome {
        let ctl = self.member.reference_ctl();
        match client {
            Some(name) => ctl.presenting(&self.authority, name).run(args),
            None => ctl.trusting(&self.authority).run(args),
        }
    }

    /// Fetches `url` with curl. Returns the body, followed by the status and the HTTP version. The
    /// status is `000` if the connection fails.
    pub(crate) fn curl(&self, url: &str, client: Option<&str>, options: &[&str]) -> String {
        let mut command = Command::new("curl");
        command.args(["-s", "-m", "20", "-w", " %{http_code} %{http_version}"]);
        command.args(["--cacert", &self.authority.path("ca.pem")]);
        if let Some([certificate, key]) = client.map(|name| self.authority.files(name)) {
            command.args(["--cert", &certificate, "--key", &key]);
        }
        let output = command.args(options).arg(url).output().expect("curl is installed");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns true if a client with the named certificate, or without one, is served.
    fn is_served(&self, client: Option<&str>) -> bool {
        let answer = self.curl(&format!("{}/health", self.member.client_url), client, &[]);
        assert!(answer.ends_with("200 2") || answer.ends_with("000 0"), "{answer}");
        answer.ends_with("200 2")
    }
}

#[test]
fn grpc_http1_and_http2_clients_are_served() {
    let mut fixture = Fixture::with_certificate("tls");
    let plain = format!("http://127.0.0.1:{}", free_port());
    let metrics = format!("https://127.0.0.1:{}", free_port());
    fixture.set("listen-metrics-urls", &metrics).set("host-whitelist", "named.test");
    let secure = fixture.member.client_url.clone();
    fixture.member.settings.push(("listen-client-urls", format!("{secure},{plain}")));
    let server = fixture.start();

    let ok = |args: &[&str]| fixture.ctl(None, args).success().stdout.clone();
    // Use a value that does not fit in a single socket write.
    let value = "v".repeat(1 << 20);
    assert_eq!(fixture.ctl(None, &["put", "large", &value[..100_000]]).code, 0);
    assert_eq!(ok(&["get", "large", "--print-value-only"]), value[..100_000].to_owned() + "\n");
    assert_eq!(ok(&["put", "key", "value"]), "OK\n");
    // The command that `watch` runs for the event kills `etcdctl`.
    let watch = ["watch", "--rev=1", "key", "--", "sh", "-c", "kill $PPID"];
    assert!(fixture.ctl(None, &watch).stdout.starts_with("PUT\nkey\nvalue\n"));
    let reader = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(&plain));
    assert_eq!(reader.ok(&["get", "key", "--print-value-only"]), "value\n");

    // The protocol is the one negotiated with ALPN, or HTTP/1.1 without ALPN.
    for path in ["/health", "/version", "/metrics"] {
        let url = format!("{secure}{path}");
        assert!(fixture.curl(&url, None, &[]).ends_with(" 200 2"), "{path}");
        assert!(fixture.curl(&url, None, &["--http1.1"]).ends_with(" 200 1.1"), "{path}");
        assert!(fixture.curl(&url, None, &["--no-alpn"]).ends_with(" 200 1.1"), "{path}");
    }
    // The host whitelist applies only to plaintext listeners, where no certificate proves the host.
    assert!(fixture.curl(&format!("{plain}/health"), None, &[]).ends_with(" 421 1.1"));
    assert!(fixture.curl(&format!("{metrics}/metrics"), None, &[]).ends_with(" 200 1.1"));
    let log = server.log_text();
    for line in ["serving client traffic securely", "serving client traffic insecurely"] {
        assert!(log.contains(line), "{line}");
    }

    // A client that does not trust the certificate, or expects another host, fails the handshake.
    let foreign = CertificateAuthority::new(&fixture.dir.join("foreign"));
    let health = format!("{secure}/health");
    let distrusts = fixture.curl(&health, None, &["--cacert", &foreign.path("ca.pem")]);
    assert!(distrusts.ends_with(" 000 0"), "{distrusts}");
    let address = secure.trim_start_matches("https://");
    let port = address.rsplit(':').next().expect("a port");
    let (other, to) = (format!("https://other.test:{port}/health"), format!("::{address}"));
    assert!(fixture.curl(&other, None, &["--connect-to", &to]).ends_with(" 000 0"));
}

#[test]
fn every_revocation_list_of_a_file_applies_to_open_connections() {
    let mut fixture = Fixture::with_certificate("open-revoked");
    fixture.set("client-cert-auth", "true").set("trusted-ca-file", "ca.pem");
    fixture.set("client-crl-file", "lists.pem");
    let authority = &fixture.authority;
    for client in ["alice", "bob", "other"] {
        authority.sign(client, "DNS:client.test");
    }
    let list = || std::fs::read_to_string(authority.path("crl.pem")).unwrap();
    let replace_lists = |text: &str| {
        std::fs::write(authority.path("draft.pem"), text).unwrap();
        std::fs::rename(authority.path("draft.pem"), authority.path("lists.pem")).unwrap();
    };
    authority.revoke("other");
    let first = list();
    replace_lists(&first);

    let mut server = fixture.start();
    let ctl = fixture.member.reference_ctl().presenting(authority, "bob");
    fixture.ctl(Some("alice"), &["put", "key", "first"]).success();
    let mut watch =
        Server::spawn(&ctl.launch(fixture.dir.path(), "watch").args(&["key", "--rev=1"]));
    watch.expect_log("first");

    authority.revoke("bob");
    replace_lists(&(first + &list()));
    assert!(!fixture.is_served(Some("bob")));
    // The open connection is checked while it is in use, and its client then dials again.
    wait::until("the watch loses its connection", || {
        fixture.ctl(Some("alice"), &["put", "key", "next"]).success();
        server.log_text().matches(REJECTED).count() > 1
    });
    fixture.ctl(Some("alice"), &["put", "key", "rotated"]).success();
    server.stop();
    assert!(!watch.log_text().contains("rotated"));
}

#[test]
fn clients_without_a_valid_certificate_are_rejected() {
    let mut fixture = Fixture::with_certificate("clients");
    fixture.set("client-cert-auth", "true").set("trusted-ca-file", "ca.pem");
    fixture.set("client-crl-file", "crl.der");
    let authority = &fixture.authority;
    for client in ["alice", "revoked"] {
        authority.sign(client, "DNS:client.test");
    }
    authority.sign_expired("expired", "DNS:client.test");
    authority.revoke("revoked");
    // A certificate with the same name, signed by another CA.
    let foreign = CertificateAuthority::new(&fixture.dir.join("foreign"));
    foreign.sign("alice", "DNS:client.test");
    authority.import(&foreign, "alice", "foreign");
    let mut server = fixture.start();
    assert!(fixture.is_served(Some("alice")));
    assert_eq!(fixture.ctl(Some("alice"), &["put", "key", "value"]).stdout, "OK\n");
    for (client, reason) in [
        (None, "tls: client didn't provide a certificate"),
        (Some("foreign"), "x509: certificate signed by unknown authority"),
        (Some("expired"), "x509: certificate has expired or is not yet valid"),
        (Some("revoked"), "transport: certificate serial "),
    ] {
        assert!(!fixture.is_served(client), "{client:?}");
        // The client may see the rejection before it is logged.
        server.expect_log(reason);
        let log = server.log_text();
        let line =
            log.lines().rfind(|line| line.contains(reason)).expect("the line was just found");
        assert!(line.contains(REJECTED), "{client:?}: {line}");
        let put = ["--dial-timeout=1s", "--command-timeout=1s", "put", "key", "other"];
        assert_ne!(fixture.ctl(client, &put).code, 0, "{client:?}");
    }
    // Connections that never start a handshake must not block other clients.
    let address = fixture.member.client_url.trim_start_matches("https://");
    let silent: Vec<_> = (0..100).map(|_| TcpStream::connect(address).expect("a port")).collect();
    assert_eq!(fixture.ctl(Some("alice"), &["get", "key", "--print-value-only"]).stdout, "value\n");
    drop(silent);
    // Revoking a certificate takes effect without a restart.
    fixture.authority.revoke("alice");
    assert!(!fixture.is_served(Some("alice")));
    server.stop();
}

#[test]
fn only_allowed_names_can_connect() {
    for (key, value) in [("allowed-cn", "alice"), ("allowed-hostname", "alice.test")] {
        let mut fixture = Fixture::new("names");
        for client in ["alice", "bob"] {
            fixture.authority.sign(client, &format!("DNS:{client}.test"));
        }
        let path = |file| fixture.authority.path(file);
        let (cert, key_file, ca) = (path("server.pem"), path("server.key"), path("ca.pem"));
        let security = format!(
            "{{cert-file: {cert}, key-file: {key_file}, trusted-ca-file: {ca}, {key}: [{value}]}}"
        );
        fixture.member.settings.push(("client-transport-security", security));
        let launch = fixture.member.launch(&subject_etcd(), fixture.dir.path());
        let _server = launch.start();
        assert!(fixture.is_served(Some("alice")), "{key}");
        assert!(!fixture.is_served(Some("bob")), "{key}");
    }
}

#[test]
fn server_certificate_is_reloaded_without_a_restart() {
    let mut fixture = Fixture::with_certificate("rotate");
    fixture.set("trusted-ca-file", "ca.pem");
    fixture.authority.sign("alice", "DNS:alice.test");
    let _server = fixture.start();
    let is_served_as = |host: &str| {
        let address = fixture.member.client_url.trim_start_matches("https://");
        let port = address.rsplit(':').next().expect("a port");
        let (url, to) = (format!("https://{host}:{port}/health"), format!("::{address}"));
        let answer = fixture.curl(&url, Some("alice"), &["--connect-to", &to]);
        answer.ends_with(" 200 2")
    };
    assert!(is_served_as("localhost") && !is_served_as("moved.test"));
    fixture.authority.sign("server", "DNS:moved.test");
    assert!(!is_served_as("localhost") && is_served_as("moved.test"));
}

#[test]
fn tls_versions_and_cipher_suites_are_enforced() {
    let mut fixture = Fixture::with_certificate("versions");
    let health = format!("{}/health", fixture.member.client_url);
    let is_served = |fixture: &Fixture, options: &[&str]| {
        fixture.curl(&health, None, options).ends_with(" 200 2")
    };
    let (old, new) = (["--tls-max", "1.2"], ["--tlsv1.3", "--tls-max", "1.3"]);
    fixture.set("tls-min-version", "TLS1.3");
    let mut server = fixture.start();
    assert!(!is_served(&fixture, &old) && is_served(&fixture, &new));
    server.kill();

    fixture.member.settings.pop();
    fixture.set("tls-max-version", "TLS1.2");
    fixture.set("cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256");
    let mut server = fixture.start();
    assert!(is_served(&fixture, &old) && !is_served(&fixture, &new));
    let other = ["--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384"];
    assert!(!is_served(&fixture, &other));
    server.kill();

    for (suite, reason) in [
        ("foo", r#"unexpected TLS cipher suite \"foo\""#),
        ("TLS_RSA_WITH_AES_128_GCM_SHA256", "is not supported"),
    ] {
        fixture.set("cipher-suites", suite);
        Server::spawn(&fixture.launch()).expect_failure(&[reason]);
    }
}

#[test]
fn auto_tls_generates_a_certificate_once() {
    let mut fixture = Fixture::new("auto");
    Server::spawn(&fixture.launch())
        .expect_failure(&["TLS key/cert (--cert-file, --key-file) must be provided"]);
    fixture.set("auto-tls", "true").set("self-signed-cert-validity", "3");
    let mut server = fixture.start();
    let made = fixture.member.data_dir.join("fixtures/client/cert.pem");
    let made = made.display().to_string();
    let health = format!("{}/health", fixture.member.client_url);
    assert!(fixture.curl(&health, None, &["--cacert", &made]).ends_with(" 200 2"));
    let ctl = |args: &[&str]| fixture.member.reference_ctl().run(args);
    assert_eq!(ctl(&["--cacert", &made, "put", "key", "value"]).stdout, "OK\n");
    let trusting = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
    assert_eq!(ctl(&[&trusting[..], &["put", "key", "value"]].concat()).stdout, "OK\n");
    // `--self-signed-cert-validity=3` means three years of 365 days.
    let ends_within = |days: u64| {
        let seconds = (days * 24 * 3600).to_string();
        let arguments = ["x509", "-noout", "-in", &made, "-checkend", &seconds];
        let output = Command::new("openssl").args(arguments).output();
        !output.expect("openssl is installed").status.success()
    };
    assert!(!ends_within(3 * 365 - 1) && ends_within(3 * 365 + 1));
    let first = std::fs::read(&made).expect("the certificate");
    server.stop();
    let _server = fixture.start();
    assert_eq!(
        std::fs::read(&made).expect("the certificate"),
        first,
        "the certificate is not regenerated"
    );
}
