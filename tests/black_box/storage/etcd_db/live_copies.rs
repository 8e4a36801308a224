//! Copies the database of a running member, as backup jobs do, and restores it with etcd's tools.

use std::process::Command;
use std::time::Duration;

use quoin_tests::background::Background;
use quoin_tests::blocking::BlockingClient;
use quoin_tests::programs::repetitions;
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::{MIB, SmallDisk};

use super::*;

/// Each takes the directory of the database, and the directory for the copy.
const COPY_COMMANDS: [&str; 3] =
    ["cp $1/db $2", "tar -C $1 -cf - db | tar -C $2 -xf -", "rsync $1/db $2"];

fn fill(client: &BlockingClient, keys: usize, value_bytes: usize) {
    let mut rng = Rng::new(1);
    for number in 0..keys {
        client.put(&format!("key/{number}"), &rng.bytes(value_bytes)).expect("a put");
    }
}

/// Returns the number of keys in a copy of the database of `member`, once that is current.
fn copied_keys(member: &Member, dir: &Path) -> usize {
    wait_until_current(member);
    let copy = dir.join("copy.db");
    std::fs::copy(database(member), &copy).expect("the database is there");

    let restored = Member::single_member(dir, "restored");
    restored.restore(&reference_etcdutl(), &copy, NO_HASH).success();
    let _etcd = start(&reference_etcd(), &restored, dir);
    key_count(&restored.ctl())
}

#[test]
fn copy_after_an_import_has_the_later_writes() {
    let dir = TempDir::new("imported");
    let member = Member::single_member(dir.path(), "m1");
    let _quoin = start(&subject_etcd(), &member, dir.path());
    fill(&member.client(), 40, 1_000_000);
    wait_until_current(&member);

    put_keys(&member.ctl(), "new", 20);
    assert_eq!(copied_keys(&member, dir.path()), 60);
}

#[test]
fn member_on_a_small_disk_keeps_its_database_and_can_be_defragmented() {
    let dir = TempDir::new("small");
    let disk = SmallDisk::new(300 * MIB);
    let member =
        Member { data_dir: disk.path().join("data"), ..Member::single_member(dir.path(), "m1") };
    let _quoin = start(&subject_etcd(), &member, dir.path());
    fill(&member.client(), 600, 100_000);

    member.ctl().ok(&["defrag", "--command-timeout=60s"]);
    assert_eq!(copied_keys(&member, dir.path()), 600);
}

#[test]
fn busy_member_is_copied_as_safely_as_etcd() {
    let copies = repetitions("DATABASE_COPIES", 20, 100);
    let [ours, theirs] = [subject_etcd(), reference_etcd()].map(|it| restorable(&it, copies));
    println!("of {copies} copies by cp, tar and rsync: quoin {ours:?}, etcd {theirs:?}");
    assert!(ours.iter().zip(theirs).all(|(ours, theirs)| *ours >= theirs && *ours > 0));
}

/// Returns how many copies by each command pass bbolt's check and can be restored.
fn restorable(program: &Path, copies: usize) -> [usize; 3] {
    const KEYS: u64 = 2000;
    const VALUE_BYTES: usize = 20_000;
    let dir = TempDir::new("busy");
    let member = Member::single_member(dir.path(), "m1");
    let _server = start(program, &member, dir.path());
    let client = member.client();
    fill(&client, KEYS as usize, VALUE_BYTES);

    let load = Background::spawn(move |running| {
        let mut rng = Rng::new(2);
        while running.is_on() {
            client.put(&format!("key/{}", rng.below(KEYS)), &rng.bytes(VALUE_BYTES)).ok();
            if rng.below(KEYS / 2) == 0 {
                client.compact().ok();
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    });

    let is_restorable = |command: &str| {
        let target = TempDir::new("copy");
        let mut shell = Command::new("sh");
        shell.args(["-c", command, "sh"]).arg(member.data_dir.join("member/snap"));
        // tar fails if the file has changed, which does not make the copy useless.
        shell.arg(target.path()).output().expect("a shell");

        let copy = target.path().join("db");
        let status = ["snapshot", "status", &copy.display().to_string()];
        let restored = Member::single_member(target.path(), "restored");
        Etcdctl::bare(&reference_etcdutl()).run(&status).code == 0
            && restored.restore(&reference_etcdutl(), &copy, NO_HASH).code == 0
    };
    let counts = COPY_COMMANDS.map(|it| (0..copies).filter(|_| is_restorable(it)).count());
    load.stop();
    counts
}
