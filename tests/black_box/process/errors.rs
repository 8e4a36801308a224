//! Tests operator mistakes and disk failures. Each must produce one clear error and etcd's exit
//! code, without corrupting data. Every test then removes the cause and checks that all
//! acknowledged data is served.

use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::member_files::wal_segments;
use quoin_tests::programs;
use quoin_tests::server::Server;
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

/// Timeout for a failing start to exit.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);
const KEYS: usize = 30;
/// The file size limit that simulates a full disk.
const FULL_AT_BYTES: usize = 8192;

fn prepare(label: &str) -> Cluster {
    Cluster::prepare(&programs::subject_etcd(), 1, label)
}

/// Starts the member if it is stopped, and writes [`KEYS`] keys.
fn fill(cluster: &mut Cluster) {
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    for number in 0..KEYS {
        let put = ["put", &format!("key{number:02}"), "acknowledged"];
        assert_eq!(cluster.reference_ctl(0).ok(&put), "OK\n");
    }
}

/// Asserts that all keys written by [`fill`] exist.
fn has_everything(cluster: &Cluster) {
    let found = cluster.reference_ctl(0).ok(&["get", "key", "--prefix", "--print-value-only"]);
    assert_eq!(found, "acknowledged\n".repeat(KEYS));
}

#[test]
fn port_conflict_error_names_the_address() {
    let mut cluster = prepare("port");
    fill(&mut cluster);
    cluster.kill(0);
    for url in [&cluster.members[0].client_url, &cluster.members[0].peer_url] {
        let address = url.strip_prefix("http://").expect("an http:// URL");
        let holder = TcpListener::bind(address).expect("the port is free again");
        Server::spawn(&cluster.launch(0)).expect_failure(&["address already in use", address]);
        drop(holder);
    }
    cluster.restart(0);
    has_everything(&cluster);
}

/// etcd waits for the lock indefinitely and logs a message after ten seconds; quoin reports the
/// conflict immediately and exits. Neither modifies the first process's files.
#[test]
fn second_process_does_not_touch_the_data_dir() {
    let mut cluster = prepare("second");
    fill(&mut cluster);
    let mut second = Member::single_member(cluster.dir(), "m1");
    second.advertised_peer_url = cluster.members[0].advertised_peer_url.clone();
    second.initial_cluster = cluster.members[0].initial_cluster.clone();
    let home = cluster.dir().join("second");
    std::fs::create_dir(&home).expect("a new directory");
    let program = programs::subject_etcd();
    let launch = second.launch(&program, &home);
    if programs::is_upstream(&program) {
        let mut server = Server::spawn(&launch);
        server.expect_log("flocked by another process");
    } else {
        let data_dir = second.data_dir.display().to_string();
        Server::spawn(&launch).expect_failure(&[&data_dir, "another process"]);
    }
    has_everything(&cluster);
    assert_eq!(cluster.reference_ctl(0).ok(&["put", "more", "works"]), "OK\n");
}

#[test]
fn initial_cluster_without_own_name_or_url_is_rejected() {
    let mut cluster = prepare("initial-cluster");
    let url = cluster.members[0].peer_url.clone();
    let no_name = r#"couldn't find local name \"m1\" in the initial cluster configuration"#;
    let advertised = format!("--initial-advertise-peer-urls={url}");
    for (wrong, texts) in [
        (format!("other={url}").as_str(), &[no_name][..]),
        ("m1=http://127.0.0.1:1", &["--initial-cluster", "http://127.0.0.1:1", &advertised]),
    ] {
        cluster.wipe(0);
        cluster.members[0].set("initial-cluster", wrong);
        Server::spawn(&cluster.launch(0)).expect_failure(texts);

        cluster.members[0].unset("initial-cluster");
        fill(&mut cluster);
        has_everything(&cluster);
    }
}

/// One byte in the middle of the WAL is corrupted. The member must not start from a partial log,
/// and must not repair the corruption as if it were a torn tail. Restoring the byte recovers all
/// data.
#[test]
fn corrupted_wal_is_rejected_and_left_unmodified() {
    let mut cluster = prepare("wal");
    fill(&mut cluster);
    cluster.kill(0);
    let [wal] = wal_segments(&cluster.members[0].data_dir).try_into().expect("one segment");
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
        Server::spawn(&cluster.launch(0)).expect_failure(&["crc mismatch"]);
    } else {
        // The error names the file and the problem.
        Server::spawn(&cluster.launch(0)).expect_failure(&[&wal.display().to_string(), "checksum"]);
    }
    assert!(std::fs::read(&wal).expect("the log can be read") == damaged, "the log was changed");
    file.write_all_at(b"e", position + 1).expect("a byte can be written");
    cluster.restart(0);
    has_everything(&cluster);
}

/// A file size limit simulates a full disk: writes past it fail, and it can be set and lifted
/// without root.
#[test]
fn full_disk_stops_the_member_with_an_error() {
    let mut cluster = prepare("full");
    let mut launch = cluster.launch(0);
    launch.ignore_file_size_signal = true;
    cluster.spawn_as(0, &launch);
    fill(&mut cluster);
    // Grow the log so that every further append is past the limit.
    let filler = "x".repeat(2 * FULL_AT_BYTES);
    assert_eq!(cluster.reference_ctl(0).ok(&["put", "filler", &filler]), "OK\n");
    let maximum = getrlimit(Resource::Fsize).maximum;
    let limit = Rlimit { current: u64::try_from(FULL_AT_BYTES).ok(), maximum };
    prlimit(Some(cluster.server(0).pid()), Resource::Fsize, limit)
        .expect("the limit of a child can be set");
    let outcome =
        cluster.reference_ctl(0).run(&["--command-timeout=3s", "put", "unacknowledged", "x"]);
    assert_ne!(outcome.code, 0, "a write to a full disk was acknowledged: {outcome:?}");
    assert!(cluster.server(0).wait_exit(REFUSAL_TIMEOUT).is_some(), "still running on a full disk");
    if !programs::is_upstream(&programs::subject_etcd()) {
        cluster.server(0).expect_failure(&["File too large"]);
    }
    cluster.restart(0);
    has_everything(&cluster);
}

/// The first start fails partway. etcd leaves behind a database that it cannot open; quoin must
/// then start as if the directory were new.
#[test]
fn full_disk_at_first_start_does_not_block_the_next_start() {
    let mut cluster = prepare("full-start");
    let mut launch = cluster.launch(0);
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
    Server::spawn(&launch).expect_failure(&["File too large"]);
    fill(&mut cluster);
    has_everything(&cluster);
}
