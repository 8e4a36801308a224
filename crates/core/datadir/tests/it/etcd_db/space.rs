//! Tests how the file shrinks, and what it does on a small disk.

use std::assert_matches;

use quoin_datadir::Budget;
use quoin_datadir::budget::{Demand, Pressure};
use quoin_store::Store;
use quoin_vfs::{OpenMode, with_small_thresholds};
use quoin_wal::WalOptions;

use super::in_place::{
    MINUTE_MS, check, compact, content, delete, large_store, locked_with, put, update, update_at,
};
use super::*;

const MB: u64 = 1_000_000;
/// The reserve is a quarter of this.
const WAL: WalOptions = WalOptions { segment_bytes: MB, fill_bytes: 4096 };

/// A member with 4 MB of keys.
struct Member {
    fs: MemFs,
    store: Store,
    db: EtcdDb,
    budget: Arc<Budget>,
}

impl Member {
    fn new(quota_bytes: i64) -> Self {
        let fs = new_fs();
        fs.set_capacity(1000 * MB);
        let mut store = large_store();
        (0..4000).for_each(|key| put(&mut store, key, 1000));
        compact(&mut store, 0);

        let mut db = locked_with(&handle(&fs), &store);
        let budget = Budget::new(&handle(&fs), &dir(), &WAL);
        db.set_limits(Arc::clone(&budget), quota_bytes);
        update(&mut db, &store);
        Self { fs, store, db, budget }
    }

    fn leave_free(&self, bytes: u64) {
        self.fs.set_capacity(self.fs.used_bytes() + bytes);
    }

    fn pressure(&self) -> Pressure {
        let stored_bytes = self.store.view().size() as u64;
        self.budget.gauge().set_demand(Demand { stored_bytes, ..Demand::default() });
        self.budget.sample()
    }

    fn remove(&mut self, keys: impl Iterator<Item = u32>) {
        keys.for_each(|key| delete(&mut self.store, key));
        put(&mut self.store, 9999, 1);
        compact(&mut self.store, 0);
    }

    /// Updates the file in place at each of `times_ms`.
    fn update_at(&mut self, times_ms: impl IntoIterator<Item = u64>) {
        for now_ms in times_ms {
            self.pressure();
            let updated = update_at(&mut self.db, &self.store, now_ms);
            assert_matches!(updated, Updated::Nothing | Updated::InPlace);
        }
    }
}

#[test]
fn file_shrinks_once_its_copies_have_had_time() {
    let mut member = Member::new(-1);
    member.remove(0..3500);
    member.update_at([2, MINUTE_MS]);
    assert!(member.db.bytes() > 4 * MB);

    member.update_at([MINUTE_MS + 2, 2 * MINUTE_MS + 2]);
    assert!(member.db.bytes() < MB, "{}", member.db.bytes());
}

#[test]
fn file_shrinks_at_once_on_a_full_disk_or_near_the_quota() {
    for (free_bytes, quota_bytes) in [(300_000, -1), (100 * MB, 5_000_000), (100 * MB, 1_000_000)] {
        let mut member = Member::new(quota_bytes);
        member.leave_free(free_bytes);
        member.remove(0..2000);
        member.update_at([2, 2, 2]);

        let db = quoin_bbolt::Db::open(&member.fs, &member.db.path()).unwrap();
        assert!(db.pages() * 4096 < 3 * MB, "{} pages", db.pages());
        assert!(quota_bytes > 0 || member.db.bytes() < 3 * MB);
    }
}

#[test]
fn member_lacks_space_before_its_writes_outgrow_the_disk() {
    let mut member = Member::new(-1);
    member.leave_free(3 * MB);
    let has_space = |key: &u32| {
        put(&mut member.store, *key, 20_000);
        member.pressure() != Pressure::Full
    };
    let written = (5000..6000).take_while(has_space).count();
    assert!((100..150).contains(&written), "{written}");

    member.update_at([2]);
}

#[test]
fn file_that_does_not_fit_stays_whole_and_makes_the_disk_full() {
    let mut member = Member::new(-1);
    let old = member.store.view();
    put(&mut member.store, 1, 1_000_000);
    member.leave_free(MB / 2);

    let updated = member.db.update(&member.store.view(), 2, &|| true);
    assert_matches!(updated, Err(EtcdDbError::NoSpace));
    check(&member.db, &[old]);
    assert_eq!(member.pressure(), Pressure::Full);

    member.leave_free(100 * MB);
    member.update_at([3]);
    assert_eq!(member.pressure(), Pressure::Ample);
}

/// Every leaf changes. Without the view from before the compaction, that takes a single update.
#[test]
fn compaction_frees_space_even_if_a_second_copy_does_not_fit() {
    for has_earlier_view in [true, false] {
        with_small_thresholds(|| {
            let mut member = Member::new(-1);
            member.leave_free(400_000);
            member.remove((0..4000).step_by(2));
            let compaction = member.store.take_compaction().unwrap();

            if has_earlier_view {
                member.db.follow_compactions(vec![compaction], 2, &|| true);
                let view = member.store.view();
                let mut update = || member.db.update(&view, 2, &|| true).unwrap();
                assert!((0..2000).any(|_| update() == Updated::Nothing));
                member.update_at([2]);
            } else {
                assert_eq!(update(&mut member.db, &member.store), Updated::Rebuilt);
            }
            assert!(member.db.bytes() < 3 * MB);
            assert_eq!(member.pressure(), Pressure::Ample);
        });
    }
}

/// Gardener's check erases the stamp.
#[test]
fn foreign_file_is_replaced_wherever_it_has_fitted() {
    for (free_bytes, expected) in [(400_000, Updated::Rebuilt), (6 * MB, Updated::Replaced)] {
        let mut member = Member::new(-1);
        member.db.rewrite(&member.store.view(), 2, &|| true).unwrap();
        member.leave_free(free_bytes);
        let file = member.fs.open(&member.db.path(), OpenMode::ReadWrite).unwrap();
        file.write_at(&[0; 8], Stamp::OFFSET).unwrap();
        drop(file);

        assert_eq!(update(&mut member.db, &member.store), expected);
        assert_eq!(member.pressure(), Pressure::Ample);
    }
}

#[test]
fn rewrite_erases_compacted_values_on_any_disk() {
    let has_value = |db: &EtcdDb| content(db).windows(2000).step_by(500).any(is_one_run);
    for (free_bytes, expected) in [(MB, Updated::InPlace), (6 * MB, Updated::Replaced)] {
        let mut member = Member::new(-1);
        put(&mut member.store, 1, 3000);
        member.update_at([2]);
        (0..100).for_each(|key| put(&mut member.store, 5000 + key, 1000));
        member.update_at([2]);
        assert!(has_value(&member.db));

        member.remove(1..2);
        member.leave_free(free_bytes);
        assert_eq!(member.db.rewrite(&member.store.view(), 2, &|| true).unwrap(), expected);
        assert!(!has_value(&member.db));
        member.update_at([3]);
    }
}

/// Returns whether `bytes` are a part of one value.
fn is_one_run(bytes: &[u8]) -> bool {
    bytes[0] != 0 && bytes.iter().all(|byte| *byte == bytes[0])
}
