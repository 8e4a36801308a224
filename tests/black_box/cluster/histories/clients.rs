//! Clients notice that their cluster was restored.

use quoin_tests::restores::Backup;
use quoin_tests::server::Launch;

use super::*;

#[test]
fn mirror_stops_when_its_source_is_restored() {
    let (mut source, snapshot) = start(1, "mirror-source");
    let target = Cluster::start(&subject_etcd(), 1, "mirror-target");
    let from = format!("--endpoints={}", source.members[0].client_url);
    let args = [&from, "make-mirror", "--resume-key=at", &target.members[0].client_url];
    let mut mirror =
        Server::spawn(&Launch::new(&subject_etcdctl(), target.dir(), "mirror").args(&args));
    source.ctl(0).ok(&["put", "lost", "1"]);
    wait::until("the key is mirrored", || keys(&target.members[0]) == "at lost old");

    source.restore(0, &snapshot, &[SAME_IDS]);
    source.start_all().unwrap();
    assert!(!mirror.wait_exit(wait::DEADLINE).unwrap().success());
    assert!(mirror.log_text().contains("the source was restored"), "{}", mirror.log_text());

    // The revision alone no longer shows the restore.
    source.ctl(0).ok(&["put", "skipped", "1"]);
    let outcome = Etcdctl::bare(&subject_etcdctl()).run(&args);
    assert!(outcome.stderr.contains("the source was restored"), "{outcome:?}");
}

#[test]
fn watch_resumes_after_a_restart_but_not_after_a_restore() {
    let (mut cluster, snapshot) = start(1, "watch-restored");
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url);
    let launch = Launch::new(&subject_etcdctl(), cluster.dir(), "watch");
    let mut watch = Server::spawn(&launch.args(&[&endpoint, "watch", "old", "--rev=1"]));
    watch.expect_log("PUT");

    cluster.kill(0);
    cluster.start_all().unwrap();
    cluster.ctl(0).ok(&["put", "old", "restarted"]);
    watch.expect_log("restarted");

    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.start_all().unwrap();
    assert!(!watch.wait_exit(wait::DEADLINE).unwrap().success());
    assert!(watch.log_text().contains("has another history"), "{}", watch.log_text());
}

/// Programs reload after a compaction, which is why a restore can mark one.
#[test]
fn watch_reports_the_compaction_that_a_restore_marks() {
    let (mut cluster, snapshot) = start(1, "watch-marked");
    let launch = cluster.ctl(0).launch(cluster.dir(), "watch");
    let mut watch = Server::spawn(&launch.args(&["old", "--rev=1", "-w", "json"]));
    watch.expect_log("Events");

    cluster.restore(0, &snapshot, &[SAME_IDS, "--bump-revision=1000", "--mark-compacted"]);
    cluster.start_all().unwrap();
    assert!(!watch.wait_exit(wait::DEADLINE).unwrap().success());
    let output = watch.log_text();
    assert!(output.contains(r#""CompactRevision":1002"#), "{output}");
    assert!(output.contains("required revision has been compacted"), "{output}");
}

#[test]
fn context_warns_once_after_a_restore() {
    let (mut cluster, snapshot) = start(1, "context-restored");
    let user = Etcdctl::bare(&subject_etcdctl()).env("HOME", &cluster.dir().display().to_string());
    user.ok(&["context", "add", "prod", &format!("--endpoints={}", cluster.members[0].client_url)]);
    let warning = || user.run(&["--context=prod", "status"]).stderr;
    assert_eq!(warning(), "Target: context prod, no user\n");

    cluster.restore(0, &snapshot, &[SAME_IDS]);
    cluster.start_all().unwrap();
    assert!(warning().contains("the cluster of context prod has history"));
    assert_eq!(warning(), "Target: context prod, no user\n");
}

/// The second backup starts at a later entry than the first has, so they share no entry to compare.
#[test]
fn restores_ask_before_they_use_another_cluster_from_the_same_template() {
    let backup = Backup::new("template");
    let settings = [("backup-to", backup.url.as_str()), ("backup-log-interval", "100000000")];
    let first = Cluster::start_with(&subject_etcd(), 1, "template", &settings);
    let own = first.ctl(0);
    own.ok(&["put", "k", "first"]);
    backup.wait_for(2, 1);

    let home = first.dir().join("twin");
    let twin = first.members[0].twin(&home);
    let plain = Member { settings: Vec::new(), ..twin.clone() };
    let server = plain.launch(&subject_etcd(), &home).start();
    (0..10).for_each(|_| drop(twin.ctl().ok(&["put", "k", "second"])));
    drop(server);
    let _server = twin.launch(&subject_etcd(), &home).start();
    twin.ctl().ok(&["put", "k", "second"]);
    backup.wait_for(12, 1);

    let from = format!("--from={}", backup.url);
    let scratch = format!("--scratch-dir={}", home.display());
    for (at, reason) in
        [("--at=latest", "different histories"), ("--at=12", "the backup has history")]
    {
        let outcome = own.run(&["restore", &from, &scratch, "--prefix=k", at, "--yes"]);
        assert!(outcome.stderr.contains(reason), "{outcome:?}");
    }
    assert_eq!(own.ok(&["get", "k"]), "k\nfirst\n");
}
