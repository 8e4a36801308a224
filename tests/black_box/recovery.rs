//! Tests the guides' procedures for lost members and quorums, and common mistakes in them. All
//! connections use TLS, and all requests need a password.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::rng::Rng;
use quoin_tests::server::Server;
use quoin_tests::wait;

const PATIENCE: Duration = Duration::from_secs(120);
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
        let [cert, key, ca] = ["member.pem", "member.key", "ca.pem"].map(|it| authority.path(it));
        let files = format!("cert-file: {cert}, key-file: {key}");
        for member in &mut cluster.members {
            let peer = [&mut member.peer_url, &mut member.advertised_peer_url];
            for url in peer.into_iter().chain([&mut member.client_url, &mut member.initial_cluster])
            {
                *url = url.replace("http://", "https://");
            }
            let mutual = format!("{{{files}, trusted-ca-file: {ca}, client-cert-auth: true}}");
            member.settings.extend([
                ("peer-transport-security", mutual),
                ("client-transport-security", format!("{{{files}}}")),
                ("snapshot-count", "10".to_owned()),
                ("bcrypt-cost", "4".to_owned()),
                ("strict-reconfig-check", "false".to_owned()),
            ]);
        }
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        let secure = Self { cluster, authority };
        for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
            secure.anonymous(0).ok(&command.split(' ').collect::<Vec<_>>());
        }
        secure.write("key/", KEYS);
        secure
    }

    fn anonymous(&self, position: usize) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), &[self.cluster.members[position].client_url.clone()])
            .env("ETCDCTL_CACERT", &self.authority.path("ca.pem"))
            .env("ETCDCTL_DIAL_TIMEOUT", "20s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
    }

    fn root(&self, position: usize) -> Etcdctl {
        self.anonymous(position).env("ETCDCTL_USER", "root:secret")
    }

    /// Retries a command until it succeeds, as the docs do, because there may be no leader yet.
    fn retry(&self, position: usize, args: &[&str]) -> String {
        let run = || self.root(position).run(args);
        wait::until_value(&format!("{args:?} succeeds"), run, |outcome| outcome.code == 0).stdout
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

    /// Returns the files in a member's store whose names have this prefix.
    fn files(&self, position: usize, prefix: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.path(position, "store"))
            .expect("the store exists")
            .map(Result::unwrap);
        let entries = entries.filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
        entries.map(|entry| entry.path()).collect()
    }

    fn applied_index(&self, position: usize) -> u64 {
        let status = self.retry(position, &["endpoint", "status", "-w", "json"]);
        let status: serde_json::Value = serde_json::from_str(&status).expect("the status is JSON");
        status[0]["Status"]["raftAppliedIndex"].as_u64().expect("the status has an index")
    }

    /// Returns the index of a member's newest complete checkpoint, or 0.
    fn checkpoint_index(&self, position: usize) -> u64 {
        let index = |path: &PathBuf| {
            let name = path.file_name()?.to_str()?;
            u64::from_str_radix(name.strip_prefix("checkpoint-")?, 16).ok()
        };
        self.files(position, "checkpoint-").iter().filter_map(index).max().unwrap_or(0)
    }

    fn stop_after_checkpoint(&mut self, position: usize) {
        self.wait_log(position, "saved snapshot");
        self.cluster.server(position).terminate(PATIENCE).expect("the member stops");
        self.cluster.kill(position);
    }

    fn lose_checkpoint(&self, position: usize) {
        let files = self.files(position, "checkpoint-");
        assert!(!files.is_empty());
        files.iter().for_each(|file| std::fs::remove_file(file).expect("the file exists"));
    }

    fn set(&mut self, position: usize, name: &'static str, value: &str) {
        let settings = &mut self.cluster.members[position].settings;
        settings.retain(|(known, _)| *known != name);
        settings.push((name, value.to_owned()));
    }

    fn wait_log(&mut self, position: usize, text: &str) {
        let found = self.cluster.server(position).wait_log(text, PATIENCE);
        found.unwrap_or_else(|error| panic!("{error}"));
    }

    fn restart(&mut self, position: usize) {
        self.cluster.kill(position);
        self.cluster.spawn(position);
        self.cluster.wait_ready(position, PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Starts a member, and asserts that it logs `text` and exits with an error.
    fn check_refused(&mut self, position: usize, text: &str) {
        self.cluster.spawn(position);
        self.wait_log(position, text);
        assert!(self.cluster.server(position).wait_exit(PATIENCE).is_some_and(|it| !it.success()));
        self.cluster.kill(position);
    }

    fn save(&self, name: &str) -> PathBuf {
        let path = self.cluster.dir().join(name);
        self.retry(0, &["snapshot", "save", path.to_str().expect("the path is UTF-8")]);
        path
    }

    /// Stops a member and replaces its directory with a restored one.
    fn restore(&mut self, position: usize, snapshot: &Path) {
        self.cluster.kill(position);
        let member = &self.cluster.members[position];
        std::fs::remove_dir_all(&member.data_dir).expect("the directory exists");
        run(Command::new(subject_etcdutl())
            .args(["snapshot", "restore", "--name", &member.name])
            .args(["--initial-cluster", &member.initial_cluster])
            .args(["--initial-advertise-peer-urls", &member.peer_url, "--data-dir"])
            .args([member.data_dir.as_path(), snapshot]));
    }

    /// Wipes the member at `position`, and adds it to the cluster of the members before it.
    fn add(&mut self, position: usize) {
        let member = self.cluster.members[position].clone();
        std::fs::remove_dir_all(&member.data_dir).expect("the directory exists");
        let urls = format!("--peer-urls={}", member.peer_url);
        self.retry(0, &["member", "add", &member.name, &urls]);
        let all: Vec<&str> = member.initial_cluster.split(',').take(position + 1).collect();
        self.set(position, "initial-cluster", &all.join(","));
        self.set(position, STATE, "existing");
        self.restart(position);
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("the tool starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

#[test]
fn lost_checkpoint_is_rebuilt_and_lost_disk_is_replaced() {
    let mut secure = Secure::start(&subject_etcd(), 3, "repair");
    secure.stop_after_checkpoint(1);
    secure.lose_checkpoint(1);
    secure.restart(1);
    secure.wait_log(1, "the checkpoint is missing");
    secure.wait_log(1, REBUILT);
    secure.check(1);
    for name in ["store.damaged", "store.kept-1"] {
        assert!(!secure.path(1, name).exists(), "{name}");
    }

    secure.cluster.kill(2);
    let list = secure.retry(0, &["member", "list"]);
    let line = list.lines().find(|line| line.contains(", m3,")).unwrap();
    secure.retry(0, &["member", "remove", line.split(',').next().unwrap()]);
    secure.add(2);
    secure.check(2);
    assert_eq!(secure.members(), 3);
}

/// If `--force-new-cluster` stays in the configuration, the next restart must not remove the
/// members that were added since.
#[test]
fn forced_cluster_can_grow_and_be_forced_again() {
    let mut secure = Secure::start(&subject_etcd(), 2, "forced");
    secure.cluster.kill(1);
    secure.set(0, FORCE, "true");
    secure.restart(0);
    assert_eq!(secure.members(), 1);
    secure.add(1);
    secure.restart(0);
    secure.wait_log(0, "ignored --force-new-cluster");
    assert_eq!(secure.members(), 2);
    secure.check(1);

    secure.cluster.kill(1);
    secure.cluster.kill(0);
    std::fs::remove_file(secure.path(0, "forced")).unwrap();
    secure.restart(0);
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
    wait::until("a checkpoint of the victim", || secure.checkpoint_index(0) >= victim_index);
    (0..3).for_each(|position| secure.stop_after_checkpoint(position));
    let copies: Vec<_> = secure.files(0, "segment-").iter().filter_map(find).collect();
    assert!(!copies.is_empty());
    for (file, offset) in copies {
        let file = std::fs::File::options().write(true).open(file).unwrap();
        file.write_all_at(b"m", offset as u64).unwrap();
    }
    for position in 0..3 {
        secure.set(position, "snapshot-send-rate-bytes", "2000");
        secure.set(position, "scrub-interval", "1000000000");
        secure.cluster.spawn(position);
    }
    secure.wait_log(0, "moved the corrupt files aside");
    [1, 2, 0].into_iter().for_each(|position| secure.cluster.kill(position));

    secure.set(0, FORCE, "true");
    secure.check_refused(0, "this member is being rebuilt");
    for name in ["wal", "store", "snap"] {
        let path = secure.path(0, name);
        if path.exists() {
            std::fs::remove_dir_all(&path).unwrap();
        }
        std::fs::rename(path.with_extension("damaged"), &path).unwrap();
    }
    std::fs::remove_file(secure.path(0, "rebuild")).unwrap();
    secure.restart(0);
    secure.check(0);
    secure.set(0, FORCE, "false");
    secure.restart(0);
    secure.check(0);
}

/// A restored member that loses its checkpoint must exit, rather than start empty and without
/// authentication.
#[test]
fn restored_member_serves_the_snapshot_and_never_starts_empty() {
    let mut secure = Secure::start(&subject_etcd(), 1, "restored");
    let snapshot = secure.save("saved.db");
    secure.restore(0, &snapshot);
    secure.restart(0);
    secure.check(0);
    secure.cluster.kill(0);
    secure.lose_checkpoint(0);
    secure.check_refused(0, "the checkpoint is missing");
}

/// After a rollback to etcd, a second takeover must not combine the first takeover's checkpoint
/// with the new log.
#[test]
fn second_takeover_serves_only_the_etcd_data() {
    let mut secure = Secure::start(&reference_etcd(), 1, "second-takeover");
    secure.cluster.server(0).terminate(PATIENCE).unwrap();
    let (member, home) = (secure.cluster.members[0].clone(), secure.cluster.dir().to_owned());
    let tar = |mode: &str| {
        let mut command = Command::new("tar");
        run(command
            .current_dir(&member.data_dir)
            .arg(mode)
            .arg(home.join("old.tar"))
            .arg("member"));
    };
    let take_over = || Server::start(&member.launch(&subject_etcd(), &home)).unwrap();
    tar("-cSf");
    let mut server = take_over();
    secure.write("discarded/", KEYS);
    server.wait_log("saved snapshot", PATIENCE).unwrap();
    server.terminate(PATIENCE).unwrap();

    tar("-xf");
    secure.restart(0);
    secure.write("kept/", 3 * KEYS);
    secure.cluster.server(0).terminate(PATIENCE).unwrap();
    let server = take_over();
    secure.check(0);
    assert_eq!((secure.count(0, "discarded/"), secure.count(0, "kept/")), (0, 3 * KEYS));
    assert!(server.log_text().contains("store.kept-1"), "{}", server.log_tail());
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
        secure.restore(position, snapshot);
        secure.set(position, "state-check-interval", "300000000");
    }
    (0..3).for_each(|position| secure.cluster.spawn(position));
    secure.wait_log(1, "another node has another history");
    let log = secure.cluster.server(1).log_text();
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
    secure.set(0, FORCE, "true");
    secure.restart(0);
    assert_eq!(secure.count(0, "newer/"), 2);
}
