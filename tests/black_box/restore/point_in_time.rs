//! Tests continuous backup and restore with real processes. Each restored member is started and
//! compared with a model of the writes.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quoin_tests::cluster::{Cluster, Member, wait_for_leader};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::from_conda_forge;
use quoin_tests::load::runtime;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{
    reference_etcd, repetitions, subject_etcd, subject_etcdctl, subject_etcdutl,
};
use quoin_tests::restores::{Backup, Model, word_after};
use quoin_tests::server::{Launch, Server};
use quoin_tests::{metrics, wait};
use rustix::process::Signal;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Durations in nanoseconds, as the configuration file expects them.
const MS_50: &str = "50000000";
const SECOND: &str = "1000000000";
const GAP: &str = "backup has a gap";
const VERIFIED: &str = "backup passed a test restore";

/// Starts members with backups enabled, and waits for their first snapshots.
fn start(backup: &Backup, size: usize, settings: &[(&'static str, &str)]) -> Cluster {
    let usual = [("backup-to", backup.url.as_str()), ("backup-log-interval", MS_50)];
    let settings = [&usual, settings].concat();
    let cluster = Cluster::start_with(&subject_etcd(), size, "backed-up", &settings);
    backup.wait_for(1, size);
    cluster
}

fn metric(url: &str, name: &str) -> f64 {
    metrics::page(url).value(&format!("quoin_backup_{name}"), &[])
}

fn etcdctl(url: &str) -> Etcdctl {
    Etcdctl::new(&subject_etcdctl(), &[url.to_owned()]).env("ETCDCTL_COMMAND_TIMEOUT", "30s")
}

fn leader(urls: &[String], asked: usize) -> usize {
    runtime().block_on(wait_for_leader(urls, asked))
}

fn oldest_revision(backup: &Backup) -> Option<i64> {
    backup.timelines().first()?["span"]["from"]["revision"].as_i64()
}

fn snapshots(backup: &Backup) -> usize {
    backup.timelines().first().map_or(0, |it| it["snapshots"].as_array().unwrap().len())
}

#[track_caller]
fn assert_revisions(backup: &Backup, model: &mut Model, count: usize) {
    for _ in 0..count {
        let revision = model.rng.between(1, model.revision());
        assert_eq!(backup.assert_restores(&revision.to_string(), model).0, revision);
    }
    assert_eq!(backup.assert_restores("latest", model).0, model.revision());
}

#[track_caller]
fn assert_refused(backup: &Backup, at: &str, text: &str) {
    let dir = backup.dir.join("refused");
    let outcome = backup.run(&["restore", "--at", at, "--data-dir", dir.to_str().unwrap()]);
    assert!(outcome.code != 0 && outcome.stderr.contains(text), "no {text:?} in {outcome:?}");
    assert!(!dir.join("member").exists());
}

#[test]
fn any_revision_or_time_can_be_restored() {
    let (backup, mut model) = (Backup::new("points"), Model::new("points"));
    let mut cluster = start(&backup, 1, &[("backup-snapshot-interval", SECOND)]);
    let (url, began) = (&cluster.endpoints()[0], OffsetDateTime::now_utc());
    wait::until("writes around four snapshots", || {
        model.write(url, 40);
        model.revision() > 500 && snapshots(&backup) >= 4
    });
    let ended = OffsetDateTime::now_utc();
    let after = (ended.unix_timestamp() + 1) as f64;
    wait::until("time passes while idle", || metric(url, "last_shipped_timestamp_seconds") > after);
    assert_eq!(metric(url, "shipped_revision"), model.revision() as f64);
    for name in ["last_snapshot_timestamp_seconds", "last_verified_timestamp_seconds"] {
        assert!(metric(url, name) > began.unix_timestamp() as f64, "{name}");
    }
    assert_eq!(metric(url, "failures_total"), 0.0, "{}", cluster.logs());
    cluster.kill(0);

    let points = repetitions("RESTORE_POINTS", 12, 50);
    assert_revisions(&backup, &mut model, points);
    let mut worst = time::Duration::ZERO;
    for _ in 0..points {
        let time = began + (ended - began) * (model.rng.between(1, 1000) as f64 / 1000.0);
        let (revision, output) = backup.assert_restores(&time.format(&Rfc3339).unwrap(), &model);
        let complete = OffsetDateTime::parse(word_after(&output, "before "), &Rfc3339).unwrap();
        assert!(model.revisions[&revision].sent <= time, "a write from after {time}: {output}");
        let next = model.revisions.get(&(revision + 1));
        assert!(next.is_none_or(|next| next.acknowledged >= complete), "{time}: {output}");
        worst = worst.max(time - complete);
    }
    println!("{points} times in {} revisions were met within {worst}", model.revision());
    assert_refused(&backup, &(model.revision() + 1).to_string(), "no backup holds revision");
    assert_refused(&backup, "2999-01-01T00:00:00Z", "no backup holds the time");

    // The operator chose a revision, but cannot know where the backup ends.
    for (at, is_noted) in [("latest", true), ("10", false)] {
        let data_dir = format!("--data-dir={}", backup.dir.join(format!("noted-{at}")).display());
        let outcome = backup.run(&["restore", "--at", at, &data_dir]);
        assert_eq!(outcome.code, 0, "{outcome:?}");
        assert_eq!(outcome.stderr.contains("Note: the backup ends at 20"), is_noted, "{outcome:?}");
    }

    backup.ok(&["backup", "verify"]);
    let mode = fs::metadata(backup.dir.join("bucket")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "other users can read the backup");
}

#[test]
fn truncated_corrupt_or_missing_object_is_reported() {
    let (backup, mut model) = (Backup::new("damage"), Model::new("damage"));
    let mut cluster = start(&backup, 1, &[]);
    cluster.wait_log(0, VERIFIED);
    for _ in 0..3 {
        model.write(&cluster.endpoints()[0], 20);
        backup.wait_for(model.revision(), 1);
    }
    cluster.kill(0);
    let objects: Vec<String> = backup.objects().iter().map(|it| it.display().to_string()).collect();
    // Corrupt, in turn, the first log batch with writes after revision 1, a snapshot part and a
    // manifest.
    for (folder, missing) in [
        ("/log/", "log is missing from revision 1 "),
        ("/parts/", "_0 is missing"),
        ("/snapshots/", "no snapshot"),
    ] {
        let is_idle = |path: &str| folder == "/log/" && path.ends_with("-1");
        let path = objects.iter().find(|path| path.contains(folder) && !is_idle(path)).unwrap();
        let named = format!("{} is truncated or corrupt", path.split_once("bucket/").unwrap().1);
        let assert_named = |text: &str| {
            assert_refused(&backup, "latest", text);
            let outcome = backup.run(&["backup", "verify"]);
            assert!(outcome.code != 0 && outcome.stdout.contains(text), "{text}: {outcome:?}");
        };
        let whole = fs::read(path).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for bytes in [&whole[..whole.len() - 1], &[], &flipped] {
            fs::write(path, bytes).unwrap();
            assert_named(&named);
        }
        fs::remove_file(path).unwrap();
        assert_named(missing);
        fs::write(path, whole).unwrap();
    }
    assert_revisions(&backup, &mut model, 0);

    // A member whose own test restore finds corruption takes a new snapshot.
    let is_lost = |path: &&String| path.contains("/parts/") || path.contains("/verified/");
    objects.iter().filter(is_lost).for_each(|path| fs::remove_file(path).unwrap());
    cluster.start_all().unwrap();
    cluster.wait_log(0, "_0 is missing");
    wait::until("a test restore", || !backup.timelines()[0]["verified"].is_null());
    assert_revisions(&backup, &mut model, 0);
}

#[test]
fn killed_server_continues_its_timeline() {
    let (backup, mut model) = (Backup::new("kills"), Model::new("kills"));
    // Snapshots and test restores run back to back, so the kills interrupt them too.
    let mut cluster = start(&backup, 1, &[("backup-snapshot-interval", MS_50)]);
    let url = &cluster.endpoints()[0];
    for _ in 0..15 {
        model.write(url, 20);
        sleep(Duration::from_millis(model.rng.below(200)));
        cluster.kill(0);
        cluster.start_all().unwrap();
    }
    // A graceful shutdown ships the last writes.
    model.write(url, 20);
    cluster.server(0).stop();
    assert_eq!(backup.timelines().len(), 1, "{}", backup.ok(&["backup", "list"]));
    backup.ok(&["backup", "verify"]);
    assert_revisions(&backup, &mut model, 5);
}

#[test]
fn killed_restore_leaves_a_complete_member_or_none() {
    let (backup, mut model) = (Backup::new("restores"), Model::new("restores"));
    let cluster = start(&backup, 1, &[]);
    model.write(&cluster.endpoints()[0], 200);
    backup.wait_for(model.revision(), 1);
    drop(cluster);
    let (dir, began) = (backup.dir.path(), Instant::now());
    let member = Member::single_member(dir, "default");
    backup.restore("latest", &member);
    let took_us = began.elapsed().as_micros() as u64;
    let restore = Launch::new(&subject_etcdutl(), dir, "restore").args(&[
        "restore",
        "--from",
        &backup.url,
        "--data-dir",
        "default.etcd",
    ]);
    let (launch, mut unfinished) = (member.launch(&subject_etcd(), dir), 0);
    wait::until("five kills during a restore", || {
        fs::remove_dir_all(&member.data_dir).unwrap();
        let mut restore = Server::spawn(&restore);
        sleep(Duration::from_micros(model.rng.below(took_us) >> model.rng.below(4)));
        restore.kill();
        if !member.data_dir.join("member").exists() {
            if member.data_dir.join("restore.tmp").exists() {
                assert!(Server::start(&launch).unwrap_err().contains("did not finish"));
                unfinished += 1;
            }
            backup.restore("latest", &member);
        }
        let _server = launch.start();
        model.assert_served(&member.client_url, model.revision());
        unfinished == 5
    });
}

#[test]
fn cluster_is_restored_after_quorum_loss() {
    let (backup, mut model) = (Backup::new("quorum"), Model::new("quorum"));
    let mut cluster = start(&backup, 3, &[]);
    let urls = cluster.endpoints();
    let v2 = Etcdctl::new(&subject_etcdctl(), &urls).env("ETCDCTL_API", "2");
    v2.ok(&["set", "/old", "api"]);
    etcdctl(&urls[0]).ok(&["role", "add", "reader"]);
    let first = leader(&urls, 0);
    model.write(&urls[first], 50);
    cluster.kill(first);
    let second = leader(&urls, (first + 1) % 3);
    model.write(&urls[second], 50);
    cluster.kill(3 - first - second);
    // This write is appended to the leader's log, but never committed.
    let hasty = Etcdctl::new(&subject_etcdctl(), &urls[second..=second]);
    assert_ne!(hasty.run(&["put", "0/uncommitted", "x", "--command-timeout=1s"]).code, 0);
    backup.wait_for(model.revision(), 1);
    cluster.kill(second);
    assert_revisions(&backup, &mut model, 3);

    let (root, members) = (cluster.dir().to_str().unwrap(), &cluster.members[0].initial_cluster);
    let restore = ["restore", "--all-members", "--data-dir", root, "--initial-cluster", members];
    assert!(backup.run(&restore).stderr.contains("is not empty"));
    cluster.members.iter().for_each(|member| fs::remove_dir_all(&member.data_dir).unwrap());
    backup.ok(&restore);
    // A member that is restored separately still belongs to the same cluster.
    fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    assert!(backup.restore("latest", &cluster.members[2]).contains("other members with"));
    cluster.start_all().unwrap();
    let bumped = model.revision() + 1_000_000_000;
    urls.iter().for_each(|url| assert_eq!(model.assert_served(url, model.revision()), bumped));
    assert_eq!(v2.ok(&["get", "/old"]), "api\n");
    assert_eq!(etcdctl(&urls[0]).ok(&["role", "list"]), "reader\n");
    let watch = etcdctl(&urls[0]).run(&["watch", "0", "--rev", &model.revision().to_string()]);
    assert!(watch.stderr.contains("compacted"), "{watch:?}");

    // The new cluster backs up to the same URL, and both histories can be restored.
    backup.wait_for(bumped, 3);
    etcdctl(&urls[0]).ok(&["put", "new", "history"]);
    backup.wait_for(bumped + 1, 3);
    // Kill member 0 last, or the others may elect a leader and back up an entry that it lacks.
    (0..3).rev().for_each(|position| cluster.kill(position));
    assert_eq!(backup.assert_restores("20", &model).0, 20);
    // A member restarted with `--force-new-cluster` keeps its log, and therefore its timeline.
    cluster.members[0].set("force-new-cluster", "true");
    cluster.restart(0);
    etcdctl(&urls[0]).ok(&["put", "new", "alone"]);
    backup.wait_for(bumped + 2, 1);
    let output = backup.restore("latest", &Member::single_member(backup.dir.path(), "again"));
    assert_eq!(word_after(&output, "Restored revision "), (bumped + 2).to_string());
    assert_eq!(backup.timelines().len(), 6);
    backup.ok(&["backup", "verify"]);
}

#[test]
fn same_member_id_with_a_new_history_starts_a_timeline() {
    let (backup, mut old, mut new) = (Backup::new("wiped"), Model::new("old"), Model::new("new"));
    let mut cluster = start(&backup, 1, &[]);
    let url = &cluster.endpoints()[0];
    old.write(url, 20);
    backup.wait_for(old.revision(), 1);
    cluster.kill(0);
    // The new log gets an entry with the same index and term as the end of the old timeline.
    fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
    let settings = std::mem::take(&mut cluster.members[0].settings);
    cluster.start_all().unwrap();
    new.write(url, 60);
    cluster.kill(0);
    cluster.members[0].settings = settings;
    cluster.start_all().unwrap();
    cluster.wait_log(0, "the member's WAL does not match the timeline");
    backup.wait_for(new.revision(), 1);
    assert_eq!(metric(url, "gaps_total"), 1.0);
    assert_refused(&backup, "latest", "have different histories");
    assert_eq!(backup.assert_restores(&new.revision().to_string(), &new).0, new.revision());
    assert_eq!(backup.assert_restores("10", &old).0, 10);
    assert_refused(&backup, &(old.revision() + 1).to_string(), "GAP: no timeline covers");
}

#[test]
fn other_timelines_cover_entries_received_as_a_snapshot() {
    let (backup, mut model) = (Backup::new("behind"), Model::new("behind"));
    let settings = [("snapshot-count", "10"), ("snapshot-catchup-entries", "5")];
    let mut cluster = start(&backup, 3, &settings);
    let urls = cluster.endpoints();
    let leading = leader(&urls, 0);
    let behind = (leading + 1) % 3;
    cluster.kill(behind);
    model.write(&urls[leading], 100);
    // A second checkpoint starts only after the first is recorded in the WAL.
    wait::until("checkpoints recorded in the WAL", || {
        let saved = |at| cluster.log(at).matches("saved snapshot").count() >= 2;
        let are_saved = [leading, (leading + 2) % 3].into_iter().all(saved);
        model.write(&urls[leading], 10);
        are_saved
    });
    // After a restart, the other members retain only the entries since their last checkpoint.
    (0..3).for_each(|position| cluster.kill(position));
    cluster.start_all().unwrap();
    cluster.wait_log(behind, "a snapshot from the leader replaced");
    model.write(&urls[behind], 20);
    backup.wait_for(model.revision(), 3);
    drop(cluster);
    assert!(!backup.ok(&["backup", "verify"]).contains("GAP"));
    assert_revisions(&backup, &mut model, 3);
}

#[test]
fn invalid_backup_settings_fail_startup() {
    let backup = Backup::new("settings");
    let dir = backup.dir.path();
    let launch = Member::single_member(dir, "m1").launch_by_flags(&subject_etcd(), dir);
    for (variable, value, text) in [
        ("ETCD_BACKUP_TO", "backups", "must be file:///absolute/path"),
        ("ETCD_BACKUP_KEY_FILE", "/dev/null", "openssl rand -hex 32"),
        ("ETCD_BACKUP_KEY_FILE", "/dev/zero", "file is larger than"),
        ("ETCD_BACKUP_LOG_INTERVAL", "0", "must be at least"),
        ("ETCD_BACKUP_RETENTION", "168ns", "must be 0 or at least"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1", "AWS_ALLOW_HTTP=true"),
        ("AWS_ACCESS_KEY_ID", "user\n", "AWS_ACCESS_KEY_ID contains a space"),
    ] {
        let launch = launch.clone().env("ETCD_BACKUP_TO", "s3://bucket").env(variable, value);
        let error = Server::start(&launch).unwrap_err();
        assert!(error.contains(text), "{variable}: {error}");
    }
}

#[test]
fn outage_longer_than_wal_retention_is_reported_as_a_gap() {
    let backup = Backup::new("outage");
    let mut cluster = start(&backup, 1, &[("max-wals", "2"), ("snapshot-count", "10")]);
    let (url, wal) = (&cluster.endpoints()[0], cluster.members[0].data_dir.join("member/wal"));
    let (bucket, away) = (backup.dir.join("bucket"), backup.dir.join("away"));
    cluster.kill(0);
    fs::rename(&bucket, &away).unwrap();
    std::os::unix::fs::symlink(&bucket, &bucket).unwrap();
    cluster.start_all().unwrap();
    let ctl = etcdctl(url);
    ctl.ok(&["put", "lost", "2"]);
    // Puts that fail in apply fill the WAL but not the store.
    let (value, mut megabytes) = ("x".repeat(1_000_000), 0);
    while wal.join("0000000000000000-0000000000000000.wal").exists() {
        ctl.run_with_input(&["put", "large", "--lease=1"], &value);
        megabytes += 1;
        assert!(megabytes < 1000, "the WAL grows without bound");
    }
    assert!(
        megabytes >= 128,
        "two segments must be kept, but one was removed after {megabytes} MB"
    );
    ctl.ok(&["put", "lost", "3"]);
    wait::until("a failure", || metric(url, "failures_total") > 0.0);
    cluster.server(0).signal(Signal::STOP);
    fs::remove_file(&bucket).unwrap();
    fs::rename(&away, &bucket).unwrap();
    cluster.server(0).signal(Signal::CONT);
    cluster.wait_log(0, GAP);
    backup.wait_for(3, 1);
    assert_refused(&backup, "2", "GAP: no timeline covers the range from revision 1 ");
}

#[test]
fn old_backups_are_pruned() {
    let (backup, mut model) = (Backup::new("prune"), Model::new("prune"));
    let scratch = backup.dir.join("scratch");
    let settings = [
        ("backup-snapshot-interval", "300000000"),
        ("backup-retention", SECOND),
        ("backup-verify", "false"),
        ("backup-scratch-dir", scratch.to_str().unwrap()),
    ];
    let mut cluster = start(&backup, 1, &settings);
    let url = &cluster.endpoints()[0];
    wait::until("the first revisions are pruned", || {
        model.write(url, 10);
        oldest_revision(&backup) > Some(20)
    });
    backup.wait_for(model.revision(), 1);
    let verified = metrics::page(url).values("quoin_backup_last_verified_timestamp_seconds", &[]);
    assert!(scratch.exists() && verified.is_empty());
    cluster.kill(0);
    assert_refused(&backup, "20", "no backup holds");
    backup.assert_restores(&oldest_revision(&backup).unwrap().to_string(), &model);
    backup.ok(&["backup", "verify"]);
}

#[test]
fn sidecar_backs_up_a_running_etcd() {
    let (backup, mut model) = (Backup::new("beside"), Model::new("beside"));
    let mut cluster =
        Cluster::start_with(&reference_etcd(), 1, "real", &[("snapshot-count", "70")]);
    let (member, dir) = (cluster.members[0].clone(), backup.dir.path());
    let (url, data_dir) = (&member.client_url, member.data_dir.to_str().unwrap());
    let launch = Launch::new(&subject_etcdutl(), dir, "shipper")
        .args(&["backup", "--to", &backup.url, "--data-dir", data_dir, "--endpoint", url])
        .args(&["--log-interval=50ms", "--snapshot-interval=100ms", "--scratch-dir=."])
        .args(&["--metrics-file=backup.prom"]);
    let mut shipper = Server::spawn(&launch);
    backup.wait_for(1, 1);
    for round in 0..12 {
        model.write(url, 20);
        sleep(Duration::from_millis(model.rng.below(250)));
        if round % 6 == 3 {
            cluster.kill(0);
            cluster.start_all().unwrap();
        } else {
            shipper.kill();
            model.write(url, 10);
            shipper = Server::spawn(&launch);
        }
    }
    let line = format!("quoin_backup_shipped_revision {}\n", model.revision());
    wait::until(&line, || {
        fs::read_to_string(dir.join("backup.prom")).is_ok_and(|it| it.contains(&line))
    });
    assert!(shipper.stop().success());
    assert_eq!(backup.timelines().len(), 1, "{}", backup.ok(&["backup", "list"]));
    backup.ok(&["backup", "verify"]);
    assert_revisions(&backup, &mut model, 10);

    // Restore the backup, and export it back to etcd.
    cluster.wipe(0);
    let ours = Member { data_dir: dir.join("ours"), ..member.clone() };
    backup.restore("100", &ours);
    let from = ours.data_dir.to_str().unwrap();
    backup.tool.ok(&["export", "--data-dir", from, "--output-dir", data_dir]);
    cluster.start_all().unwrap();
    assert!(model.assert_served(url, 100) > 1_000_000_000);
}

/// Starts an S3 server that serves the subdirectories of `dir` as buckets.
fn serve_s3(dir: &Path, address: &str) -> Server {
    let launch = Launch::new(&from_conda_forge("rclone").join("rclone"), dir, "s3")
        .args(&["serve", "s3", ".", "--addr", address, "--auth-key", "user,password"])
        .args(&["--config=", "--cache-dir=cache"]);
    let server = Server::spawn(&launch);
    wait::until("the S3 server listens", || TcpStream::connect(address).is_ok());
    server
}

#[test]
fn s3_with_encryption_and_an_outage() {
    let (mut backup, mut model) = (Backup::new("s3"), Model::new("s3"));
    let (dir, address) = (backup.dir.path().to_owned(), format!("127.0.0.1:{}", free_port()));
    fs::create_dir(dir.join("bucket")).unwrap();
    let mut s3 = serve_s3(&dir, &address);
    backup.url = "s3://bucket/some/prefix".to_owned();
    backup.key_file = dir.join("key").display().to_string();
    fs::write(&backup.key_file, "5e".repeat(32)).unwrap();
    let member = Member::single_member(&dir, "m1");
    let mut launch = (member.launch_by_flags(&subject_etcd(), &dir))
        .args(&["--backup-to", &backup.url, "--backup-key-file", &backup.key_file])
        .args(&["--backup-log-interval=100ms"]);
    for (name, value) in [
        ("AWS_ENDPOINT_URL", format!("http://{address}").as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "user"),
        ("AWS_SECRET_ACCESS_KEY", "password"),
    ] {
        (launch, backup.tool) = (launch.env(name, value), backup.tool.env(name, value));
    }
    let (mut server, url) = (launch.start(), &member.client_url);
    server.expect_log(VERIFIED);

    // A hung object store does not block writes, and an unreachable one is logged.
    s3.signal(Signal::STOP);
    model.write(url, 100);
    assert_eq!(metric(url, "shipped_revision"), 1.0);
    s3.kill();
    server.expect_log("backup failed; retrying");
    s3 = serve_s3(&dir, &address);
    backup.wait_for(model.revision(), 1);
    // A hung object store does not block shutdown either.
    s3.signal(Signal::STOP);
    model.write(url, 50);
    server.stop();
    assert!(server.log_text().contains("stopped before the end of the log was backed up"));
    s3.signal(Signal::CONT);
    server = launch.start();
    backup.wait_for(model.revision(), 1);
    server.stop();
    assert_revisions(&backup, &mut model, 5);

    // Rotate to a new encryption key, and enable pruning.
    fs::write(&backup.key_file, format!("{}\n{}\n", "77".repeat(32), "5e".repeat(32))).unwrap();
    let pruning = launch.args(&["--backup-snapshot-interval=1s", "--backup-retention=1s"]);
    server = pruning.start();
    wait::until("the first snapshot is pruned", || oldest_revision(&backup) > Some(1));
    server.stop();
    assert_refused(&backup, "1", "no backup holds");
    assert_revisions(&backup, &mut model, 0);
    for object in backup.objects() {
        assert!(!String::from_utf8_lossy(&fs::read(object).unwrap()).contains("plaintext"));
    }
    backup.key_file.clear();
    assert_refused(&backup, "latest", "is encrypted");
}
