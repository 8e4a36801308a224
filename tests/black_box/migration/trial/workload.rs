//! A trial finds no difference under random requests, and accounts for every revision.

use std::path::Path;
use std::time::{Duration, Instant};

use quoin_tests::cluster::Cluster;
use quoin_tests::compare::Session;
use quoin_tests::generate::{Generator, splits_old_members};
use quoin_tests::load::runtime;
use quoin_tests::member_files::{files_under, wal_segments};
use quoin_tests::programs::{self, slow_tests};
use quoin_tests::rng::Rng;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::{metrics, rpc, wait};
use rustix::process::Signal;
use serde_json::Value;

use super::{RunningTrial, command, pid_flag};

#[test]
fn no_difference_beside_etcd_3_4() {
    finds_no_difference(&programs::reference_v2_etcd());
}

#[test]
fn no_difference_beside_etcd_3_5() {
    finds_no_difference(&programs::etcd_3_5());
}

#[test]
fn no_difference_beside_etcd_3_6() {
    finds_no_difference(&programs::etcd_3_6());
}

#[test]
fn no_difference_beside_etcd_3_7() {
    finds_no_difference(&programs::reference_etcd());
}

#[test]
fn starts_although_etcd_purges_its_snap_files_during_the_snapshot() {
    let settings = [("snapshot-count", "5")];
    let mut cluster = Cluster::start_with(&programs::reference_etcd(), 1, "trial-purge", &settings);
    let data_dir = cluster.members[0].data_dir.clone();
    let client = cluster.members[0].client();
    for _ in 0..80 {
        client.put("a", &vec![7; 1 << 20]).unwrap();
    }
    // Without its first segment, the WAL cannot replace a `.snap` file.
    std::fs::remove_file(&wal_segments(&data_dir)[0]).unwrap();

    let pid = pid_flag(&mut cluster);
    let scratch = cluster.dir().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    let mut trial = Server::spawn(&command(cluster.dir(), &[&pid, "--duration=0", "-w", "json"]));
    let descriptors = format!("/proc/{}/fd", trial.pid().as_raw_nonzero());
    wait::until("the snapshot has started", || {
        let open = std::fs::read_dir(&descriptors).unwrap().flatten();
        let mut targets = open.filter_map(|entry| entry.path().read_link().ok());
        targets.any(|target| target.to_string_lossy().contains("snapshot.db"))
    });
    trial.signal(Signal::STOP);
    for path in files_under(&data_dir.join("member/snap")) {
        if path.extension().is_some_and(|it| it == "snap") {
            std::fs::remove_file(path).unwrap();
        }
    }
    trial.signal(Signal::CONT);

    trial.expect_log("comparing after revision");
    let (code, verdict) = RunningTrial(trial).stop();
    assert_eq!(code, 0, "{verdict}");
}

#[test]
fn logs_in_again_after_etcd_3_4_has_invalidated_the_token() {
    let settings = [("bcrypt-cost", "4")];
    let etcd = programs::reference_v2_etcd();
    let mut cluster = Cluster::start_with(&etcd, 1, "trial-login", &settings);
    let ctl = cluster.members[0].ctl();
    ctl.enable_auth("secret");
    std::fs::write(cluster.dir().join("password"), "secret").unwrap();
    let pid = pid_flag(&mut cluster);
    let flags = [pid.as_str(), "--user=root", "--password-file=password"];
    let mut trial = RunningTrial::start(&command(cluster.dir(), &flags));

    let change = ["--user=root:secret", "user", "passwd", "root", "--interactive=false"];
    ctl.run_with_input(&change, "secret\n").success();
    cluster.restart(0);
    ctl.until_ok(&["--user=root:secret", "put", "a", "1"]);
    trial.0.expect_log("at revision 2;");

    let (_, verdict) = trial.stop();
    assert!(verdict["error"].is_null(), "{verdict}");
    assert_eq!(verdict["compared"]["revisions"], 1, "{verdict}");
}

/// Each value is a page of its own, and a trial that is over reads only 20 pages at full speed.
#[test]
fn passes_only_after_it_has_compared_every_key() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 1, "trial-pass");
    let client = cluster.members[0].client();
    for key in 0..36 {
        client.put(&format!("large/{key}"), &vec![7; 600_000]).unwrap();
    }

    let (code, verdict) = RunningTrial::beside(&mut cluster).stop();
    let error = verdict["error"].to_string();
    assert!(code == 2 && error.contains("of 36 keys were compared"), "{verdict}");

    let pid = pid_flag(&mut cluster);
    let short = command(cluster.dir(), &[&pid, "--duration=1ms", "-w", "json"]);
    let (code, verdict) = RunningTrial(Server::spawn(&short)).verdict();
    assert_eq!((code, &verdict["compared"]["key_passes"]), (0, &1.into()), "{verdict}");
}

#[test]
fn survives_a_hangup_if_its_verdict_goes_to_a_file() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 1, "trial-hangup");
    let mut trial = RunningTrial::beside(&mut cluster);

    trial.0.signal(Signal::HUP);
    let revision = cluster.members[0].client().put("a", b"1").unwrap();
    trial.0.expect_log(&format!("at revision {revision};"));
    assert_eq!(trial.stop().0, 0);
}

#[test]
fn names_an_unreadable_snap_file() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 1, "trial-unreadable");
    let name = "00000000000000ff-00000000000000ff.snap";
    std::fs::create_dir(cluster.members[0].data_dir.join("member/snap").join(name)).unwrap();

    let pid = pid_flag(&mut cluster);
    std::fs::create_dir(cluster.dir().join("scratch")).unwrap();
    let mut trial = Server::spawn(&command(cluster.dir(), &[&pid, "--duration=0", "-w", "json"]));
    trial.expect_log(&format!("{name}\": Is a directory"));
}

/// The trial is paused while etcd compacts its history, and then while it purges its WAL.
#[test]
fn compacted_events_and_a_purged_wal_are_gaps() {
    let settings = [("max-wals", "1"), ("snapshot-count", "10")];
    let mut cluster = Cluster::start_with(&programs::reference_etcd(), 1, "trial-gaps", &settings);
    let client = cluster.members[0].client();
    let mut trial = RunningTrial::beside(&mut cluster);
    let put = |value: &[u8]| wait::until_ok("a put", || client.put("k", value));

    trial.0.signal(Signal::STOP);
    cluster.restart(0);
    let compacted = (0..5).map(|_| put(b"v")).max().unwrap();
    client.compact().unwrap();
    let compared = put(b"v");
    trial.0.signal(Signal::CONT);
    trial.0.expect_log(&format!("at revision {compared};"));

    trial.0.signal(Signal::STOP);
    let purged = (0..70).map(|_| put(&vec![7; 1 << 20])).max().unwrap();
    client.advance(30);
    let first_segment = "member/wal/0000000000000000-0000000000000000.wal";
    let first_segment = cluster.members[0].data_dir.join(first_segment);
    // etcd purges when it starts, and otherwise only twice per minute.
    cluster.restart(0);
    wait::until("etcd purges its WAL", || !first_segment.exists());
    let resumed = put(b"v");
    trial.0.signal(Signal::CONT);
    trial.0.expect_log(&format!("comparing after revision {resumed}"));

    let last = put(b"v");
    let (code, verdict) = trial.stop();
    assert_eq!((code, &verdict["compared"]["snapshots"]), (0, &2.into()), "{verdict}");
    assert_eq!(gaps(&verdict), [(1, compacted), (compared, resumed)], "{verdict}");
    assert!(purged < resumed);
    assert_eq!(verdict["compared"]["revisions"], 2, "{verdict}");
    assert_eq!(verdict["last_revision"], last, "{verdict}");
}

#[test]
fn a_backlog_of_many_revisions_is_a_gap() {
    skips_backlog(5_100, b"v");
}

#[test]
fn a_backlog_of_large_values_is_a_gap() {
    skips_backlog(80, &vec![7; 1 << 20]);
}

/// A watch that catches up from far back delays etcd's writes by seconds, so etcd must send none of
/// the backlog.
fn skips_backlog(puts: usize, value: &[u8]) {
    let settings = [("unsafe-no-fsync", "true")];
    let mut cluster = Cluster::start_with(&programs::reference_etcd(), 1, "trial-late", &settings);
    let client = cluster.members[0].client();
    let mut trial = RunningTrial::beside(&mut cluster);
    let put = || wait::until_ok("a put", || client.put("k", value));

    trial.0.signal(Signal::STOP);
    let paused = Instant::now();
    cluster.restart(0);
    let skipped = (0..puts).map(|_| put()).max().unwrap();
    // After a shorter pause, the trial still trusts its last check of the backlog.
    std::thread::sleep(Duration::from_secs(4).saturating_sub(paused.elapsed()));
    trial.0.signal(Signal::CONT);
    trial.0.expect_log(&format!("at revision {skipped};"));

    put();
    let (code, verdict) = trial.stop();
    assert_eq!((code, gaps(&verdict)), (0, vec![(1, skipped)]), "{verdict}");
    assert_eq!(verdict["compared"]["revisions"], 1, "{verdict}");
    let page = metrics::page(&cluster.members[0].client_url);
    assert_eq!(page.value("etcd_debugging_mvcc_events_total", &[]) as u64, 1);
}

/// Sends random requests, which include compactions, between restarts and defragmentations.
fn finds_no_difference(etcd: &Path) {
    let (members, rounds, requests) = if slow_tests() { (3, 9, 2000) } else { (1, 3, 200) };
    let version = programs::etcd_version(etcd);
    let mut generator = Generator::new(Rng::seed_of_run("trial"), version);
    let mut cluster = Cluster::start_with(etcd, members, "trial", &[("snapshot-count", "100")]);
    let urls = cluster.endpoints();
    let mut send = |member: usize| {
        runtime().block_on(async {
            let url = &urls[member % members];
            let mut session = Session::new(url, rpc::channel(url, START_TIMEOUT));
            for _ in 0..requests {
                let request = generator.request();
                if !splits_old_members(&request, version) {
                    let reply = session.call(&request).await;
                    generator.learn(&request, &reply);
                }
            }
        });
    };
    let revision = |cluster: &Cluster| {
        wait::until_ok("a put", || cluster.members[0].client().put("last", b"1"))
    };

    send(0);
    let first = revision(&cluster);
    let trial = RunningTrial::beside(&mut cluster);
    for round in 0..rounds {
        send(round);
        match round % 3 {
            0 => cluster.restart(0),
            1 => cluster.switch(0, etcd),
            _ => drop(cluster.members[0].ctl().ok(&["defrag", "--command-timeout=60s"])),
        }
    }
    send(0);
    let last = revision(&cluster);

    let (code, verdict) = trial.stop();
    println!("{verdict}");
    assert_eq!((code, &verdict["result"]), (0, &"passed".into()));
    let count = |name: &str| verdict["compared"][name].as_i64().unwrap();
    let skipped: i64 = gaps(&verdict).iter().map(|(after, through)| through - after).sum();
    // A lease may expire at any time.
    let end = verdict["last_revision"].as_i64().unwrap();
    assert!(end >= last && count("revisions") + skipped >= last - first);
    assert!(count("revisions") + skipped <= end - first);
    assert!(count("revisions") > 0 && count("keys") > 0 && count("key_passes") > 0);
    assert_eq!((count("snapshots"), count("members")), (1, members as i64));
}

fn gaps(verdict: &Value) -> Vec<(i64, i64)> {
    let bounds = |gap: &Value| {
        (gap["after_revision"].as_i64().unwrap(), gap["through_revision"].as_i64().unwrap())
    };
    verdict["gaps"].as_array().unwrap().iter().map(bounds).collect()
}
