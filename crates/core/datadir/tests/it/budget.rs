//! Tests the disk budget on a finite disk that a neighbor fills.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use quoin_datadir::budget::{Budget, Demand, LogBacklog, Pressure, Space, Writer};
use quoin_raft::{Entry, EntryKind, Index, Term};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{LogSpace, Wal, WalError, WalMetadata};

use crate::fixtures::{OPTIONS, dir};

const CAPACITY: u64 = 1 << 20;
const BLOCK: usize = 256;
const DEMAND: Demand = Demand {
    database_bytes: 0,
    unflushed_bytes: 4 << 10,
    index_bytes: 8 << 10,
    collection_bytes: 16 << 10,
    stored_bytes: 100 << 10,
    log: LogBacklog::Bounded,
};

fn budget() -> (MemFs, Arc<Budget>) {
    let disk = MemFs::new();
    disk.create_dir_all(&dir().store()).unwrap();
    disk.set_capacity(CAPACITY);
    let budget = Budget::new(&(Arc::new(disk.clone()) as Arc<dyn FileSystem>), &dir(), &OPTIONS);
    budget.gauge().set_demand(DEMAND);
    assert_eq!(budget.poll(), Pressure::Ample);
    (disk, budget)
}

/// Writes a file until that fails, and returns its size.
fn fill(fs: &dyn FileSystem, name: &str) -> u64 {
    let file = fs.create(Path::new(name)).unwrap();
    let mut offsets = (0..=CAPACITY).step_by(BLOCK);
    offsets.find(|offset| file.write_at(&[1; BLOCK], *offset).is_err()).expect("the disk is finite")
}

#[test]
fn neighbor_cannot_take_the_reserve() {
    let (disk, budget) = budget();
    fill(&disk, "/neighbor");
    assert_eq!(budget.poll(), Pressure::Full);

    assert_eq!(fill(budget.fs(Writer::Optional).as_ref(), "/optional"), 0);
    let stored = fill(budget.fs(Writer::Store).as_ref(), "/store");
    assert!(
        stored >= DEMAND.index_bytes + DEMAND.collection_bytes + DEMAND.unflushed_bytes,
        "{stored}"
    );
    let logged = fill(budget.fs(Writer::Log).as_ref(), "/log");
    assert!(logged >= OPTIONS.segment_bytes / 64, "{logged}");

    disk.remove(Path::new("/neighbor")).unwrap();
    assert_eq!(budget.poll(), Pressure::Ample);
}

/// The member stays withdrawn meanwhile, and only a rotation lets it release its last segment.
#[test]
fn log_rotates_early_until_space_returns() {
    let (disk, budget) = budget();
    fill(&disk, "/neighbor");
    assert_eq!(budget.poll(), Pressure::Full);

    let flushed_bytes = OPTIONS.segment_bytes / 16;
    budget.gauge().set_unflushed_bytes(DEMAND.unflushed_bytes - flushed_bytes);
    assert_eq!(budget.sample(), Pressure::Low);
    assert_eq!(budget.log_space().for_log(), LogSpace::Full);
}

#[test]
fn member_that_starts_without_its_reserve_can_still_collect() {
    let (_disk, budget) = budget();
    let demand = Demand { unflushed_bytes: 0, index_bytes: 0, ..DEMAND };
    let space = Space { demand, ..budget.store_space() };
    let space = Space { free_bytes: space.log_reserve_bytes / 2, ..space };
    assert!(space.collection_allowance() > 0);
    assert!(space.collection_allowance() < space.free_bytes / 2);
}

#[test]
fn optional_files_never_fill_the_disk() {
    let (_disk, budget) = budget();
    assert!(fill(budget.fs(Writer::Optional).as_ref(), "/optional") > CAPACITY / 2);
    assert_eq!(budget.poll(), Pressure::Ample);
}

#[test]
fn log_that_no_checkpoint_releases_stops_writes() {
    let (_disk, budget) = budget();
    budget.gauge().set_demand(Demand { log: LogBacklog::Stuck, ..DEMAND });
    assert_eq!(budget.poll(), Pressure::Full);
}

fn create_log(budget: &Arc<Budget>) -> Wal {
    Wal::create(budget.fs(Writer::Log), &dir().wal(), &WalMetadata::default(), &OPTIONS).unwrap()
}

/// Appends an entry of one block, and syncs it.
fn append(wal: &mut Wal) -> Result<(), WalError> {
    let index = wal.last_index().next();
    let entry =
        Entry { kind: EntryKind::Normal, term: Term(1), index, data: vec![1; BLOCK].into() };
    wal.append(None, &[entry])?;
    wal.sync()
}

fn log_segments(disk: &MemFs) -> usize {
    disk.list(&dir().wal()).unwrap().iter().filter(|name| name.ends_with(".wal")).count()
}

#[test]
fn log_that_has_used_its_reserve_continues_when_space_returns() {
    let (disk, budget) = budget();
    let mut wal = create_log(&budget);
    fill(&disk, "/neighbor");
    let error = (0..CAPACITY).find_map(|_| append(&mut wal).err());
    assert_matches!(error, Some(WalError::Full { .. }));
    assert_matches!(wal.sync(), Err(WalError::Full { .. }));

    disk.remove(Path::new("/neighbor")).unwrap();
    append(&mut wal).unwrap();
    let last = wal.last_index();
    drop(wal);
    let (_, replay) = Wal::open(Arc::new(disk), &dir().wal(), None, &OPTIONS).unwrap();
    assert_eq!(Index(replay.entries.len() as u64), last);
}

#[test]
fn log_on_a_full_disk_runs_indefinitely_if_checkpoints_release_it() {
    let (disk, budget) = budget();
    let mut wal = create_log(&budget);
    fill(&disk, "/neighbor");
    for _ in 0..CAPACITY / BLOCK as u64 {
        wal.set_space(budget.log_space().for_log());
        append(&mut wal).unwrap();
        wal.release_to(wal.last_index()).unwrap();
        assert!(budget.store_space().allowance(Writer::Store) >= DEMAND.index_bytes);
    }
}

#[test]
fn kept_and_pinned_segments_give_way() {
    let (disk, budget) = budget();
    let mut wal = create_log(&budget);
    wal.keep_segments(5);
    wal.pin_segments(5);
    (0..5 * OPTIONS.segment_bytes / BLOCK as u64).for_each(|_| append(&mut wal).unwrap());
    wal.release_to(wal.last_index()).unwrap();
    assert_eq!(log_segments(&disk), 5);

    for (space, segments) in [(LogSpace::Low, 2), (LogSpace::Full, 1)] {
        wal.set_space(space);
        wal.release_to(wal.last_index()).unwrap();
        assert_eq!(log_segments(&disk), segments, "{space:?}");
    }

    // A tailer can still follow the rotations of small segments.
    for _ in 0..OPTIONS.segment_bytes / BLOCK as u64 {
        append(&mut wal).unwrap();
    }
    wal.release_to(wal.last_index()).unwrap();
    assert_eq!(log_segments(&disk), 2);
}
