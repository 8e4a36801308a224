//! Runs a member on file systems whose free space differs from what `statvfs` shows.
//!
//! The tests whose names start with `volume_` need root or take long, and are not part of the gate.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use quoin_tests::blocking::{BlockingClient, NO_SPACE};
use quoin_tests::cluster::Cluster;
use quoin_tests::rng::Rng;
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::{metrics, programs, wait};

use super::VALUE_BYTES;

/// The space that a member may use before it is full.
const LIMIT_BYTES: u64 = 200 * MIB;
const AMPLE: f64 = 0.0;
const FULL: f64 = 2.0;

/// A cluster's only member.
struct SoleMember {
    cluster: Cluster,
    client: BlockingClient,
}

impl SoleMember {
    /// Starts a member below `parent`, through the command `wrapper` unless that is empty.
    fn start(parent: &Path, wrapper: &[&str]) -> Self {
        let mut cluster = Cluster::prepare(&programs::subject_etcd(), 1, "kernel");
        cluster.members[0].data_dir = parent.join("data");
        cluster.members[0].set("snapshot-count", "100");

        let mut launch = cluster.launch(0);
        if let [program, arguments @ ..] = wrapper {
            let etcd = std::mem::replace(&mut launch.program, program.into());
            let arguments = arguments.iter().map(ToString::to_string);
            launch.args.splice(..0, arguments.chain([etcd.display().to_string()]));
        }
        cluster.spawn_as(0, &launch);
        cluster.wait_ready(0, START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));

        let client = BlockingClient::new(&cluster.members[0].client_url);
        Self { cluster, client }
    }

    fn metric(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        metrics::page(&self.cluster.members[0].client_url).value(name, labels)
    }

    fn pressure(&self) -> f64 {
        self.metric("quoin_disk_pressure", &[])
    }

    /// Writes until the limit is reached, and then deletes half of the keys and compacts.
    fn fill_and_free(&mut self) {
        let mut rng = Rng::new(1);
        let mut put = |number| {
            let key = format!("/{}/{number}", number % 2);
            self.client.put(&key, &rng.bytes(VALUE_BYTES))
        };
        let rejected = (0..2 * LIMIT_BYTES / MIB).find_map(|number| put(number).err());
        assert_eq!(rejected.expect("the disk fills up").message(), NO_SPACE);

        assert!(self.client.delete_prefix("/1/").expect("a delete") > 0);
        self.client.compact().expect("a compaction");
        wait::until_ok("writes succeed again", || put(0));
        assert_eq!(self.cluster.server(0).try_exit(), None);
    }
}

#[test]
fn member_without_inodes_lacks_space_until_they_return() {
    let disk = SmallDisk::new(LIMIT_BYTES);
    let member = SoleMember::start(disk.path(), &[]);
    let inodes = disk.take_inodes();
    wait::until("a checkpoint finds no inode", || {
        let is_rejected = (0..100).any(|_| member.client.put("key", b"value").is_err());
        is_rejected && member.pressure() == FULL
    });

    std::fs::remove_dir_all(inodes).expect("the files exist");
    wait::until("space returns without a write", || member.pressure() == AMPLE);
    wait::until_ok("writes succeed again", || member.client.put("key", b"value"));
}

#[test]
fn volume_that_is_full_for_others_has_space_for_root() {
    let fill = "fallocate -l $(($(stat -f -c '%a * %S' .))) neighbor";
    let disk = SmallDisk::formatted("mkfs.ext4 -q -b 4096 -m 25", 1024 * MIB, fill);
    let member = SoleMember::start(disk.path(), &[]);
    let mut rng = Rng::new(1);
    for _ in 0..20 {
        member.client.put("key", &rng.bytes(VALUE_BYTES)).expect("a put");
    }
    assert_eq!(member.pressure(), AMPLE);
    let available = member.metric("quoin_disk_available_bytes", &[("dir", "data")]);
    assert!((50e6..270e6).contains(&available), "{available}");
}

/// As on ZFS, `fallocate` succeeds and allocates nothing.
#[test]
fn volume_that_reserves_nothing_is_freed_by_compaction() {
    let disk = SmallDisk::new(LIMIT_BYTES);
    let strace = "strace -D -f -qq --seccomp-bpf -o /dev/null -e trace=fallocate \
                  -e inject=fallocate:retval=0";
    SoleMember::start(disk.path(), &strace.split(' ').collect::<Vec<_>>()).fill_and_free();
}

/// Returns a btrfs volume of `bytes` whose subvolume `v` has a quota.
fn disk_with_a_hidden_quota(bytes: u64) -> SmallDisk {
    let subvolume = "btrfs quota enable . && btrfs subvolume create v";
    let setup = format!("{subvolume} && btrfs qgroup limit {LIMIT_BYTES} v");
    SmallDisk::formatted("mkfs.btrfs -q -K", bytes, &setup)
}

#[test]
fn volume_with_a_hidden_quota_is_freed_by_compaction() {
    let disk = disk_with_a_hidden_quota(4000 * MIB);
    SoleMember::start(&disk.path().join("v"), &[]).fill_and_free();
}

#[test]
fn volume_whose_quota_a_neighbor_exhausts_takes_deletes() {
    delete_at_an_exhausted_quota(&disk_with_a_hidden_quota(4000 * MIB));
}

/// At the quota, `statvfs` shows less free space than the reserve holds.
#[test]
fn volume_that_barely_exceeds_an_exhausted_quota_takes_deletes() {
    delete_at_an_exhausted_quota(&disk_with_a_hidden_quota(290 * MIB));
}

/// Once small writes have taken the last bytes of a quota, btrfs refuses to truncate the reserve.
fn delete_at_an_exhausted_quota(disk: &SmallDisk) {
    const KEYS: usize = 10;
    let member = SoleMember::start(&disk.path().join("v"), &[]);
    for number in 0..KEYS {
        member.client.put(&format!("/{number}/"), b"value").expect("a put");
    }

    let mut neighbor = File::create(disk.path().join("v/neighbor")).expect("a new file");
    exhaust_quota(&mut neighbor);
    // The member rejects this put only if it has already found the limit.
    if let Err(error) = member.client.put("more", &Rng::new(1).bytes(VALUE_BYTES)) {
        assert_eq!(error.message(), NO_SPACE);
    }

    for number in 0..KEYS {
        assert_eq!(member.client.delete_prefix(&format!("/{number}/")).expect("a delete"), 1);
        exhaust_quota(&mut neighbor);
    }
}

fn exhaust_quota(file: &mut File) {
    for bytes in [1 << 20, 4096, 4096, 4096] {
        let block = vec![1; bytes];
        let mut append = || file.write_all(&block).and_then(|()| file.sync_all());
        let refused = (0..LIMIT_BYTES / 4096).find_map(|_| append().err());
        assert_eq!(refused.expect("the quota is finite").kind(), ErrorKind::QuotaExceeded);
    }
}

/// btrfs needs new blocks even to overwrite, and the neighbor takes all that a write leaves.
#[test]
fn volume_of_btrfs_that_is_kept_full_takes_deletes() {
    const KEYS: usize = 30;
    let disk = SmallDisk::formatted("mkfs.btrfs -q -K", 640 * MIB, "true");
    let member = SoleMember::start(disk.path(), &[]);
    for number in 0..KEYS {
        member.client.put(&format!("/{number}/"), b"value").expect("a put");
    }

    let value = Rng::new(1).bytes(VALUE_BYTES);
    wait::until("a put is rejected", || {
        disk.fill();
        member.client.put("more", &value).is_err_and(|error| error.message() == NO_SPACE)
    });
    for number in 0..KEYS {
        disk.fill();
        assert_eq!(member.client.delete_prefix(&format!("/{number}/")).expect("a delete"), 1);
    }
}
