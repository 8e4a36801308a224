//! Runs a member on a small file system until it is full. It must keep running, and accept writes
//! again without an operator once there is space.

use std::path::PathBuf;

use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::rng::Rng;
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{programs, wait};

use crate::diagnose::unshare_args;

const VALUE_BYTES: usize = 1 << 20;
/// More values than the disk holds.
const PUTS_MAX: usize = 200;
const NO_SPACE: &str = "database space exceeded";

/// A member whose data directory is a file system of 100 MiB.
struct SmallMember {
    server: Server,
    ctl: Etcdctl,
    /// The mount exists only in the member's namespace, so this path goes through `/proc`.
    disk: PathBuf,
    _dir: TempDir,
}

impl SmallMember {
    fn start() -> Self {
        let unshare = unshare_args("--mount", &["mount", "-t", "tmpfs", "none", "/tmp"]);
        let dir = TempDir::new("full-disk");
        let member = Member::single_member(dir.path(), "m1");
        let etcd = member.launch_by_flags(&programs::subject_etcd(), dir.path());
        let disk = member.data_dir.to_string_lossy();
        let program = etcd.program.to_string_lossy();
        let script = r#"mkdir "$0" && mount -t tmpfs -o size=100m none "$0" && exec "$@""#;
        let launch = Launch::new("unshare".as_ref(), dir.path(), "m1").args(&unshare);
        let mut launch = launch.args(&["sh", "-c", script, &disk, &program]);
        launch.args.extend(etcd.args);

        let server = Server::start(&launch).unwrap_or_else(|error| panic!("{error}"));
        let disk = format!("/proc/{}/root{disk}", server.pid().as_raw_nonzero()).into();
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[member.client_url]);
        Self { server, ctl, disk, _dir: dir }
    }

    fn wait_for_alarm(&self, is_raised: bool) {
        let alarms = || self.ctl.ok(&["alarm", "list"]);
        wait::until_value("the alarm changes", alarms, |it| it.contains("NOSPACE") == is_raised);
    }
}

#[test]
fn member_survives_a_disk_that_another_process_fills() {
    let mut member = SmallMember::start();
    let ctl = &member.ctl;
    let other = member.disk.join("other");
    ctl.ok(&["put", "kept", "value"]);
    for _ in 0..3 {
        ctl.ok(&["put", "deleted", "value"]);
        let mut file = std::fs::File::create(&other).expect("a new file");
        std::io::copy(&mut std::io::repeat(0), &mut file).expect_err("the disk fills up");
        member.wait_for_alarm(true);

        assert!(ctl.run(&["put", "rejected", "value"]).stderr.contains(NO_SPACE));
        assert_eq!(ctl.ok(&["get", "kept"]), "kept\nvalue\n");
        assert_eq!(ctl.ok(&["del", "deleted"]), "1\n");

        drop(file);
        std::fs::remove_file(&other).expect("the file exists");
        member.wait_for_alarm(false);
    }
    ctl.ok(&["put", "last", "value"]);
    assert_eq!(member.server.try_exit(), None);
}

#[test]
fn member_that_fills_its_disk_frees_it_by_compaction() {
    let mut member = SmallMember::start();
    let ctl = &member.ctl;
    let mut random = Rng::new(1);
    let value: String =
        (0..VALUE_BYTES).map(|_| char::from(b'!' + random.below(90) as u8)).collect();
    let mut puts = (0..PUTS_MAX).map(|_| ctl.run_with_input(&["put", "key"], &value)).enumerate();
    let (stored, rejected) = puts.find(|(_, put)| put.code != 0).expect("the disk fills up");
    assert!(rejected.stderr.contains(NO_SPACE), "{}", rejected.stderr);

    ctl.ok(&["compaction", &(stored + 1).to_string(), "--physical"]);
    wait::until("writes succeed again", || ctl.run(&["put", "small", "value"]).code == 0);
    assert!(ctl.ok(&["get", "key", "--print-value-only"]) == value + "\n", "the value differs");
    assert_eq!(member.server.try_exit(), None);
}
