//! Another process deletes, moves or replaces the files of an open log.

use std::assert_matches;
use std::path::{Path, PathBuf};

use quoin_vfs::{CrashMode, FileSystem, MemFs, OpenMode};

use crate::tests::{create, dir, entry, handle, new_fs, open, options};
use crate::{Wal, WalError, segment};

/// Enough entries for several rotations.
const ENTRIES: u64 = 24;

fn write(wal: &mut Wal, index: u64) -> Result<(), WalError> {
    wal.append(None, &[entry(index, 1, 900)])?;
    wal.sync()
}

fn tail(fs: &MemFs) -> PathBuf {
    segment::list(fs, dir()).unwrap().last().unwrap().path(dir())
}

/// Calls `accident` before each entry in turn, with a spare segment ready. The log must continue to
/// rotate, keep its last segment locked, and have every entry after a power loss.
fn check_harmless(accident: impl Fn(&MemFs)) {
    let expected: Vec<_> = (1..=ENTRIES).map(|index| entry(index, 1, 900)).collect();
    for at in 1..=ENTRIES {
        let fs = new_fs();
        let mut wal = create(&fs);
        for index in 1..=ENTRIES {
            // Large batches get no spare.
            wal.growth.batch_bytes = 0;
            if let Some(job) = wal.spare_job() {
                wal.install_spare(job.run(&|_| true).unwrap());
            }
            if index == at {
                accident(&fs);
            }
            write(&mut wal, index).unwrap();

            assert!(fs.lock(&tail(&fs)).is_err(), "accident {at}, entry {index}");
            let (_, replay) = open(&fs.crash(CrashMode::KeepSynced), None).unwrap();
            assert!(replay.entries == expected[..index as usize], "accident {at}, entry {index}");
        }
        assert!(segment::list(&fs, dir()).unwrap().len() >= 3, "accident {at}");
    }
}

#[test]
fn deleted_spare_costs_nothing() {
    check_harmless(|fs| fs.remove(&dir().join("spare.tmp")).unwrap());
}

#[test]
fn file_that_replaced_the_spare_is_not_published() {
    check_harmless(|fs| {
        let spare = dir().join("spare.tmp");
        fs.remove(&spare).unwrap();
        fs.create(&spare).unwrap();
    });
}

#[test]
fn deleted_tail_is_written_again() {
    check_harmless(|fs| {
        fs.remove(&tail(fs)).unwrap();
        fs.sync_dir(dir()).unwrap();
    });
}

#[test]
fn tail_that_was_moved_out_is_written_again() {
    check_harmless(|fs| fs.rename(&tail(fs), Path::new("/aside")).unwrap());
}

#[test]
fn replaced_tail_fails_the_log_and_stays_untouched() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let path = tail(&fs);
    fs.remove(&path).unwrap();
    fs.create(&path).unwrap();

    assert_matches!(write(&mut wal, 1), Err(WalError::Displaced { .. }));
    assert!(wal.has_failed());
    assert!(fs.open(&path, OpenMode::Read).unwrap().is_empty().unwrap());
}

#[test]
fn deleted_directory_fails_the_log_and_its_successor_stays_empty() {
    for is_recreated in [false, true] {
        let fs = new_fs();
        let mut wal = create(&fs);
        fs.list(dir()).unwrap().iter().for_each(|name| fs.remove(&dir().join(name)).unwrap());
        fs.remove(dir()).unwrap();
        if is_recreated {
            fs.create_dir_all(dir()).unwrap();
        }

        assert_matches!(write(&mut wal, 1), Err(WalError::Displaced { .. }));
        assert_eq!(fs.list(dir()).ok(), is_recreated.then(Vec::new));
    }
}

#[test]
fn moved_directory_keeps_receiving_entries_and_its_successor_stays_empty() {
    let (fs, moved) = (new_fs(), Path::new("/member/moved"));
    let own = fs.anchoring();
    let mut wal = create(&own);
    own.anchor(dir()).unwrap();
    fs.rename(dir(), moved).unwrap();
    fs.create_dir_all(dir()).unwrap();

    own.remove(&tail(&own)).unwrap();
    (1..=ENTRIES).for_each(|index| write(&mut wal, index).unwrap());
    drop(wal);

    assert_eq!(fs.list(dir()).unwrap(), [""; 0]);
    assert!(segment::list(&fs, moved).unwrap().len() >= 3);
    let (wal, _) = Wal::open(handle(&fs), moved, None, &options()).unwrap();
    assert_eq!(wal.last_index().0, ENTRIES);
}
