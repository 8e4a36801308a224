//! Checks that quoin accepts the same keys, certificates and PEM encodings as etcd 3.7. The files
//! come from openssl, keytool and Go.
//!
//! A combination counts as accepted if the server starts with it and the matching `etcdctl`
//! connects with the same files. That covers loading, signing and verification on both sides.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::go_program;
use quoin_tests::programs::{self, slow_tests};
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;

use super::bash;

/// Number of combinations tested concurrently; each spends most of its time waiting.
const WORKERS: usize = 4;

/// Combinations that only etcd accepts, as (part of the name, part of quoin's error, text in
/// `docs/differences.md`).
const DIFFERENCES: [(&str, &str, &str); 2] = [
    ("rsa1024+", "unsupported RSA key of 1024 bits", "RSA keys below 2,048"),
    ("rsa-3-primes+", "key", "more than two primes"),
];

/// Starts a server and connects with the files in `case`. Returns the error if either side rejects
/// them.
fn attempt(case: &Path, etcd: &Path, etcdctl: &Path) -> Result<(), String> {
    let home = TempDir::new("form");
    let [crt, key, ca] = ["crt", "key", "ca"].map(|file| case.join(file).display().to_string());
    let mut member = Member::single_member(home.path(), "m");
    member.client_url = member.client_url.replace("http:", "https:");
    let fast =
        [("heartbeat-interval", "10"), ("election-timeout", "50"), ("unsafe-no-fsync", "true")];
    let files = [("cert-file", &*crt), ("key-file", &key), ("trusted-ca-file", &ca)];
    member.settings =
        fast.iter().chain(&files).map(|(flag, it)| (*flag, (*it).to_owned())).collect();
    let server = Server::start(&member.launch_by_flags(etcd, home.path()))?;
    let ctl = Etcdctl::new(etcdctl, &[member.client_url]);
    let ctl = ctl.env("ETCDCTL_CERT", &crt).env("ETCDCTL_KEY", &key).env("ETCDCTL_CACERT", &ca);
    let mut outcome = ctl.run(&["--command-timeout=500ms", "put", "k", "v"]);
    // A timeout on a slow machine looks like a rejection, so retry unless the error mentions TLS.
    if outcome.code == 1 && !["x509:", "tls:"].iter().any(|it| outcome.stderr.contains(it)) {
        // With the largest RSA keys, each of etcd's handshakes needs seconds of CPU time.
        let seconds = if slow_tests() { 45 } else { 5 };
        let dial = format!("--dial-timeout={seconds}s");
        let command = format!("--command-timeout={seconds}s");
        outcome = ctl.run(&[&dial, &command, "put", "k", "v"]);
    }
    drop(server);
    if outcome.code == 0 { Ok(()) } else { Err(outcome.stderr) }
}

/// Returns whether etcd accepts a combination, or an error if quoin differs in an undocumented way.
fn compare(case: &Path) -> Result<bool, String> {
    let name = case.file_name().unwrap().to_string_lossy();
    let theirs = attempt(case, &programs::reference_etcd(), &programs::reference_etcdctl());
    let ours = attempt(case, &programs::subject_etcd(), &programs::subject_etcdctl());
    let listed = DIFFERENCES.iter().find(|(part, ..)| name.contains(part));
    match (&theirs, &ours, listed) {
        (Ok(()), Ok(()), None) | (Err(_), Err(_), _) => Ok(theirs.is_ok()),
        (Ok(()), Err(error), Some((_, reason, _)))
            if error.contains(reason) && error.contains(&*name) =>
        {
            Ok(true)
        }
        _ => {
            let last = |result: &Result<(), String>| {
                let error = result.as_ref().err()?;
                error.lines().rfind(|line| line.contains("rror")).map(str::to_owned)
            };
            Err(format!("{name}\n  etcd: {:?}\n  quoin: {:?}", last(&theirs), last(&ours)))
        }
    }
}

#[test]
fn accepts_the_same_keys_and_certificates_as_etcd() {
    let (tests, dir) = (Path::new(env!("CARGO_MANIFEST_DIR")), TempDir::new("forms"));
    let keys = go_program("clients/go", "./keys");
    // Large RSA keys take minutes to generate.
    let large = if slow_tests() { "4096 6000 8192" } else { "" };
    let script = tests.join("black_box/process/drop_in/forms.sh");
    let keys = keys.display();
    let script = script.display();
    bash(dir.path(), &format!("'{keys}'; RSA_BITS='{large}' bash '{script}'"));
    let cases: Vec<_> =
        dir.join("cases").read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    assert!(cases.len() >= 300, "{}", cases.len());

    let next = AtomicUsize::new(0);
    let work = || {
        let mine = std::iter::from_fn(|| cases.get(next.fetch_add(1, Ordering::Relaxed)));
        mine.map(|case| compare(case)).collect::<Vec<_>>()
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let workers = [(); WORKERS].map(|()| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let accepted = results.iter().filter(|result| **result == Ok(true)).count();
    println!("{} combinations, of which etcd accepts {accepted}", cases.len());
    let differences: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(accepted >= cases.len() / 2, "{accepted}");
    let page = std::fs::read_to_string(tests.join("../docs/differences.md")).unwrap();
    DIFFERENCES.iter().for_each(|(.., words)| assert!(page.contains(words), "{words}"));
}

/// pyOpenSSL generates such certificates, and some clients send `host:port` as the SNI name.
#[test]
fn version_1_certificate_with_extensions_is_served_for_any_sni() {
    let dir = TempDir::new("version-1");
    let request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s -keyout key -outform DER";
    bash(dir.path(), &format!("{request} -out der"));
    let mut der = std::fs::read(dir.join("der")).unwrap();
    // Remove the version field and fix the lengths of the two enclosing sequences. This breaks the
    // signature, but a server does not verify its own certificate.
    assert_eq!(der.drain(8..13).as_slice(), [0xa0, 3, 2, 1, 2]);
    for at in [2, 6] {
        let length = u16::from_be_bytes([der[at], der[at + 1]]) - 5;
        der[at..at + 2].copy_from_slice(&length.to_be_bytes());
    }
    std::fs::write(dir.join("der"), der).unwrap();
    let pem = "echo '-----BEGIN CERTIFICATE-----'; base64 der; echo '-----END CERTIFICATE-----'";
    std::fs::write(dir.join("crt"), bash(dir.path(), pem)).unwrap();
    let mut member = Member::single_member(dir.path(), "m");
    let address = member.client_url.replace("http://", "");
    member.client_url = format!("https://{address}");
    member.settings = vec![("cert-file", "crt".to_owned()), ("key-file", "key".to_owned())];
    let launch = member.launch_by_flags(&programs::subject_etcd(), dir.path());
    let _server = Server::start(&launch).unwrap();
    for name in ["localhost", "localhost:2379", "etcd.1"] {
        for version in ["-tls1_2", "-tls1_3"] {
            let client = format!("openssl s_client -quiet {version} -servername {name} {address}");
            let get = r"printf 'GET /version HTTP/1.0\r\n\r\n'";
            let response = bash(dir.path(), &format!("{get} | timeout 30 {client} || true"));
            assert!(response.contains("etcdserver"), "{name} {version}: {response:?}");
        }
    }
}
