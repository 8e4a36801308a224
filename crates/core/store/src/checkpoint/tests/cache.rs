//! Tests the cache of flushed records.

use super::*;
use crate::history::{CHUNK_SLOTS, CachedRecords, Records};
use crate::revision::Revision;

/// Returns the record count and cache buffer of each flushed chunk, oldest first.
fn chunks(store: &Store) -> Vec<(usize, Option<Arc<CachedRecords>>)> {
    let chunks = store.kv.history.view().chunks();
    let flushed = chunks.filter_map(|(chunk, len)| match &chunk.records {
        Records::Unflushed(_) => None,
        Records::Flushed { cached, .. } => Some((len, cached.clone())),
    });
    flushed.collect()
}

fn cached_bytes(store: &Store) -> usize {
    chunks(store).iter().filter_map(|(_, cached)| cached.as_ref()).map(|cached| cached.size()).sum()
}

fn compact_all(store: &mut Store) {
    let revision = store.view().revision();
    let compaction = Some(CompactionRequest { revision, physical: false });
    apply(store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(100) {}
}

/// Returns a store with `keys` distinct keys, each written once in its own revision.
fn store_of(keys: usize) -> Store {
    let mut store = Store::new();
    for n in 0..keys {
        put(&mut store, &format!("key{n:05}"), format!("the value of {n}").as_bytes(), 0);
    }
    store
}

#[test]
fn readers_share_one_buffer_per_chunk() {
    let (fs, mut store) = (new_fs(), store_of(3000));
    let expected = store.view();
    write(&fs, &mut store).unwrap();
    check_same(&store.view(), &expected);
    assert!(chunks(&store).iter().all(|(_, hot)| hot.is_some()));
    let heads = chunks(&store).len() * 64;
    assert!(cached_bytes(&store) <= store.view().size() + 4 * 3000 + heads);
    let view = store.view();
    let bytes = |main| view.history.record(Revision::first_of(main)).unwrap().unwrap().bytes;
    assert_eq!(bytes(100).as_ptr(), bytes(100).as_ptr(), "nothing is copied");
    assert_eq!(
        bytes(100).as_ptr_range().end,
        bytes(101).as_ptr(),
        "records are contiguous in one buffer"
    );
}

#[test]
fn large_records_enter_the_cache_without_a_copy() {
    let (fs, mut store) = (new_fs(), Store::new());
    let lengths = [10_000, 5, 10_001, 40_000, 0, 7, 9_000];
    for (n, length) in lengths.into_iter().enumerate() {
        put(&mut store, &format!("key{n}"), &vec![n as u8; length], 0);
    }
    let before = store.view();
    write(&fs, &mut store).unwrap();
    let after = store.view();
    check_same(&after, &before);
    for (main, length) in (2..).zip(lengths) {
        let [old, new] = [&before, &after]
            .map(|view| view.history.record(Revision::first_of(main)).unwrap().unwrap().bytes);
        assert_eq!(old.as_ptr() == new.as_ptr(), length > 8192, "{length} bytes");
    }
    assert!((after.size()..after.size() + 500).contains(&cached_bytes(&store)));
}

/// The oldest chunks are evicted first, and the cache stays close to its budget.
#[test]
fn budget_bounds_the_cache() {
    let (fs, mut store) = (new_fs(), store_of(8 * CHUNK_SLOTS));
    let expected = store.view();
    write(&fs, &mut store).unwrap();
    let all = expected.size() + 4 * 8 * CHUNK_SLOTS;
    for budget in [all, all / 2, all / 5, 0] {
        // `store` evicts when its budget is lowered. `loaded` applies the budget in the checkpoint
        // job.
        let mut loaded = store_of(8 * CHUNK_SLOTS);
        loaded.set_memory_budget(budget);
        write(&new_fs(), &mut loaded).unwrap();
        store.set_memory_budget(budget);
        for store in [&loaded, &store] {
            let hot: Vec<_> = chunks(store).iter().map(|(_, hot)| hot.is_some()).collect();
            assert!(hot.is_sorted(), "{hot:?}");
            assert!(cached_bytes(store) <= budget);
            assert!(cached_bytes(store) + all / 7 >= budget, "{hot:?} of {budget}");
            check_same(&store.view(), &expected);
        }
    }
}

/// When compaction drops records from cached chunks, the survivors are repacked and small chunks
/// are merged.
#[test]
fn compaction_repacks_cached_chunks() {
    let (fs, mut store) = (new_fs(), store_of(5 * CHUNK_SLOTS));
    write(&fs, &mut store).unwrap();
    let before = store.view();
    let shown = before.hash_kv(0);
    let full = cached_bytes(&store);
    for n in (0..5 * CHUNK_SLOTS).filter(|n| n % 40 != 0) {
        put(&mut store, &format!("key{n:05}"), b"", 0);
    }
    compact_all(&mut store);
    assert!(chunks(&store).iter().all(|(_, hot)| hot.is_some()));
    assert!(cached_bytes(&store) * 20 < full, "{} of {full} bytes", cached_bytes(&store));
    assert!(chunks(&store).len() <= 2, "{} chunks", chunks(&store).len());
    assert_eq!(before.hash_kv(0), shown, "an older view is unchanged");
    let expected = store.view();
    store.set_memory_budget(0);
    assert_eq!(cached_bytes(&store), 0);
    check_same(&store.view(), &expected);
    store.set_memory_budget(usize::MAX);
    write(&fs, &mut store).unwrap();
    check_same(&store.view(), &expected);
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &expected);
}

/// Chunks that lost records while the checkpoint was written are also cached, if the budget allows.
#[test]
fn chunks_compacted_during_a_write_are_cached() {
    for (budget, hot) in [(usize::MAX, true), (0, false)] {
        let (fs, mut store) = (new_fs(), store_of(3 * CHUNK_SLOTS));
        store.set_memory_budget(budget);
        let checkpoint = store.checkpoint(conf());
        for n in (0..3 * CHUNK_SLOTS).step_by(2) {
            put(&mut store, &format!("key{n:05}"), b"", 0);
        }
        compact_all(&mut store);
        let expected = store.view();
        store.install_checkpoint(checkpoint.write(&fs, Path::new(DIR)).unwrap());
        while store.continue_install(1) {}
        let chunks = chunks(&store);
        assert!(chunks.len() >= 2 && chunks.iter().all(|(_, packed)| packed.is_some() == hot));
        check_same(&store.view(), &expected);
    }
}

/// Merging must consider chunk size, not only record count. Otherwise hundreds of large records
/// would share one buffer, and a reference to one of them would pin them all.
#[test]
fn large_records_are_not_merged_into_one_chunk() {
    let (fs, mut store) = (new_fs(), Store::new());
    for n in 0..40 {
        put(&mut store, &format!("key{n:05}"), &[b'v'; 300 << 10], 0);
    }
    write(&fs, &mut store).unwrap();
    for n in (0..40).step_by(3) {
        put(&mut store, &format!("key{n:05}"), b"", 0);
    }
    compact_all(&mut store);
    let sizes: Vec<_> =
        chunks(&store).iter().map(|(_, hot)| hot.as_ref().unwrap().size()).collect();
    assert!(sizes.iter().all(|size| *size < (1 << 20) + (400 << 10)), "{sizes:?}");
    assert!(sizes.len() < 13, "some chunks were merged: {sizes:?}");
}
