//! Crashes a new member at every disk operation of its first boot. The next boot must succeed as if
//! nothing had happened.
//!
//! Two scenarios are of particular interest:
//! - If the WAL's parent directories are not synced, a power loss drops everything below them, and
//!   the member restarts empty with an identity that has already voted.
//! - If the crash leaves some bootstrap entries but no hard state, the member must not continue
//!   with a membership that it has not committed.

use std::path::Path;
use std::sync::Arc;

use quoin_datadir::{Bootstrap, DataDir, RecoverError};
use quoin_node::recover::recover;
use quoin_node::{Node, NodeOptions};
use quoin_raft::{Index, NodeId};
use quoin_store::Member;
use quoin_vfs::{CrashMode, FileSystem, MemFs};
use quoin_wal::WalMetadata;

/// Enough members for their bootstrap entries to span several sectors.
const MEMBERS: u64 = 7;

fn boot(disk: &MemFs) -> Result<Node<()>, RecoverError> {
    let members = (1..=MEMBERS).map(|id| Member {
        id,
        peer_urls: vec![format!("http://member-{id}.example.com:2380")],
        name: format!("member-{id}"),
        ..Member::default()
    });
    let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
    let bootstrap = Bootstrap { metadata, members: members.collect() };
    let options = NodeOptions {
        id: NodeId(1),
        election_ticks: 10,
        heartbeat_ticks: 1,
        tick_ms: 100,
        lease_checkpoint_ticks: 100,
        lease_checkpoints: true,
        request_timeout_ticks: 70,
        read_retry_ticks: 5,
        snapshot_count: 100,
        memory_budget: 0,
        memory: quoin_node::MemoryBudget::UNLIMITED,
        segment_bytes: 32 << 20,
        catchup_entries: 100,
        pre_vote: true,
        seed: 0,
        start_ms: 0,
    };
    let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
    let dir = DataDir::new(Path::new("/var/lib/member.etcd"));
    let wal_options = quoin_wal::WalOptions { segment_bytes: 64 * 1024, fill_bytes: 4096 };
    Ok(recover(&fs, &dir, &wal_options, options, &bootstrap)?.node)
}

fn modes() -> impl Iterator<Item = CrashMode> {
    let subsets = (0..16).map(|seed| CrashMode::Subset { seed });
    [CrashMode::KeepSynced, CrashMode::KeepAll].into_iter().chain(subsets)
}

/// Boots from the disk after a crash and checks that the member has all bootstrap entries.
fn check(disk: &MemFs, mode: CrashMode, when: &str) {
    let node = match boot(&disk.crash(mode)) {
        Ok(node) => node,
        Err(error) => panic!("crashed {when}, {mode:?}: {error}"),
    };
    let (status, last) = (node.status(), node.raft().last_entry().index);
    assert_eq!((status.commit, last), (Index(MEMBERS), Index(MEMBERS)), "{when}, {mode:?}");
}

#[test]
fn first_boot_survives_a_crash_at_any_operation() {
    let clean = MemFs::new();
    boot(&clean).expect("boot succeeds without faults");
    for operations in 0..clean.ops() {
        let disk = MemFs::new();
        disk.stop_after(operations);
        assert!(
            boot(&disk).is_err(),
            "boot must fail when the disk stops after operation {operations}"
        );
        modes().for_each(|mode| check(&disk, mode, &format!("after operation {operations}")));
    }
}

#[test]
fn completed_boot_survives_every_crash_mode() {
    let disk = MemFs::new();
    drop(boot(&disk).expect("boot succeeds without faults"));
    modes().for_each(|mode| check(&disk, mode, "after boot"));
}
