//! Tests refreshes that append to the file.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest,
};
use quoin_store::{AppliedEntry, EntryData, Store};

use super::*;
use crate::fixtures::entries_of;

pub(super) fn large_store() -> Store {
    let mut store = store_at(&entries(Some("3.7.0"), 0), 3);
    for key in 0..400 {
        put(&mut store, key, 1000);
    }
    store
}

fn apply(store: &mut Store, request: &InternalRaftRequest) {
    let AppliedEntry { index, term } = store.applied();
    let data = Bytes::from(request.encode_to_vec());
    store.apply(index + 1, term, EntryData::Normal(&data)).unwrap();
}

pub(super) fn put(store: &mut Store, key: u32, bytes: usize) {
    let value = vec![store.applied().index as u8; bytes].into();
    let put = Some(PutRequest { key: key.to_string().into(), value, ..Default::default() });
    apply(store, &InternalRaftRequest { put, ..Default::default() });
}

fn change(store: &mut Store, random: &mut fastrand::Rng) {
    let mut request = InternalRaftRequest::default();
    match random.u8(..8) {
        0 => {
            let key = random.u32(..400).to_string().into();
            request.delete_range = Some(DeleteRangeRequest { key, ..Default::default() });
        }
        1 => {
            let revision = store.view().revision() - random.i64(0..5);
            request.compaction = Some(CompactionRequest { revision, physical: false });
        }
        2 => request.lease_grant = Some(LeaseGrantRequest { id: random.i64(..), ttl: 60 }),
        3 => {
            store.collect(random.usize(1..1000));
            return;
        }
        _ => return put(store, random.u32(..400), random.usize(..6000)),
    }
    apply(store, &request);
}

/// Refreshes the database, and returns whether that was an append.
pub(super) fn appends(db: &mut EtcdDb, store: &Store) -> bool {
    let refreshed = db.refresh(&store.view(), 1, &mut |_| Ok(())).unwrap();
    check(db, &[store.view()]);
    refreshed.written_bytes < refreshed.file_bytes
}

fn cancel_midway(progress: RefreshProgress) -> Result<(), EtcdDbError> {
    if progress.written == 0 { Ok(()) } else { Err(EtcdDbError::Canceled) }
}

/// Asserts that the database holds the one of `views` that its stamp names.
pub(super) fn check(db: &EtcdDb, views: &[View]) {
    let Some(Origin::Copy(stamp)) = db.origin() else { panic!("the file has no stamp") };
    let expected =
        views.iter().find(|view| view.applied().index == stamp.index).expect("a known state");
    let import = DbImport::read(db.fs().as_ref(), &db.path()).unwrap();
    assert_eq!(import.index(), stamp.index);

    let found = import.into_loaded(stamp.term).store.view();
    check_same(&found, expected);
    assert!(found.leases().map(|it| it.id).eq(expected.leases().map(|it| it.id)));
}

#[test]
fn database_follows_random_changes_in_bounded_space() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut store = large_store();
    let mut db = EtcdDb::lock(&handle(&new_fs()), &dir()).unwrap();
    let mut appended = 0;
    for _ in 0..100 {
        for _ in 0..random.u8(1..8) {
            change(&mut store, &mut random);
        }
        appended += u32::from(appends(&mut db, &store));
        let compact_bytes = quoin_store::DbUpdate::new(&store.view()).compact_bytes().unwrap();
        assert!(db.bytes() <= compact_bytes * 3 / 2);
    }
    assert!((80..98).contains(&appended), "{appended}");
}

#[test]
fn crash_during_append_leaves_either_state() {
    let mut store = large_store();
    let old = store.view();
    put(&mut store, 1, 20_000);
    let views = [old, store.view()];

    for limit in 0..30 {
        let fs = new_fs();
        let mut db = EtcdDb::lock(&handle(&fs), &dir()).unwrap();
        db.refresh(&views[0], 1, &mut |_| Ok(())).unwrap();
        fs.split_writes(4096);
        fs.stop_after(fs.ops() + limit);
        let refreshed = db.refresh(&views[1], 2, &mut |_| Ok(()));

        let subsets = (0..12).map(|seed| CrashMode::Subset { seed });
        for mode in subsets.chain([CrashMode::KeepSynced, CrashMode::KeepAll]) {
            let db = EtcdDb::lock(&handle(&fs.crash(mode)), &dir()).unwrap();
            check(&db, &views[usize::from(refreshed.is_ok())..]);
        }
        if let Ok(refreshed) = refreshed {
            return assert!(limit >= 4 && refreshed.written_bytes < 64_000, "{refreshed:?}");
        }
    }
    panic!("the refresh did not complete");
}

#[test]
fn canceled_append_is_repeated() {
    let log = entries_of(Some("3.7.0"), 40, 100_000);
    let mut db = EtcdDb::lock(&handle(&new_fs()), &dir()).unwrap();
    appends(&mut db, &store_at(&log, 10));

    assert!(db.refresh(&store_at(&log, 30).view(), 2, &mut cancel_midway).is_err());
    check(&db, &[store_at(&log, 10).view()]);
    assert!(appends(&mut db, &store_at(&log, 40)));
}

#[test]
fn file_that_another_program_changed_is_replaced() {
    let fs = handle(&new_fs());
    let mut store = large_store();
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    appends(&mut db, &store);
    let mut appends_after = |event: &dyn Fn(&mut Store)| {
        put(&mut store, 1, 1);
        event(&mut store);
        appends(&mut db, &store)
    };
    let file = || fs.open(&dir().snap().join("db"), quoin_vfs::OpenMode::ReadWrite).unwrap();

    assert!(appends_after(&|_| ()));
    assert!(!appends_after(&|_| file().set_len(20_000).unwrap()));
    assert!(!appends_after(&|_| file().write_at(&[0; 4096], 0).unwrap()));
    assert!(appends_after(&|_| ()));
}

#[test]
fn store_that_has_grown_gets_time_for_a_rewrite() {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    policy.refreshed(&behind(), 0, 10, 10, REWRITTEN);
    let grown = RefreshInputs { store_bytes: 6_000_000_000, ..behind() };

    let with_seconds_left = |left: u64| policy.decide(TEN_MINUTES - left * 1000, &grown);
    assert_eq!(with_seconds_left(300), RefreshAction::Keep);
    assert_eq!(with_seconds_left(200), RefreshAction::Refresh);
}

/// A slow disk takes as long for each sync, however little it has to write.
#[test]
fn rewrite_syncs_rarely_and_a_shutdown_only_at_its_end() {
    let view = store_at(&entries_of(Some("3.7.0"), 10, 1 << 20), 13).view();
    for (is_shutdown, step_syncs) in [(false, 2), (true, 0)] {
        let faulty = Arc::new(FaultFs::new(handle(&new_fs())));
        let fs: Arc<dyn FileSystem> = faulty.clone();
        let mut db = EtcdDb::lock(&fs, &dir()).unwrap();

        faulty.count_only(&[OpKind::Sync]);
        let before = faulty.count();
        let refresh = if is_shutdown { EtcdDb::refresh_quickly } else { EtcdDb::refresh };
        refresh(&mut db, &view, 1, &mut |_| Ok(())).unwrap();
        assert_eq!(faulty.count() - before, step_syncs + 2);
    }
}

#[test]
fn old_pages_are_dropped_daily_and_on_request() {
    let current = RefreshInputs { applied: AppliedEntry { index: 5, term: 1 }, ..behind() };
    for has_rewritten in [true, false] {
        let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
        if has_rewritten {
            policy.refreshed(&current, 0, 100, 100, REWRITTEN);
        }
        assert_eq!(policy.decide(999 * TEN_MINUTES, &current), RefreshAction::Keep);

        let appended = Refreshed { written_bytes: 4096, ..REWRITTEN };
        policy.refreshed(&current, TEN_MINUTES, TEN_MINUTES, 0, appended);
        assert_eq!(policy.decide(143 * TEN_MINUTES, &current), RefreshAction::Keep);
        assert_eq!(policy.decide(144 * TEN_MINUTES, &current), RefreshAction::Rewrite);

        assert_eq!(policy.decide_on_request(&current), RefreshAction::Rewrite);
    }
}

#[test]
fn stop_rewrites_only_if_that_is_due_and_quick() {
    let current = RefreshInputs { applied: AppliedEntry { index: 5, term: 1 }, ..behind() };
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    policy.refreshed(&current, 0, 0, 0, Refreshed { written_bytes: 4096, ..REWRITTEN });
    assert_eq!(policy.decide_at_stop(TEN_MINUTES, &current), RefreshAction::Keep);

    let next_day = 144 * TEN_MINUTES;
    let large = RefreshInputs { store_bytes: 1 << 30, ..current };
    assert_eq!(policy.decide_at_stop(next_day, &behind()), RefreshAction::Finish);
    assert_eq!(policy.decide_at_stop(next_day, &current), RefreshAction::Rewrite);
    assert_eq!(policy.decide_at_stop(next_day, &large), RefreshAction::Keep);
}

/// Otherwise etcd would inherit a large file that is nearly empty.
#[test]
fn stop_rewrites_after_an_append_that_left_many_dead_pages() {
    let current = RefreshInputs { applied: AppliedEntry { index: 5, term: 1 }, ..behind() };
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    policy.refreshed(&current, 0, 0, 0, Refreshed { file_bytes: 1 << 30, ..REWRITTEN });
    assert_eq!(policy.decide_at_stop(0, &current), RefreshAction::Rewrite);
}

#[test]
fn defragmentation_keeps_a_database_that_is_turned_off() {
    let placeholder = RefreshInputs { origin: Some(Origin::Placeholder), ..behind() };
    assert_eq!(RefreshPolicy::new(0, None).decide_on_request(&placeholder), RefreshAction::Keep);
}

#[test]
fn only_a_failed_refresh_marks_the_database_for_lack_of_space() {
    use RefreshAction::{Keep, Refresh, Rewrite, WritePlaceholder};
    let placeholder = RefreshInputs { origin: Some(Origin::Placeholder), ..behind() };
    let after = RefreshPolicy::decide_without_space;

    assert_eq!(after(Refresh, &behind()), WritePlaceholder(PlaceholderReason::NoSpace));
    assert_eq!(after(Refresh, &placeholder), Keep);
    assert_eq!(after(Rewrite, &behind()), Keep);
}

#[test]
fn refreshes_continue_while_rewrites_fail() {
    let mut policy = RefreshPolicy::new(5_000, None);
    policy.inherit(0, 0, 144 * TEN_MINUTES);
    policy.failed(RefreshAction::Rewrite, 5_000, 0);

    assert_eq!(policy.decide(6_000, &behind()), RefreshAction::Refresh);
    assert_eq!(policy.decide(35_000, &behind()), RefreshAction::Rewrite);
}

#[test]
fn append_yields_only_to_a_rewrite_that_it_would_prevent() {
    let mut store = large_store();
    let mut db = EtcdDb::lock(&handle(&new_fs()), &dir()).unwrap();
    appends(&mut db, &store);

    for (free_percent, is_append) in [(200, true), (100, false), (50, true)] {
        put(&mut store, 1, 1);
        let compact_bytes = quoin_store::DbUpdate::new(&store.view()).compact_bytes().unwrap();
        let free_bytes = compact_bytes * free_percent / 100;
        let mut proceed = |progress: RefreshProgress| {
            if progress.total <= free_bytes { Ok(()) } else { Err(EtcdDbError::NoSpace) }
        };

        let refreshed = db.refresh(&store.view(), 1, &mut proceed).unwrap();
        check(&db, &[store.view()]);
        assert_eq!(refreshed.written_bytes < refreshed.file_bytes, is_append, "{free_percent}");
    }
}

/// Returns a store and its database, of which half is dead after the next append.
pub(super) fn half_deleted() -> (Store, EtcdDb) {
    let mut store = large_store();
    let mut db = EtcdDb::lock(&handle(&new_fs()), &dir()).unwrap();
    put(&mut store, 400, 600_000);
    appends(&mut db, &store);

    put(&mut store, 400, 1);
    let revision = store.view().revision();
    let compaction = Some(CompactionRequest { revision, physical: false });
    apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
    (store, db)
}

#[test]
fn refresh_appends_if_its_rewrite_does_not_fit() {
    for (free_bytes, is_append) in [(u64::MAX, false), (100_000, true)] {
        let (store, mut db) = half_deleted();
        let mut proceed = |progress: RefreshProgress| {
            if progress.total <= free_bytes { Ok(()) } else { Err(EtcdDbError::NoSpace) }
        };

        let refreshed = db.refresh(&store.view(), 1, &mut proceed).unwrap();
        check(&db, &[store.view()]);
        assert_eq!(refreshed.written_bytes < refreshed.file_bytes, is_append, "{free_bytes}");
    }
}

#[test]
fn refresh_reports_a_rewrite_that_fails_for_another_reason() {
    let (store, mut db) = half_deleted();
    let mut proceed = |progress: RefreshProgress| {
        let source = std::io::Error::other("a broken disk");
        let broken = EtcdDbError::Io { path: "db.tmp".into(), source };
        if progress.total <= 100_000 { Ok(()) } else { Err(broken) }
    };

    let refreshed = db.refresh(&store.view(), 1, &mut proceed);
    assert!(matches!(refreshed, Err(EtcdDbError::Io { .. })), "{refreshed:?}");
}

#[test]
fn last_refresh_rewrites_if_an_append_saves_little() {
    let (mut store, mut db) = half_deleted();
    put(&mut store, 400, 600_000);

    let refreshed = db.refresh_quickly(&store.view(), 1, &mut |_| Ok(())).unwrap();
    check(&db, &[store.view()]);
    assert_eq!(refreshed.written_bytes, refreshed.file_bytes);
}

#[test]
fn last_refresh_appends_unless_the_quota_forbids_it() {
    for (quota_bytes, is_append) in [(-1, true), (1_000_000, false)] {
        let (store, mut db) = half_deleted();
        db.set_quota(quota_bytes);

        let refreshed = db.refresh_quickly(&store.view(), 1, &mut |_| Ok(())).unwrap();
        check(&db, &[store.view()]);
        assert_eq!(refreshed.written_bytes < refreshed.file_bytes, is_append, "{quota_bytes}");
    }
}

#[test]
fn database_above_the_quota_is_not_rewritten_for_each_change() {
    let mut store = large_store();
    let mut db = EtcdDb::lock(&handle(&new_fs()), &dir()).unwrap();
    db.set_quota(100_000);
    appends(&mut db, &store);

    put(&mut store, 1, 1);
    assert!(appends(&mut db, &store));
}

#[test]
fn stop_replaces_a_placeholder_without_space_for_a_second_copy() {
    let placeholder = RefreshInputs { origin: Some(Origin::Placeholder), ..behind() };
    let policy = RefreshPolicy::new(TEN_MINUTES, None);

    assert!(policy.decide(0, &placeholder).needs_spare_space(&placeholder));
    assert_eq!(policy.decide_at_stop(0, &placeholder), RefreshAction::Finish);
    assert!(!RefreshAction::Finish.needs_spare_space(&placeholder));
}

#[test]
fn refresh_appends_after_a_canceled_rewrite() {
    let log = entries_of(Some("3.7.0"), 40, 100_000);
    let mut db = EtcdDb::lock(&handle(&new_fs()), &dir()).unwrap();
    appends(&mut db, &store_at(&log, 30));

    assert!(db.rewrite(&store_at(&log, 30).view(), 2, &mut cancel_midway).is_err());
    assert!(appends(&mut db, &store_at(&log, 40)));
}

#[test]
fn file_that_replaced_the_draft_is_not_published() {
    let fs = handle(&new_fs());
    let mut db = EtcdDb::lock(&fs, &dir()).unwrap();
    let mut store = large_store();
    appends(&mut db, &store);
    let old = store.view();
    put(&mut store, 0, 2 << 20);

    let draft = dir().snap().join("db.tmp");
    let mut replace = |_| {
        if fs.remove(&draft).is_ok() {
            fs.create(&draft).unwrap();
        }
        Ok(())
    };
    db.rewrite(&store.view(), 1, &mut replace).unwrap_err();
    check(&db, &[old]);
    assert!(fs.lock(&db.path()).is_err());
    appends(&mut db, &store);
}
