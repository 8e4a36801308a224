//! Regression tests for the etcd security advisories that no other test covers. SECURITY.md
//! lists all advisories.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use prost::Message;
use quoin_tests::cluster::Member;
use quoin_tests::programs::subject_etcd;
use quoin_tests::rpc::http_get;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::users::Script;

const PATIENCE: Duration = Duration::from_secs(30);

/// Setup script in which `alice` may read only the key `k`.
const USERS: [&str; 9] = [
    "- user-add root hush-root",
    "- grant-role root root",
    "- user-add alice hush-alice",
    "- role-add reader",
    "- allow reader READ k",
    "- grant-role alice reader",
    "- enable",
    "- login root hush-root",
    "- login alice hush-alice",
];

/// CVE-2026-73499: a watch on all keys from `k` onward must not be authorized as a watch on `k`
/// alone.
#[tokio::test]
async fn single_key_permission_does_not_allow_from_key_watch() {
    let dir = TempDir::new("advisory-watch");
    let (_server, mut script) = start_with_users(&dir).await;
    check(&mut script, "alice watch k", "canceled: false").await;
    check(&mut script, "alice watch k *", "permission denied").await;
}

/// GHSA-528j and CVE-2021-28235: passwords must not appear in the Raft log or on a debug page.
#[tokio::test]
async fn passwords_do_not_leak_to_files_or_debug_pages() {
    let dir = TempDir::new("advisory-passwords");
    let (mut server, mut script) = start_with_users(&dir).await;
    check(&mut script, "root passwd alice hush-new", "header").await;
    check(&mut script, "- login alice hush-wrong", "authentication failed").await;
    check(&mut script, "root user-add alice hush-again", "already exists").await;
    for path in ["/debug/requests", "/debug/events", "/debug/vars", "/metrics"] {
        assert!(!http_get(script.url(), path).1.contains("hush-"), "{path}");
    }
    server.stop();
    assert!(files_with(dir.path(), "alice").contains(".wal"), "the search reads the Raft log");
    assert_eq!(files_with(dir.path(), "hush-"), "");
}

/// GHSA-pm3m: a negative retention would make a member compact continuously.
#[test]
fn negative_compaction_retention_is_rejected() {
    for mode in ["periodic", "revision"] {
        let dir = TempDir::new("advisory-retention");
        let mut member = Member::single_member(dir.path(), "m");
        member.set("auto-compaction-mode", mode);
        member.set("auto-compaction-retention", "-1");
        let started = Server::start(&member.launch_by_flags(&subject_etcd(), dir.path()));
        let log = started.err().unwrap_or_else(|| panic!("the member started: {mode}"));
        assert!(log.contains("CompactionRetention"), "{mode}: {log}");
    }
}

/// CVE-2020-15112: a WAL entry with an index far past the end of the log must not cause a panic.
#[test]
fn wal_entry_past_the_end_of_the_log_is_rejected() {
    let dir = TempDir::new("advisory-index");
    let member = Member::single_member(dir.path(), "m");
    let launch = member.launch_by_flags(&subject_etcd(), dir.path());
    launch.start().kill();
    let segment = member.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    append(&segment, &Entry { term: 2, index: 987_654_321_000 });
    let mut server = Server::spawn(&launch);
    let status = server.wait_exit(PATIENCE).expect("the member exits");
    let log = server.log_text();
    assert!(
        !status.success() && log.contains("987654321000") && !log.contains("panicked"),
        "{log}"
    );
}

/// A WAL record.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// Running CRC-32C over the data of all records up to and including this one.
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Entry {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
}

/// Appends an entry with a valid checksum after the last record of a WAL segment. See
/// `docs/internals/formats.md` for the format.
fn append(segment: &Path, entry: &Entry) {
    const ENTRY_KIND: i64 = 2;
    let bytes = std::fs::read(segment).expect("the first segment");
    let (mut end, mut checksum) = (0, 0);
    while let Some(word) = bytes[end..].first_chunk().filter(|word| **word != [0; 4]) {
        let length = u32::from_le_bytes(*word) as usize;
        checksum = Record::decode(&bytes[end + 8..][..length]).expect("a record").checksum;
        end += 8 + length.next_multiple_of(8);
    }
    let data = entry.encode_to_vec();
    let checksum = crc32c::crc32c_append(checksum, &data);
    let record = Record { kind: ENTRY_KIND, checksum, data }.encode_to_vec();
    let padding = vec![0; record.len().next_multiple_of(8) - record.len()];
    let mut word = (record.len() as u64).to_le_bytes();
    word[7] = if padding.is_empty() { 0 } else { 0x80 | padding.len() as u8 };
    let file = File::options().write(true).open(segment).expect("the first segment");
    file.write_all_at(&[&word[..], &record, &padding].concat(), end as u64).expect("free space");
}

/// Starts a member with the most verbose logging and runs the [`USERS`] script.
async fn start_with_users(dir: &TempDir) -> (Server, Script) {
    let mut member = Member::single_member(dir.path(), "m");
    let settings = [
        ("bcrypt-cost", "4"),
        ("log-level", "debug"),
        ("enable-pprof", "true"),
        ("warning-apply-duration", "1ns"),
        ("warning-unary-request-duration", "1ns"),
    ];
    member.set_all(&settings);
    let server = member.launch_by_flags(&subject_etcd(), dir.path()).start();
    let mut script = Script::new(&member.client_url);
    for line in USERS {
        check(&mut script, line, "header").await;
    }
    (server, script)
}

async fn check(script: &mut Script, line: &str, expected: &str) {
    let response = script.run(line).await;
    assert!(response.contains(expected), "{line}: {response}");
}

/// Returns the paths of the files under `dir` that contain `text`, one per line.
fn files_with(dir: &Path, text: &str) -> String {
    let output = Command::new("grep").args(["-rlF", text]).arg(dir).output();
    String::from_utf8_lossy(&output.expect("grep is installed").stdout).into_owned()
}
