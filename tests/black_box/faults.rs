//! Tests operator mistakes and disk failures. Each must produce one clear error and etcd's exit
//! code, without corrupting data. Every test then removes the cause and checks that all
//! acknowledged data is served.

use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

/// Timeout for a failing start to exit.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);
const KEYS: usize = 30;
/// The file size limit that simulates a full disk.
const FULL_AT_BYTES: usize = 8192;

/// A single member with its own temporary directory.
struct Victim {
    member: Member,
    dir: TempDir,
}

impl Victim {
    fn new(label: &str) -> Self {
        let dir = TempDir::new(label);
        Self { member: Member::single_member(dir.path(), "m1"), dir }
    }

    fn launch(&self) -> Launch {
        self.member.launch(&programs::subject_etcd(), self.dir.path())
    }

    fn start(&self) -> Server {
        Server::start(&self.launch()).unwrap_or_else(|error| panic!("{error}"))
    }

    fn ctl(&self) -> Etcdctl {
        let endpoints = [self.member.client_url.clone()];
        Etcdctl::new(&programs::reference_etcdctl(), &endpoints)
    }

    fn fill(&self) {
        let ctl = self.ctl();
        for number in 0..KEYS {
            assert_eq!(ctl.ok(&["put", &format!("key{number:02}"), "acknowledged"]), "OK\n");
        }
    }

    /// Asserts that all keys written by [`Self::fill`] exist.
    fn has_everything(&self) {
        let found = self.ctl().ok(&["get", "key", "--prefix", "--print-value-only"]);
        assert_eq!(found, "acknowledged\n".repeat(KEYS));
    }
}

/// Asserts that startup fails with exit code 1, without a panic, and that the log contains all of
/// `texts`.
#[track_caller]
fn refuses(launch: &Launch, texts: &[&str]) {
    let mut server = Server::spawn(launch);
    let status = server.wait_exit(REFUSAL_TIMEOUT);
    let log = server.log_tail();
    let status = status.unwrap_or_else(|| panic!("still running after {REFUSAL_TIMEOUT:?}\n{log}"));
    assert_eq!(status.code(), Some(1), "{status}\n{log}");
    for text in texts {
        assert!(server.log_text().contains(text), "the log does not contain {text:?}\n{log}");
    }
    assert!(!server.log_text().contains("panicked"), "the member panicked\n{log}");
}

#[test]
fn port_conflict_error_names_the_address() {
    let victim = Victim::new("port");
    let mut server = victim.start();
    victim.fill();
    server.kill();
    for url in [&victim.member.client_url, &victim.member.peer_url] {
        let address = url.strip_prefix("http://").expect("an http:// URL");
        let holder = TcpListener::bind(address).expect("the port is free again");
        refuses(&victim.launch(), &["address already in use", address]);
        drop(holder);
    }
    let _server = victim.start();
    victim.has_everything();
}

/// etcd waits for the lock indefinitely and logs a message after ten seconds; quoin reports the
/// conflict immediately and exits. Neither modifies the first process's files.
#[test]
fn second_process_does_not_touch_the_data_dir() {
    let victim = Victim::new("second");
    let _first = victim.start();
    victim.fill();
    let mut second = Member::single_member(victim.dir.path(), "m1");
    second.advertised_peer_url = victim.member.advertised_peer_url.clone();
    second.initial_cluster = victim.member.initial_cluster.clone();
    let home = victim.dir.join("second");
    std::fs::create_dir(&home).expect("a new directory");
    let program = programs::subject_etcd();
    let launch = second.launch(&program, &home);
    if programs::is_upstream(&program) {
        let mut server = Server::spawn(&launch);
        let waits = server.wait_log("flocked by another process", REFUSAL_TIMEOUT);
        waits.unwrap_or_else(|text| panic!("{text}"));
    } else {
        let data_dir = second.data_dir.display().to_string();
        refuses(&launch, &[&data_dir, "another process"]);
    }
    victim.has_everything();
    assert_eq!(victim.ctl().ok(&["put", "more", "works"]), "OK\n");
}

#[test]
fn initial_cluster_without_own_name_is_rejected() {
    let mut victim = Victim::new("name");
    let right = victim.member.initial_cluster.clone();
    victim.member.initial_cluster = right.replace("m1=", "other=");
    let text = r#"couldn't find local name \"m1\" in the initial cluster configuration"#;
    refuses(&victim.launch(), &[text]);
    victim.member.initial_cluster = right;
    let _server = victim.start();
    victim.fill();
    victim.has_everything();
}

#[test]
fn initial_cluster_with_mismatched_url_is_rejected() {
    let mut victim = Victim::new("url");
    let right = victim.member.initial_cluster.clone();
    victim.member.initial_cluster = "m1=http://127.0.0.1:1".to_owned();
    let advertised = format!("--initial-advertise-peer-urls={}", victim.member.peer_url);
    refuses(&victim.launch(), &["--initial-cluster", "http://127.0.0.1:1", &advertised]);
    victim.member.initial_cluster = right;
    let _server = victim.start();
    victim.fill();
    victim.has_everything();
}

/// One byte in the middle of the WAL is corrupted. The member must not start from a partial log,
/// and must not repair the corruption as if it were a torn tail. Restoring the byte recovers all
/// data.
#[test]
fn corrupted_wal_is_rejected_and_left_unmodified() {
    let victim = Victim::new("wal");
    let mut server = victim.start();
    victim.fill();
    server.kill();
    let wal = only_segment(&victim.member.data_dir.join("member/wal"));
    let before = std::fs::read(&wal).expect("the log can be read");
    let end = before.iter().rposition(|&byte| byte != 0).expect("the log is not empty");
    let key =
        before.windows(5).position(|bytes| bytes == b"key15").expect("the log contains the key");
    assert!(key < end);
    let file = std::fs::File::options().write(true).open(&wal).expect("the log can be opened");
    let position = u64::try_from(key).expect("an offset");
    file.write_all_at(b"k", position + 1).expect("a byte can be written");
    let damaged = std::fs::read(&wal).expect("the log can be read");
    if programs::is_upstream(&programs::subject_etcd()) {
        refuses(&victim.launch(), &["crc mismatch"]);
    } else {
        // The error names the file and the problem.
        refuses(&victim.launch(), &[&wal.display().to_string(), "checksum"]);
    }
    assert!(std::fs::read(&wal).expect("the log can be read") == damaged, "the log was changed");
    file.write_all_at(b"e", position + 1).expect("a byte can be written");
    let _server = victim.start();
    victim.has_everything();
}

fn only_segment(dir: &Path) -> PathBuf {
    let entries = std::fs::read_dir(dir).expect("the log has a directory");
    let paths = entries.map(|entry| entry.expect("an entry can be read").path());
    let mut segments: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|name| name == "wal")).collect();
    assert_eq!(segments.len(), 1, "{segments:?}");
    segments.remove(0)
}

/// A file size limit simulates a full disk: writes past it fail, and it can be set and lifted
/// without root.
#[test]
fn full_disk_stops_the_member_with_an_error() {
    let victim = Victim::new("full");
    let mut launch = victim.launch();
    launch.ignore_file_size_signal = true;
    let mut server = Server::start(&launch).unwrap_or_else(|error| panic!("{error}"));
    victim.fill();
    // Grow the log so that every further append is past the limit.
    let filler = "x".repeat(2 * FULL_AT_BYTES);
    assert_eq!(victim.ctl().ok(&["put", "filler", &filler]), "OK\n");
    let maximum = getrlimit(Resource::Fsize).maximum;
    let limit = Rlimit { current: u64::try_from(FULL_AT_BYTES).ok(), maximum };
    prlimit(Some(server.pid()), Resource::Fsize, limit).expect("the limit of a child can be set");
    let outcome = victim.ctl().run(&["--command-timeout=3s", "put", "unacknowledged", "x"]);
    assert_ne!(outcome.code, 0, "a write to a full disk was acknowledged: {outcome:?}");
    let status = server.wait_exit(REFUSAL_TIMEOUT);
    let log = server.log_tail();
    let status = status.unwrap_or_else(|| panic!("still running on a full disk\n{log}"));
    if !programs::is_upstream(&programs::subject_etcd()) {
        assert_eq!(status.code(), Some(1), "{status}\n{log}");
        assert!(log.contains("File too large"), "{log}");
        assert!(!log.contains("panicked"), "{log}");
    }
    let _server = victim.start();
    victim.has_everything();
}

/// The first start fails partway. etcd leaves behind a database that it cannot open; quoin must
/// then start as if the directory were new.
#[test]
fn full_disk_at_first_start_does_not_block_the_next_start() {
    let victim = Victim::new("full-start");
    let mut launch = victim.launch();
    let script = "trap '' XFSZ; ulimit -f 8; exec \"$@\"";
    let program = launch.program.display().to_string();
    launch.args.splice(0..0, ["-c", script, "sh", &program].map(str::to_owned));
    launch.program = "/bin/sh".into();
    if programs::is_upstream(&programs::subject_etcd()) {
        let mut server = Server::spawn(&launch);
        assert!(server.wait_exit(REFUSAL_TIMEOUT).is_some(), "{}", server.log_tail());
        println!("etcd cannot restart on its leftover files: nothing more to check");
        return;
    }
    refuses(&launch, &["File too large"]);
    let _server = victim.start();
    victim.fill();
    victim.has_everything();
}
