//! Deletes, moves and replaces files of a running member. It must keep every write that it
//! acknowledges, and write nothing outside its own directories.

use std::fs;
use std::path::{Path, PathBuf};

use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::cluster::Cluster;
use quoin_tests::{load, member_files, programs, rpc, wait};

const MEGABYTE: usize = 1_000_000;
const SEGMENT_MEGABYTES: usize = 64;
/// A member prepares the next segment once a quarter of the current one is used.
const MEGABYTES_BEFORE_SPARE: usize = 18;
const MOVED: &str = "this member's directory was moved";

fn fill(url: &str, count: usize, value_bytes: usize) {
    let value = vec![1; value_bytes].into();
    let put = PutRequest { key: "filler".into(), value, ..PutRequest::default() };
    load::runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(url, wait::DEADLINE));
        for _ in 0..count {
            kv.put(put.clone()).await.expect("a put");
        }
    });
}

fn last_segment(data_dir: &Path) -> PathBuf {
    member_files::wal_segments(data_dir).into_iter().max().expect("the log has a segment")
}

/// A cleanup deletes the preallocated segment before a rotation, and later the last segment.
#[test]
fn writes_survive_the_deletion_of_open_log_files() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "deleted-files");
    let urls = cluster.endpoints();
    let ctl = cluster.ctl(0);
    let data_dir = cluster.members[0].data_dir.clone();
    let first = last_segment(&data_dir);

    fill(&urls[0], MEGABYTES_BEFORE_SPARE, MEGABYTE);
    let spare = data_dir.join("member/wal/spare.tmp");
    wait::until("the next segment is preallocated", || {
        // Only small writes need preallocation.
        fill(&urls[0], 20, 1);
        fs::metadata(&spare).is_ok_and(|it| it.len() >= (SEGMENT_MEGABYTES * MEGABYTE) as u64)
    });
    fs::remove_file(&spare).expect("the spare is deleted");
    fill(&urls[0], SEGMENT_MEGABYTES - MEGABYTES_BEFORE_SPARE + 2, MEGABYTE);
    ctl.ok(&["put", "key/spare", "1"]);

    let last = last_segment(&data_dir);
    assert_ne!(last, first, "the log has rotated");
    fs::remove_file(&last).expect("the last segment is deleted");
    ctl.ok(&["put", "key/tail", "2"]);

    cluster.kill(0);
    cluster.start_all().unwrap();
    assert_eq!(ctl.ok(&["get", "key/", "--prefix"]), "key/spare\n1\nkey/tail\n2\n");
}

/// The data directory of a cluster's only member is deleted, and a client continues to write.
#[test]
fn sole_member_without_its_directory_can_still_be_saved() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "deleted-directory");
    let ctl = cluster.ctl(0);
    ctl.ok(&["put", "key/before", "1"]);

    let data_dir = cluster.members[0].data_dir.clone();
    wait::until_ok("the directory is gone", || fs::remove_dir_all(&data_dir));
    assert_ne!(ctl.run(&["put", "key/after", "2", "--command-timeout=1s"]).code, 0);
    cluster.wait_log(0, "the log was deleted");

    let snapshot = cluster.dir().join("rescued.db");
    ctl.ok(&["snapshot", "save", &snapshot.display().to_string()]);
    cluster.stop(0);
    assert!(!data_dir.exists(), "the member has created its directory again");
    cluster.restore(0, &snapshot, &[]);
    cluster.start_all().unwrap();
    assert_eq!(ctl.ok(&["get", "key/", "--prefix"]), "key/before\n1\n");
}

/// Writes until the member, whose `snapshot-count` is small, has saved another checkpoint.
fn fill_until_checkpoint(cluster: &Cluster) {
    let checkpoints = || cluster.log(0).matches("saved snapshot").count();
    let before = checkpoints();
    // One may have started before the call.
    wait::until("the member saves a checkpoint", || {
        fill(&cluster.endpoints()[0], 10, 1);
        checkpoints() > before + 1
    });
}

/// A runbook restores a snapshot next to the data directory, swaps the two, and then restarts.
#[test]
fn restored_directory_may_replace_that_of_a_running_member() {
    let settings = [("snapshot-count", "10")];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 1, "swapped", &settings);
    let ctl = cluster.ctl(0);
    let snapshot = cluster.dir().join("backup.db");
    ctl.ok(&["put", "key/good", "1"]);
    ctl.ok(&["snapshot", "save", &snapshot.display().to_string()]);
    ctl.ok(&["put", "key/bad", "2"]);

    let data_dir = cluster.members[0].data_dir.clone();
    let mut restored = cluster.members[0].clone();
    restored.data_dir = cluster.dir().join("new");
    restored.restore(&programs::subject_etcdutl(), &snapshot, &[]).success();
    fs::rename(&data_dir, cluster.dir().join("old")).expect("the directory is moved");
    fs::rename(&restored.data_dir, &data_dir).expect("the restored one takes its place");

    let files = member_files::contents(&data_dir);
    fill_until_checkpoint(&cluster);
    cluster.wait_log(0, MOVED);
    cluster.stop(0);
    assert!(member_files::contents(&data_dir) == files, "the restored files have changed");

    cluster.start_all().unwrap();
    assert_eq!(ctl.ok(&["get", "key/", "--prefix"]), "key/good\n1\n");
}

/// The volume with both directories is moved away by mistake, and back after a stop. The backup's
/// scratch directory is in the data directory.
#[test]
fn member_keeps_working_in_moved_directories() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 1, "moved-directories");
    let [volume, moved, bucket] = ["volume", "moved", "bucket"].map(|it| cluster.dir().join(it));
    cluster.members[0].data_dir = volume.join("data");
    cluster.set_all(&[
        ("wal-dir", &volume.join("wal").display().to_string()),
        ("snapshot-count", "10"),
        ("backup-to", &format!("file://{}", bucket.display())),
        ("backup-snapshot-interval", "1s"),
    ]);
    cluster.start_all().unwrap();
    let ctl = cluster.ctl(0);

    fs::rename(&volume, &moved).expect("the volume is moved");
    cluster.wait_log(0, MOVED);
    let snapshots = || cluster.log(0).matches("backup snapshot saved").count();
    let before = snapshots();
    wait::until("the backup takes another snapshot", || {
        fill_until_checkpoint(&cluster);
        snapshots() > before + 1
    });
    ctl.ok(&["put", "key/moved", "1"]);
    cluster.stop(0);
    assert!(!volume.exists(), "the member has created a directory again");

    fs::rename(&moved, &volume).expect("the volume is moved back");
    cluster.start_all().unwrap();
    assert_eq!(ctl.ok(&["get", "key/", "--prefix"]), "key/moved\n1\n");
}
