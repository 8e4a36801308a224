//! Tests the updates that change the file in place.

use std::assert_matches;
use std::cell::Cell;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{
    AuthRoleAddRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, Request,
};
use quoin_store::{AppliedEntry, DbContents, EntryData, Lease, Store};
use quoin_vfs::{OpenMode, with_small_thresholds};

use super::*;

pub(super) const MINUTE_MS: u64 = 60_000;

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

pub(super) fn delete(store: &mut Store, key: u32) {
    let delete_range =
        Some(DeleteRangeRequest { key: key.to_string().into(), ..Default::default() });
    apply(store, &InternalRaftRequest { delete_range, ..Default::default() });
}

/// Compacts all but the last `kept` revisions, and frees the records.
pub(super) fn compact(store: &mut Store, kept: i64) {
    let compaction = Some(CompactionRequest { revision: store.revision() - kept, physical: false });
    apply(store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(usize::MAX) {}
}

fn set_v2(store: &mut Store, path: String, bytes: usize) {
    let val = vec![store.applied().index as u8; bytes].into();
    let v2 =
        Some(Request { method: "PUT".to_owned(), path: path.into(), val, ..Default::default() });
    apply(store, &InternalRaftRequest { v2, ..Default::default() });
}

fn change(store: &mut Store, random: &mut fastrand::Rng) {
    let mut request = InternalRaftRequest::default();
    match random.u8(..16) {
        0..3 => return delete(store, random.u32(..400)),
        3 => {
            let revision = store.revision() - random.i64(0..30);
            request.compaction = Some(CompactionRequest { revision, physical: false });
        }
        4 => request.lease_grant = Some(LeaseGrantRequest { id: random.i64(-9..9), ttl: 60 }),
        5 => request.lease_revoke = Some(LeaseRevokeRequest { id: random.i64(-9..9) }),
        6 => request.auth_role_add = Some(AuthRoleAddRequest { name: random.u8(..).to_string() }),
        7 => {
            let name = "n".repeat(random.usize(..2) * 600);
            return set_v2(store, format!("/1/{name}{}", random.u8(..20)), random.usize(..900));
        }
        8 | 9 => {
            store.collect(random.usize(1..1000));
            return;
        }
        _ => return put(store, random.u32(..400), random.usize(..6000)),
    }
    apply(store, &request);
}

/// Updates and checks the database.
pub(super) fn update_at(db: &mut EtcdDb, store: &Store, now_ms: u64) -> Updated {
    let updated = db.update(&store.view(), now_ms, &|| true).unwrap();
    check(db, &[store.view()]);
    updated
}

pub(super) fn update(db: &mut EtcdDb, store: &Store) -> Updated {
    update_at(db, store, 1)
}

pub(super) fn locked_with(fs: &Arc<dyn FileSystem>, store: &Store) -> EtcdDb {
    let mut db = EtcdDb::lock(fs, &dir()).unwrap();
    update(&mut db, store);
    db
}

/// Asserts that the database holds the one of `views` that its stamp names.
pub(super) fn check(db: &EtcdDb, views: &[View]) {
    check_file(db.fs().as_ref(), &db.path(), views);
}

fn check_file(fs: &dyn FileSystem, path: &Path, views: &[View]) {
    let Ok(Origin::Copy(stamp)) = Origin::read(fs, path) else { panic!("the file has no stamp") };
    let expected =
        views.iter().find(|view| view.applied().index == stamp.index).expect("a known state");
    let import = DbImport::read(fs, path).unwrap();
    assert_eq!(import.index(), stamp.index);

    let found = import.into_loaded_with_v2(stamp.term).unwrap().store.view();
    check_same(&found, expected);
    let granted = |lease: Lease| (lease.id, lease.ttl_s);
    assert!(found.leases().map(granted).eq(expected.leases().map(granted)));
    assert!(found.auth().roles().eq(expected.auth().roles()));
    assert!(found.v2().rows(Some(b"/1")).eq(expected.v2().rows(Some(b"/1"))));
}

pub(super) fn content(db: &EtcdDb) -> Vec<u8> {
    let mut bytes = vec![0; db.bytes() as usize];
    db.fs().open(&db.path(), OpenMode::Read).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

/// Updates the database in place, and returns the number of pages that have changed.
pub(super) fn written_pages(db: &mut EtcdDb, store: &Store) -> usize {
    let before = content(db);
    assert_eq!(update(db, store), Updated::InPlace);
    let mut old = before.chunks(4096);
    content(db).chunks(4096).filter(|page| old.next() != Some(page)).count()
}

/// Sweeps are one page long, so that most updates are in the middle of one.
#[test]
fn database_follows_random_changes_in_bounded_space() {
    with_small_thresholds(|| {
        let mut random = fastrand::Rng::with_seed(1);
        let mut store = large_store();
        let mut db = locked_with(&handle(&new_fs()), &store);

        let mut sweeping = 0;
        for second in 0..300 {
            (0..random.u8(..6)).for_each(|_| change(&mut store, &mut random));
            assert_ne!(update_at(&mut db, &store, second * 1000), Updated::Replaced);
            sweeping += u32::from(db.is_sweeping());
            assert!(db.bytes() <= 2 * DbContents::estimate(&store.view()), "{second}");
        }
        assert!(sweeping > 20, "{sweeping}");
    });
}

/// The leases and the v2 nodes fill many leaves, in memory and in the file.
#[test]
fn database_follows_many_leases_and_v2_nodes() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut store = large_store();
    let mut db = locked_with(&handle(&new_fs()), &store);
    for second in 0..100 {
        for _ in 0..random.u32(1..16).pow(2) {
            let id = random.i64(-1500..1500);
            // The long paths of a directory share a row.
            let name = if random.u8(..100) == 0 { "n".repeat(40_000) } else { String::new() };
            let path = format!("/1/{}/{name}{id}", id % 20);
            let delete = |path: String| {
                let method = "DELETE".to_owned();
                Some(Request { method, path: path.into(), recursive: true, ..Default::default() })
            };

            let mut request = InternalRaftRequest::default();
            match random.u8(..200) {
                0 => request.v2 = delete(format!("/1/{}", id % 20)),
                1..20 => request.v2 = delete(path),
                20..90 => request.lease_grant = Some(LeaseGrantRequest { id, ttl: second + 1 }),
                90..130 => request.lease_revoke = Some(LeaseRevokeRequest { id }),
                _ => {
                    set_v2(&mut store, path, random.usize(..300));
                    continue;
                }
            }
            apply(&mut store, &request);
        }
        assert_eq!(update_at(&mut db, &store, second.unsigned_abs() * 1000), Updated::InPlace);
    }
    assert!(store.view().leases().count() > 1000);
}

#[test]
fn key_that_was_deleted_and_compacted_between_two_updates_stays_deleted() {
    with_small_thresholds(|| {
        let mut store = large_store();
        let mut db = locked_with(&handle(&new_fs()), &store);
        (0..400).step_by(7).for_each(|key| delete(&mut store, key));
        put(&mut store, 1, 1);
        compact(&mut store, 0);
        update(&mut db, &store);
    });
}

#[test]
fn small_change_writes_few_pages_and_none_writes_nothing() {
    let mut store = large_store();
    for number in 0..2000 {
        set_v2(&mut store, format!("/1/{number}"), 100);
        let lease_grant = Some(LeaseGrantRequest { id: number + 1, ttl: 60 });
        apply(&mut store, &InternalRaftRequest { lease_grant, ..Default::default() });
    }
    let fs = new_fs();
    let mut db = locked_with(&handle(&fs), &store);

    put(&mut store, 1, 1);
    assert!(written_pages(&mut db, &store) <= 8);
    set_v2(&mut store, "/1/1000".to_owned(), 100);
    assert!(written_pages(&mut db, &store) <= 8);

    let before = content(&db);
    assert_eq!(update_at(&mut db, &store, 10 * MINUTE_MS), Updated::Nothing);
    assert!(content(&db) == before);
}

/// Long keys make the tree deep, so more branches change.
#[test]
fn change_in_a_v2_directory_with_a_long_name_writes_few_pages() {
    let mut store = large_store();
    let directory = "d".repeat(600);
    (0..2000).for_each(|number| set_v2(&mut store, format!("/1/{directory}/{number}"), 100));
    let mut db = locked_with(&handle(&new_fs()), &store);

    set_v2(&mut store, format!("/1/{directory}/1000"), 100);
    assert!(written_pages(&mut db, &store) <= 16);
}

/// The copy has the first pages from before a compaction, and the others from a minute later.
#[test]
fn slow_copy_is_a_whole_database() {
    let fs = handle(&new_fs());
    let mut store = large_store();
    (1000..1008).for_each(|key| put(&mut store, key, 1 << 20));
    let mut db = locked_with(&fs, &store);
    let copied = store.view();
    let head = content(&db)[..8192].to_vec();

    (0..400).for_each(|key| delete(&mut store, key));
    compact(&mut store, 0);
    for second in (0..60).step_by(6) {
        put(&mut store, 1, 10_000);
        update_at(&mut db, &store, second * 1000);
    }

    let copy = fs.create(Path::new("/copy")).unwrap();
    copy.write_at(&content(&db), 0).unwrap();
    copy.write_at(&head, 0).unwrap();
    check_file(fs.as_ref(), Path::new("/copy"), &[copied]);
}

#[test]
fn crash_during_update_leaves_either_state() {
    let mut store = large_store();
    let first = store.view();
    (0..400).step_by(50).for_each(|key| put(&mut store, key, 20_000));
    compact(&mut store, 0);
    let old = store.view();
    put(&mut store, 1, 20_000);
    let views = [old, store.view()];

    for limit in 0..40 {
        // The update overwrites the pages that the compaction has freed.
        let fs = new_fs();
        let mut db = EtcdDb::lock(&handle(&fs), &dir()).unwrap();
        db.update(&first, 1, &|| true).unwrap();
        db.update(&views[0], 1, &|| true).unwrap();
        fs.split_writes(4096);
        fs.stop_after(fs.ops() + limit);
        let is_updated = db.update(&views[1], 2 * MINUTE_MS, &|| true).is_ok();

        let subsets = (0..6).map(|seed| CrashMode::Subset { seed });
        for mode in subsets.chain([CrashMode::KeepSynced, CrashMode::KeepAll]) {
            let db = EtcdDb::lock(&handle(&fs.crash(mode)), &dir()).unwrap();
            check(&db, &views[usize::from(is_updated)..]);
        }
        if is_updated {
            return assert!(limit >= 4);
        }
    }
    panic!("the update did not complete");
}

#[test]
fn canceled_update_or_rewrite_is_repeated_in_place() {
    for method in [EtcdDb::update, EtcdDb::rewrite] {
        let mut store = large_store();
        let mut db = locked_with(&handle(&new_fs()), &store);
        let old = store.view();
        (0..10).for_each(|key| put(&mut store, key, 100_000));
        compact(&mut store, 0);

        let writes = Cell::new(0);
        let proceed = || writes.replace(writes.get() + 1) < 2;
        let canceled = method(&mut db, &store.view(), 2, &proceed);
        assert_matches!(canceled, Err(EtcdDbError::Canceled));
        check(&db, &[old]);
        assert_eq!(update(&mut db, &store), Updated::InPlace);
    }
}

#[test]
fn file_that_another_program_changed_is_replaced() {
    let fs = handle(&new_fs());
    let mut store = large_store();
    let mut db = locked_with(&fs, &store);
    let mut update_after = |event: &dyn Fn()| {
        put(&mut store, 1, 1);
        event();
        update(&mut db, &store)
    };
    let file = || fs.open(&dir().database(), OpenMode::ReadWrite).unwrap();

    assert_eq!(update_after(&|| ()), Updated::InPlace);
    assert_eq!(update_after(&|| file().set_len(20_000).unwrap()), Updated::Replaced);
    assert_eq!(update_after(&|| file().write_at(&[0; 4096], 0).unwrap()), Updated::Replaced);
    assert_eq!(update_after(&|| ()), Updated::InPlace);
}

#[test]
fn file_that_replaced_the_draft_is_not_published() {
    let fs = handle(&new_fs());
    let mut store = large_store();
    let mut db = locked_with(&fs, &store);
    let old = store.view();
    put(&mut store, 0, 2 << 20);

    let draft = dir().snap().join("db.tmp");
    let replace = || {
        if fs.remove(&draft).is_ok() {
            fs.create(&draft).unwrap();
        }
        true
    };
    db.rewrite(&store.view(), 1, &replace).unwrap_err();
    check(&db, &[old]);
    assert!(fs.lock(&db.path()).is_err());
    update(&mut db, &store);
}
