//! Tests `etcdctl` over TLS: compares quoin's handling of the TLS flags with upstream's, and checks
//! the error for an untrusted server.

use std::path::Path;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::programs;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;

use crate::security::client_tls::Fixture;

/// A TLS server that requires client certificates.
struct Secure {
    address: String,
    _server: Server,
    dir: TempDir,
}

impl Secure {
    fn start(program: &Path, label: &str) -> Self {
        let mut fixture = Fixture::with_certificate(label);
        fixture.set("trusted-ca-file", "ca.pem").set("client-cert-auth", "true");
        fixture.authority.sign("client", "DNS:client");
        let Fixture { member, dir, .. } = fixture;
        CertificateAuthority::new(&dir.join("other"));
        let server = member.launch_by_flags(program, dir.path()).start();
        let address = member.client_url.replace("https://", "");
        Self { dir, address, _server: server }
    }

    /// Runs a command line, expanding `@` to the test directory and `ADDRESS` to the server's
    /// address.
    fn run(&self, tool: &Path, line: &str) -> Outcome {
        let directory = format!("{}/", self.dir.path().display());
        let line = line.replace('@', &directory).replace("ADDRESS", &self.address);
        let outcome = Etcdctl::bare(tool).line(&line);
        let hidden = |text: &str| text.replace(&directory, "@").replace(&self.address, "ADDRESS");
        Outcome { stdout: hidden(&outcome.stdout), stderr: hidden(&outcome.stderr), ..outcome }
    }
}

/// TLS flags of a client that the server accepts.
const TRUSTED: &str = "--cacert=@ca/ca.pem --cert=@ca/client.pem --key=@ca/client.key";

#[test]
fn tls_flags_match_upstream() {
    let server = Secure::start(&programs::reference_etcd(), "ctl-tls");
    let lines = [
        format!("--endpoints=https://ADDRESS {TRUSTED} put a 1"),
        format!("--endpoints=ADDRESS {TRUSTED} get a"),
        format!("--endpoints=https://localhost:PORT {TRUSTED} get a"),
        "--endpoints=ADDRESS --insecure-skip-tls-verify --cert=@ca/client.pem \
         --key=@ca/client.key get a"
            .to_owned(),
        format!("--endpoints=http://ADDRESS {TRUSTED} --command-timeout=1s get a"),
        "--endpoints=ADDRESS --command-timeout=1s get a".to_owned(),
        "--endpoints=https://ADDRESS --cacert=@ca/ca.pem --command-timeout=1s get a".to_owned(),
        "--endpoints=ADDRESS --cacert=@other/ca.pem --command-timeout=1s get a".to_owned(),
        "--endpoints=ADDRESS --cacert=@none.pem get a".to_owned(),
        "--endpoints=ADDRESS --cert=@none.pem --key=@none.key get a".to_owned(),
        "--endpoints=ADDRESS --cert=@ca/client.pem get a".to_owned(),
        "--endpoints=ADDRESS --cert=@ca/client.pem --key=@ca/server.key get a".to_owned(),
        "--endpoints=ADDRESS --cert=@ca/index.txt --key=@ca/server.key get a".to_owned(),
        "--endpoints=ADDRESS --cert= get a".to_owned(),
    ];
    let port = server.address.rsplit(':').next().expect("an address has a port").to_owned();
    for line in lines.map(|line| line.replace("PORT", &port)) {
        let [expected, found] = [programs::reference_etcdctl(), programs::subject_etcdctl()]
            .map(|tool| server.run(&tool, &line));
        // Compare only the last line, because log lines precede the error.
        let last = |outcome: &Outcome| {
            // quoin appends the file names to the error.
            Some(outcome.stderr.lines().last()?.split(" (@").next()?.to_owned())
        };
        assert_eq!(found.stdout, expected.stdout, "{line}: {expected:?}");
        assert_eq!((found.code, last(&found)), (expected.code, last(&expected)), "{line}");
    }
}

#[test]
fn log_explains_why_a_server_is_untrusted() {
    let server = Secure::start(&programs::subject_etcd(), "ctl-distrust");
    let tool = programs::subject_etcdctl();
    let get = |flags: &str| {
        let line = format!("--endpoints=https://ADDRESS {flags} --command-timeout=1s get a");
        server.run(&tool, &line).stderr
    };
    let said = get("--cacert=@other/ca.pem");
    let unknown = "authentication handshake failed: tls: failed to verify certificate: x509: \
                   certificate signed by unknown authority";
    assert!(said.contains(unknown), "{said}");
    let said = server.run(&tool, &format!("--endpoints=https://ADDRESS {TRUSTED} get a"));
    assert_eq!(said.code, 0, "{said:?}");
    let v2 = "--endpoints https://ADDRESS --ca-file @ca/ca.pem --cert-file @ca/client.pem \
              --key-file @ca/client.key set a 1";
    let said = server.run(&tool, v2);
    assert_eq!((said.stdout.as_str(), said.code), ("1\n", 0), "{said:?}");
}
