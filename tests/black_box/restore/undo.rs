//! Runs `etcdctl undo` on 10,000 keys while another client writes them. Writes made after the
//! displayed diff must survive, and a later run restores the remaining keys.
//!
//! Also tests times in `undo`, `diff` and `history`.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_tests::background::Background;
use quoin_tests::blocking::{BlockingClient, put_all};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::programs;
use quoin_tests::rng::Rng;
use quoin_tests::wait;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const KEYS: u64 = 10_000;
/// Keys written per transaction.
const BATCH: u64 = 100;
/// The number of `undo` runs with a concurrent writer.
const ROUNDS: usize = 2;
/// Pause between concurrent writes, so that some of `undo`'s transactions succeed.
const PAUSE: Duration = Duration::from_millis(20);

/// The concurrent writer's last (revision, value) for each key.
type Written = BTreeMap<String, (i64, String)>;

fn key(number: u64) -> String {
    format!("k/{number:05}")
}

/// Writes all keys, and returns the last revision.
fn fill(client: &BlockingClient, value: &str) -> i64 {
    for first in (0..KEYS).step_by(BATCH as usize) {
        let pairs = (first..first + BATCH).map(|number| (key(number), value.into()));
        client.txn(put_all(pairs)).expect("the transaction succeeds");
    }
    client.status().header.expect("every response has a header").revision
}

fn values(client: &BlockingClient) -> BTreeMap<String, String> {
    let pairs = client.list("k/").expect("the server is up").kvs;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    pairs.iter().map(|pair| (text(&pair.key), text(&pair.value))).collect()
}

/// Starts a client that writes random keys.
fn start_rival(client: BlockingClient, mut rng: Rng) -> Background<Written> {
    Background::spawn(move |running| {
        let mut written = Written::new();
        while running.is_on() {
            let (key, value) = (key(rng.below(KEYS)), format!("rival {}", rng.below(u64::MAX)));
            let revision = client.put(&key, value.as_bytes()).expect("the server is up");
            written.insert(key, (revision, value));
            std::thread::sleep(PAUSE);
        }
        written
    })
}

#[test]
fn undo_never_overwrites_a_newer_change() {
    let seed = Rng::seed_of_run("undo");
    let mut rng = Rng::new(seed);
    let (cluster, url) = Cluster::alone(&programs::subject_etcd(), "undo", &[]);
    let ctl = cluster.ctl(0);
    let client = BlockingClient::new(&url);
    let before = fill(&client, "old");
    fill(&client, "new");
    let undo = || {
        let revision = format!("--rev={before}");
        ctl.run(&["undo", "--prefix", "--yes", &revision, "k/", "-w", "json"])
    };
    let mut kept = 0;
    for round in 0..ROUNDS {
        let rival = start_rival(BlockingClient::new(&url), rng.fork());
        let outcome = undo();
        let written = rival.stop();
        let seen = revision_seen(&outcome);
        let now = values(&client);
        for (key, (revision, value)) in written.iter().filter(|(_, last)| last.0 > seen) {
            let found = now.get(key);
            assert_eq!(found, Some(value), "QUOIN_SEED={seed} round {round}: {key} at {revision}");
            kept += 1;
        }
    }
    assert!(kept > 0, "no concurrent write overlapped with undo");
    let restored = undo();
    assert_eq!(restored.code, 0, "QUOIN_SEED={seed} {}", restored.stderr);
    let now = values(&client);
    assert_eq!(now.len() as u64, KEYS);
    assert!(now.values().all(|value| value == "old"), "QUOIN_SEED={seed}");
    println!("{kept} newer changes kept");
}

/// Returns a time for which the member reports `revision`, which must be its latest.
fn time_of(ctl: &Etcdctl, revision: i64) -> String {
    let mut time = String::new();
    wait::until("the member has noted the revision", || {
        time = OffsetDateTime::now_utc().format(&Rfc3339).expect("the year has four digits");
        ctl.line(&format!("diff --at={time}")).stderr.contains(&format!("--rev={revision},"))
    });
    // Times have a resolution of one millisecond.
    std::thread::sleep(Duration::from_millis(2));
    time
}

#[test]
fn times_select_revisions() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "undo-at");
    let ctl = cluster.ctl_all();
    ctl.ok(&["put", "a/1", "good"]);
    let good = time_of(&ctl, 2);
    ctl.ok(&["put", "a/1", "bad"]);
    let bad = time_of(&ctl, 3);
    ctl.ok(&["put", "a/2", "bad"]);
    assert_eq!(ctl.line(&format!("diff --at={good} --until={bad} a/")).stdout, "~ a/1\n");
    let history = ctl.line(&format!("history --at={good} a/1")).stdout;
    assert_eq!(history, "revision 2: version 1, 4 bytes, \"good\"\n");
    let json = ctl.json(&["history", "--times", "--limit=1", "-wjson", "a/1"]);
    let bad_ms = OffsetDateTime::parse(&bad, &Rfc3339).unwrap().unix_timestamp_nanos() / 1_000_000;
    assert!(i128::from(json["changes"][0]["latest_unix_ms"].as_u64().unwrap()) <= bad_ms, "{json}");
    let undone = ctl.line(&format!("undo --prefix --at={good} --yes a/"));
    assert_eq!(undone.stdout, "~ a/1\n- a/2\n2 keys restored\n", "{undone:?}");
    time_of(&ctl, 5);
    assert!(ctl.line("diff --at=0s").stderr.starts_with("--at is --rev=5,"));
    ctl.ok(&["compaction", "5"]);
    for (flags, expected) in [
        (format!("--at={good}").as_str(), " restore --prefix"),
        ("--rev=2", " restore --prefix=a/ --at=2`\n"),
        ("--rev=2 --unchanged-since=3", " restore --prefix=a/ --at=2 --unchanged-since=3`\n"),
        ("--at=1h", "no times as far back"),
        ("--at=9999-01-01T00:00:00Z", "in the future"),
        ("--at=5", "`--rev` takes a revision"),
        ("--at=1s --rev=5", "cannot both be set"),
        ("--rev=5 --unchanged-since=2", "are compacted"),
    ] {
        let outcome = ctl.line(&format!("undo --prefix --yes {flags} a/"));
        assert!(outcome.code != 0 && outcome.stderr.contains(expected), "{flags}: {outcome:?}");
    }
}

/// The history is longer than the first window that `history --prefix` replays.
#[test]
fn history_of_a_prefix_lists_every_change_since_the_compaction() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "history-prefix");
    let ctl = cluster.ctl_all();
    let client = cluster.members[0].client();
    for revision in 2..=1100 {
        let key = if revision % 2 == 0 { key(revision % 3) } else { "l".to_owned() };
        client.put(&key, b"").unwrap();
    }
    ctl.ok(&["del", &key(0)]);
    ctl.ok(&["compaction", "50"]);
    let lines = ctl.ok(&["history", "--prefix", "k/"]);
    assert!(lines.starts_with("revision 1101: k/00000: deleted\n"), "{lines:.200}");
    let revisions = lines.lines().skip(1).map(|line| line.split([' ', ':']).nth(1).unwrap());
    let expected = (50..=1100).rev().step_by(2).map(|revision| revision.to_string());
    assert_eq!(Vec::from_iter(revisions), Vec::from_iter(expected));
}

/// Returns the revision at which `undo` computed its diff. The output starts with it, even if the
/// command fails partway.
fn revision_seen(outcome: &Outcome) -> i64 {
    let rest = outcome.stdout.strip_prefix("{\"revision\":");
    let digits = rest.and_then(|rest| rest.split(',').next());
    let revision = digits.and_then(|digits| digits.parse().ok());
    revision.unwrap_or_else(|| panic!("{:?} {:.200}", outcome.code, outcome.stdout))
}
