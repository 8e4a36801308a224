//! Deletes files of a running member. It must keep every write that it acknowledges.

use std::fs;
use std::path::{Path, PathBuf};

use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::cluster::Cluster;
use quoin_tests::{load, member_files, programs, rpc, wait};

const MEGABYTE: usize = 1_000_000;
const SEGMENT_MEGABYTES: usize = 64;
/// A member prepares the next segment once a quarter of the current one is used.
const MEGABYTES_BEFORE_SPARE: usize = 18;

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

    let data_dir = &cluster.members[0].data_dir;
    wait::until_ok("the directory is gone", || fs::remove_dir_all(data_dir));
    assert_ne!(ctl.run(&["put", "key/after", "2", "--command-timeout=1s"]).code, 0);
    cluster.wait_log(0, "the log was deleted");

    let snapshot = cluster.dir().join("rescued.db");
    ctl.ok(&["snapshot", "save", &snapshot.display().to_string()]);
    cluster.stop(0);
    cluster.wipe(0);
    cluster.restore(0, &snapshot, &[]);
    cluster.start_all().unwrap();
    assert_eq!(ctl.ok(&["get", "key/", "--prefix"]), "key/before\n1\n");
}
