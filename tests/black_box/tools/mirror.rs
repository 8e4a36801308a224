//! Tests `etcdctl make-mirror` from quoin to etcd, and verifies the copy with `etcdctl diff
//! --dest`.

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdctl};
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;

/// Flags for a resumable mirror. Each transaction has space for only one data key, so multi-key
/// revisions are split.
const RESUMING: &[&str] = &["--prefix=m/", "--resume-key=position", "--max-txn-ops=2"];

struct Pair {
    clusters: [Cluster; 2],
    source: Etcdctl,
    target: Etcdctl,
}

impl Pair {
    /// Starts both clusters. The source holds the keys `m/0` to `m/9`, at revision 11.
    fn start() -> Self {
        let settings = [("watch-progress-notify-interval", "200000000")];
        let clusters = [
            Cluster::start_with(&subject_etcd(), 1, "mirror-source", &settings),
            Cluster::start(&reference_etcd(), 1, "mirror-target"),
        ];
        let tool = |cluster: &Cluster| cluster.ctl_all();
        let [source, target] = clusters.each_ref().map(tool);
        for number in 0..10 {
            source.ok(&["put", &format!("m/{number}"), "first"]);
        }
        Self { clusters, source, target }
    }

    fn mirror(&self, flags: &[&str]) -> Server {
        let [from, to] = self.clusters.each_ref().map(|cluster| cluster.endpoints().remove(0));
        let launch = Launch::new(&subject_etcdctl(), self.clusters[0].dir(), "mirror");
        Server::spawn(&launch.args(&["--endpoints", &from, "make-mirror", &to]).args(flags))
    }

    fn diff(&self) -> String {
        self.source.ok(&["diff", "--dest", &self.clusters[1].endpoints()[0], "m/"])
    }

    fn position(&self) -> String {
        self.target.ok(&["get", "position", "--print-value-only"]).trim_end().to_owned()
    }
}

#[track_caller]
fn fails(mut mirror: Server, text: &str) {
    mirror.expect_failure(&[text]);
}

#[test]
fn plain_mirror_writes_only_the_keys() {
    let pair = Pair::start();
    let _mirror = pair.mirror(&[]);
    wait::until("the mirror has caught up", || pair.diff().is_empty());
    pair.source.ok(&["del", "m/1", "m/5"]);
    wait::until("the mirror has caught up", || pair.diff().is_empty());
    assert_eq!(pair.target.ok(&["get", "--prefix", ""]), pair.source.ok(&["get", "--prefix", ""]));
}

#[test]
fn mirror_resumes_during_the_initial_copy_and_after_a_kill() {
    let pair = Pair::start();
    pair.source.ok(&["put", "m/5", &"x".repeat(5000)]);
    fails(pair.mirror(&[RESUMING, &["--max-request-bytes=4000"]].concat()), "larger than max");
    assert_eq!(pair.diff(), "- m/5\n- m/6\n- m/7\n- m/8\n- m/9\n");
    pair.source.ok(&["del", "m/1", "m/4"]);
    let mut mirror = pair.mirror(RESUMING);
    wait::until("the mirror has caught up", || pair.position().contains("watch 14 "));
    assert_eq!(pair.diff(), "");

    // The saved position advances even when the prefix is idle, so compaction does not overtake it.
    pair.source.ok(&["put", "other", "1"]);
    pair.source.ok(&["put", "other", "2"]);
    wait::until("the mirror has caught up", || pair.position().contains("watch 16 "));
    pair.source.ok(&["compaction", "15"]);
    mirror.kill();
    pair.source.ok(&["del", "m/6"]);
    pair.source.ok(&["put", "m/7", "second"]);
    pair.source.ok(&["put", "m/new", "second"]);
    assert_eq!(pair.diff(), "+ m/6\n~ m/7\n- m/new\n");
    let _mirror = pair.mirror(RESUMING);
    wait::until("the mirror has caught up", || pair.diff().is_empty());
    let untouched = pair.target.ok(&["get", "m/0", "-w", "fields"]);
    assert!(untouched.contains("\"Version\" : 1\n"), "copied again: {untouched}");
}

#[test]
fn untrusted_resume_position_is_rejected() {
    let pair = Pair::start();
    let mirror = pair.mirror(RESUMING);
    wait::until("the mirror has caught up", || pair.position().contains("watch 12 "));
    let position = pair.position();
    pair.target.ok(&["put", "position", &position.replace("watch 12", "watch 99")]);
    pair.source.ok(&["del", "m/0"]);
    fails(mirror, "changed by another client");
    fails(pair.mirror(RESUMING), "at an earlier revision");

    pair.target.ok(&["put", "position", &position]);
    fails(pair.mirror(&[RESUMING, &["--dest-prefix=n/"]].concat()), "does not belong to");
    pair.source.ok(&["del", "m/1"]);
    // Compact at exactly the revision of the first delete, which etcd 3.4 then omits from a watch.
    pair.source.ok(&["compaction", "12"]);
    fails(pair.mirror(RESUMING), "has compacted");
    assert_eq!(pair.diff(), "+ m/0\n+ m/1\n");
}

#[test]
fn one_shot_mirror_copies_then_catches_up() {
    let pair = Pair::start();
    let to = pair.clusters[1].endpoints().remove(0);
    let once = || pair.source.ok(&[&["make-mirror", "--once", &to], RESUMING].concat());
    assert_eq!(once(), "10 keys written; mirrored up to revision 11\n");
    assert_eq!(pair.diff(), "");
    for change in [&["del", "m/3"][..], &["put", "m/4", "second"], &["put", "other", "key"]] {
        pair.source.ok(change);
    }
    assert_eq!(once(), "2 keys written; mirrored up to revision 14\n");
    assert_eq!(pair.diff(), "");
    assert_eq!(once(), "0 keys written; mirrored up to revision 14\n");
    for flag in ["--rev=3", "--prefix=\u{fffd}"] {
        assert_eq!(pair.source.run(&["make-mirror", "--once", &to, flag]).code, 128, "{flag}");
    }
}

#[test]
fn export_imports_into_etcd_without_overwriting() {
    let pair = Pair::start();
    let lease = pair.source.ok(&["lease", "grant", "600"]);
    pair.source.ok(&["put", "m/lock", "held", "--lease", lease.split(' ').nth(1).unwrap()]);
    let export = pair.source.ok(&["export", "--prefix=m/"]);
    let import = |flags: &[&str], input: &str| {
        let outcome = pair.target.run_with_input(&[&["import", "-"], flags].concat(), input);
        outcome.stdout + &outcome.stderr
    };
    pair.target.ok(&["put", "m/7", "mine"]);
    assert!(import(&[], &export).contains("-:9: m/7 exists with another value"));
    let truncated = &export[..export.find("{\"end\"").unwrap()];
    assert!(import(&["--overwrite"], truncated).contains("-:12: the last line is missing"));
    assert_eq!(pair.target.ok(&["get", "--prefix", "m/"]), "m/7\nmine\n");

    let kept = import(&["--skip-existing"], &export);
    assert!(kept.starts_with("9 keys created, 0 overwritten, 1 unchanged\n"), "{kept}");
    assert!(kept.contains("skipped 1 key with a lease"), "{kept}");
    let all = import(&["--overwrite", "--leased"], &export);
    assert_eq!(all, "1 key created, 1 overwritten, 9 unchanged\n");
    assert_eq!(pair.diff(), "");
}
