use std::fs;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;

use rcgen::string::PrintableString;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, DnValue, IsCa, Issuer, KeyIdMethod, RevokedCertParams, SanType, SerialNumber,
    SigningKey as _,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, NamedGroup, RootCertStore};
use time::{Duration, OffsetDateTime};
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot::error::TryRecvError;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use webpki::EndEntityCert;

use crate::acceptor::SIGNING;
use crate::certificate::Certificate;
use crate::der::{INTEGER, SEQUENCE, next, write};
use crate::files::{PemSource, certificates};
use crate::handshake_limit::HandshakeLimiter;
use crate::self_signed::{CertSigningKey, write_pem};
use crate::subject::common_name;
use crate::trust::{Purpose, TrustStore};
use crate::{
    Acceptor, CertKeyPaths, CipherSuites, Connector, InMemoryPem, MaybeTlsStream,
    RejectedConnection, TlsOptions, self_signed,
};
use quoin_socket::Socket;

const SERVER: &str = "server.test";

/// A temporary directory that is removed on drop.
struct Dir(PathBuf);

impl Dir {
    fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("quoin-tls-{}-{number}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Writes a certificate and its key as `NAME.pem` and `NAME.key`.
    fn write(&self, name: &str, leaf: &Leaf) {
        write_pem(&self.0.join(format!("{name}.key")), "PRIVATE KEY", &leaf.key, 0o600).unwrap();
        let path = self.0.join(format!("{name}.pem"));
        write_pem(&path, "CERTIFICATE", &leaf.certificate, 0o600).unwrap();
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(CertSigningKey::generate().unwrap().random_serial().unwrap());
    params.key_identifier_method = KeyIdMethod::PreSpecified(common_name.as_bytes().to_vec());
    params.subject_alt_names = vec![SanType::DnsName(common_name.try_into().unwrap())];
    params
}

/// A test CA.
struct TestCa {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, CertSigningKey>,
}

/// A certificate and its key.
struct Leaf {
    certificate: CertificateDer<'static>,
    key: Vec<u8>,
    serial: SerialNumber,
}

impl TestCa {
    fn new(name: &str) -> Self {
        let (key, mut params) = (CertSigningKey::generate().unwrap(), params(name));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self { certificate, issuer: Issuer::new(params, key) }
    }

    fn sign(&self, params: &CertificateParams) -> Leaf {
        let key = CertSigningKey::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().der().clone();
        Leaf { certificate, key: key.pkcs8, serial: params.serial_number.clone().unwrap() }
    }

    fn revoke(&self, serial: &SerialNumber) -> Vec<u8> {
        let now = OffsetDateTime::now_utc();
        let revoked = RevokedCertParams {
            serial_number: serial.clone(),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: now + Duration::days(1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::PreSpecified(vec![1]),
        };
        list.signed_by(&self.issuer).unwrap().der().to_vec()
    }
}

/// Listener settings with a server certificate, the CA that signed it, and their files.
struct Fixture {
    dir: Dir,
    ca: TestCa,
    settings: TlsOptions,
}

impl Fixture {
    fn new() -> Self {
        let (dir, ca) = (Dir::new(), TestCa::new("authority"));
        dir.write("server", &ca.sign(&params(SERVER)));
        let path = dir.0.join("ca.pem");
        write_pem(&path, "CERTIFICATE", &ca.certificate, 0o600).unwrap();
        let settings = TlsOptions {
            cert_file: dir.path("server.pem"),
            key_file: dir.path("server.key"),
            ..TlsOptions::default()
        };
        Self { dir, ca, settings }
    }

    fn with_clients(mut self) -> Self {
        self.settings.trusted_ca_file = self.dir.path("ca.pem");
        self
    }

    /// Connects a client that presents `leaf`, if given.
    async fn connect(&self, acceptor: &Acceptor, leaf: Option<&Leaf>) -> Connected {
        connect(acceptor, &self.ca.certificate, leaf).await
    }

    /// Returns the server's reason for rejecting a client, or `None` if the client is accepted.
    async fn rejected(&self, leaf: Option<&Leaf>) -> Option<String> {
        let acceptor = Acceptor::new(self.settings.clone()).unwrap();
        self.connect(&acceptor, leaf).await.server.err().map(|rejected| rejected.reason)
    }
}

/// The handshake results of both sides of a connection.
struct Connected {
    server: Result<MaybeTlsStream, RejectedConnection>,
    client: std::io::Result<TlsStream<TcpStream>>,
}

async fn connect(
    acceptor: &Acceptor,
    root: &CertificateDer<'static>,
    leaf: Option<&Leaf>,
) -> Connected {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    // Model a typical client, which has no post-quantum key exchange.
    let mut provider = Arc::unwrap_or_clone(CipherSuites::default().provider().unwrap());
    provider.kx_groups.retain(|group| group.name() != NamedGroup::X25519MLKEM768);
    let builder = ClientConfig::builder_with_provider(provider.into());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_root_certificates(roots);
    let mut config = match leaf {
        None => builder.with_no_client_auth(),
        Some(leaf) => {
            let key = PrivateKeyDer::Pkcs8(leaf.key.clone().into());
            builder.with_client_auth_cert(vec![leaf.certificate.clone()], key).unwrap()
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    let [socket, accepted] = sockets().await;
    let name = ServerName::try_from(SERVER).unwrap();
    let (client, server) =
        tokio::join!(connector.connect(name, socket), acceptor.accept(Socket::Tcp(accepted)));
    Connected { server, client }
}

/// Returns a connected pair of sockets: client and server.
async fn sockets() -> [TcpStream; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    [client, listener.accept().await.unwrap().0]
}

#[test]
fn go_cipher_suite_names_are_parsed() {
    let parse = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        CipherSuites::parse(&names).map(|suites| suites.provider().unwrap().cipher_suites.len())
    };
    assert_eq!(parse(&[]), Ok(9));
    let chacha = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
    assert_eq!(parse(&[chacha, "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]), Ok(5));
    assert_eq!(parse(&["TLS_AES_128_GCM_SHA256"]), Ok(3));
    assert_eq!(parse(&[chacha, "TLS_RSA_WITH_AES_128_CBC_SHA"]), Ok(4));
    assert_eq!(parse(&["foo"]), Err("unexpected TLS cipher suite \"foo\"".to_owned()));
    let refused = parse(&["TLS_RSA_WITH_AES_128_GCM_SHA256"]).unwrap_err();
    assert!(refused.contains("is not supported"), "{refused}");
}

#[test]
fn last_common_name_wins() {
    let ca = TestCa::new("authority");
    let name_of = |names: &[DnValue]| {
        let mut params = params("x");
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "o".repeat(300));
        for (number, name) in names.iter().enumerate() {
            // rcgen keeps one value per attribute type, so give the second one as a custom OID.
            let common_name = DnType::CustomDnType(vec![2, 5, 4, 3]);
            let kind = if number == 0 { DnType::CommonName } else { common_name };
            params.distinguished_name.push(kind, name.clone());
        }
        let leaf = ca.sign(&params);
        let certificate = EndEntityCert::try_from(&leaf.certificate).unwrap();
        common_name(certificate.subject()).map(str::to_owned)
    };
    assert_eq!(name_of(&[]), None);
    let alice = DnValue::PrintableString(PrintableString::try_from("alice").unwrap());
    assert_eq!(name_of(std::slice::from_ref(&alice)).as_deref(), Some("alice"));
    let bob = DnValue::Utf8String("b\u{f6}b".to_owned());
    assert_eq!(name_of(&[alice, bob]).as_deref(), Some("b\u{f6}b"));
    // A truncated subject has no common name.
    for cut in [&[0x31][..], &[0x31, 0x80], &[0x31, 0x83, 1, 1, 1], &[0x31, 5, 0x30, 9]] {
        assert_eq!(common_name(cut), None, "{cut:x?}");
    }
}

#[test]
fn unusable_files_fail_with_go_error_messages() {
    let fixture = Fixture::new();
    let (dir, good) = (&fixture.dir, &fixture.settings);
    dir.write("other", &fixture.ca.sign(&params("other")));
    fs::write(dir.path("empty"), "").unwrap();
    #[track_caller]
    fn check(settings: TlsOptions, expected: &str) {
        let error = Acceptor::new(settings).map(|_| ()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let missing = format!("open {}: no such file or directory", dir.path("missing"));
    let pair = |cert: &str, key: &str| TlsOptions {
        cert_file: dir.path(cert),
        key_file: dir.path(key),
        ..good.clone()
    };
    check(pair("missing", "server.key"), &missing);
    check(pair("server.pem", "missing"), &missing);
    check(pair("server.pem", "other.key"), "tls: private key does not match public key");
    check(pair("server.key", "server.pem"), "PEM inputs may have been switched");
    check(pair("empty", "server.key"), "tls: failed to find any PEM data in certificate input");
    check(pair("server.pem", "empty"), "tls: failed to find any PEM data in key input");
    let half = TlsOptions { key_file: String::new(), ..good.clone() };
    check(half, "KeyFile and CertFile must both be present[key: , cert: ");
    check(TlsOptions { trusted_ca_file: dir.path("missing"), ..good.clone() }, &missing);
    // Client restrictions without a CA must fail instead of admitting every client.
    let unchecked = "cannot be checked without a trusted CA file";
    let names = || vec!["a".to_owned()];
    check(TlsOptions { client_cert_auth: true, ..good.clone() }, unchecked);
    check(TlsOptions { allowed_common_names: names(), ..good.clone() }, unchecked);
    check(TlsOptions { crl_file: dir.path("empty"), ..good.clone() }, unchecked);
    let both =
        TlsOptions { allowed_common_names: names(), allowed_host_names: names(), ..good.clone() };
    check(both, "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\"], hostnames=");
}

/// A client that offers an X25519 key share must not be asked for P-384, which would cost another
/// round trip and several times the CPU.
#[tokio::test]
async fn handshake_takes_one_round_trip() {
    let fixture = Fixture::new();
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();
    let client = fixture.connect(&acceptor, None).await.client.unwrap();
    let session = client.get_ref().1;
    assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
    let group = session.negotiated_key_exchange_group().map(|group| group.name());
    assert_eq!(group, Some(NamedGroup::X25519));
}

#[tokio::test]
async fn client_certificate_must_be_trusted_and_allowed() {
    let mut fixture = Fixture::new();
    let ca = TestCa::new("authority");
    let alice = fixture.ca.sign(&params("alice"));
    assert_eq!(fixture.rejected(None).await, None, "no certificate is requested");
    fixture = fixture.with_clients();
    assert_eq!(fixture.rejected(Some(&alice)).await, None);

    let none = fixture.rejected(None).await.unwrap();
    assert_eq!(none, "tls: client didn't provide a certificate");
    let unverified = "tls: failed to verify certificate: x509: certificate";
    let foreign = fixture.rejected(Some(&ca.sign(&params("alice")))).await.unwrap();
    assert!(foreign.starts_with(unverified), "{foreign}");
    let mut old = params("alice");
    old.not_after = OffsetDateTime::now_utc() - Duration::days(1);
    let expired = fixture.rejected(Some(&fixture.ca.sign(&old))).await.unwrap();
    let outdated = format!("{unverified} has expired or is not yet valid: current time 2");
    assert!(expired.starts_with(&outdated) && expired.contains("Z is after 2"), "{expired}");

    let refused = "client certificate authentication failed";
    fixture.settings.allowed_common_names = vec!["bob".to_owned(), "alice".to_owned()];
    assert_eq!(fixture.rejected(Some(&alice)).await, None);
    fixture.settings.allowed_common_names = vec!["bob".to_owned()];
    assert_eq!(fixture.rejected(Some(&alice)).await.as_deref(), Some(refused));
    fixture.settings.allowed_common_names.clear();
    fixture.settings.allowed_host_names = vec!["alice".to_owned()];
    assert_eq!(fixture.rejected(Some(&alice)).await, None);
    fixture.settings.allowed_host_names = vec!["bob".to_owned()];
    assert_eq!(fixture.rejected(Some(&alice)).await.as_deref(), Some(refused));
}

/// `openssl x509 -req` produces v1 certificates, with a negative serial number if asked to.
#[test]
fn version_1_certificates_are_accepted() {
    let ca = TestCa::new("authority");
    let provider = CipherSuites::default().provider().unwrap();
    let trusted = TrustStore::new("", vec![ca.certificate.clone()], &provider);
    let now = UnixTime::now();
    let check = |certificate: Vec<u8>| {
        trusted.check(&certificate.into(), &[], now, Purpose::Client).map_err(|it| it.to_string())
    };
    let leaf = ca.sign(&params("alice")).certificate;
    let certificate = Certificate::read(&leaf).unwrap();
    let serial = certificate.serial.to_vec();
    let sign = |serial: &[u8], others: &[&[u8]]| {
        let mut fields = Certificate::read(&leaf).unwrap().signed;
        let mut fields = next(&mut fields).unwrap().content;
        // Drop the version and the extensions, and replace the serial number.
        next(&mut fields).and_then(|_| next(&mut fields)).unwrap();
        let kept: Vec<&[u8]> = (0..5).map(|_| next(&mut fields).unwrap().encoded).collect();
        let serial = write(INTEGER, &[serial]).unwrap();
        let signed = write(SEQUENCE, &[&[&serial[..]], &kept[..], others].concat()).unwrap();
        let signature = [&[0], &ca.issuer.key().sign(&signed).unwrap()[..]].concat();
        let mut algorithm = fields_after_signed(&leaf);
        let algorithm = next(&mut algorithm).unwrap().encoded;
        write(SEQUENCE, &[&signed, algorithm, &write(0x03, &[&signature]).unwrap()]).unwrap()
    };
    assert_eq!(check(leaf.to_vec()), Ok(()));
    let old = sign(&serial, &[]);
    assert_eq!(check(old.clone()), Ok(()));
    assert_eq!(check(sign(&serial, &[&[0x81, 2, 0, 1]])), Ok(()), "with an issuer unique ID");
    assert!(check(sign(&[0xfb], &[])).is_err(), "Go rejects a negative serial number");
    let extensions = [0xa3, 2, 0x30, 0];
    assert!(check(sign(&serial, &[&extensions])).is_ok(), "Go ignores extensions of version 1");
    // Any modification must fail: the signature is checked against the original bytes.
    for position in 0..old.len() {
        let mut changed = old.clone();
        changed[position] ^= 1;
        assert!(check(changed).is_err(), "{position}");
    }
    for length in 0..old.len() {
        assert!(check(old[..length].to_vec()).is_err(), "{length}");
    }
}

/// Returns the encoded signature algorithm and signature of a certificate.
fn fields_after_signed(mut certificate: &[u8]) -> &[u8] {
    let mut rest = next(&mut certificate).unwrap().content;
    next(&mut rest).unwrap();
    rest
}

#[tokio::test]
async fn crl_is_reloaded_and_fails_closed() {
    let mut fixture = Fixture::new().with_clients();
    let [alice, bob] = ["alice", "bob"].map(|name| fixture.ca.sign(&params(name)));
    let path = fixture.dir.path("crl");
    fixture.settings.crl_file = path.clone();
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();
    let missing = fixture.connect(&acceptor, Some(&alice)).await.server.unwrap_err().reason;
    assert_eq!(missing, format!("open {path}: no such file or directory"));

    fs::write(&path, fixture.ca.revoke(&bob.serial)).unwrap();
    assert!(fixture.connect(&acceptor, Some(&alice)).await.server.is_ok());
    let revoked = fixture.connect(&acceptor, Some(&bob)).await.server.unwrap_err().reason;
    let digits: String = bob.serial.to_bytes().iter().map(|it| format!("{it:02x}")).collect();
    assert_eq!(revoked, format!("transport: certificate serial {digits} revoked"));

    // A new CRL applies to the next connection, and may be in PEM.
    let list = fixture.ca.revoke(&alice.serial);
    write_pem(path.as_ref(), "X509 CRL", &list, 0o600).unwrap();
    assert!(fixture.connect(&acceptor, Some(&alice)).await.server.is_err());
    assert!(fixture.connect(&acceptor, Some(&bob)).await.server.is_ok());
    fs::write(&path, "damaged").unwrap();
    let damaged = fixture.connect(&acceptor, Some(&bob)).await.server.unwrap_err().reason;
    assert!(damaged.starts_with("x509: malformed crl"), "{damaged}");
}

#[tokio::test]
async fn changed_files_apply_to_next_handshake() {
    let fixture = Fixture::new().with_clients();
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();
    let alice = fixture.ca.sign(&params("alice"));
    let presented = async || {
        let connected = fixture.connect(&acceptor, Some(&alice)).await;
        let client = connected.client.unwrap();
        let presented = client.get_ref().1.peer_certificates().unwrap();
        presented[0].clone()
    };
    let first = certificates(PemSource::File(&fixture.settings.cert_file)).unwrap().remove(0);
    assert_eq!(presented().await, first);

    // The new certificate is written before its key, so clients still get the old one.
    let second = fixture.ca.sign(&params(SERVER));
    let path = fixture.dir.0.join("server.pem");
    write_pem(&path, "CERTIFICATE", &second.certificate, 0o600).unwrap();
    assert_eq!(presented().await, first);
    fixture.dir.write("server", &second);
    assert_eq!(presented().await, second.certificate);
    fs::remove_file(&path).unwrap();
    assert_eq!(presented().await, second.certificate);

    // The CA file is reloaded too, once the other files are valid again.
    fixture.dir.write("server", &second);
    let ca = TestCa::new("second");
    let path = fixture.dir.0.join("ca.pem");
    write_pem(&path, "CERTIFICATE", &ca.certificate, 0o600).unwrap();
    assert!(fixture.connect(&acceptor, Some(&alice)).await.server.is_err());
    let bob = ca.sign(&params("bob"));
    assert!(fixture.connect(&acceptor, Some(&bob)).await.server.is_ok());
}

/// Runs with paused time, so the handshake timeout elapses immediately.
#[tokio::test(start_paused = true)]
async fn stalled_handshake_times_out() {
    let fixture = Fixture::new();
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();
    // The second case is the header of a 512-byte record.
    for input in [&b""[..], b"\x16\x03\x01\x02\x00"] {
        let [mut client, accepted] = sockets().await;
        client.write_all(input).await.unwrap();
        let rejected = acceptor.accept(Socket::Tcp(accepted)).await.unwrap_err();
        assert_eq!((rejected.reason.as_str(), rejected.is_eof), ("i/o timeout", false));
        assert_eq!(rejected.remote, client.local_addr().ok());
    }
    for (input, reason, is_gone) in [
        (&b""[..], "EOF", true),
        (b"GET / HTTP/1.1\r\n\r\n", "tls: first record does not look like a TLS handshake", false),
    ] {
        let [mut client, accepted] = sockets().await;
        client.write_all(input).await.unwrap();
        client.shutdown().await.unwrap();
        let rejected = acceptor.accept(Socket::Tcp(accepted)).await.unwrap_err();
        assert_eq!((rejected.reason.as_str(), rejected.is_eof), (reason, is_gone));
    }
}

/// Clients that stall in the handshake must not hold all permits for ten seconds and block every
/// other client.
#[test]
fn oldest_handshake_is_evicted_at_limit() {
    let limiter = HandshakeLimiter::new(2);
    let [mut first, mut second] = [(); 2].map(|()| limiter.acquire());
    let mut third = limiter.acquire();
    assert_eq!(first.evicted.try_recv(), Err(TryRecvError::Closed));
    assert_eq!(second.evicted.try_recv(), Err(TryRecvError::Empty));
    // Dropping an evicted permit must not release another one.
    drop(first);
    drop(third);
    third = limiter.acquire();
    assert_eq!(second.evicted.try_recv(), Err(TryRecvError::Empty));
    let _fourth = limiter.acquire();
    assert_eq!(second.evicted.try_recv(), Err(TryRecvError::Closed));
    assert_eq!(third.evicted.try_recv(), Err(TryRecvError::Empty));
}

/// The client times out while other handshakes are ahead of it.
#[tokio::test]
async fn client_that_disconnects_leaves_the_queue_for_signatures() {
    let fixture = Fixture::new();
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(CipherSuites::default().provider().unwrap());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let name = ServerName::try_from(SERVER).unwrap();
    let mut hello = Vec::new();
    ClientConnection::new(config.into(), name).unwrap().write_tls(&mut hello).unwrap();

    let _other_handshake = SIGNING.with(Arc::clone).acquire_owned().await;
    // The client leaves before the server reads its hello, and after.
    for rounds in [0, 10] {
        let [mut socket, accepted] = sockets().await;
        socket.write_all(&hello).await.unwrap();
        let client = async move {
            for _ in 0..rounds {
                tokio::task::yield_now().await;
            }
            drop(socket);
        };

        let ((), server) = tokio::join!(client, acceptor.accept(Socket::Tcp(accepted)));
        let rejected = server.err().unwrap();
        assert!(rejected.is_eof, "{}", rejected.reason);
        assert_eq!(rejected.server_name, SERVER);
    }
}

/// A TLS write completes once its data is encrypted. If data that did not fit in the socket were
/// sent only with the next write, a client waiting for the rest of a response would hang.
#[tokio::test]
async fn pending_output_is_flushed_while_reading() {
    let fixture = Fixture::new();
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();
    let Connected { server, client } = fixture.connect(&acceptor, None).await;
    let (mut server, mut client) = (server.unwrap(), client.unwrap());
    assert_eq!(server.alpn_protocol(), Some(&b"h2"[..]));
    let (bytes, mut written) = (vec![7; 64 << 10], 0);
    poll_fn(|context| {
        while let Poll::Ready(count) = Pin::new(&mut server).poll_write(context, &bytes) {
            written += count.unwrap();
        }
        Poll::Ready(())
    })
    .await;
    let request = tokio::spawn(async move { server.read_u8().await.unwrap() });
    let mut arrived = vec![0; written];
    client.read_exact(&mut arrived).await.unwrap();
    client.write_u8(9).await.unwrap();
    assert_eq!(request.await.unwrap(), 9);
}

#[tokio::test]
async fn self_signed_certificate_is_generated_once() {
    let dir = Dir::new();
    let cert_dir = dir.0.join("fixtures/client");
    let make = || self_signed(&cert_dir, &[SERVER, "127.0.0.1", "::1", ""], 1).unwrap();
    let pair = make();
    let (cert, key) = (fs::read(&pair.cert_file).unwrap(), fs::read(&pair.key_file).unwrap());
    assert_eq!(make(), pair);
    assert_eq!(
        (fs::read(&pair.cert_file).unwrap(), fs::read(&pair.key_file).unwrap()),
        (cert, key)
    );

    let CertKeyPaths { cert_file, key_file } = pair;
    let settings = TlsOptions { cert_file, key_file, ..TlsOptions::default() };
    let root = certificates(PemSource::File(&settings.cert_file)).unwrap().remove(0);
    let acceptor = Acceptor::new(settings.clone()).unwrap();
    assert!(connect(&acceptor, &root, None).await.client.is_ok(), "a client can trust it");

    fs::write(&settings.key_file, "damaged").unwrap();
    make();
    assert!(Acceptor::new(settings).is_err());
    assert!(self_signed(&cert_dir, &[], 0).is_err());
}

#[tokio::test]
async fn connector_verifies_and_presents_certificates_from_memory() {
    let fixture = Fixture::new().with_clients();
    fixture.dir.write("client", &fixture.ca.sign(&params("client")));
    let read = |name| Some(fs::read(fixture.dir.path(name)).unwrap());
    let acceptor = Acceptor::new(fixture.settings.clone()).unwrap();

    for (trusted, is_accepted) in [("ca.pem", true), ("client.pem", false)] {
        let pem = InMemoryPem {
            trusted_ca: read(trusted),
            certificate: read("client.pem"),
            key: read("client.key"),
        };
        let connector = Connector::with_pem(TlsOptions::default(), pem).unwrap();
        let [socket, accepted] = sockets().await.map(Socket::Tcp);
        let (client, server) =
            tokio::join!(connector.connect(socket, SERVER), acceptor.accept(accepted));
        assert_eq!([client.is_ok(), server.is_ok()], [is_accepted; 2], "{trusted}");
    }
}

#[tokio::test]
async fn both_sides_can_have_ml_dsa_certificates() {
    for algorithm in [&rcgen::PKCS_ML_DSA_44, &rcgen::PKCS_ML_DSA_65, &rcgen::PKCS_ML_DSA_87] {
        let Fixture { dir, settings, .. } = Fixture::new().with_clients();
        let mut ca = params("authority");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let [ca_key, key] = [(); 2].map(|()| rcgen::KeyPair::generate_for(algorithm).unwrap());
        let trusted = ca.self_signed(&ca_key).unwrap();
        write_pem(&dir.0.join("ca.pem"), "CERTIFICATE", trusted.der(), 0o600).unwrap();

        let signed = params(SERVER).signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
        let certificate = signed.der().clone();
        dir.write("server", &Leaf { certificate, key: key.serialize_der(), serial: 1.into() });

        let acceptor = Acceptor::new(settings.clone()).unwrap();
        let connector = Connector::with_pem(settings, InMemoryPem::default()).unwrap();
        let [socket, accepted] = sockets().await.map(Socket::Tcp);
        let (client, server) =
            tokio::join!(connector.connect(socket, SERVER), acceptor.accept(accepted));
        assert_eq!([client.is_ok(), server.is_ok()], [true; 2], "{algorithm:?}");
    }
}

#[test]
fn empty_or_ambiguous_ca_data_is_rejected() {
    let pem = InMemoryPem { trusted_ca: Some(Vec::new()), ..InMemoryPem::default() };
    let error = Connector::with_pem(TlsOptions::default(), pem.clone()).unwrap_err();
    assert_eq!(error, "no certificate in the PEM data");

    let settings = TlsOptions { trusted_ca_file: "ca.pem".into(), ..TlsOptions::default() };
    let error = Connector::with_pem(settings, pem).unwrap_err();
    assert_eq!(error, "tls: set either ca.pem or PEM data, not both");
}
