//! Tests the disk budget on volumes that refuse what `statvfs` has promised.

use std::path::Path;
use std::sync::Arc;

use quoin_datadir::budget::{Budget, Demand, Pressure, Writer};
use quoin_vfs::{FileSystem, MemFs, is_full};

use crate::fixtures::{OPTIONS, dir};

const QUOTA: u64 = 1 << 20;
const SHOWN: u64 = 1 << 30;
const BLOCK: u64 = 512;
/// More polls than the longest pause between two probes.
const POLLS: u64 = 2 * QUOTA / (OPTIONS.segment_bytes / 8);
const CHECKPOINT_BYTES: u64 = 16 << 10;

/// Returns a volume whose quota does not show, and its budget after the first poll.
fn under_quota(holds_space: bool) -> (MemFs, Arc<Budget>) {
    let disk = MemFs::new();
    disk.create_dir_all(&dir().store()).unwrap();
    disk.set_capacity(QUOTA);
    disk.hide_quota(SHOWN);
    if !holds_space {
        disk.reserve_nothing();
    }

    let budget = Budget::new(&(Arc::new(disk.clone()) as Arc<dyn FileSystem>), &dir(), &OPTIONS);
    budget.gauge().set_demand(demand(CHECKPOINT_BYTES));
    assert_eq!(budget.poll(), Pressure::Ample);
    (disk, budget)
}

fn demand(unflushed_bytes: u64) -> Demand {
    Demand { unflushed_bytes, stored_bytes: 100 << 10, ..Demand::default() }
}

/// Lets a neighbor take all of the quota but `bytes`.
fn leave(disk: &MemFs, bytes: u64) {
    disk.set_capacity(disk.used_bytes() + bytes);
}

fn write(budget: &Arc<Budget>, writer: Writer, bytes: u64) -> std::io::Result<()> {
    let file = budget.fs(writer).create(Path::new("/file"))?;
    file.write_at(&vec![1; usize::try_from(bytes).unwrap()], 0)
}

fn assert_stays(budget: &Budget, pressure: Pressure) {
    assert_eq!((0..POLLS).find(|_| budget.poll() != pressure), None, "{pressure:?}");
}

#[test]
fn refused_write_means_a_full_disk_until_a_probe_finds_space() {
    for holds_space in [true, false] {
        let (disk, budget) = under_quota(holds_space);
        leave(&disk, 0);
        let written = write(&budget, Writer::Log, BLOCK);
        assert_eq!(written.is_ok(), holds_space, "only a real reserve covers the write");
        assert_eq!(budget.sample(), Pressure::Full);
        assert_stays(&budget, Pressure::Full);

        disk.set_capacity(QUOTA);
        assert_stays(&budget, Pressure::Ample);
        assert!(budget.gauge().headroom() > QUOTA, "the limit is forgotten");
    }
}

#[test]
fn reserve_that_cannot_grow_means_a_full_disk() {
    let (disk, budget) = under_quota(true);
    leave(&disk, BLOCK);
    budget.gauge().set_demand(demand(2 * CHECKPOINT_BYTES));
    assert_stays(&budget, Pressure::Full);

    write(&budget, Writer::Store, CHECKPOINT_BYTES).expect("the reserve has stayed");
}

#[test]
fn optional_files_respect_a_limit_once_it_is_known() {
    let (disk, budget) = under_quota(true);
    leave(&disk, 0);
    write(&budget, Writer::Store, BLOCK).unwrap();

    let free_bytes = 4 * CHECKPOINT_BYTES;
    leave(&disk, free_bytes);
    assert_stays(&budget, Pressure::Ample);
    let available = budget.gauge().available().store.unwrap();
    assert!((free_bytes / 2..=free_bytes).contains(&available), "{available}");
    assert!(!budget.fits_spare(free_bytes));
    assert!(is_full(&write(&budget, Writer::Optional, free_bytes).unwrap_err()));
    assert_eq!(budget.sample(), Pressure::Ample);

    disk.set_capacity(2 * QUOTA);
    assert!((0..POLLS).any(|_| budget.poll() == Pressure::Ample && budget.fits_spare(free_bytes)));
}

#[test]
fn waiting_log_means_a_full_disk_whatever_a_probe_finds() {
    let (_disk, budget) = under_quota(true);
    budget.gauge().set_log_waiting(true);
    assert_eq!(budget.gauge().pressure(), Pressure::Full);
    assert_stays(&budget, Pressure::Full);

    budget.gauge().set_log_waiting(false);
    assert_eq!(budget.gauge().pressure(), Pressure::Ample);
}
