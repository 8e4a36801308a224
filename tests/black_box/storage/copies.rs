//! Starts, restores and inspects file copies of a data directory, as `docs/guides/disk.md` lists
//! them. The tests of `quoin-datadir` cover the variants and interruptions of such starts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quoin_tests::blocking::{BlockingClient, ENTRY_VALUE};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::member_files::{
    copy, files_under, has_open, inspect, store_files, wait_for_checkpoint,
};
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::MIB;
use quoin_tests::{programs, wait};
use quoin_vfs::OsFs;

const CHECKPOINT_ENTRIES: usize = 10;
/// Enough keys for a checkpoint and a log after it.
const KEYS: usize = 15;
const DATABASE: &str = "member/snap/db";
const FORCE: &str = "force-new-cluster";
const NEWER_ENTRIES: &str = "has newer entries";

/// A single member that a test stops, starts and copies.
struct CopiedMember {
    cluster: Cluster,
    data_dir: PathBuf,
}

impl CopiedMember {
    /// Configures a member, whose data directory does not exist yet.
    fn new() -> Self {
        let mut cluster = Cluster::prepare(&programs::subject_etcd(), 1, "copies");
        cluster
            .set_all(&[("snapshot-count", &CHECKPOINT_ENTRIES.to_string()), ("enable-v2", "true")]);
        Self { data_dir: cluster.members[0].data_dir.clone(), cluster }
    }

    /// Returns a stopped member whose `member/snap/db` has the keys `early`, but not `late`.
    fn with_stale_database() -> Self {
        let mut member = Self::new();
        let database = member.data_dir.join(DATABASE);
        let stale = member.cluster.dir().join("stale.db");
        member.write_and_stop("early");
        copy(&database, &stale);
        member.write_and_stop("late");
        copy(&stale, &database);
        member
    }

    fn start(&mut self) -> BlockingClient {
        self.cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        BlockingClient::new(&self.cluster.members[0].client_url)
    }

    fn start_forced(&mut self) -> BlockingClient {
        self.cluster.members[0].set(FORCE, "true");
        let client = self.start();
        self.cluster.members[0].settings.pop();
        client
    }

    /// Writes one v2 key and [`KEYS`] v3 keys that start with `prefix`.
    fn write_and_stop(&mut self, prefix: &str) {
        let client = self.start();
        self.v2(&["set", prefix, "v2"]);
        let index = client.status().raft_applied_index;
        for key in 0..KEYS {
            client.put(&format!("{prefix}{key}"), &ENTRY_VALUE).expect("a put");
        }
        wait_for_checkpoint(&self.data_dir, index);
        self.cluster.stop(0);
    }

    /// Returns whether the commit index in the log covers its last entry.
    fn is_log_committed(&self) -> bool {
        let dir = self.data_dir.join("member/wal");
        let from = quoin_wal::snapshots(&OsFs, &dir).ok().and_then(|mut all| all.pop());
        quoin_wal::read(&OsFs, &dir, from.as_ref()).is_ok_and(|log| {
            log.entries.last().is_none_or(|last| last.index <= log.hard_state.commit)
        })
    }

    fn v2(&self, args: &[&str]) -> String {
        let ctl = self.cluster.ctl_all();
        ctl.env("ETCDCTL_API", "2").ok(args)
    }

    /// Restores `snapshot` as the data directory, and returns the log.
    fn restore(&self, snapshot: &Path, flags: &[&str]) -> String {
        self.cluster.members[0]
            .restore(&programs::subject_etcdutl(), snapshot, flags)
            .success()
            .stderr
            .clone()
    }

    fn copy_from(&self, source: &Self, part: &str) {
        copy(&source.data_dir.join(part), &self.data_dir.join(part));
    }

    /// Runs `etcdutl inspect`, and checks its exit code, its output and that no file changes.
    #[track_caller]
    fn check_plan(&self, flags: &[&str], code: i32, lines: &[&str]) {
        let before = fingerprints(&self.data_dir);
        let plan = inspect(&self.data_dir, flags);
        assert_eq!(plan.code, code, "{plan:?}");
        for line in lines {
            assert!(plan.stdout.contains(line), "no {line:?} in {plan:?}");
        }
        assert_eq!(fingerprints(&self.data_dir), before);
    }
}

/// Returns the number of keys that start with `early` and with `late`.
fn counts(client: &BlockingClient) -> [usize; 2] {
    ["early", "late"].map(|prefix| client.list(prefix).expect("a read").kvs.len())
}

/// Returns the modification time and the checksum of each file.
fn fingerprints(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, u32)> {
    let fingerprint = |path: PathBuf| {
        let modified = path.metadata().and_then(|file| file.modified()).expect("a time");
        let checksum = crc32c::crc32c(&std::fs::read(&path).expect("the file can be read"));
        (path, (modified, checksum))
    };
    files_under(dir).into_iter().map(fingerprint).collect()
}

#[test]
fn copy_of_snap_and_wal_starts_as_inspect_predicts() {
    let source = CopiedMember::with_stale_database();
    source.check_plan(&[], 0, &["checkpoint: entry ", "result: starts from the checkpoint"]);

    let mut member = CopiedMember::new();
    member.copy_from(&source, "member/snap");
    member.copy_from(&source, "member/wal");
    let plan = ["checkpoint: none", "step: import member/snap/db", "starts from member/snap/db"];
    member.check_plan(&[], 0, &plan);
    assert_eq!(counts(&member.start()), [KEYS, KEYS]);
    assert_eq!([member.v2(&["get", "early"]), member.v2(&["get", "late"])], ["v2\n", "v2\n"]);
}

/// The log was copied first, and the other files after more writes.
#[test]
fn torn_copy_starts_as_inspect_predicts() {
    let mut source = CopiedMember::new();
    let mut member = CopiedMember::new();
    source.write_and_stop("early");
    member.copy_from(&source, "member/wal");
    source.write_and_stop("late");
    for part in ["member/wal/synced", "member/snap", "member/store"] {
        member.copy_from(&source, part);
    }

    // The checkpoint is used instead of the database if it has the last write too.
    for flags in [&[][..], &["--force-new-cluster"]] {
        member.check_plan(flags, 0, &["step: continue ", "lacks: "]);
    }
    assert_eq!(counts(&member.start()), [KEYS, KEYS]);
    member.cluster.wait_log(0, "started from an incomplete copy of a data directory");
}

#[test]
fn restore_of_a_stale_database_in_place_is_refused_with_both_ways_out() {
    let source = CopiedMember::with_stale_database();
    let mut member = CopiedMember::new();
    let database = source.data_dir.join(DATABASE);
    let link = source.cluster.dir().join("link.db");
    std::os::unix::fs::symlink(&database, &link).expect("a link");
    let refusal = |file: &Path| {
        let tool = programs::subject_etcdutl();
        let outcome = member.cluster.members[0].restore(&tool, file, &["--skip-hash-check"]);
        outcome.assert_fails(NEWER_ENTRIES);
        outcome.stderr
    };
    refusal(&link);
    let log = refusal(&database);

    let moved = source.cluster.dir().join("moved.db");
    copy(&database, &moved);
    member.restore(&moved, &["--skip-hash-check"]);
    assert_eq!(counts(&member.start()), [KEYS, 0]);

    let data_dir = source.data_dir.display().to_string();
    assert!(log.contains(&format!("`etcdutl salvage --data-dir {data_dir} --output ")), "{log}");
    let salvaged = source.cluster.dir().join("salvaged.db");
    let args = ["salvage", "--data-dir", &data_dir, "--output", &salvaged.display().to_string()];
    Etcdctl::bare(&programs::subject_etcdutl()).ok(&args);
    let mut member = CopiedMember::new();
    member.restore(&salvaged, &[]);
    assert_eq!(counts(&member.start()), [KEYS, KEYS]);
}

#[test]
fn restore_of_a_current_database_does_not_warn() {
    let mut source = CopiedMember::new();
    source.write_and_stop("early");
    let database = source.data_dir.join(DATABASE);
    let log = CopiedMember::new().restore(&database, &["--skip-hash-check"]);
    assert!(!log.contains(NEWER_ENTRIES), "{log}");
}

#[test]
fn v2_backup_starts_with_a_current_database() {
    let mut source = CopiedMember::new();
    source.write_and_stop("early");
    source.write_and_stop("late");
    check_v2_backups(&source, [KEYS, KEYS], &["early", "late"]);
}

/// The backup's log has no v3 entries, so it adds no v3 key to the database.
#[test]
fn v2_backup_starts_with_a_stale_database() {
    check_v2_backups(&CopiedMember::with_stale_database(), [KEYS, 0], &["early", "late"]);
}

/// etcd's `etcdctl` writes these entries before the record of the snapshot that they follow.
#[test]
fn v2_backup_starts_with_a_stale_database_and_entries_after_its_snapshot() {
    let mut source = CopiedMember::with_stale_database();
    let database = source.data_dir.join(DATABASE);
    let stale = source.cluster.dir().join("stale.db");
    source.start().put("last", b"value").expect("a put");

    // etcd's `etcdctl` lowers the commit index for each entry that it drops, even an uncommitted
    // one. Neither etcd nor quoin starts from a backup whose snapshot is then beyond that index.
    wait::until("the log records the commit", || source.is_log_committed());
    source.cluster.kill(0);
    copy(&stale, &database);
    check_v2_backups(&source, [KEYS, 0], &["early", "late"]);
}

/// Follows the procedure of etcd 3.4 and older, with either `etcdctl`: runs `etcdctl backup`, adds
/// `member/snap/db`, and starts with `--force-new-cluster`.
fn check_v2_backups(source: &CopiedMember, expected: [usize; 2], v2_keys: &[&str]) {
    for program in [programs::subject_etcdctl(), programs::reference_v2_etcdctl()] {
        println!("backup by {}", program.display());
        let mut member = CopiedMember::new();
        Etcdctl::bare(&program).env("ETCDCTL_API", "2").ok(&[
            "backup",
            &format!("--data-dir={}", source.data_dir.display()),
            &format!("--backup-dir={}", member.data_dir.display()),
        ]);
        member.copy_from(source, DATABASE);
        let client = member.start_forced();
        assert_eq!(counts(&client), expected);

        // New entries must not be skipped as already applied to the database.
        client.put("new", b"value").expect("a put");
        member.cluster.kill(0);
        let client = member.start();
        assert_eq!(counts(&client), expected);
        assert_eq!(client.get("new").expect("a read"), Some(b"value".to_vec()));
        for key in v2_keys {
            assert_eq!(member.v2(&["get", key]), "v2\n");
        }
    }
}

/// `tar` has a file open while the member removes it, and `cp -l` has linked another.
#[test]
fn obsolete_files_keep_their_bytes_for_other_readers() {
    const VALUES_PER_SEGMENT: usize = 4;
    let mut member = CopiedMember::new();
    let client = member.start();
    let mut rng = Rng::new(1);
    for key in 0..2 * VALUES_PER_SEGMENT {
        client.put(&format!("large{key}"), &rng.bytes(MIB as usize)).expect("a put");
        if (key + 1) % VALUES_PER_SEGMENT == 0 {
            wait_for_checkpoint(&member.data_dir, client.advance(2 * CHECKPOINT_ENTRIES));
        }
    }
    member.cluster.stop(0);

    let mut obsolete = store_files(&member.data_dir, "segment-");
    obsolete.retain(|path| path.metadata().is_ok_and(|file| file.len() > MIB));
    assert!(obsolete.len() >= 2, "{obsolete:?}");
    let database = member.data_dir.join(DATABASE);
    let read = |path: &Path| std::fs::read(path).expect("the file can be read");
    let links = [(&obsolete[0], "segment"), (&database, "db")].map(|(path, name)| {
        let link = member.cluster.dir().join(name);
        std::fs::hard_link(path, &link).expect("a new link");
        (link, read(path))
    });
    let mut opened = File::open(&obsolete[1]).expect("the file exists");
    let opened_bytes = read(&obsolete[1]);

    let client = member.start();
    client.delete_prefix("large").expect("a delete");
    client.compact().expect("a compaction");
    for path in &obsolete[..2] {
        let is_freed = || !path.exists() && !has_open(member.cluster.server(0), path);
        wait::until(&format!("{} is freed", path.display()), is_freed);
    }
    member.cluster.stop(0);
    assert!(read(&database) != links[1].1, "the database was not replaced");

    for (link, expected) in links {
        assert!(read(&link) == expected, "{} changed", link.display());
    }
    let mut bytes = Vec::new();
    opened.read_to_end(&mut bytes).expect("the file can be read");
    assert!(bytes == opened_bytes, "the open file changed");
}
