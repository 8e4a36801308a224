//! Differential test: two stores apply the same entries and must be indistinguishable. One keeps
//! everything in memory. The other writes checkpoints concurrently, evicts records, rewrites
//! segments and is reloaded from disk.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::checkpoint::{WriteOptions, WrittenCheckpoint};

#[derive(Clone, Debug)]
enum Step {
    /// Applies a number of puts (first field), spread over a number of keys (second field).
    Put(usize, usize),
    Delete(usize),
    /// Compacts at the current revision minus this value.
    Compact(i64),
    Collect(usize),
    Take,
    Write,
    Install(usize),
    Budget(usize),
    Keep,
    Reload,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1_usize..900, 1_usize..200).prop_map(|(count, keys)| Step::Put(count, keys)),
        1 => (0_usize..200).prop_map(Step::Delete),
        3 => (0_i64..1500).prop_map(Step::Compact),
        3 => (1_usize..3000).prop_map(Step::Collect),
        3 => Just(Step::Take),
        3 => Just(Step::Write),
        3 => (1_usize..4).prop_map(Step::Install),
        2 => prop::sample::select(&[0, 20_000, 150_000, 1 << 20][..]).prop_map(Step::Budget),
        1 => Just(Step::Keep),
        1 => Just(Step::Reload),
    ]
}

/// The disk-backed store under test, with its pending checkpoint.
struct DiskBackedStore {
    fs: MemFs,
    store: Store,
    taken: Option<Checkpoint>,
    written: Option<WrittenCheckpoint>,
}

impl DiskBackedStore {
    fn write(&mut self) {
        let Some(checkpoint) = self.taken.take() else { return };
        let options = WriteOptions { segment_bytes: 8 * 1024 };
        let written = checkpoint.write_paced(&self.fs, Path::new(DIR), &options, &mut |_| ());
        self.written = Some(written.unwrap());
    }

    fn install(&mut self, chunks: usize) {
        if let Some(written) = self.written.take() {
            self.store.install_checkpoint(written);
        }
        self.store.continue_install(chunks);
    }

    fn take(&mut self) {
        if self.taken.is_none() && self.written.is_none() && !self.store.is_installing_checkpoint()
        {
            self.taken = Some(self.store.checkpoint(conf()));
        }
    }

    fn reload(&mut self) {
        self.write();
        self.install(usize::MAX);
        self.take();
        self.write();
        self.install(usize::MAX);
        let before =
            std::mem::replace(&mut self.store, load_newest(&self.fs).unwrap().unwrap().store);
        if !before.kv.has_garbage() {
            assert_eq!(
                live(&self.store),
                live(&before),
                "tracked live bytes match those after a reload"
            );
        }
    }
}

/// Returns the number and live byte count of each segment.
fn live(store: &Store) -> Vec<(u64, u64)> {
    let listed = store.kv.history.segments().by_number.iter();
    listed.map(|(number, listed)| (*number, listed.live_bytes)).collect()
}

fn events(view: &View) -> Vec<crate::HistoryEvent> {
    let from = (view.compact_revision() + 1).max(0);
    view.events_from(from).unwrap().map(Result::unwrap).collect()
}

fn check_same_views(found: &View, expected: &View) {
    assert_eq!(found.hash_kv(0), expected.hash_kv(0));
    assert_eq!(found.state_point().state, expected.state_point().state);
    assert_eq!(events(found), events(expected));
    for revision in [0, expected.compact_revision().max(1), expected.revision()] {
        let range = RangeRequest { revision, ..everything() };
        assert_eq!(found.range(&range), expected.range(&range));
    }
}

fn everything() -> RangeRequest {
    let all = Bytes::from_static(&[0]);
    RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() }
}

fn both(twin: &mut Store, on_disk: &mut DiskBackedStore, request: &InternalRaftRequest) {
    let entry = Bytes::from(request.encode_to_vec());
    let index = twin.applied().0 + 1;
    let expected = twin.apply_for(index, 2, EntryData::Normal(&entry), |_| true).unwrap();
    let found = on_disk.store.apply_for(index, 2, EntryData::Normal(&entry), |_| true).unwrap();
    assert_eq!(found.reply(), expected.reply());
}

fn run(steps: &[Step]) {
    let (mut twin, mut kept) = (Store::new(), Vec::new());
    let (taken, written) = (None, None);
    let mut on_disk = DiskBackedStore { fs: new_fs(), store: Store::new(), taken, written };
    for step in steps {
        match *step {
            Step::Put(count, keys) => {
                for nth in 0..count {
                    let key = Bytes::from(format!("key{}", nth * 7 % keys));
                    let value = Bytes::from(vec![b'v'; nth % 60]);
                    let prev_kv = nth % 3 == 0;
                    let put = Some(PutRequest { key, value, prev_kv, ..PutRequest::default() });
                    let request = InternalRaftRequest { put, ..Default::default() };
                    both(&mut twin, &mut on_disk, &request);
                }
            }
            Step::Delete(key) => {
                let key = Bytes::from(format!("key{key}"));
                let delete = DeleteRangeRequest { key, prev_kv: true, ..Default::default() };
                let request =
                    InternalRaftRequest { delete_range: Some(delete), ..Default::default() };
                both(&mut twin, &mut on_disk, &request);
            }
            Step::Compact(back) => {
                let revision = twin.view().revision() - back;
                let compaction = Some(CompactionRequest { revision, physical: false });
                let request = InternalRaftRequest { compaction, ..Default::default() };
                both(&mut twin, &mut on_disk, &request);
            }
            Step::Collect(limit) => drop(on_disk.store.collect(limit)),
            Step::Take => on_disk.take(),
            Step::Write => on_disk.write(),
            Step::Install(chunks) => on_disk.install(chunks),
            Step::Budget(bytes) => on_disk.store.set_memory_budget(bytes),
            Step::Keep => kept.push((on_disk.store.view(), twin.view())),
            Step::Reload => on_disk.reload(),
        }
    }
    while twin.collect(1000) {}
    while on_disk.store.collect(1000) {}
    assert_eq!(on_disk.store.view().size(), twin.view().size());
    kept.push((on_disk.store.view(), twin.view()));
    on_disk.reload();
    kept.push((on_disk.store.view(), twin.view()));
    assert_eq!(on_disk.store.unflushed_bytes(), 0);
    kept.iter().for_each(|(found, expected)| check_same_views(found, expected));
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(24)
    })]

    #[test]
    fn disk_backed_store_matches_in_memory_store(steps in vec(step(), 1..40)) {
        run(&steps);
    }
}

/// During a checkpoint install, an installed chunk must not be merged with an uninstalled one. The
/// latter's records would stay in unreferenced segments, and all later checkpoints would fail.
#[test]
fn chunks_are_not_merged_across_an_installation() {
    let (taken, written) = (None, None);
    let mut on_disk = DiskBackedStore { fs: new_fs(), store: Store::new(), taken, written };
    let mut twin = Store::new();
    let mut put = |on_disk: &mut DiskBackedStore, is_put: fn(usize) -> bool| {
        for key in (0..2040).filter(|key| is_put(*key)) {
            let key = Bytes::from(format!("key{key:04}"));
            let put = Some(PutRequest { key, value: vec![b'v'; 9].into(), ..Default::default() });
            both(&mut twin, on_disk, &InternalRaftRequest { put, ..Default::default() });
        }
        let revision = twin.view().revision();
        let compaction = Some(CompactionRequest { revision, physical: false });
        both(&mut twin, on_disk, &InternalRaftRequest { compaction, ..Default::default() });
        while on_disk.store.collect(1000) {}
    };
    let checkpoint = |on_disk: &mut DiskBackedStore, chunks: usize| {
        on_disk.take();
        on_disk.write();
        on_disk.install(chunks);
    };
    put(&mut on_disk, |_| true);
    checkpoint(&mut on_disk, usize::MAX);
    // A third of each segment becomes dead, so the next checkpoint copies the rest.
    put(&mut on_disk, |key| key % 3 == 1);
    checkpoint(&mut on_disk, 1);
    // Keep the first record of the first chunk, and few enough others to fit in one chunk.
    put(&mut on_disk, |key| key % 12 != 0);
    on_disk.install(usize::MAX);
    checkpoint(&mut on_disk, usize::MAX);
    check_same_views(&on_disk.store.view(), &twin.view());
}
