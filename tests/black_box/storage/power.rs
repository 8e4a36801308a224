//! Cuts the power of members on real ext4 and xfs. A member must restart from its own files, with
//! every write that it has acknowledged. These tests need root, for loop devices.

use std::path::Path;
use std::time::Duration;

use quoin_tests::background::{Background, runtime};
use quoin_tests::blocking::{BlockingClient, ENTRY_VALUE, get_request};
use quoin_tests::cluster::{Cluster, make_leader};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::ledger::Ledger;
use quoin_tests::loop_disk::LoopDisk;
use quoin_tests::member_files::{copy, files_under, inspect, wait_for_checkpoint};
use quoin_tests::rng::Rng;
use quoin_tests::server::READY;
use quoin_tests::{links, programs, wait};
use rustix::process::Signal;

const FILE_SYSTEMS: [&str; 2] = ["ext4", "xfs"];
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const VALUE_BYTES: usize = 200_000;
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// Members that each have a disk of their own.
struct Machines {
    cluster: Cluster,
    // Declared last, so that the processes are killed before their disks are removed.
    disks: Vec<LoopDisk>,
}

impl Machines {
    /// Configures members with frequent checkpoints, and starts none.
    fn prepare(kind: &str, size: usize) -> Self {
        println!("{size} on {kind}");
        let mut cluster = Cluster::prepare(&programs::subject_etcd(), size, "power");
        cluster.set_all(&[("snapshot-count", "50"), ("snapshot-catchup-entries", "10")]);
        let disks: Vec<LoopDisk> = (0..size).map(|_| LoopDisk::new(kind)).collect();
        for (member, disk) in cluster.members.iter_mut().zip(&disks) {
            member.data_dir = disk.path().join("lib/etcd");
        }
        Self { cluster, disks }
    }

    /// Starts the stopped members, which must need no repair.
    fn start(&mut self) {
        self.cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        for position in 0..self.disks.len() {
            assert_eq!(self.cluster.logged_repair(position), None);
        }
    }

    /// Starts the stopped members with another program.
    fn run(&mut self, program: &Path) {
        (0..self.disks.len()).for_each(|position| self.cluster.set_program(position, program));
        self.start();
    }

    fn cut_power(&mut self, positions: &[usize]) {
        positions.iter().for_each(|position| self.cluster.kill(*position));
        positions.iter().for_each(|position| self.disks[*position].cut_power());
    }

    fn client(&self, position: usize) -> BlockingClient {
        self.cluster.members[position].client()
    }

    /// Waits until the cluster has committed `count` more writes.
    fn wait_for_writes(&self, count: i64) {
        let client = self.client(0);
        let revision = || {
            let response = wait::until_ok("a read succeeds", || client.range(get_request("any")));
            response.header.expect("a header").revision
        };
        let goal = revision() + count;
        wait::until_value("the writes are committed", revision, |it| *it >= goal);
    }

    /// Returns the last entry in the log of a stopped member that has a checkpoint.
    fn last_entry(&self, position: usize) -> u64 {
        let outcome = inspect(&self.cluster.members[position].data_dir, &[]);
        let mut lines = outcome.success().stdout.lines();
        let last = lines.find_map(|line| line.split_once("the log continues it to entry "));
        last.and_then(|(_, index)| index.parse().ok()).unwrap_or_else(|| panic!("{outcome:?}"))
    }

    /// Waits until a member has a file whose path contains `stage`, or has logged `last_stage`.
    /// Returns whether it is still before that.
    fn wait_for_stage(&self, position: usize, stage: &str, last_stage: &str) -> bool {
        let dir = self.cluster.members[position].data_dir.join("member");
        let is_over = || self.cluster.log(position).contains(last_stage);
        let has_file = || files_under(&dir).iter().any(|it| it.to_string_lossy().contains(stage));
        wait::until(stage, || has_file() || is_over());
        !is_over()
    }
}

fn on_each_file_system(test: impl Fn(&str)) {
    links::isolated(|| FILE_SYSTEMS.into_iter().for_each(test));
}

/// Writes `count` incompressible values, and returns their hash.
fn fill(client: &BlockingClient, count: usize, rng: &mut Rng) -> (u32, i64) {
    for key in 0..count {
        let value = rng.bytes(VALUE_BYTES);
        wait::until_ok("a put succeeds", || client.put(&format!("large/{key}"), &value));
    }
    client.latest_hash()
}

/// Overwrites large values, so that segments of the WAL and the store come and go.
fn churn(url: String, mut rng: Rng) -> Background<()> {
    Background::spawn(move |running| {
        let client = BlockingClient::new(&url);
        let value = rng.bytes(2 * VALUE_BYTES);
        while running.is_on() {
            let start = rng.below(VALUE_BYTES as u64) as usize;
            let written = client.put(&format!("large/{}", rng.below(40)), &value[start..]);
            if written.is_err() {
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    })
}

#[test]
fn cuts_under_load_lose_no_write() {
    const CUTS: usize = 6;
    on_each_file_system(|kind| {
        let mut rng = Rng::new(Rng::seed_of_run("power"));
        // The peers of a member can hide its loss, so a sole member runs too.
        for size in [1, 3] {
            let mut machines = Machines::prepare(kind, size);
            machines.start();
            let urls = machines.cluster.endpoints();
            let churn = churn(urls[0].clone(), rng.fork());
            let ledger = Ledger::start(urls, WRITE_TIMEOUT);

            for _ in 0..CUTS {
                machines.wait_for_writes(rng.between(10, 100));
                // This fails if the leader changes.
                machines.client(0).compact().ok();
                machines.wait_for_writes(rng.between(1, 60));
                machines.cut_power(&Vec::from_iter(0..size));
                machines.start();
            }

            churn.stop();
            let ledger = ledger.stop();
            (0..size).for_each(|position| ledger.check(&machines.client(position)));
        }
    });
}

/// Writes objects of Kubernetes' sizes, at about 1,100 per second if the machine allows it.
fn write_objects(url: String, mut rng: Rng) -> Background<()> {
    Background::spawn(move |running| {
        let client = BlockingClient::new(&url);
        while running.is_on() {
            let length = rng.between(300, 8000) as usize;
            client.put(&format!("pods/{}", rng.below(2000)), &rng.bytes(length)).ok();
            std::thread::sleep(Duration::from_millis(6));
        }
    })
}

/// No quoin runs in between, so etcd has only `member/snap` and the WAL as the cut has left them.
#[test]
fn etcd_starts_on_the_files_of_a_sole_member_after_a_cut() {
    const WRITERS: usize = 8;
    let cuts = programs::repetitions("POWER_ROLLBACKS", 3, 50);
    on_each_file_system(|kind| {
        let mut rng = Rng::new(Rng::seed_of_run("power"));
        let mut machines = Machines::prepare(kind, 1);
        machines.cluster.set_all(&[("snapshot-count", "500")]);

        for _ in 0..cuts {
            machines.run(&programs::subject_etcd());
            machines.client(0).put("started", b"").expect("a put");
            let age = || machines.cluster.members[0].metric("quoin_snap_db_age_seconds");
            wait::until_value("quoin has replaced etcd's file", age, |age| *age <= 0.0);

            let urls = machines.cluster.endpoints();
            let writers = [(); WRITERS].map(|()| write_objects(urls[0].clone(), rng.fork()));
            let ledger = Ledger::start(urls, WRITE_TIMEOUT);
            machines.wait_for_writes(rng.between(100, 1500));
            machines.client(0).compact().expect("a compaction");
            machines.wait_for_writes(rng.between(1, 1500));
            machines.cut_power(&[0]);

            writers.into_iter().for_each(Background::stop);
            let ledger = ledger.stop();
            machines.run(&programs::reference_etcd());
            ledger.check(&machines.client(0));
            machines.cluster.stop(0);
        }
    });
}

/// The members' checkpoints, logs and commit indexes differ after a cut.
#[test]
fn etcd_serves_every_write_from_exports_after_a_cut() {
    let rounds = programs::repetitions("POWER_EXPORTS", 1, 6);
    on_each_file_system(|kind| {
        let mut rng = Rng::new(Rng::seed_of_run("power"));
        // After etcd 3.5, the cluster holds its version.
        for (etcd, version) in [(programs::reference_etcd(), "3.7"), (programs::etcd_3_5(), "3.5")]
        {
            let mut machines = Machines::prepare(kind, 3);
            machines.run(&etcd);
            let urls = machines.cluster.endpoints();
            let churn = churn(urls[0].clone(), rng.fork());
            let ledger = Ledger::start(urls, WRITE_TIMEOUT);

            for _ in 0..rounds {
                machines.wait_for_writes(100);
                (0..3).for_each(|at| machines.cluster.switch(at, &programs::subject_etcd()));
                machines.wait_for_writes(rng.between(10, 100));
                machines.client(0).compact().ok();
                machines.wait_for_writes(rng.between(1, 60));
                machines.cut_power(&[0, 1, 2]);

                let target = format!("--target-version={version}");
                (0..3).for_each(|position| machines.cluster.export(position, &[&target]));
                machines.run(&etcd);
            }

            churn.stop();
            let ledger = ledger.stop();
            (0..3).for_each(|position| ledger.check(&machines.client(position)));
        }
    });
}

/// A member applies committed entries before it has synced them, so a cut takes back a part of its
/// state. None of its other files may depend on that part.
#[test]
fn cuts_with_a_slow_member_lose_no_write() {
    on_each_file_system(|kind| {
        let mut rng = Rng::new(Rng::seed_of_run("power"));
        let mut machines = Machines::prepare(kind, 3);
        machines.start();
        let ledger = Ledger::start(machines.cluster.endpoints(), WRITE_TIMEOUT);

        for (slow, cuts_all) in [(0, false), (1, true)] {
            let leader = SlowCut { slow, leader: slow, cuts_all, writes: Writes::One };
            // The cut must come before the leader notices its disk, and transfers its leadership.
            wait::until("a cut hits a slow leader", || leader.run(&mut machines, &mut rng));

            for writes in [Writes::Small, Writes::Large] {
                SlowCut { writes, ..leader }.run(&mut machines, &mut rng);
                SlowCut { writes, leader: 2, ..leader }.run(&mut machines, &mut rng);
            }
        }

        let ledger = ledger.stop();
        (0..3).for_each(|position| ledger.check(&machines.client(position)));
    });
}

/// A cut while clients write through a member whose log is first slow, and then hangs.
#[derive(Debug)]
struct SlowCut {
    slow: usize,
    leader: usize,
    /// Whether the other members lose power too.
    cuts_all: bool,
    writes: Writes,
}

/// The writes through the slow member, besides those of the ledger.
#[derive(Clone, Copy, Debug)]
enum Writes {
    One,
    /// Enough small values for a checkpoint.
    Small,
    /// Large values, which a checkpoint may leave in the WAL.
    Large,
}

impl SlowCut {
    /// Writes, cuts and restarts. Returns whether the slow member was the leader until the cut.
    fn run(&self, machines: &mut Machines, rng: &mut Rng) -> bool {
        println!("{self:?}");
        runtime().block_on(make_leader(&machines.cluster.endpoints(), self.leader));
        let member = machines.cluster.members[self.slow].clone();
        let process = machines.cluster.server(self.slow).pid();
        let client = member.client();

        let disk = HungDisk::under_log(process, SLOW_SYNC);
        // This fails if the leader changes.
        client.compact().ok();
        self.write(&client, rng);
        drop(disk);
        wait_for_checkpoint(&member.data_dir, 1);

        let disk = HungDisk::under_log(process, 10 * wait::DEADLINE);
        let (hash, revision) = self.write(&client, rng);
        let unsynced_bytes = || member.metric("quoin_unsynced_entries_bytes");
        wait::until_value("a tick updates the gauge", unsynced_bytes, |it| *it > 0.0);
        let status = client.status();

        // Detaching strace releases the sync, but a thread with a pending SIGKILL skips it.
        machines.cluster.server(self.slow).signal(Signal::KILL);
        drop(disk);
        let positions = if self.cuts_all { vec![0, 1, 2] } else { vec![self.slow] };
        machines.cut_power(&positions);
        let last_entry = machines.last_entry(self.slow);
        println!("applied {}, in the log {last_entry}", status.raft_applied_index);
        assert!(last_entry < status.raft_applied_index, "the cut has lost no applied entry");

        machines.start();
        for position in 0..3 {
            let client = machines.client(position);
            assert_eq!(wait::until_ok("it catches up", || client.try_hash(revision)), hash);
        }
        status.leader == status.header.expect("a header").member_id
    }

    /// Returns the hash of the history after the writes.
    fn write(&self, client: &BlockingClient, rng: &mut Rng) -> (u32, i64) {
        let (small, large) = match self.writes {
            Writes::One => (1, 0),
            Writes::Small => (rng.between(50, 100), 0),
            Writes::Large => (30, 20),
        };
        for key in 0..small {
            wait::until_ok("a put succeeds", || client.put(&format!("small/{key}"), &ENTRY_VALUE));
        }
        fill(client, large, rng)
    }
}

/// The control: the same cut loses writes if the syncs have no effect. The member still starts.
#[test]
fn cut_without_syncs_loses_writes() {
    on_each_file_system(|kind| {
        let mut machines = Machines::prepare(kind, 1);
        // The kernel may write any of a checkpoint's files by itself, which would be corruption.
        machines.cluster.set_all(&[("snapshot-count", "100000"), ("snap-db-max-age", "0")]);
        machines.start();
        let _disk = HungDisk::ignore_syncs(machines.cluster.server(0).pid());
        let ledger = Ledger::start(machines.cluster.endpoints(), WRITE_TIMEOUT);
        machines.wait_for_writes(30);

        let ledger = ledger.stop();
        machines.cut_power(&[0]);
        machines.cluster.restart(0);
        assert_ne!(ledger.lost(&machines.client(0)), [] as [&str; 0]);
    });
}

/// Runs `program` elsewhere with the settings of the only member, and copies its directory to the
/// member's disk, without a sync. Returns the hash of its data.
fn copy_of_a_run(machines: &mut Machines, program: &Path, values: usize) -> (u32, i64) {
    let mut source = machines.cluster.members[0].clone();
    source.data_dir = machines.cluster.dir().join("source");
    let mut server = source.launch(program, machines.cluster.dir()).start();
    let hash = fill(&source.client(), values, &mut Rng::new(1));
    if !programs::is_upstream(program) {
        wait_for_checkpoint(&source.data_dir, 1);
    }
    server.stop();

    copy(&source.data_dir, &machines.cluster.members[0].data_dir);
    hash
}

#[test]
fn directory_that_was_just_copied_survives_a_cut() {
    on_each_file_system(|kind| {
        let mut machines = Machines::prepare(kind, 1);
        let (hash, revision) = copy_of_a_run(&mut machines, &programs::subject_etcd(), 60);
        machines.start();
        machines.client(0).put("new", b"value").expect("a put");

        machines.cut_power(&[0]);
        machines.start();
        assert_eq!(machines.client(0).hash(revision), hash);
        assert_eq!(machines.client(0).get("new").expect("a read"), Some(b"value".to_vec()));
    });
}

/// Each round starts from a new copy of etcd's directory, which is not synced either.
#[test]
fn cuts_during_an_import_lose_no_key() {
    const STAGES: [&str; 5] =
        ["store/segment-", "store/checkpoint-", "store/lineage-", "store/log-begun", "snap/db.tmp"];
    on_each_file_system(|kind| {
        let mut machines = Machines::prepare(kind, 1);
        let (hash, revision) = copy_of_a_run(&mut machines, &programs::reference_etcd(), 200);

        let mut interrupted = 0;
        for stage in STAGES {
            machines.cluster.wipe(0);
            copy(&machines.cluster.dir().join("source"), &machines.cluster.members[0].data_dir);
            machines.cluster.spawn(0);
            let last_stage =
                if stage.starts_with("snap") { "refreshed member/snap" } else { READY };
            machines.wait_for_stage(0, stage, last_stage);
            machines.cut_power(&[0]);

            machines.start();
            if machines.cluster.log(0).contains("imported the existing etcd database") {
                interrupted += 1;
            }
            assert_eq!(machines.client(0).hash(revision), hash, "{stage}");
        }
        assert!(interrupted > 0, "no cut came before the end of the import");
    });
}

#[test]
fn cuts_during_a_snapshot_transfer_lose_no_key() {
    const STAGES: [&str; 3] = ["store/incoming/", "store/received-", "no file"];
    const APPLIED: &str = "applied snapshot";
    on_each_file_system(|kind| {
        let mut rng = Rng::new(Rng::seed_of_run("power"));
        let mut machines = Machines::prepare(kind, 3);
        machines.cluster.set_all(&[("snapshot-send-rate-bytes", "10000000")]);
        machines.start();

        let mut interrupted = 0;
        for stage in STAGES {
            let leader = machines.cluster.leader_blocking();
            let follower = (leader + 1) % 3;
            machines.cluster.kill(follower);
            let (hash, revision) = fill(&machines.client(leader), 60, &mut rng);

            machines.cluster.spawn(follower);
            if machines.wait_for_stage(follower, stage, APPLIED) {
                interrupted += 1;
            }
            machines.cut_power(&[follower]);

            machines.start();
            let client = machines.client(follower);
            assert_eq!(
                wait::until_ok("it catches up", || client.try_hash(revision)),
                hash,
                "{stage}"
            );
            machines.client(leader).delete_prefix("large/").expect("a delete");
            machines.client(leader).compact().expect("a compaction");
        }
        assert!(interrupted > 0, "no cut came before the end of a transfer");
    });
}
