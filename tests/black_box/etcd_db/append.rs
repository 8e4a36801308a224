//! Tests a database that has been refreshed by appending pages.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;

use super::*;

const KEYS: usize = 20;

/// Starts a member with 2 MB of values, whose database is current.
fn start_filled(member: &Member, dir: &Path) -> Server {
    let server = start(&subject_etcd(), &with(member, "snap-db-max-age", "1s"), dir);
    for number in 0..KEYS {
        ctl(member).ok(&["put", &format!("key/{number}"), &"v".repeat(100_000)]);
    }
    wait_until_current(member);
    server
}

#[test]
fn small_write_appends_and_etcd_reads_every_copy() {
    let dir = TempDir::new("append");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start_filled(&member, dir.path());
    let before = fs::metadata(database(&member)).expect("the database");
    let mut slow_reader = fs::File::open(database(&member)).expect("the database");
    let mut slow_copy = vec![0; 4096];
    slow_reader.read_exact(&mut slow_copy).expect("the first page");

    ctl(&member).ok(&["del", "key/7"]);
    put_keys(&ctl(&member), "a", 2);
    ctl(&member).ok(&["compact", &(KEYS + 4).to_string()]);
    stop(&mut quoin);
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
        restore(&reference_etcdutl(), &file, &restored).expect("the copy is whole");
        let _etcd = start(&reference_etcd(), &restored, dir.path());
        assert_eq!(key_count(&ctl(&restored)), keys);
    }

    let mut etcd = start(&reference_etcd(), &member, dir.path());
    put_keys(&ctl(&member), "b", 1);
    stop(&mut etcd);
    let _quoin = start(&subject_etcd(), &member, dir.path());
    assert_eq!(key_count(&ctl(&member)), KEYS + 2);
}

#[test]
fn hard_linked_database_does_not_change() {
    let dir = TempDir::new("linked");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start_filled(&member, dir.path());
    let link = dir.path().join("link");
    fs::hard_link(database(&member), &link).expect("a link");
    let before = fs::read(&link).expect("the link");

    put_keys(&ctl(&member), "a", 1);
    stop(&mut quoin);
    assert!(fs::read(&link).expect("the link") == before);
    assert!(fs::read(database(&member)).expect("the database") != before);
}

/// The file that etcd has opened stays current, as it would behind another etcd.
#[test]
fn etcd_that_waits_for_the_lock_sees_every_write() {
    let dir = TempDir::new("waiting");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start_filled(&member, dir.path());
    let (other, mut etcd) = wait_for_lock(&reference_etcd(), &member, dir.path());

    put_keys(&ctl(&member), "a", 1);
    wait_until_current(&member);
    assert!(!etcd.log_text().contains("opened backend db"));
    put_keys(&ctl(&member), "b", 1);
    stop(&mut quoin);

    etcd.wait_ready(START_TIMEOUT).expect("etcd takes over");
    assert_eq!(key_count(&ctl(&other)), KEYS + 2);
}
