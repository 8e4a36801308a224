//! Tests the disk budget on a finite disk that a neighbor fills.

use std::path::Path;
use std::sync::Arc;

use quoin_datadir::budget::{AlarmFacts, AlarmStep, Budget, Demand, LogBacklog, Pressure, Writer};
use quoin_vfs::{FileSystem, MemFs};

use crate::fixtures::{OPTIONS, dir};

const CAPACITY: u64 = 1 << 20;
const BLOCK: usize = 256;
const DEMAND: Demand = Demand {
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
    assert_eq!(budget.poll(), Pressure::Short);

    assert_eq!(fill(budget.fs(Writer::Optional).as_ref(), "/optional"), 0);
    let stored = fill(budget.fs(Writer::Store).as_ref(), "/store");
    assert!(stored >= DEMAND.index_bytes + DEMAND.collection_bytes, "{stored}");
    let logged = fill(budget.fs(Writer::Log).as_ref(), "/log");
    assert!(logged >= OPTIONS.segment_bytes / 8, "{logged}");

    disk.remove(Path::new("/neighbor")).unwrap();
    assert_eq!(budget.poll(), Pressure::Ample);
}

#[test]
fn optional_files_cause_no_shortage() {
    let (_disk, budget) = budget();
    assert!(fill(budget.fs(Writer::Optional).as_ref(), "/optional") > CAPACITY / 2);
    assert_eq!(budget.poll(), Pressure::Ample);
}

#[test]
fn log_that_no_checkpoint_releases_stops_writes() {
    let (_disk, budget) = budget();
    budget.gauge().set_demand(Demand { log: LogBacklog::Stuck, ..DEMAND });
    assert_eq!(budget.poll(), Pressure::Short);
}

#[test]
fn member_disarms_only_the_alarm_of_its_disk() {
    let short = AlarmFacts {
        pressure: Pressure::Short,
        is_voter: true,
        is_raised: false,
        is_marked: false,
    };
    assert_eq!(short.next_step(), Some(AlarmStep::Raise));
    assert_eq!(AlarmFacts { is_voter: false, ..short }.next_step(), None);

    let of_quota = AlarmFacts { pressure: Pressure::Ample, is_raised: true, ..short };
    assert_eq!(of_quota.next_step(), None);
    let of_disk = AlarmFacts { is_marked: true, ..of_quota };
    assert_eq!(of_disk.next_step(), Some(AlarmStep::Disarm));
    assert_eq!(AlarmFacts { pressure: Pressure::Low, ..of_disk }.next_step(), None);
}
