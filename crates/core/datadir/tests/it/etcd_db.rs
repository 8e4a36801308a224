//! Tests the lock on `member/snap/db`, its updates and the files next to it.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use quoin_datadir::DataDir;
use quoin_datadir::etcd_db::*;
use quoin_store::{DbImport, SnapFile, View};
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem, MemFs, OpKind};

use crate::fixtures::{check_same, entries, store_at};

mod in_place;
mod restart;
mod space;

fn dir() -> DataDir {
    DataDir::new(Path::new("/"))
}

fn handle(fs: &MemFs) -> Arc<dyn FileSystem> {
    Arc::new(fs.clone())
}

fn new_fs() -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all(Path::new("/member")).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    fs
}

fn view_at(index: u64) -> View {
    store_at(&entries(Some("3.7.0"), 20), index).view()
}

fn refresh(db: &mut EtcdDb, index: u64) -> Result<Updated, EtcdDbError> {
    db.update(&view_at(index), 1, &|| true)
}

/// Verifies the database contents and returns its index, or `None` for a placeholder.
fn checked_index(db: &EtcdDb) -> Option<u64> {
    match db.origin().expect("the file exists") {
        Origin::Placeholder => None,
        Origin::Copy(stamp) => {
            let import = DbImport::read(db.fs().as_ref(), &db.path()).unwrap();
            assert_eq!(import.index(), stamp.index);
            if stamp.index > 0 {
                let expected = view_at(stamp.index);
                check_same(&import.into_loaded(stamp.term).store.view(), &expected);
            }
            Some(stamp.index)
        }
        Origin::Other => panic!("the file is neither a copy nor a placeholder"),
    }
}

#[test]
fn crash_leaves_complete_database_or_placeholder() {
    let states = [Some(0), Some(10), Some(18), None];
    for limit in 0..200 {
        let fs = new_fs();
        fs.stop_after(limit);
        let mut done = 0;
        let mut run = || {
            let mut db = EtcdDb::lock(&handle(&fs), &dir())?;
            for index in [10, 18] {
                refresh(&mut db, index)?;
                done += 1;
            }
            db.withhold(false).map(|_| done += 1)
        };
        let is_complete = run().is_ok();
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll, CrashMode::Subset { seed: limit }] {
            let fs = fs.crash(mode);
            let mut db = EtcdDb::lock(&handle(&fs), &dir()).unwrap();
            db.recovered().unwrap();
            let found = checked_index(&db);
            assert!(states[done..].iter().take(2).any(|it| *it == found), "{limit}: {found:?}");
            assert_eq!(fs.list(&dir().snap()).unwrap(), ["db"]);
        }
        if is_complete {
            return assert!(limit > 10);
        }
    }
    panic!("the steps did not complete");
}

#[test]
fn lock_survives_every_replacement() {
    let fs = handle(&new_fs());
    let is_locked = || matches!(EtcdDb::lock(&fs, &dir()), Err(EtcdDbError::InUse { .. }));
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    assert!(is_locked());
    refresh(&mut db, 10).unwrap();
    assert!(is_locked());
    db.rewrite(&view_at(10), 1, &|| true).unwrap();
    assert!(is_locked());
    db.withhold(false).unwrap();
    assert!(is_locked());
    drop(db);
    assert!(!is_locked());
}

#[test]
fn canceled_refresh_keeps_old_database() {
    let fs = handle(&new_fs());
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    refresh(&mut db, 10).unwrap();
    let refused = db.update(&view_at(18), 2, &|| false);
    assert_matches!(refused, Err(EtcdDbError::Canceled));
    assert_eq!(checked_index(&db), Some(10));
}

/// An empty database would be mistaken for the member's data.
#[test]
fn existing_member_without_database_gets_placeholder() {
    let fs = handle(&new_fs());
    fs.create_dir_all(&dir().store()).unwrap();
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    assert_eq!(db.origin(), None);
    db.recovered().unwrap();
    assert_eq!(db.origin(), Some(Origin::Placeholder));
}

/// Simulates the first startup after an upgrade, with no database file and a full disk.
#[test]
fn full_disk_gets_invalid_placeholder_file() {
    let faulty = FaultFs::new(handle(&new_fs()));
    faulty.create_dir_all(&dir().store()).unwrap();
    faulty.count_only(&[OpKind::Write]);
    faulty.fail_after(0, Fault::NoSpace);
    let fs: Arc<dyn FileSystem> = Arc::new(faulty);
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    assert_matches!(db.recovered(), Err(EtcdDbError::NoSpace));
    assert!(db.bytes() > 0);
    assert!(DbImport::read(fs.as_ref(), &db.path()).is_err());
}

#[test]
fn newest_snap_files_and_version_guard_are_kept() {
    let fs = new_fs();
    guard_version(&fs, &dir(), &view_at(10)).unwrap();
    (10..=18).for_each(|index| write_snap_file(&fs, &dir(), &view_at(index).snap_file()).unwrap());
    let term = view_at(18).applied().term;
    let mut expected = vec![SnapFile::name(0, 0)];
    expected.extend((14..=18).map(|index| SnapFile::name(index, term)));
    assert_eq!(fs.list(&dir().snap()).unwrap(), expected);
    guard_version(&fs, &dir(), &store_at(&entries(Some("3.6.0"), 20), 18).view()).unwrap();
    assert_eq!(fs.list(&dir().snap()).unwrap(), expected[1..]);
}

/// The checkpoint thread and the log thread write a file each, and find the same old ones.
#[test]
fn two_threads_may_prune_the_same_snap_files() {
    const OLD_FILES: u64 = 2000;
    let views = [view_at(17), view_at(18)];
    for _ in 0..10 {
        let fs = new_fs();
        fs.create_dir_all(&dir().snap()).unwrap();
        for index in 1..=OLD_FILES {
            fs.create(&dir().snap().join(SnapFile::name(index, 0))).unwrap();
        }

        std::thread::scope(|scope| {
            for view in &views {
                scope.spawn(|| write_snap_file(&fs, &dir(), &view.snap_file()).unwrap());
            }
        });
        let kept = fs.list(&dir().snap()).unwrap();
        assert!((5..=6).contains(&kept.len()), "{kept:?}");
    }
}

#[test]
fn added_snap_files_stay_until_the_next_regular_one() {
    let fs = new_fs();
    (10..=17).for_each(|index| add_snap_file(&fs, &dir(), &view_at(index)).unwrap());
    assert_eq!(fs.list(&dir().snap()).unwrap().len(), 8);

    write_snap_file(&fs, &dir(), &view_at(18).snap_file()).unwrap();
    assert_eq!(fs.list(&dir().snap()).unwrap().len(), 5);
}

#[test]
fn placeholder_that_bbolt_cannot_open_is_replaced_once() {
    let fs = handle(&new_fs());
    fs.create_dir_all(&dir().snap()).unwrap();
    fs.create(&dir().database()).unwrap().write_at(&Origin::replaced_head(), 0).unwrap();
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();

    for is_new in [true, false] {
        assert_eq!(db.withhold(false).unwrap(), Some((PlaceholderReason::Disabled, is_new)));
    }
    assert_eq!(db.withhold(true).unwrap(), None);
}

#[test]
fn record_waits_for_the_database_within_bounds() {
    let waiting = WaitingRecord {
        index: 9,
        copied: 8,
        waited_ms: 999,
        newer_checkpoints: 1,
        is_urgent: false,
    };
    assert!(!waiting.is_due());

    assert!(WaitingRecord { copied: 9, ..waiting }.is_due());
    assert!(WaitingRecord { waited_ms: 10_000, ..waiting }.is_due());
    assert!(WaitingRecord { newer_checkpoints: 8, ..waiting }.is_due());
    assert!(WaitingRecord { is_urgent: true, ..waiting }.is_due());
}
