//! Tests `etcd --check-config`, and the refusal of a first start with a misspelled data directory.
//!
//! `crates/server/config/src/check/tests.rs` covers the messages about keys and values.

use std::fs;
use std::path::Path;
use std::process::Command;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::programs;
use quoin_tests::server::{Launch, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;

/// The first 7 lines of a member that uses TLS on both ports.
const TLS_MEMBER: &str = "name: a\ndata-dir: data\n\
    listen-client-urls: https://127.0.0.1:2379\nadvertise-client-urls: https://127.0.0.1:2379\n\
    listen-peer-urls: https://127.0.0.1:2380\n\
    initial-advertise-peer-urls: https://127.0.0.1:2380\n\
    initial-cluster: a=https://127.0.0.1:2380\n";

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("the directory exists").flatten();
    let mut names: Vec<String> = entries.map(|it| it.file_name().display().to_string()).collect();
    names.sort();
    names
}

/// Checks `config`, and asserts that the output has one line for each of `expected`, which are
/// prefixes, and that nothing was created.
#[track_caller]
fn assert_check(dir: &Path, config: &str, expected: &[&str]) -> String {
    fs::write(dir.join("c"), config).expect("the directory is writable");
    let before = names_in(dir);
    let mut command = Command::new(programs::subject_etcd());
    command.args(["--check-config", "--config-file=c"]).current_dir(dir).env_clear();
    let output = command.output().expect("etcd runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let problems: Vec<&str> = text.lines().filter(|line| line.starts_with("c:")).collect();
    assert_eq!(problems.len(), expected.len(), "{text}");
    assert!(problems.iter().zip(expected).all(|(line, start)| line.starts_with(start)), "{text}");
    let has_error = expected.iter().any(|line| line.contains(" error: "));
    assert_eq!(output.status.code(), Some(i32::from(has_error)), "{text}");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(names_in(dir), before);
    text
}

#[test]
fn certificates_are_checked_as_a_handshake_would() {
    let dir = TempDir::new("check-tls");
    let ca = CertificateAuthority::new(&dir.join("ca"));
    ca.sign("good", "IP:127.0.0.1");
    ca.sign("elsewhere", "DNS:elsewhere");
    ca.sign_for("serverAuth", "server", "IP:127.0.0.1");
    ca.sign_for("clientAuth", "client", "IP:127.0.0.1");
    ca.sign_for_days(3, "soon", "IP:127.0.0.1");
    ca.sign_expired("old", "IP:127.0.0.1");
    CertificateAuthority::new(&dir.join("other")).sign("good", "IP:127.0.0.1");
    // The client certificate is on line 9, and the peer certificate on line 13.
    let config = |client: &str, peer: &str| {
        let block = |kind: &str, name: &str| {
            format!(
                "{kind}-transport-security:\n  cert-file: {name}.pem\n  key-file: {name}.key\n  \
                 trusted-ca-file: ca/ca.pem\n"
            )
        };
        format!("{TLS_MEMBER}{}{}", block("client", client), block("peer", peer))
    };
    let check = |config: &str, expected: &[&str]| assert_check(dir.path(), config, expected);
    check(&config("ca/server", "ca/good"), &[]);
    check(
        &config("ca/elsewhere", "ca/server"),
        &["c:9: error: ca/elsewhere.pem cannot serve", "c:13: error: peers reject ca/server.pem"],
    );
    check(
        &config("ca/client", "other/good"),
        &["c:9: error: ca/client.pem cannot serve", "c:13: error: other/good.pem does not verify"],
    );
    check(
        &config("ca/soon", "ca/old"),
        &["c:9: warning: ca/soon.pem expires in", "c:13: error: ca/old.pem expired"],
    );
    check(
        &config("ca/good", "gone").replace("good.key", "old.key"),
        &[
            "c:9: error: tls: private key does not match",
            "c:13: error: cannot read gone.pem",
            "c:14: error: cannot read gone.key",
        ],
    );
    let allowlist = |peer: &str| config("ca/server", peer) + "  allowed-cn: [nobody]\n";
    check(&allowlist("ca/good"), &["c:13: warning: peers reject ca/good.pem"]);
    let unfit = check(&allowlist("ca/server"), &["c:13: error: peers reject ca/server.pem"]);
    assert!(unfit.contains("failed to verify certificate"), "{unfit}");
    check(TLS_MEMBER, &["c:3: error: TLS key/cert", "c:5: error: cannot listen on TLS"]);
    let auto = "client-transport-security:\n  auto-tls: true\npeer-transport-security:\n  \
                auto-tls: true\n";
    check(&format!("{TLS_MEMBER}{auto}"), &[]);

    let key = fs::read_to_string(ca.path("good.key")).unwrap();
    let inline = config("ca/server", "ca/good").replace("ca/server.key", &format!("{key:?}"));
    let text = check(&inline, &["c:10: error: key-file must be a file's path"]);
    assert!(key.lines().all(|line| !text.contains(line)), "{text}");
}

#[test]
fn directories_urls_and_the_password_file_are_checked_in_one_run() {
    let dir = TempDir::new("check-paths");
    fs::write(dir.join("empty"), "\n").unwrap();
    let config = "name: a\ndata-dir: data\ninitial-cluster: a=http://localhost:1\n\
        listen-metrics-urls: http://localhost:2379\ninitial-root-password-file: empty\n\
        log-outputs: [gone/log]\naudit-log: logs/audit\nwal-dir: empty/wal\n";
    let expected = [
        "c:3: error: --initial-cluster has a=http://localhost:1 but missing from",
        "c:4: error: http://localhost:2379 uses a port of listen-client-urls",
        "c:5: error: cannot use --initial-root-password-file empty: the password is empty",
        "c:6: error: the directory of gone/log does not exist",
        "c:8: error: empty is not a directory",
    ];
    let text = assert_check(dir.path(), config, &expected);
    assert!(text.contains("data directory data holds no member"), "{text}");
}

#[test]
fn unprotected_autopilot_is_rejected() {
    let dir = TempDir::new("check-autopilot");
    let config = "name: a\ndata-dir: data\nlisten-peer-urls: http://0.0.0.0:2380\n\
        initial-advertise-peer-urls: http://127.0.0.1:2380\nautopilot-size: 3\n\
        autopilot-peers: http://127.0.0.1:2380\ninitial-cluster-token: unique\n";
    assert_check(dir.path(), config, &["c:3: error: autopilot would let any host"]);
    let launch = Launch::new(&programs::subject_etcd(), dir.path(), "a").args(&["--config-file=c"]);
    Server::spawn(&launch).expect_failure(&["or set --autopilot-insecure"]);

    assert_check(dir.path(), &config.replace("0.0.0.0", "127.0.0.1"), &[]);
    assert_check(dir.path(), &format!("{config}autopilot-insecure: true\n"), &[]);
}

/// Asserts that `member` refuses to start with the file `config`, for the reason `advice`.
#[track_caller]
fn assert_refused(dir: &Path, member: &Member, config: &str, advice: &str) {
    let launch = member.launch(&programs::subject_etcd(), dir);
    fs::write(dir.join("a.yaml"), config).expect("the directory is writable");
    Server::spawn(&launch).expect_failure(&["refusing to start an empty member", advice]);
}

#[test]
fn separate_wal_does_not_hide_a_typo() {
    let (dir, etcd) = (TempDir::new("check-wal"), programs::subject_etcd());
    let mut member = Member::single_member(dir.path(), "a");
    member.data_dir = dir.join("data");
    member.set("wal-dir", "log");
    drop(member.launch(&etcd, dir.path()).start());
    let misspelled = member.yaml().replace("data-dir:", "datadir:");
    assert_refused(dir.path(), &member, &misspelled, "datadir");
    assert_refused(dir.path(), &member, &member.yaml().replace("wal-dir:", "waldir:"), "waldir");
    assert!(!dir.join("a.etcd").exists() && !dir.join("data/member/wal").exists());
    let text = assert_check(dir.path(), &misspelled, &["c:2: error: ", "c: warning: data-dir"]);
    assert!(text.contains("holds no member, but wal-dir"), "{text}");

    fs::rename(&member.data_dir, dir.join("a.etcd")).unwrap();
    let launch = member.launch(&etcd, dir.path());
    fs::write(dir.join("a.yaml"), &misspelled).unwrap();
    assert!(launch.start().log_text().contains("restarting local member"));
}

#[test]
fn ignored_data_dir_fails_only_a_first_start() {
    let (dir, etcd) = (TempDir::new("check-lost"), programs::subject_etcd());
    let member = Member::single_member(dir.path(), "a");
    let rest = member.yaml().replace("data-dir:", "#");
    let cases = [
        ("etcd:\n  data-dir: d\n", "is in a block"),
        ("---\ndata-dir: d\n", "is not in the first YAML document"),
        ("data-dir: d\ndata-dir:\n", "is set again without a value"),
    ];
    for (lines, advice) in cases {
        assert_refused(dir.path(), &member, &format!("{rest}{lines}"), advice);
        assert!(!member.data_dir.exists());
    }
    let launch = member.launch(&etcd, dir.path());
    drop(launch.start());
    for (lines, advice) in cases {
        fs::write(dir.join("a.yaml"), format!("{rest}{lines}")).unwrap();
        assert!(launch.start().log_text().contains(advice));
    }
}

#[test]
fn ignored_request_to_join_is_reported_on_a_first_start() {
    let (dir, etcd) = (TempDir::new("check-join"), programs::subject_etcd());
    let mut member = Member::single_member(dir.path(), "a");
    member.env.push(("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()));
    let launch = member.launch(&etcd, dir.path());
    let advice = "ETCD_INITIAL_CLUSTER_STATE=existing is ignored";
    for is_first in [true, false] {
        let mut check = Command::new(&etcd);
        check.arg("--check-config").args(&launch.args).env_clear().envs(member.env.clone());
        let output = check.output().unwrap();
        assert!(output.status.success());
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains(advice), is_first);
        let log = launch.start().log_text();
        assert_eq!(log.contains(advice), is_first, "{log}");
        assert_eq!(log.contains("replaces these initial cluster settings"), is_first, "{log}");
    }
}

#[test]
fn misspelled_data_dir_fails_only_a_first_start() {
    let (dir, etcd) = (TempDir::new("check-typo"), programs::subject_etcd());
    let member = Member::single_member(dir.path(), "a");
    let launch = member.launch(&etcd, dir.path());
    let misspelled = member.yaml().replace("data-dir:", "datadir:");
    fs::write(dir.join("a.yaml"), &misspelled).unwrap();
    let mut refused = Server::spawn(&launch);
    assert_eq!(refused.wait_exit(START_TIMEOUT).and_then(|status| status.code()), Some(1));
    let advice = r#"unknown key \"datadir\"; did you mean \"data-dir\"?"#;
    assert!(refused.log_text().contains(&format!("a.yaml:2: error: {advice}")));
    assert_eq!(names_in(dir.path()), ["a.1.log", "a.yaml"]);

    // The correct key names the default directory, so the typo then finds the same data.
    drop(member.launch(&etcd, dir.path()).start());
    fs::write(dir.join("a.yaml"), &misspelled).unwrap();
    let running = launch.start();
    assert!(running.log_text().contains(&format!("a.yaml:2: warning: {advice}")));
    let text = assert_check(dir.path(), &member.yaml(), &[]);
    assert!(text.contains("holds a member"), "{text}");
}
