//! Tests the guides' procedures for lost members and quorums, and common mistakes in them. All
//! connections use TLS, and all requests need a password.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::succeed;
use quoin_tests::member_files::{store_files, wait_for_checkpoint};
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdutl};
use quoin_tests::rng::Rng;

const PATIENCE: Duration = Duration::from_mins(2);
const KEYS: usize = 12;
const REBUILT: &str = "rebuilt this member from its peers";
const FORCE: &str = "force-new-cluster";
const STATE: &str = "initial-cluster-state";

/// A cluster with TLS and authentication.
struct Secure {
    cluster: Cluster,
    authority: CertificateAuthority,
}

impl Secure {
    /// Starts the members, enables authentication and writes `KEYS` keys under `key/`.
    fn start(program: &Path, size: usize, label: &str) -> Self {
        let mut cluster = Cluster::prepare(program, size, label);
        let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
        authority.sign("member", "DNS:localhost,IP:127.0.0.1");
        let [certificate, key] = authority.files("member");
        let clients = format!("{{cert-file: {certificate}, key-file: {key}}}");
        for member in &mut cluster.members {
            member.secure_peer_urls();
            member.client_url = member.client_url.replace("http://", "https://");
        }
        cluster.set_all(&[
            ("peer-transport-security", &authority.mutual_tls("member", "")),
            ("client-transport-security", &clients),
            ("snapshot-count", "10"),
            ("bcrypt-cost", "4"),
            ("strict-reconfig-check", "false"),
        ]);
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        let secure = Self { cluster, authority };
        secure.anonymous(0).enable_auth("secret");
        secure.write("key/", KEYS);
        secure
    }

    fn anonymous(&self, position: usize) -> Etcdctl {
        self.cluster
            .ctl(position)
            .trusting(&self.authority)
            .env("ETCDCTL_DIAL_TIMEOUT", "20s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
    }

    fn root(&self, position: usize) -> Etcdctl {
        self.anonymous(position).env("ETCDCTL_USER", "root:secret")
    }

    /// Retries a command until it succeeds, as the docs do, because there may be no leader yet.
    fn retry(&self, position: usize, args: &[&str]) -> String {
        self.root(position).until_ok(args)
    }

    fn write(&self, prefix: &str, count: usize) {
        for key in 0..count {
            self.retry(0, &["put", &format!("{prefix}{key}"), "value"]);
        }
    }

    fn count(&self, position: usize, prefix: &str) -> usize {
        self.retry(position, &["get", prefix, "--prefix", "--keys-only"]).matches(prefix).count()
    }

    /// Asserts that a member has all the keys, and rejects unauthenticated reads.
    fn check(&self, position: usize) {
        assert_eq!(self.count(position, "key/"), KEYS);
        let refused = self.anonymous(position).run(&["get", "key/0"]);
        assert!(refused.stderr.contains("user name is empty"), "{refused:?}");
    }

    fn members(&self) -> usize {
        self.retry(0, &["member", "list"]).lines().count()
    }

    fn path(&self, position: usize, name: &str) -> PathBuf {
        self.cluster.members[position].data_dir.join("member").join(name)
    }

    fn applied_index(&self, position: usize) -> u64 {
        let status = self.retry(position, &["endpoint", "status", "-w", "json"]);
        let status: serde_json::Value = serde_json::from_str(&status).expect("the status is JSON");
        status[0]["Status"]["raftAppliedIndex"].as_u64().expect("the status has an index")
    }

    fn stop_after_checkpoint(&mut self, position: usize) {
        self.cluster.wait_log(position, "saved snapshot");
        self.cluster.stop(position);
    }

    fn lose_checkpoint(&self, position: usize) {
        let files = store_files(&self.cluster.members[position].data_dir, "checkpoint-");
        assert!(!files.is_empty());
        files.iter().for_each(|file| std::fs::remove_file(file).expect("the file exists"));
    }

    /// Starts a member, and asserts that it logs `text` and exits with an error.
    fn check_refused(&mut self, position: usize, text: &str) {
        self.cluster.spawn(position);
        self.cluster.server(position).expect_failure(&[text]);
        self.cluster.kill(position);
    }

    fn save(&self, name: &str) -> PathBuf {
        let path = self.cluster.dir().join(name);
        self.retry(0, &["snapshot", "save", path.to_str().expect("the path is UTF-8")]);
        path
    }

    /// Wipes the member at `position`, and adds it to the cluster of the members before it.
    fn add(&mut self, position: usize) {
        let member = self.cluster.members[position].clone();
        self.cluster.wipe(position);
        let urls = format!("--peer-urls={}", member.peer_url);
        self.retry(0, &["member", "add", &member.name, &urls]);
        let all: Vec<&str> = member.initial_cluster.split(',').take(position + 1).collect();
        self.cluster.members[position].set("initial-cluster", &all.join(","));
        self.cluster.members[position].set(STATE, "existing");
        self.cluster.restart(position);
    }
}

#[test]
fn lost_checkpoint_is_rebuilt_and_lost_disk_is_replaced() {
    let mut secure = Secure::start(&subject_etcd(), 3, "repair");
    secure.stop_after_checkpoint(1);
    secure.lose_checkpoint(1);
    secure.cluster.restart(1);
    secure.cluster.wait_log(1, "the checkpoint is missing");
    secure.cluster.wait_log(1, REBUILT);
    secure.check(1);
    assert!(!secure.path(1, "store.damaged").exists());
    assert!(secure.path(1, "store.kept-1").exists());
    quoin_tests::wait::until("diagnose names the kept files", || {
        secure.root(1).run(&["diagnose"]).stdout.contains("in member/*.kept-N")
    });

    secure.cluster.kill(2);
    secure.retry(0, &["member", "remove", &secure.root(0).member_id("m3")]);
    secure.add(2);
    secure.check(2);
    assert_eq!(secure.members(), 3);
}

/// If `--force-new-cluster` stays in the configuration, the next restart must not remove the
/// members that were added since, unless they are lost too.
#[test]
fn forced_cluster_can_grow_and_be_forced_again() {
    let mut secure = Secure::start(&subject_etcd(), 2, "forced");
    secure.cluster.kill(1);
    secure.cluster.members[0].set(FORCE, "true");
    secure.cluster.restart(0);
    assert_eq!(secure.members(), 1);
    secure.add(1);
    secure.cluster.restart(0);
    secure.cluster.wait_log(0, "ignored --force-new-cluster");
    assert_eq!(secure.members(), 2);
    secure.check(1);

    secure.cluster.kill(1);
    secure.cluster.kill(0);
    secure.cluster.restart(0);
    assert_eq!(secure.members(), 1);
    secure.check(0);
}

#[test]
fn member_with_a_stuck_rebuild_can_revert_to_its_old_files() {
    let mut secure = Secure::start(&subject_etcd(), 3, "last-resort");
    secure.retry(0, &["put", "victim", "MARKER-MARKER"]);
    let victim_index = secure.applied_index(0);
    // This value makes the snapshot too large to finish at the send rate set below, even if it
    // is compressed.
    let mut rng = Rng::new(1);
    let large: String = (0..1 << 16).map(|_| format!("{:016x}", rng.any())).collect();
    let put = secure.root(0).run_with_input(&["put", "large"], &large);
    assert_eq!(put.code, 0, "{put:?}");
    let find = |file: &PathBuf| {
        let bytes = std::fs::read(file).ok()?;
        Some((file.clone(), bytes.windows(7).position(|window| window == b"MARKER-")?))
    };
    secure.write("later/", 2 * KEYS);
    // A start deletes the segment of an unfinished checkpoint, and replays its entries.
    let data_dir = secure.cluster.members[0].data_dir.clone();
    wait_for_checkpoint(&data_dir, victim_index);
    (0..3).for_each(|position| secure.stop_after_checkpoint(position));
    let copies: Vec<_> = store_files(&data_dir, "segment-").iter().filter_map(find).collect();
    assert!(!copies.is_empty());
    for (file, offset) in copies {
        let file = std::fs::File::options().write(true).open(file).unwrap();
        file.write_all_at(b"m", offset as u64).unwrap();
    }
    for position in 0..3 {
        secure.cluster.members[position].set("snapshot-send-rate-bytes", "2000");
        secure.cluster.members[position].set("scrub-interval", "1000000000");
        secure.cluster.spawn(position);
    }
    secure.cluster.wait_log(0, "moved the corrupt files aside");
    [1, 2, 0].into_iter().for_each(|position| secure.cluster.kill(position));

    secure.cluster.members[0].set(FORCE, "true");
    secure.check_refused(0, "this member is being rebuilt");
    for name in ["wal", "store", "snap"] {
        let path = secure.path(0, name);
        if path.exists() {
            std::fs::remove_dir_all(&path).unwrap();
        }
        std::fs::rename(path.with_extension("damaged"), &path).unwrap();
    }
    std::fs::remove_file(secure.path(0, "rebuild")).unwrap();
    secure.cluster.restart(0);
    secure.check(0);
    secure.cluster.members[0].set(FORCE, "false");
    secure.cluster.restart(0);
    secure.check(0);
}

/// A restored member that loses its checkpoint must exit, rather than start empty and without
/// authentication.
#[test]
fn restored_member_serves_the_snapshot_and_never_starts_empty() {
    let mut secure = Secure::start(&subject_etcd(), 1, "restored");
    let snapshot = secure.save("saved.db");
    secure.cluster.restore(0, &snapshot, &[]);
    secure.cluster.restart(0);
    secure.check(0);

    // As on etcd, the database and the log are enough for a member that no peer can rebuild.
    secure.cluster.stop(0);
    secure.lose_checkpoint(0);
    secure.cluster.restart(0);
    assert!(secure.cluster.log(0).contains("the checkpoint is missing"));
    secure.check(0);

    secure.cluster.kill(0);
    secure.lose_checkpoint(0);
    std::fs::remove_file(secure.path(0, "snap/db")).expect("the file exists");
    secure.check_refused(0, "the checkpoint is missing");
}

/// After a rollback to etcd, a second takeover must not combine the first takeover's checkpoint
/// with the new log.
#[test]
fn second_takeover_serves_only_the_etcd_data() {
    let mut secure = Secure::start(&reference_etcd(), 1, "second-takeover");
    secure.cluster.server(0).stop();
    let (data_dir, archive) =
        (secure.cluster.members[0].data_dir.clone(), secure.cluster.dir().join("old.tar"));
    let tar = |mode: &str| {
        let mut tar = Command::new("tar");
        succeed(tar.current_dir(&data_dir).arg(mode).arg(&archive).arg("member"));
    };
    tar("-cSf");
    secure.cluster.switch(0, &subject_etcd());
    secure.write("discarded/", KEYS);
    secure.stop_after_checkpoint(0);

    tar("-xf");
    secure.cluster.switch(0, &reference_etcd());
    secure.write("kept/", 3 * KEYS);
    secure.cluster.switch(0, &subject_etcd());
    secure.check(0);
    assert_eq!((secure.count(0, "discarded/"), secure.count(0, "kept/")), (0, 3 * KEYS));
    assert!(secure.cluster.log(0).contains("store.kept-1"), "{}", secure.cluster.logs());
}

/// The majority is restored from an older snapshot by mistake, and the operator even discards the
/// member with newer data. It must keep its old files, which are the only copy of that data.
#[test]
fn discarded_member_keeps_its_files() {
    let mut secure = Secure::start(&subject_etcd(), 3, "discarded");
    let older = secure.save("older.db");
    secure.write("newer/", 2);
    let newer = secure.save("newer.db");
    for (position, snapshot) in [&newer, &older, &older].into_iter().enumerate() {
        secure.cluster.restore(position, snapshot, &[]);
        secure.cluster.members[position].set("state-check-interval", "300000000");
    }
    (0..3).for_each(|position| secure.cluster.spawn(position));
    secure.cluster.wait_log(1, "another node has another history");
    let log = secure.cluster.log(1);
    let (_, rest) = log.split_once(r#""remote-history":""#).unwrap();
    let (history, _) = rest.split_once('"').unwrap();

    let data_dir = secure.cluster.members[1].data_dir.display().to_string();
    let keep = ["cluster", "keep", "--data-dir", &data_dir, "--discard", history];
    Etcdctl::bare(&subject_etcdutl()).ok(&keep);
    secure.cluster.wait_ready(0, PATIENCE).unwrap();
    assert_eq!(secure.count(0, "newer/"), 0);

    (0..3).for_each(|position| secure.cluster.kill(position));
    let kept = secure.path(0, "");
    secure.cluster.members[0].data_dir = secure.cluster.dir().join("copy");
    std::fs::create_dir_all(secure.path(0, "")).unwrap();
    for name in ["wal", "store"] {
        std::fs::rename(kept.join(format!("{name}.kept-1")), secure.path(0, name)).unwrap();
    }
    secure.cluster.members[0].set(FORCE, "true");
    secure.cluster.restart(0);
    assert_eq!(secure.count(0, "newer/"), 2);
}
