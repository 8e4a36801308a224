//! Tests the reuse of a file that was written before a start, or a snapshot from the leader.

use std::assert_matches;

use quoin_store::Store;
use quoin_vfs::OpenMode;

use super::in_place::{check, large_store, locked_with, put, update, written_pages};
use super::*;

/// Returns a disk whose database holds `store`.
fn stopped_with(store: &Store) -> Arc<dyn FileSystem> {
    let fs = handle(&new_fs());
    locked_with(&fs, store);
    fs
}

fn restart(fs: &Arc<dyn FileSystem>) -> EtcdDb {
    let mut db = EtcdDb::lock(fs, &dir()).unwrap();
    db.recovered().unwrap();
    db
}

#[test]
fn each_start_writes_only_the_changed_pages() {
    let mut store = large_store();
    let fs = stopped_with(&store);

    for _ in 0..5 {
        put(&mut store, 1, 1);
        assert!(written_pages(&mut restart(&fs), &store) <= 8);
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
        let mut db = locked_with(&fs, &old);
        put(&mut new, 3, 1);
        if is_restart {
            drop(db);
            db = restart(&fs);
        } else {
            new.mark_installed();
        }
        assert!(written_pages(&mut db, &new) < 12);
    }
}

/// A member that restarts without a quorum does not learn that its last entries were committed.
#[test]
fn file_that_is_ahead_of_the_state_keeps_its_writes() {
    let mut later = large_store();
    put(&mut later, 1, 5000);
    let mut db = restart(&stopped_with(&later));

    let updated = db.update(&large_store().view(), 2, &|| true);
    assert_matches!(updated, Err(EtcdDbError::Canceled));
    check(&db, &[later.view()]);

    put(&mut later, 2, 5000);
    assert_eq!(update(&mut db, &later), Updated::InPlace);
}

#[test]
fn start_repairs_what_the_disk_has_corrupted() {
    for (skipped, expected) in [(500, Updated::InPlace), (0, Updated::Replaced)] {
        let mut store = large_store();
        let fs = handle(&new_fs());
        EtcdDb::lock(&fs, &dir()).unwrap().rewrite(&store.view(), 1, &|| true).unwrap();
        let file = fs.open(&dir().database(), OpenMode::ReadWrite).unwrap();
        file.write_at(b"rot", 2 * 4096 + skipped).unwrap();

        put(&mut store, 1, 1);
        assert_eq!(update(&mut restart(&fs), &store), expected);
    }
}

#[test]
fn reading_the_file_can_be_canceled() {
    let mut store = large_store();
    let old = store.view();
    let mut db = restart(&stopped_with(&store));
    put(&mut store, 1, 1);

    let updated = db.update(&store.view(), 1, &|| false);
    assert_matches!(updated, Err(EtcdDbError::Canceled));
    check(&db, &[old]);
    assert_eq!(update(&mut db, &store), Updated::InPlace);
}
