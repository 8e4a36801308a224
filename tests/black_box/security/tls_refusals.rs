//! Presents every kind of invalid client certificate to every TLS listener. Each must be rejected,
//! with the reason in the log. Changed certificate, CA and CRL files take effect on the next
//! connection.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::frames::{DATA, Frame, RawConnection};
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::ports::free_port;
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::tunnel::Tunnel;
use quoin_tests::wait;

const PATIENCE: Duration = Duration::from_secs(60);
/// The SANs of a valid client certificate: the allowed hostname and the source address.
const HOSTS: &str = "DNS:good.test,IP:127.0.0.1";

/// Certificates that must be rejected, each with the expected reason in the log.
const REFUSED: [(&str, &str); 9] = [
    ("missing", "tls: client didn't provide a certificate"),
    ("expired", "x509: certificate has expired or is not yet valid: current time"),
    ("early", "x509: certificate has expired or is not yet valid: current time"),
    ("foreign", "x509: certificate signed by unknown authority"),
    ("self-signed", "x509: certificate signed by unknown authority"),
    ("for-servers", "x509: certificate specifies an incompatible key usage"),
    ("for-code", "x509: certificate specifies an incompatible key usage"),
    ("other-name", r#""dns-names":["bad.test"],"error":"client certificate authentication failed"#),
    ("revoked", "transport: certificate serial "),
];

/// A framed gRPC message with no fields.
const EMPTY_MESSAGE: [u8; 5] = [0; 5];
const GRPC_PATH: &str = "/etcdserverpb.Cluster/MemberList";
const JSON_PATH: &str = "/v3/maintenance/status";
const PEER_PATH: &str = "/members";

#[test]
fn tcp_listeners_reject_invalid_certificates() {
    let mut fixture = Fixture::new();
    let addresses = [(); 4].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut server = fixture.start_member("https", addresses);
    fixture.check_refusals(&server, &REFUSED);
    fixture.check_revocation();
    fixture.check_rotation();
    server.stop();
}

#[test]
fn unix_listeners_reject_invalid_certificates() {
    let mut fixture = Fixture::new();
    let sockets = ["grpc", "http", "metrics", "peer"].map(|name| fixture.dir.join(name));
    let server = fixture.start_member("unixs", sockets.map(|path| path.display().to_string()));
    fixture.check_refusals(&server, &REFUSED);
    fixture.check_revocation();
    fixture.check_rotation();
}

#[test]
fn grpc_proxy_rejects_invalid_certificates() {
    let cluster = Cluster::start(&subject_etcd(), 1, "tls-refusals");
    let mut fixture = Fixture::new();
    let proxy = fixture.start_proxy(&cluster);
    // As in etcd, the proxy has no flag for allowed names.
    let refused: Vec<_> = REFUSED.into_iter().filter(|(name, _)| *name != "other-name").collect();
    fixture.check_refusals(&proxy, &refused);
    fixture.check_revocation();
    fixture.check_rotation();
}

struct Fixture {
    authority: CertificateAuthority,
    foreign: CertificateAuthority,
    dir: TempDir,
    requests: Vec<Request>,
}

/// A listener's address and a path to request from it.
#[derive(Debug)]
struct Request {
    /// `host:port`, or the path of a Unix socket.
    address: String,
    path: &'static str,
}

impl Fixture {
    fn new() -> Self {
        let dir = TempDir::new("tls-refusals");
        let (authority, foreign) = (
            CertificateAuthority::new(&dir.join("ca")),
            CertificateAuthority::new(&dir.join("foreign")),
        );
        for name in ["good", "revoked", "revoked-later"] {
            authority.sign(name, HOSTS);
        }
        authority.sign("server", "DNS:localhost,DNS:good.test,IP:127.0.0.1");
        authority.sign("other-name", "DNS:bad.test,IP:127.0.0.1");
        authority.sign_expired("expired", HOSTS);
        authority.sign_early("early", HOSTS);
        authority.sign_for("serverAuth", "for-servers", HOSTS);
        authority.sign_for("codeSigning", "for-code", HOSTS);
        authority.revoke("revoked");
        foreign.sign("good", HOSTS);
        authority.import(&foreign, "good", "foreign");
        authority.import(&foreign, "ca", "self-signed");
        std::fs::write(dir.join("message"), EMPTY_MESSAGE).expect("the directory is writable");
        Self { authority, foreign, dir, requests: Vec::new() }
    }

    fn start_member(&mut self, scheme: &str, addresses: [String; 4]) -> Server {
        let [grpc, http, metrics, peer] = addresses;
        self.add_requests(&grpc, &[GRPC_PATH]);
        self.add_requests(&http, &[JSON_PATH, "/v2/keys", "/health"]);
        self.add_requests(&metrics, &["/metrics"]);
        self.add_requests(&peer, &[PEER_PATH]);
        let url = |address: &str| format!("{scheme}://{address}");
        let mut member = Member::single_member(self.dir.path(), "m1");
        (member.client_url, member.peer_url) = (url(&grpc), url(&peer));
        let path = |file: &str| self.authority.path(file);
        member.settings = vec![
            ("listen-client-http-urls", url(&http)),
            ("listen-metrics-urls", url(&metrics)),
            ("trusted-ca-file", path("ca.pem")),
            ("client-crl-file", path("crl.der")),
            ("client-cert-allowed-hostname", "good.test".to_owned()),
            ("client-cert-auth", "true".to_owned()),
            ("peer-crl-file", path("crl.der")),
            ("peer-cert-allowed-hostname", "good.test".to_owned()),
        ];
        member.secure_clients(&self.authority, "server");
        member.secure_peers(&self.authority, "server");
        let launch = member.launch_by_flags(&subject_etcd(), self.dir.path());
        launch.start()
    }

    fn start_proxy(&mut self, cluster: &Cluster) -> Server {
        let metrics = format!("127.0.0.1:{}", free_port());
        let path = |file: &str| self.authority.path(file);
        let flags: &[&str] = &[
            &format!("--metrics-addr=https://{metrics}"),
            &format!("--cert-file={}", path("server.pem")),
            &format!("--key-file={}", path("server.key")),
            &format!("--trusted-ca-file={}", path("ca.pem")),
            &format!("--client-crl-file={}", path("crl.der")),
        ];
        let proxy = Proxy::of(cluster, flags);
        self.add_requests(&proxy.address, &[GRPC_PATH, "/health"]);
        self.add_requests(&metrics, &["/proxy/metrics"]);
        proxy.server
    }

    fn add_requests(&mut self, address: &str, paths: &[&'static str]) {
        self.requests.extend(paths.iter().map(|path| Request { address: address.into(), path }));
    }

    fn check_refusals(&self, server: &Server, refused: &[(&str, &str)]) {
        self.check_all("good", &[], true);
        for (certificate, reason) in refused {
            for request in &self.requests {
                let seen = server.log_text().len();
                assert!(!self.is_answered(request, certificate, &[]), "{certificate} {request:?}");
                let port = if request.path == PEER_PATH { "peer" } else { "client" };
                let rejected = format!("rejected connection on {port} endpoint");
                let says_why = |line: &str| line.contains(&rejected) && line.contains(reason);
                // The client may see the rejection before it is logged.
                wait::until_value(
                    &format!("the log has {reason:?} for {request:?}"),
                    || server.log_text().split_off(seen),
                    |log| log.lines().any(says_why),
                );
            }
        }
    }

    /// Checks that new connections are rejected as soon as their certificate is revoked, and
    /// that open ones are closed.
    fn check_revocation(&self) {
        let mut open: Vec<Connection> =
            self.requests.iter().map(|request| self.connect(request, "revoked-later")).collect();
        self.authority.revoke("revoked-later");
        self.check_all("revoked-later", &[], false);
        for (connection, request) in open.iter_mut().zip(&self.requests) {
            wait::until(&format!("{request:?} is closed"), || {
                !connection.is_answered(request.path)
            });
        }
        self.check_all("good", &[], true);
    }

    /// Replaces the server's certificate with one from another CA, then replaces its trusted CA
    /// too.
    fn check_rotation(&self) {
        let trusts_foreign = ["--no-insecure", "--cacert", &self.foreign.path("ca.pem")];
        self.check_all("good", &trusts_foreign, false);
        self.authority.import(&self.foreign, "good", "server");
        self.check_all("good", &trusts_foreign, true);
        self.authority.import(&self.foreign, "ca", "ca");
        self.check_all("good", &[], false);
        self.check_all("foreign", &[], true);
    }

    #[track_caller]
    fn check_all(&self, certificate: &str, options: &[&str], is_answered: bool) {
        for request in &self.requests {
            assert_eq!(self.is_answered(request, certificate, options), is_answered, "{request:?}");
        }
    }

    /// Returns true if curl gets a response with this certificate and these options.
    fn is_answered(&self, request: &Request, certificate: &str, options: &[&str]) -> bool {
        let Request { address, path } = request;
        let mut command = Command::new("curl");
        command.args(["-sk", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}"]).args(options);
        if certificate != "missing" {
            let [cert, key] = self.authority.files(certificate);
            command.args(["--cert", &cert, "--key", &key]);
        }
        let protocol: &[&str] = match *path {
            GRPC_PATH => &["-H", "content-type: application/grpc", "--data-binary", "@message"],
            JSON_PATH => &["-d", "{}"],
            // On the peer port, etcd negotiates HTTP/2 but does not speak it.
            PEER_PATH => &["--http1.1"],
            _ => &[],
        };
        if address.starts_with('/') {
            command.args(["--unix-socket", address, &format!("https://127.0.0.1{path}")]);
        } else {
            command.arg(format!("https://{address}{path}"));
        }
        let output = command.args(protocol).current_dir(self.dir.path()).output();
        output.expect("curl is installed").stdout != b"000"
    }

    /// Opens a connection and makes one request on it, so that the handshake is complete.
    fn connect(&self, request: &Request, certificate: &str) -> Connection {
        let tunnel = |protocol| Tunnel {
            server: request.address.clone(),
            ca_file: self.authority.path("ca.pem"),
            certificate: self.authority.files(certificate),
            protocol,
        };
        let mut connection = if request.path == GRPC_PATH {
            Connection::Grpc { frames: RawConnection::open(&tunnel("h2").open()), calls: 0 }
        } else {
            let url = tunnel("http/1.1").open();
            let stream = TcpStream::connect(url.trim_start_matches("http://"))
                .expect("the tunnel accepts connections");
            stream.set_read_timeout(Some(PATIENCE)).expect("a nonzero timeout");
            Connection::Http(BufReader::new(stream))
        };
        assert!(connection.is_answered(request.path), "{request:?}");
        connection
    }
}

/// A single client connection that never reconnects.
enum Connection {
    Grpc { frames: RawConnection, calls: u32 },
    Http(BufReader<TcpStream>),
}

impl Connection {
    /// Returns true if one more request gets a response. Skips the remains of earlier responses.
    fn is_answered(&mut self, path: &str) -> bool {
        match self {
            Self::Grpc { frames, calls } => {
                let id = *calls * 2 + 1;
                *calls += 1;
                let message = Frame::request(id, &[]);
                let sent = frames.send(&Frame::call(id, path)).and_then(|()| frames.send(&message));
                let mut received = std::iter::from_fn(|| frames.next(PATIENCE).ok().flatten());
                sent.is_ok() && received.any(|frame| frame.kind == DATA && frame.stream == id)
            }
            Self::Http(stream) => {
                let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
                stream.get_mut().write_all(request.as_bytes()).is_ok()
                    && stream.lines().map_while(Result::ok).any(|line| line.contains("HTTP/1.1 "))
            }
        }
    }
}
