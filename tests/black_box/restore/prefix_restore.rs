//! Runs `etcdctl restore` against a live member, and compares the keys with a model.
//!
//! `QUOIN_RESTORE_ROUNDS` sets the number of restores to random times.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use quoin_api::etcdserverpb::DeleteRangeRequest;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_tests::blocking::{BlockingClient, put_request, txn_of};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::programs::{repetitions, subject_etcd, subject_etcdctl};
use quoin_tests::restores::{Backup, word_after};
use quoin_tests::rng::Rng;
use rustix::process::{Pid, Signal, kill_process_group};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const KEYS: u64 = 300;
/// The number of transactions in the history that is restored.
const HISTORY: usize = 150;
/// The pause between the writes of the history, and between concurrent writes.
const PAUSE: Duration = Duration::from_millis(10);
const RESUME: &str = "If this is interrupted, run the command again with ";

type Keys = BTreeMap<String, String>;
/// The value to put for each key, or `None` to delete it.
type Writes = BTreeMap<String, Option<String>>;

/// A member with a backup.
struct Setup {
    cluster: Cluster,
    backup: Backup,
    ctl: Etcdctl,
    client: BlockingClient,
}

/// The keys at one revision, and the time span of the write that created the revision.
struct State {
    keys: Keys,
    sent: OffsetDateTime,
    acknowledged: OffsetDateTime,
}

#[derive(Debug, Default)]
struct Tally {
    killed_while_reading: u64,
    killed_while_writing: u64,
    stopped_at_a_conflict: u64,
    keys_restored_by_resuming: u64,
    newer_changes_kept: u64,
}

impl Setup {
    fn start(label: &str) -> Self {
        let backup = Backup::new(label);
        let settings = [
            ("backup-to", backup.url.as_str()),
            ("backup-log-interval", "100000000"),
            ("bcrypt-cost", "4"),
        ];
        let cluster = Cluster::start_with(&subject_etcd(), 1, label, &settings);
        backup.wait_for(1, 1);
        std::fs::create_dir(backup.dir.join("scratch")).expect("the parent exists");
        Self { ctl: cluster.ctl(0), client: cluster.members[0].client(), cluster, backup }
    }

    /// Applies `writes` in one transaction, and returns the store's revision after it.
    fn write(&self, writes: &Writes) -> i64 {
        let requests = writes.iter().map(|(key, value)| match value {
            Some(value) => Request::RequestPut(put_request(key, value)),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone().into(),
                ..Default::default()
            }),
        });
        let response = self.client.txn(txn_of(requests)).expect("the server is up");
        response.header.expect("every response has a header").revision
    }

    fn keys(&self) -> Keys {
        let response = self.client.list("/").expect("the server is up");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        response.kvs.iter().map(|it| (text(&it.key), text(&it.value))).collect()
    }

    fn arguments(&self, flags: &str) -> Vec<String> {
        let from = format!("--from={}", self.backup.url);
        let scratch = format!("--scratch-dir={}", self.backup.dir.join("scratch").display());
        let start = ["restore", &from, &scratch, "--prefix", "/app/"];
        start.into_iter().chain(flags.split_whitespace()).map(str::to_owned).collect()
    }

    fn restore(&self, ctl: &Etcdctl, flags: &str) -> Outcome {
        ctl.run(&Vec::from_iter(self.arguments(flags).iter().map(String::as_str)))
    }

    /// Starts a restore in its own process group.
    fn spawn(&self, flags: &str) -> Child {
        let mut command = Command::new(subject_etcdctl());
        command.env_clear().env("ETCDCTL_ENDPOINTS", &self.cluster.endpoints()[0]);
        command.args(self.arguments(flags)).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().expect("etcdctl starts")
    }

    fn scratch_entries(&self) -> usize {
        std::fs::read_dir(self.backup.dir.join("scratch")).expect("the directory exists").count()
    }

    fn run(&self, line: &str) -> String {
        self.ctl.ok(&Vec::from_iter(line.split(' ')))
    }
}

fn key(number: u64) -> String {
    format!("/app/{}/{number}", number % 7)
}

/// Returns random puts and deletes, with one put inside the prefix and one just outside of it.
fn random_writes(rng: &mut Rng, count: u64) -> Writes {
    let mut writes = Writes::new();
    for _ in 0..count {
        writes.insert(key(rng.below(KEYS)), rng.chance(70).then(|| rng.any().to_string()));
    }
    for key in [key(0), (*rng.pick(&["/app", "/app0", "/apple"])).to_owned()] {
        writes.insert(key, Some(rng.any().to_string()));
    }
    writes
}

fn apply(keys: &mut Keys, writes: Writes) {
    for (key, value) in writes {
        match value {
            Some(value) => keys.insert(key, value),
            None => keys.remove(&key),
        };
    }
}

/// Writes a history, waits until it is backed up, and compacts it.
fn write_history(setup: &Setup, rng: &mut Rng) -> BTreeMap<i64, State> {
    let (mut history, mut keys) = (BTreeMap::new(), Keys::new());
    for round in 0..HISTORY {
        let (writes, sent) = (random_writes(rng, 20), OffsetDateTime::now_utc());
        let revision = setup.write(&writes);
        apply(&mut keys, writes);
        if round == 0 {
            // A restore to a time before the backup has this revision would find no keys.
            setup.backup.wait_for(revision, 1);
        }
        let acknowledged = OffsetDateTime::now_utc();
        history.insert(revision, State { keys: keys.clone(), sent, acknowledged });
        std::thread::sleep(PAUSE);
    }
    let last = setup.write(&random_writes(rng, 1));
    setup.run(&format!("compaction {last}"));
    setup.backup.wait_for(last, 1);
    history
}

/// Changes each of half of the keys once, until `stop` is dropped. Returns the changes with their
/// revisions.
fn write_concurrently(setup: &Setup, mut rng: Rng, stop: &Receiver<()>) -> Vec<(i64, Writes)> {
    let mut numbers: Vec<u64> = (0..KEYS).collect();
    let mut changes = Vec::new();
    while changes.len() < numbers.len()
        && stop.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout)
    {
        let key = key(numbers.swap_remove(rng.below(numbers.len() as u64) as usize));
        if rng.chance(70) {
            let writes = Writes::from([(key, Some(format!("client {}", rng.any())))]);
            changes.push((setup.write(&writes), writes));
            continue;
        }
        let delete = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
        let response = setup.client.delete(delete).expect("the server is up");
        if response.deleted > 0 {
            changes.push((response.header.expect("a header").revision, [(key, None)].into()));
        }
    }
    changes
}

/// Kills `etcdctl` and `etcdutl` while they read the backup, unless they finish first.
fn kill_while_reading(setup: &Setup, at: &str, tally: &mut Tally) {
    let mut child = setup.spawn(&format!("--at={at} --dry-run"));
    while child.try_wait().expect("the child exists").is_none() {
        if setup.scratch_entries() > 0 {
            kill_process_group(Pid::from_child(&child), Signal::KILL).expect("the group exists");
            tally.killed_while_reading += 1;
            break;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    // Both processes have the pipe open until they exit.
    child.wait_with_output().expect("the child exists");
}

/// Runs a restore that may be killed or stop at a conflict, and resumes it with the flags that it
/// printed. Returns the first run's stderr, and the concurrent changes.
fn restore_and_resume(
    setup: &Setup,
    at: &str,
    rng: &mut Rng,
    tally: &mut Tally,
) -> (String, Vec<(i64, Writes)>) {
    let first = format!("--at={at} --yes --max-txn-ops={}", rng.between(1, 3));
    let mut child = setup.spawn(&first);
    let mut stderr = BufReader::new(child.stderr.take().expect("stderr is a pipe"));
    let mut printed = String::new();
    let mut read_until = |text: &str| {
        while !printed.contains(text) {
            assert!(stderr.read_line(&mut printed).expect("text") > 0, "no {text:?}: {printed}");
        }
        printed.clone()
    };
    read_until("Read ");
    std::thread::scope(|scope| {
        let ((running, stop), forked) = (mpsc::channel(), rng.fork());
        let client = scope.spawn(move || write_concurrently(setup, forked, &stop));
        let printed = read_until(RESUME);
        if rng.chance(60) {
            std::thread::sleep(Duration::from_millis(rng.below(40)));
            child.kill().expect("the child exists");
        }
        match child.wait().expect("the child exists").code() {
            None => tally.killed_while_writing += 1,
            Some(0) => {}
            Some(_) => {
                read_until("no newer change was overwritten");
                tally.stopped_at_a_conflict += 1;
            }
        }
        let (_, flags) = printed.split_once(RESUME).expect("the line was read");
        let resumed = setup.restore(&setup.ctl, &format!("{first} {flags} -wjson"));
        assert_eq!(resumed.code, 0, "{}", resumed.stderr);
        let result: serde_json::Value = serde_json::from_str(&resumed.stdout).expect("JSON");
        tally.keys_restored_by_resuming += result["restored"].as_u64().unwrap_or(0);
        drop(running);
        (printed, client.join().expect("the client does not panic"))
    })
}

#[test]
fn restore_to_random_times_matches_the_model() {
    let seed = Rng::seed_of_run("prefix_restore");
    let (mut rng, setup) = (Rng::new(seed), Setup::start("prefix-restore"));
    let history = write_history(&setup, &mut rng);
    let first = history.values().next().unwrap().acknowledged;
    let span_ms = (history.values().last().unwrap().sent - first).whole_milliseconds();
    let (rounds, mut tally) = (repetitions("QUOIN_RESTORE_ROUNDS", 10, 30), Tally::default());
    for round in 0..rounds {
        let context = format!("QUOIN_SEED={seed} round {round}");
        let time = first + Duration::from_millis(rng.below(u64::try_from(span_ms).unwrap()));
        let at = time.format(&Rfc3339).unwrap();
        setup.write(&random_writes(&mut rng, 120));
        let before = setup.keys();
        if rng.chance(30) {
            kill_while_reading(&setup, &at, &mut tally);
        }
        let (printed, changes) = restore_and_resume(&setup, &at, &mut rng, &mut tally);

        let revision: i64 = word_after(&printed, "at revision ").parse().unwrap();
        assert!(history[&revision].sent <= time, "{context}: a later write is included");
        let complete = OffsetDateTime::parse(word_after(&printed, "before "), &Rfc3339).unwrap();
        let next = history.get(&(revision + 1));
        // The test notes an acknowledgement only after the server has sent it.
        assert!(next.is_none_or(|it| it.acknowledged >= complete), "{context}: a write is missing");
        let mut expected = history[&revision].keys.clone();
        expected.retain(|key, _| key.starts_with("/app/"));
        expected.extend(before.into_iter().filter(|(key, _)| !key.starts_with("/app/")));
        let since: i64 = word_after(&printed, "--unchanged-since=").parse().unwrap();
        for (_, writes) in changes.into_iter().filter(|(revision, _)| *revision > since) {
            apply(&mut expected, writes);
            tally.newer_changes_kept += 1;
        }
        assert_eq!(setup.keys(), expected, "{context}: {printed}");
        assert_eq!(setup.scratch_entries(), 0, "{context}");
    }
    assert!(tally.newer_changes_kept > 0 && tally.keys_restored_by_resuming > 0, "{tally:?}");
    println!("{rounds} rounds: {tally:?}");
}

#[test]
fn bad_input_changes_nothing() {
    let setup = Setup::start("restore-input");
    for line in ["put /app/a old", "put /app/a new", "put /later/a new"] {
        setup.run(line);
    }
    setup.backup.wait_for(4, 1);
    let (before, snapshot) = (setup.keys(), setup.backup.dir.join("snapshot.db"));
    setup.run(&format!("snapshot save {}", snapshot.display()));
    let bytes = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, &bytes[..bytes.len() - 100]).unwrap();
    for (flags, expected) in [
        ("--at=2", "pass `--yes`"),
        ("--yes", "needs `--at`"),
        ("--yes --at=2 --from=", "--from is empty"),
        ("--yes --at=2026-03-01T14:30:00", "has no time zone"),
        ("--yes --at=2001-03-01T14:30:00Z", "no backup holds"),
        ("--yes --at=2 --prefix=/later/", "the backup has no key with the prefix"),
        ("--yes --at=2 --unchanged-since=99", "only at revision 4"),
        (&format!("--yes --at=2 --from={}/none", setup.backup.url), "there is no backup"),
        (&format!("--yes --rev=0 --from={}", snapshot.display()), "`--rev` must be positive"),
        (&format!("--yes --at=2 --from={}", snapshot.display()), "is truncated"),
    ] {
        let outcome = setup.restore(&setup.ctl, flags);
        assert!(outcome.code != 0 && outcome.stderr.contains(expected), "{flags}: {outcome:?}");
    }
    assert_eq!(setup.restore(&setup.ctl, "--at=2 --dry-run --yes").stdout, "~ /app/a\n");
    assert_eq!((setup.keys(), setup.scratch_entries()), (before, 0));
}

#[test]
fn members_tell_the_url_of_their_backup_only_to_root() {
    let setup = Setup::start("restore-url");
    setup.run("put /app/a old");
    setup.run("put /app/a new");
    setup.backup.wait_for(3, 1);
    for line in [
        "user add root:pw",
        "user add app:pw",
        "role add app",
        "role grant-permission app readwrite --prefix /app/",
        "user grant-role app app",
        "auth enable",
    ] {
        setup.run(line);
    }

    let scratch = setup.backup.dir.join("scratch");
    let line = format!("restore --prefix=/app/ --at=2 --yes --scratch-dir={}", scratch.display());
    let denied = setup.ctl.line(&format!("--user=app:pw {line}"));
    assert!(denied.code != 0 && denied.stderr.contains("only to root"), "{denied:?}");
    assert!(!denied.stderr.contains(&setup.backup.url), "{denied:?}");

    let restored = setup.ctl.line(&format!("--user=root:pw {line}"));
    assert_eq!(restored.stdout, "~ /app/a\n1 key restored\n", "{restored:?}");
    assert!(restored.stderr.contains(&setup.backup.url), "{restored:?}");
}

#[test]
fn leased_keys_return_only_to_their_own_lease() {
    let setup = Setup::start("restore-leases");
    let grant = || word_after(&setup.run("lease grant 600"), "lease ").to_owned();
    let [live, revoked] = [grant(), grant()];
    setup.run(&format!("put /app/live v --lease={live}"));
    setup.run(&format!("put /app/revoked v --lease={revoked}"));
    setup.run("put /app/plain v");
    let snapshot = setup.backup.dir.join("snapshot.db");
    setup.run(&format!("snapshot save {}", snapshot.display()));
    setup.run(&format!("lease revoke {revoked}"));
    setup.run("del --prefix /app/");
    setup.run("put /app/new v");
    setup.backup.wait_for(7, 1);

    // A snapshot file does not show that its leases are this cluster's.
    let of_file = setup.restore(&setup.ctl, &format!("--from={} --dry-run", snapshot.display()));
    assert_eq!(of_file.stdout, "- /app/new\n+ /app/plain\n", "{of_file:?}");
    let own = setup.restore(&setup.ctl, "--at=4 --yes --keep-new");
    assert_eq!(own.stdout, "+ /app/live\n+ /app/plain\n2 keys restored\n", "{own:?}");
    assert!(own.stderr.contains("skipped 1 key whose lease"), "{own:?}");
    setup.run(&format!("lease revoke {live}"));
    assert_eq!(Vec::from_iter(setup.keys().into_keys()), ["/app/new", "/app/plain"]);

    let other = Cluster::start(&subject_etcd(), 1, "restore-other");
    let other = other.ctl_all();
    let foreign = setup.restore(&other, "--at=4 --yes");
    assert_eq!(foreign.stdout, "+ /app/plain\n1 key restored\n", "{foreign:?}");
    assert!(foreign.stderr.contains("the backup is of cluster"), "{foreign:?}");
    let asked = setup.restore(&other, "--at=4 --yes --restore-expired");
    assert_eq!(asked.stdout, "+ /app/live\n+ /app/revoked\n2 keys restored\n", "{asked:?}");
}
