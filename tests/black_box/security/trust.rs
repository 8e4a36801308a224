//! Checks that quoin trusts exactly the certificates that etcd and its `etcdctl` trust.
//!
//! Each table row is a certificate that operators create, on purpose or by accident. It is
//! presented as a client certificate to both servers, and as a server certificate to both `etcdctl`
//! binaries.

use std::path::Path;
use std::process::Command;

use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::succeed;
use quoin_tests::ports::free_port;
use quoin_tests::programs;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;

type Texts = &'static [&'static str];

const AUTHORITY: &str = "basicConstraints=critical,CA:TRUE";
/// An extension that does not affect validation, but makes the certificate X.509 version 3.
const NEUTRAL_EXTENSION: &str = "subjectKeyIdentifier=hash";

/// CAs as (name, issuer, extensions). An empty issuer means self-signed, and no extensions means
/// X.509 version 1.
const AUTHORITIES: &[(&str, &str, Texts)] = &[
    ("root", "", &[AUTHORITY]),
    ("root-of-version-1", "", &[]),
    ("root-that-is-none", "", &["basicConstraints=CA:FALSE"]),
    ("root-without-constraints", "", &[NEUTRAL_EXTENSION]),
    ("root-that-signs-data", "", &[AUTHORITY, "keyUsage=critical,digitalSignature"]),
    ("root-for-servers", "", &[AUTHORITY, "extendedKeyUsage=serverAuth"]),
    ("root-for-others", "", &[AUTHORITY, "nameConstraints=permitted;DNS:example.com"]),
    ("root-without-between", "", &["basicConstraints=critical,CA:TRUE,pathlen:0"]),
    ("root-expired", "", &[AUTHORITY]),
    ("stranger", "", &[AUTHORITY]),
    ("between", "root", &[AUTHORITY]),
    ("between-that-is-none", "root", &["basicConstraints=CA:FALSE"]),
    ("between-without-constraints", "root", &[NEUTRAL_EXTENSION]),
    ("between-that-signs-data", "root", &[AUTHORITY, "keyUsage=critical,digitalSignature"]),
    ("between-for-clients", "root", &[AUTHORITY, "extendedKeyUsage=clientAuth"]),
    ("between-too-much", "root-without-between", &[AUTHORITY]),
];

const LOCALHOST: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";
const BOTH: Texts = &["client", "host"];
const CLIENT: Texts = &["client"];
const HOST: Texts = &["host"];
const UNTRUSTED: Texts = &[];

/// Leaf certificates as (issuer, extensions, `openssl x509` options, roles in which it is trusted).
const CERTIFICATES: &[(&str, Texts, Texts, Texts)] = &[
    ("root", &[LOCALHOST], &[], BOTH),
    ("root", &[LOCALHOST, AUTHORITY], &[], BOTH),
    ("root", &[LOCALHOST, "basicConstraints=critical,CA:TRUE,pathlen:0"], &[], BOTH),
    ("root", &[], &[], CLIENT),
    ("root", &[NEUTRAL_EXTENSION], &[], CLIENT),
    ("root", &["subjectAltName=DNS:elsewhere"], &[], CLIENT),
    ("root", &["subjectAltName=DNS:127.0.0.1"], &[], CLIENT),
    ("root", &["subjectAltName=IP:127.0.0.1"], &[], BOTH),
    ("root", &[LOCALHOST, "extendedKeyUsage=clientAuth"], &[], CLIENT),
    ("root", &[LOCALHOST, "extendedKeyUsage=serverAuth"], &[], HOST),
    ("root", &[LOCALHOST, "extendedKeyUsage=serverAuth,clientAuth"], &[], BOTH),
    ("root", &[LOCALHOST, "extendedKeyUsage=anyExtendedKeyUsage"], &[], BOTH),
    ("root", &[LOCALHOST, "extendedKeyUsage=codeSigning"], &[], UNTRUSTED),
    ("root", &[LOCALHOST, "keyUsage=critical,keyAgreement"], &[], BOTH),
    ("root", &[LOCALHOST, "1.2.3.4=critical,ASN1:NULL"], &[], UNTRUSTED),
    ("root", &[LOCALHOST, "1.2.3.4=ASN1:NULL"], &[], BOTH),
    ("root", &[LOCALHOST], &["-days", "-1"], UNTRUSTED),
    ("root", &[LOCALHOST], &["-set_serial", "0"], BOTH),
    ("root", &[LOCALHOST], &["-sha1"], UNTRUSTED),
    ("root", &[LOCALHOST], &["-sha384"], BOTH),
    ("root-of-version-1", &[LOCALHOST], &[], BOTH),
    ("root-that-is-none", &[LOCALHOST], &[], UNTRUSTED),
    ("root-without-constraints", &[LOCALHOST], &[], UNTRUSTED),
    ("root-that-signs-data", &[LOCALHOST], &[], UNTRUSTED),
    ("root-for-servers", &[LOCALHOST], &[], HOST),
    ("root-for-others", &[LOCALHOST], &[], UNTRUSTED),
    ("root-without-between", &[LOCALHOST], &[], BOTH),
    ("root-expired", &[LOCALHOST], &[], UNTRUSTED),
    ("stranger", &[LOCALHOST], &[], UNTRUSTED),
    ("stranger", &[LOCALHOST, AUTHORITY], &[], UNTRUSTED),
    ("between", &[LOCALHOST], &[], BOTH),
    ("between", &[LOCALHOST, AUTHORITY], &[], BOTH),
    ("between-that-is-none", &[LOCALHOST], &[], UNTRUSTED),
    ("between-without-constraints", &[LOCALHOST], &[], UNTRUSTED),
    ("between-that-signs-data", &[LOCALHOST], &[], UNTRUSTED),
    ("between-for-clients", &[LOCALHOST], &[], CLIENT),
    ("between-too-much", &[LOCALHOST], &[], UNTRUSTED),
    // Self-signed, and not in the trusted CA file.
    ("", &[LOCALHOST], &[], UNTRUSTED),
    ("", &[LOCALHOST, AUTHORITY], &[], UNTRUSTED),
];

/// Like `CERTIFICATES`, for certificates that are themselves in the trusted CA file.
const TRUSTED: &[(&str, Texts, Texts, Texts)] = &[
    ("", &[LOCALHOST, AUTHORITY], &[], BOTH),
    ("", &[LOCALHOST], &[], BOTH),
    ("", &[], &[], CLIENT),
    ("", &[LOCALHOST], &["-sha1"], BOTH),
    ("", &[LOCALHOST], &["-days", "-1"], UNTRUSTED),
    ("", &[LOCALHOST, "extendedKeyUsage=clientAuth"], &[], CLIENT),
    ("stranger", &[LOCALHOST], &[], BOTH),
    ("stranger", &[LOCALHOST, AUTHORITY], &[], BOTH),
];

/// A directory with certificates and keys.
struct CertificateDir {
    dir: TempDir,
}

impl CertificateDir {
    /// Generates all certificates and the trusted CA file. Returns each leaf certificate's name and
    /// its expected roles.
    fn open(label: &str) -> (Self, Vec<(String, Texts)>) {
        let workshop = Self { dir: TempDir::new(label) };
        let mut trusted = Vec::new();
        for (name, issuer, extensions) in AUTHORITIES {
            let options: &[&str] = if *name == "root-expired" { &["-days", "-1"] } else { &[] };
            workshop.sign(name, issuer, extensions, options);
            if name.starts_with("root") {
                trusted.push(workshop.read(name));
            }
        }
        let mut made = Vec::new();
        for (kind, table) in [("signed", CERTIFICATES), ("trusted", TRUSTED)] {
            for (position, (issuer, extensions, options, expected)) in table.iter().enumerate() {
                let name = format!("{kind}-{position}");
                workshop.sign(&name, issuer, extensions, options);
                if kind == "trusted" {
                    trusted.push(workshop.read(&name));
                } else if issuer.starts_with("between") {
                    let chain = workshop.read(&name) + &workshop.read(issuer);
                    workshop.write(&format!("{name}.pem"), &chain);
                }
                made.push((name, *expected));
            }
        }
        workshop.write("trusted", &trusted.concat());
        (workshop, made)
    }

    fn sign(&self, name: &str, issuer: &str, extensions: &[&str], options: &[&str]) {
        let (key, pem) = (format!("{name}.key"), format!("{name}.pem"));
        let subject = format!("/CN={name}");
        let curve = "ec_paramgen_curve:P-256";
        let new = ["req", "-new", "-newkey", "ec", "-pkeyopt", curve, "-nodes", "-out", "request"];
        self.openssl(&[&new[..], &["-keyout", &key, "-subj", &subject]].concat());
        let mut args = vec!["x509", "-req", "-in", "request", "-out", &pem];
        let (issuer_pem, issuer_key) = (format!("{issuer}.pem"), format!("{issuer}.key"));
        match issuer {
            "" => args.extend(["-signkey", &key]),
            _ => args.extend(["-CA", &issuer_pem, "-CAkey", &issuer_key]),
        }
        if !options.contains(&"-set_serial") {
            args.push("-CAcreateserial");
        }
        if !extensions.is_empty() {
            self.write("extensions", &(extensions.join("\n") + "\n"));
            args.extend(["-extfile", "extensions"]);
        }
        self.openssl(&[&args[..], options].concat());
    }

    fn openssl(&self, args: &[&str]) {
        succeed(Command::new("openssl").args(args).current_dir(self.dir.path()));
    }

    fn path(&self, file: &str) -> String {
        self.dir.join(file).display().to_string()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join(format!("{name}.pem")))
            .expect("the certificate exists")
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.dir.join(file), text).expect("the directory is writable");
    }

    /// Starts a server that presents `server.pem`, and returns it with its client URL.
    fn start(&self, program: &Path, name: &str, asks_clients: bool) -> (Server, String) {
        let mut member = Member::single_member(self.dir.path(), name);
        member.client_url = format!("https://127.0.0.1:{}", free_port());
        member.settings.push(("cert-file", self.path("server.pem")));
        member.settings.push(("key-file", self.path("server.key")));
        if asks_clients {
            member.settings.push(("trusted-ca-file", self.path("trusted")));
            member.set("client-cert-auth", "true");
        }
        (member.launch_by_flags(program, self.dir.path()).start(), member.client_url)
    }
}

#[test]
fn client_certificate_trust_matches_etcd() {
    let (workshop, made) = CertificateDir::open("trust-clients");
    workshop.sign("server", "root", &[LOCALHOST], &[]);
    let servers = [programs::reference_etcd(), programs::subject_etcd()];
    let servers = [("etcd", &servers[0]), ("quoin", &servers[1])];
    let servers = servers.map(|(name, program)| (name, workshop.start(program, name, true)));
    let mut wrong = Vec::new();
    for (name, expected) in &made {
        for (server, (_, url)) in &servers {
            let [pem, key] =
                ["pem", "key"].map(|ending| workshop.path(&format!("{name}.{ending}")));
            // Disable curl's own certificate checks, so that only the server decides.
            let output = Command::new("curl")
                .args(["-sk", "-m", "20", "--ciphers", "DEFAULT@SECLEVEL=0"])
                .args(["--cert", &pem, "--key", &key, &format!("{url}/version")])
                .output();
            let is_served = !output.expect("curl is installed").stdout.is_empty();
            if is_served != expected.contains(&"client") {
                wrong.push(format!("{server}: {name}: {is_served}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn server_certificate_trust_matches_etcdctl() {
    let (workshop, made) = CertificateDir::open("trust-hosts");
    workshop.sign("server", "root", &[LOCALHOST], &[]);
    let (_server, url) = workshop.start(&programs::reference_etcd(), "host", false);
    // etcd loads its certificate once more after it reports readiness, and exits if that fails.
    Etcdctl::new(&programs::subject_etcdctl(), std::slice::from_ref(&url)).ok(&[
        "--insecure-skip-tls-verify",
        "get",
        "key",
    ]);
    let tools = [("etcd", programs::reference_etcdctl()), ("quoin", programs::subject_etcdctl())];
    let trusted = format!("--cacert={}", workshop.path("trusted"));
    let mut wrong = Vec::new();
    for (name, expected) in &made {
        // The server reloads these files for each handshake.
        for ending in ["pem", "key"] {
            let from = workshop.dir.join(format!("{name}.{ending}"));
            std::fs::copy(from, workshop.dir.join(format!("server.{ending}")))
                .expect("the file is copied");
        }
        let args = [&trusted, "--dial-timeout=1s", "--command-timeout=1s", "get", "key"];
        let outcomes = std::thread::scope(|scope| {
            let run = |tool| Etcdctl::new(tool, std::slice::from_ref(&url)).run(&args);
            let runs = tools.each_ref().map(|(_, tool)| scope.spawn(move || run(tool)));
            runs.map(|run| run.join().expect("no panic"))
        });
        for ((tool, _), outcome) in tools.iter().zip(outcomes) {
            // etcd 3.4's `etcdctl` does not report the reason.
            let reasons = ["failed to verify certificate", "SubConns are in TransientFailure"];
            let is_refused = reasons.iter().any(|reason| outcome.stderr.contains(reason));
            assert!(outcome.code == 0 || is_refused, "{tool}: {name}: {outcome:?}");
            if (outcome.code == 0) != expected.contains(&"host") {
                wrong.push(format!("{tool}: {name}: {outcome:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// `openssl x509 -req` creates version 1 certificates, so both the client and the server must be
/// able to present them.
#[test]
fn version_1_certificates_can_be_presented() {
    let workshop = CertificateDir { dir: TempDir::new("trust-shown") };
    workshop.sign("root", "", &[AUTHORITY], &[]);
    workshop.sign("server", "root", &[LOCALHOST], &[]);
    workshop.sign("old", "root", &[], &[]);
    workshop.write("trusted", &workshop.read("root"));
    let key = |flags: &[&str], url: &str| {
        let [pem, key] = ["old.pem", "old.key"].map(|file| workshop.path(file));
        let own = ["--cert", &pem, "--key", &key, "get", "key"];
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[url.to_owned()]);
        ctl.ok(&[flags, &own].concat())
    };
    let (_server, url) = workshop.start(&programs::reference_etcd(), "etcd", true);
    assert_eq!(key(&["--cacert", &workshop.path("trusted")], &url), "");
    // A server with such a certificate still serves clients that skip verification.
    for ending in ["pem", "key"] {
        let from = workshop.dir.join(format!("old.{ending}"));
        std::fs::copy(from, workshop.dir.join(format!("server.{ending}")))
            .expect("the file is copied");
    }
    let (_server, url) = workshop.start(&programs::subject_etcd(), "quoin", true);
    assert_eq!(key(&["--insecure-skip-tls-verify"], &url), "");
}
