//! Tests the reuse of a file that was written before a start, or a snapshot from the leader.

use quoin_store::Store;
use quoin_vfs::OpenMode;

use super::append::{appends, check, half_deleted, large_store, put};
use super::*;

/// Returns a disk whose database holds `store`.
fn stopped_with(store: &Store) -> Arc<dyn FileSystem> {
    let fs = handle(&new_fs());
    appends(&mut EtcdDb::lock(&fs, &dir()).unwrap(), store);
    fs
}

/// Refreshes and checks the database, and returns the number of pages that were written.
fn written_pages(db: &mut EtcdDb, store: &Store) -> u64 {
    let refreshed = db.refresh(&store.view(), 1, &mut |_| Ok(())).unwrap();
    check(db, &[store.view()]);
    refreshed.written_bytes / 4096
}

#[test]
fn each_start_writes_only_the_changed_pages() {
    let mut store = large_store();
    let fs = stopped_with(&store);

    for _ in 0..5 {
        put(&mut store, 1, 1);
        let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
        assert_eq!(written_pages(&mut db, &store), 5);
    }
}

/// The two histories have the same indexes, terms and revisions, and records of the same lengths.
#[test]
fn records_of_another_history_are_replaced() {
    for is_restart in [true, false] {
        let [mut old, mut new] = [large_store(), large_store()];
        put(&mut old, 1, 5000);
        put(&mut new, 2, 5000);

        let fs = handle(&new_fs());
        let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
        appends(&mut db, &old);

        put(&mut new, 3, 1);
        if is_restart {
            drop(db);
            db = EtcdDb::lock(&fs, &dir()).unwrap();
        } else {
            new.mark_installed();
        }
        assert!(written_pages(&mut db, &new) < 10);
    }
}

#[test]
fn file_that_is_ahead_of_the_state_loses_its_later_records() {
    let mut later = large_store();
    put(&mut later, 1, 5000);
    let mut db = EtcdDb::lock(&stopped_with(&later), &dir()).unwrap();

    let mut store = large_store();
    assert!(appends(&mut db, &store));
    put(&mut store, 2, 5000);
    assert!(appends(&mut db, &store));
}

#[test]
fn start_repairs_what_the_disk_has_corrupted() {
    const PAGE_AT: u64 = 50 * 4096;
    for (offset, is_append) in [(PAGE_AT + 500, true), (PAGE_AT, false)] {
        let mut store = large_store();
        let fs = stopped_with(&store);
        let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
        fs.open(&db.path(), OpenMode::ReadWrite).unwrap().write_at(b"rot", offset).unwrap();

        put(&mut store, 1, 1);
        assert_eq!(appends(&mut db, &store), is_append);
    }
}

#[test]
fn file_that_is_mostly_dead_is_replaced_without_reading_it() {
    let (mut store, mut db) = half_deleted();
    store.mark_installed();

    let mut read_bytes = 0;
    let mut count = |progress: RefreshProgress| {
        read_bytes += if progress.written == 0 { progress.step_bytes } else { 0 };
        Ok(())
    };
    let refreshed = db.refresh(&store.view(), 1, &mut count).unwrap();
    assert_eq!((read_bytes, refreshed.written_bytes), (0, refreshed.file_bytes));
    check(&db, &[store.view()]);
}

/// The member restarts every hour, and appends to its file in each.
#[test]
fn frequent_restarts_do_not_prevent_the_daily_rewrite() {
    const HOUR: u64 = 6 * TEN_MINUTES;
    let rewrite_hours = |member_id| {
        let rewrites = |hour: &u64| {
            let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
            policy.inherit(member_id, hour * HOUR, hour * HOUR);
            policy.decide(HOUR, &behind()) == RefreshAction::Rewrite
        };
        (0..72).filter(rewrites).collect::<Vec<u64>>()
    };

    assert_eq!(rewrite_hours(0), [23, 47, 71]);
    assert_eq!(rewrite_hours(29 * HOUR), [18, 42, 66]);
}

#[test]
fn reading_the_file_can_be_canceled() {
    let mut store = large_store();
    let old = store.view();
    let mut db = EtcdDb::lock(&stopped_with(&store), &dir()).unwrap();
    put(&mut store, 1, 1);

    let mut cancel_a_step = |progress: RefreshProgress| {
        if progress.step_bytes == 0 { Ok(()) } else { Err(EtcdDbError::Canceled) }
    };
    let refreshed = db.refresh(&store.view(), 1, &mut cancel_a_step);
    assert!(matches!(refreshed, Err(EtcdDbError::Canceled)), "{refreshed:?}");
    check(&db, &[old]);
    assert!(appends(&mut db, &store));
}
