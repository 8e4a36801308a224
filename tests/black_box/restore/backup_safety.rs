//! Backups under operator mistakes and awkward object stores, and every procedure of
//! `docs/guides/backups.md` and `restore.md` with TLS and passwords.

mod procedures;
mod s3;

use std::fs;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{
    reference_etcd, reference_etcdutl, subject_etcd, subject_etcdctl, subject_etcdutl,
};
use quoin_tests::restores::{Backup, Model};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// A member loses its volume, and its supervisor starts it again with the same flags.
#[test]
fn a_wiped_member_does_not_hide_its_backup() {
    let (backup, mut model) = (Backup::new("wiped-backup"), Model::new("wiped-backup"));
    let settings = [("backup-to", backup.url.as_str()), ("backup-log-interval", "50000000")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "wiped-backup", &settings);
    backup.wait_for(1, 1);
    model.write(&cluster.endpoints()[0], 30);
    backup.wait_for(model.revision(), 1);
    cluster.wipe(0);
    let member = cluster.members[0].clone();
    cluster.start_all().unwrap();
    backup.wait_for(1, 1);
    cluster.wipe(0);

    let (data_dir, members) = (member.data_dir.to_str().unwrap(), &member.initial_cluster);
    let restore = ["restore", "--data-dir", data_dir, "--initial-cluster", members];
    let refused = backup.run(&restore);
    assert!(refused.code != 0 && refused.stderr.contains("different histories"), "{refused:?}");
    let names = backup.timelines();
    let [old, empty] = [0, 1].map(|it| names[it]["timeline"].as_str().unwrap());
    let output = backup.ok(&[&restore[..], &["--timeline", old]].concat());
    assert!(output.contains(&format!("Not restored: timeline {empty}")), "{output}");
    cluster.start_all().unwrap();
    model.assert_served(&member.client_url, model.revision());
}

#[test]
fn snapshot_file_keeps_v2_keys_and_etcd_accepts_it() {
    let dir = TempDir::new("v2-snapshot");
    let member = Member::single_member(dir.path(), "m1");
    let (urls, file) = ([member.client_url.clone()], dir.join("saved.db").display().to_string());
    let ctl = Etcdctl::new(&subject_etcdctl(), &urls).env("ETCDCTL_COMMAND_TIMEOUT", "30s");
    let v2 = Etcdctl::new(&subject_etcdctl(), &urls).env("ETCDCTL_API", "2");
    let start = |program| member.launch(program, dir.path()).start();
    let restore = |tool| {
        fs::remove_dir_all(&member.data_dir).unwrap();
        member.restore(tool, &file, &[]).success();
    };
    let (quoin, tool) = (subject_etcd(), subject_etcdutl());
    let (etcd, etcdutl) = (reference_etcd(), reference_etcdutl());

    let server = start(&quoin);
    v2.ok(&["set", "/old", "two"]);
    ctl.ok(&["put", "new", "three"]);
    ctl.ok(&["snapshot", "save", &file]);
    drop(server);
    restore(&tool);
    let server = start(&quoin);
    assert_eq!(v2.ok(&["get", "/old"]), "two\n");
    drop(server);

    restore(&etcdutl);
    let server = start(&etcd);
    assert_eq!(ctl.ok(&["get", "new"]), "new\nthree\n");
    ctl.ok(&["put", "new", "later"]);
    wait::until("a snapshot of etcd with the write", || {
        ctl.ok(&["snapshot", "save", &file]);
        Etcdctl::bare(&tool).ok(&["snapshot", "status", "-wjson", &file]).contains("\"revision\":3")
    });
    drop(server);
    // etcd carries the v2 row along without updating it, so a restore must discard that stale data.
    restore(&tool);
    let _server = start(&quoin);
    assert_eq!(ctl.ok(&["get", "new"]), "new\nlater\n");
    assert!(v2.run(&["get", "/old"]).stderr.contains("Key not found"));
}
