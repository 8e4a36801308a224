//! Tests a database that is updated in place.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;

use super::*;

const KEYS: usize = 20;

/// Starts a member with 2 MB of values, whose database is current.
fn start_filled(member: &Member, dir: &Path) -> Server {
    let server = start(&subject_etcd(), member, dir);
    for number in 0..KEYS {
        member.ctl().ok(&["put", &format!("key/{number}"), &"v".repeat(100_000)]);
    }
    wait_until_current(member);
    server
}

#[test]
fn small_write_adds_few_pages_and_etcd_reads_every_copy() {
    let dir = TempDir::new("append");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start_filled(&member, dir.path());
    let before = fs::metadata(database(&member)).expect("the database");
    let mut slow_reader = fs::File::open(database(&member)).expect("the database");
    let mut slow_copy = vec![0; 4096];
    slow_reader.read_exact(&mut slow_copy).expect("the first page");

    member.ctl().ok(&["del", "key/7"]);
    put_keys(&member.ctl(), "a", 2);
    member.ctl().ok(&["compact", &(KEYS + 4).to_string()]);
    wait_until_current(&member);
    quoin.kill();
    let after = fs::metadata(database(&member)).expect("the database");
    assert_eq!(after.ino(), before.ino());
    assert!(after.len() - before.len() < 100_000, "{} bytes", after.len() - before.len());

    let copy = dir.path().join("copy");
    slow_reader.read_to_end(&mut slow_copy).expect("the other pages");
    fs::write(&copy, slow_copy).expect("the copy is written");
    for (name, file, keys) in [("m2", copy, KEYS), ("m3", database(&member), KEYS + 1)] {
        // This runs bbolt's consistency check.
        Etcdctl::bare(&reference_etcdutl()).ok(&[
            "snapshot",
            "status",
            &file.display().to_string(),
        ]);
        let restored = Member::single_member(dir.path(), name);
        restored.restore(&reference_etcdutl(), &file, NO_HASH).success();
        let _etcd = start(&reference_etcd(), &restored, dir.path());
        assert_eq!(key_count(&restored.ctl()), keys);
    }

    let mut etcd = start(&reference_etcd(), &member, dir.path());
    put_keys(&member.ctl(), "b", 1);
    etcd.stop();
    let _quoin = start(&subject_etcd(), &member, dir.path());
    assert_eq!(key_count(&member.ctl()), KEYS + 2);
}

#[test]
fn restart_keeps_the_file_and_etcd_reads_the_result() {
    let dir = TempDir::new("restart");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start_filled(&member, dir.path());
    let original = fs::File::open(database(&member)).expect("the database");
    let bytes = original.metadata().expect("its size").len();

    for prefix in ["a", "b"] {
        quoin.stop();
        quoin = start(&subject_etcd(), &member, dir.path());
        put_keys(&member.ctl(), prefix, 1);
    }
    quoin.stop();
    let after = original.metadata().expect("its size");
    assert_eq!(after.nlink(), 1, "the file was replaced");
    assert!(after.len() - bytes < 300_000, "{} bytes", after.len() - bytes);

    let _etcd = start(&reference_etcd(), &member, dir.path());
    assert_eq!(key_count(&member.ctl()), KEYS + 2);
}

#[test]
fn hard_linked_database_does_not_change() {
    let dir = TempDir::new("linked");
    let member = Member::single_member(dir.path(), "m1");
    let _quoin = start_filled(&member, dir.path());
    for is_moved in [false, true] {
        let link = dir.path().join(format!("link-{is_moved}"));
        if is_moved {
            // The locked file keeps one link, but it is no longer the database.
            fs::copy(database(&member), dir.path().join("copy")).expect("a copy");
            fs::hard_link(database(&member), dir.path().join("moved")).expect("a link");
            fs::rename(dir.path().join("copy"), database(&member)).expect("a rename");
        }
        fs::hard_link(database(&member), &link).expect("a link");
        let before = fs::read(&link).expect("the link");

        put_keys(&member.ctl(), "a", 1);
        wait_until_current(&member);
        assert!(fs::read(&link).expect("the link") == before);
        assert!(fs::read(database(&member)).expect("the database") != before);
    }
}

#[test]
fn defragmentation_drops_dead_pages_before_it_returns() {
    let dir = TempDir::new("dead-pages");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start_filled(&member, dir.path());
    let has_secret = || {
        let file = fs::read(database(&member)).expect("the database");
        file.windows(6).any(|bytes| bytes == b"secret")
    };
    let overwrite_secret = |revision: usize| {
        member.ctl().ok(&["put", "k", "secret"]);
        wait_until_current(&member);
        member.ctl().ok(&["put", "k", "public"]);
        member.ctl().ok(&["compact", &revision.to_string()]);
        wait_until_current(&member);
        assert!(has_secret());
    };

    overwrite_secret(KEYS + 3);
    member.ctl().ok(&["defrag"]);
    assert!(!has_secret());

    overwrite_secret(KEYS + 5);
    member.ctl().ok(&["defrag"]);
    assert!(!has_secret());
    quoin.stop();
}

#[test]
fn etcd_accepts_writes_with_the_same_quota() {
    let dir = TempDir::new("dead-quota");
    let member =
        Member::single_member(dir.path(), "m1").with(&[("quota-backend-bytes", "2600000")]);
    let mut quoin = start_filled(&member, dir.path());
    for number in 0..7 {
        member.ctl().ok(&["put", &format!("key/{number}"), &"w".repeat(100_000)]);
        member.ctl().ok(&["compact", "--physical", &(KEYS + 2 + number).to_string()]);
    }
    wait_until_current(&member);
    let pages = || quoin_bbolt::Db::open(&quoin_vfs::OsFs, &database(&member)).map(|db| db.pages());
    wait::until("the pages have moved down", || pages().is_ok_and(|it| it * 4096 < 2_500_000));
    quoin.kill();

    let _etcd = start(&reference_etcd(), &member, dir.path());
    put_keys(&member.ctl(), "a", 1);
}
