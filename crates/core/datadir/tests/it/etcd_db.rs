//! Tests the lock on `member/snap/db`, its refresh and the policy that schedules it.

use std::path::Path;
use std::sync::Arc;

use quoin_datadir::DataDir;
use quoin_datadir::budget::{Demand, Space};
use quoin_datadir::etcd_db::*;
use quoin_store::{AppliedEntry, DbImport, SnapFile, View};
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem, MemFs, OpKind};

use crate::fixtures::{check_same, entries, store_at};

mod append;
mod leaderless;
mod prompt;
mod restart;

const REWRITTEN: Refreshed =
    Refreshed { file_bytes: 1 << 20, written_bytes: 1 << 20, compact_bytes: 1 << 20 };
const TEN_MINUTES: u64 = 600_000;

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

fn refresh(db: &mut EtcdDb, index: u64) -> Result<Refreshed, EtcdDbError> {
    db.refresh(&view_at(index), 1, &mut |_| Ok(()))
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
            db.write_placeholder(PlaceholderReason::Disabled).map(|()| done += 1)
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
    db.write_placeholder(PlaceholderReason::NoSpace).unwrap();
    assert!(is_locked());
    drop(db);
    assert!(!is_locked());
}

#[test]
fn canceled_refresh_keeps_old_database() {
    let fs = handle(&new_fs());
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    refresh(&mut db, 10).unwrap();
    let refused = db.refresh(&view_at(18), 2, &mut |_| Err(EtcdDbError::NoSpace));
    assert!(matches!(refused, Err(EtcdDbError::NoSpace)));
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
    assert!(matches!(db.recovered(), Err(EtcdDbError::NoSpace)));
    assert_eq!(db.bytes(), 8192);
    assert!(DbImport::read(fs.as_ref(), &db.path()).is_err());
}

#[test]
fn newest_snap_files_and_version_guard_are_kept() {
    let fs = new_fs();
    guard_version(&fs, &dir(), &view_at(10)).unwrap();
    (10..=18).for_each(|index| write_snap_file(&fs, &dir(), &view_at(index)).unwrap());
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
                scope.spawn(|| write_snap_file(&fs, &dir(), view).unwrap());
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

    write_snap_file(&fs, &dir(), &view_at(18)).unwrap();
    assert_eq!(fs.list(&dir().snap()).unwrap().len(), 5);
}

/// Returns the inputs of a member under heavy load, whose database is stale.
fn behind() -> RefreshInputs {
    let origin = Some(Origin::Copy(Stamp { index: 5, term: 1, written_ms: 0 }));
    RefreshInputs {
        origin,
        applied: AppliedEntry { index: 6, term: 1 },
        recent_entries: 5_000,
        quiet_ms: 0,
        store_bytes: 0,
        version: None,
        is_rebuilding: false,
        leaderless_ms: 0,
    }
}

#[test]
fn refresh_meets_max_age_within_five_percent_duty_cycle() {
    for took in [0, 50, 4_000, 25_000, 30_000, 100_000] {
        let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
        policy.refreshed(&behind(), 0, took, took, REWRITTEN);
        let mut polls = (took..20 * TEN_MINUTES).step_by(1000);
        let next =
            polls.find(|now| policy.decide(*now, &behind()) == RefreshAction::Refresh).unwrap();
        assert!(next >= 20 * took && next > TEN_MINUTES / 2, "{took}: {next}");
        assert!(next + took <= TEN_MINUTES || next <= 20 * took + 1000, "{took}: {next}");
        assert_eq!(policy.decide_at_stop(next, &behind()), RefreshAction::Finish);
    }
}

#[test]
fn file_state_determines_urgency() {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    let (placeholder, version) = (Some(Origin::Placeholder), "3.7.0".parse().ok());
    for (facts, action) in [
        (behind(), RefreshAction::Keep),
        (RefreshInputs { origin: Some(Origin::Other), ..behind() }, RefreshAction::Refresh),
        (RefreshInputs { origin: placeholder, ..behind() }, RefreshAction::Refresh),
        (RefreshInputs { version, ..behind() }, RefreshAction::Refresh),
        (
            RefreshInputs { origin: None, ..behind() },
            RefreshAction::WritePlaceholder(PlaceholderReason::Pending),
        ),
        (
            RefreshInputs { is_rebuilding: true, ..behind() },
            RefreshAction::WritePlaceholder(PlaceholderReason::Rebuilding),
        ),
        (
            RefreshInputs { is_rebuilding: true, origin: placeholder, ..behind() },
            RefreshAction::Keep,
        ),
    ] {
        assert_eq!(policy.decide(0, &facts), action, "{facts:?}");
    }
    assert_eq!(
        policy.decide(
            TEN_MINUTES,
            &RefreshInputs { applied: AppliedEntry { index: 5, term: 1 }, ..behind() }
        ),
        RefreshAction::Keep
    );
    assert_eq!(
        RefreshPolicy::new(0, None).decide(0, &behind()),
        RefreshAction::WritePlaceholder(PlaceholderReason::Disabled)
    );
    policy.failed(RefreshAction::Refresh, 0, 0);
    assert_eq!(policy.decide(29_000, &behind()), RefreshAction::Keep);
    assert_eq!(policy.decide(30_000, &behind()), RefreshAction::Refresh);
}

#[test]
fn database_leaves_space_for_wal() {
    const MIB: u64 = 1 << 20;
    let space = |free_bytes, stored_bytes| Space {
        free_bytes,
        log_reserve_bytes: 8 * MIB,
        has_log: true,
        demand: Demand { stored_bytes, ..Demand::default() },
    };
    let large = |free_mib| space(free_mib * MIB, 1024 * MIB);
    assert!(has_space(&space(9 * MIB, 20 << 10), 0, 20 << 10, true));
    assert!(has_space(&large(300), 0, 2 * MIB, false));
    assert!(has_space(&large(1296), 0, 1024 * MIB, false));
    assert!(!has_space(&large(1295), 0, 1024 * MIB, false));
    assert!(!has_space(&large(1552), 0, 1024 * MIB, true));
    assert!(should_release(&large(200), 1024 * MIB));
    assert!(!should_release(&large(512), 1024 * MIB) && !should_release(&large(0), 20 << 10));
}
