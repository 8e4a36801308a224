//! Cuts the power at each step of an offline defragmentation.

use std::sync::Arc;

use quoin_datadir::{Bootstrap, defragment};
use quoin_node::recover::recover;
use quoin_raft::Index;
use quoin_vfs::{CrashMode, FileSystem, MemFs};
use quoin_wal::WalOptions;

use crate::fixtures::{METADATA, check_same, dir, entries, options, store_at, write_log};

/// Later entries are not known to be committed, but may have been acknowledged.
const COMMIT: u64 = 18;

#[test]
fn state_and_log_survive_a_power_cut_at_any_step() {
    let entries = entries(Some("3.7.0"), 20);
    for steps in 0..1000 {
        let disk = MemFs::new();
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        [dir().snap(), dir().store()].iter().for_each(|path| fs.create_dir_all(path).unwrap());
        write_log(&fs, &entries, COMMIT);

        // This makes the new directories durable.
        let disk = disk.crash(CrashMode::KeepAll);
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        disk.stop_after(disk.ops() + steps);
        let result = defragment(&fs, &dir(), 0);

        let fs: Arc<dyn FileSystem> = Arc::new(disk.crash(CrashMode::Subset { seed: steps }));
        let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
        let started = recover::<()>(&fs, &dir(), &WalOptions::default(), options(), &bootstrap);
        let node = started.unwrap_or_else(|error| panic!("after {steps} steps: {error}")).node;
        assert_eq!(
            node.raft().last_entry().index,
            Index(entries.len() as u64),
            "after {steps} steps"
        );
        drop(node);

        defragment(&fs, &dir(), 0).unwrap_or_else(|error| panic!("after {steps} steps: {error}"));
        let started = recover::<()>(&fs, &dir(), &WalOptions::default(), options(), &bootstrap);
        check_same(&started.unwrap().node.store().view(), &store_at(&entries, 18).view());
        if result.is_ok() && !disk.stopped() {
            return;
        }
    }
    panic!("the defragmentation did not finish");
}
