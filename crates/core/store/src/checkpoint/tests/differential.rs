//! Differential test: two stores apply the same entries and must be indistinguishable. One keeps
//! everything in memory. The other writes checkpoints concurrently, evicts records, rewrites
//! segments and is reloaded from disk.

use std::cell::Cell;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{TestRng, TestRunner};

use super::logged::{TestLog, noise, scrub, text};
use super::*;
use crate::checkpoint::{WriteOptions, WrittenCheckpoint};

#[derive(Clone, Debug)]
enum Step {
    /// Applies a number of puts (first field), spread over a number of keys (second field).
    Put(usize, usize),
    /// Applies this many large puts, of random or compressible values, in a log file of their own.
    Large(usize, bool),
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
    /// Drops a written checkpoint instead of installing it.
    Abandon,
    /// Takes, writes and installs a checkpoint.
    Checkpoint,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1_usize..900, 1_usize..200).prop_map(|(count, keys)| Step::Put(count, keys)),
        4 => (1_usize..40, any::<bool>()).prop_map(|(count, random)| Step::Large(count, random)),
        3 => (0_usize..200).prop_map(Step::Delete),
        3 => (0_i64..1500).prop_map(Step::Compact),
        3 => (1_usize..3000).prop_map(Step::Collect),
        3 => Just(Step::Take),
        3 => Just(Step::Write),
        3 => (1_usize..4).prop_map(Step::Install),
        2 => prop::sample::select(&[0, 20_000, 150_000, 1 << 20][..]).prop_map(Step::Budget),
        1 => Just(Step::Keep),
        1 => Just(Step::Reload),
        1 => Just(Step::Abandon),
        4 => Just(Step::Checkpoint),
    ]
}

/// The disk-backed store under test, with its pending checkpoint.
struct DiskBackedStore {
    fs: MemFs,
    store: Store,
    log: TestLog,
    taken: Option<Checkpoint>,
    written: Option<WrittenCheckpoint>,
    reached: Reached,
}

/// The numbers of checkpoints that had several key files, and that had value files.
#[derive(Default)]
struct Reached {
    incremental: usize,
    linked: usize,
}

impl DiskBackedStore {
    fn new() -> Self {
        let (fs, store, reached) = (new_fs(), Store::new(), Reached::default());
        Self { log: TestLog::new(&fs), fs, store, taken: None, written: None, reached }
    }

    fn write(&mut self) {
        let Some(checkpoint) = self.taken.take() else { return };
        let options = WriteOptions::new(8 * 1024);
        let dir = Path::new(DIR);
        let written = checkpoint.write_linked(&self.fs, dir, &self.log, &options, &mut |_| ());
        self.written = Some(written.unwrap());
        let loaded = load_newest(&self.fs.crash(CrashMode::KeepSynced)).unwrap().unwrap();
        check_same_views(&loaded.store.view(), checkpoint.view());
        let segments = loaded.store.kv.history.segments();
        let is_linked = segments.by_number.values().any(|listed| listed.value_bytes > 0);
        self.reached.incremental += usize::from(segments.key_files.len() > 1);
        self.reached.linked += usize::from(is_linked);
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

    fn checkpoint(&mut self) {
        self.write();
        self.install(usize::MAX);
        self.take();
        self.write();
        self.install(usize::MAX);
        self.log.release();
    }

    fn reload(&mut self) {
        self.checkpoint();
        scrub(&self.fs).unwrap();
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

fn both(twin: &mut Store, on_disk: &mut DiskBackedStore, request: &InternalRaftRequest) {
    let entry = Bytes::from(request.encode_to_vec());
    let index = twin.applied().index + 1;
    let expected = twin.apply_for(index, 2, EntryData::Normal(&entry), |_| true).unwrap();
    let found = on_disk.store.apply_for(index, 2, EntryData::Normal(&entry), |_| true).unwrap();
    assert_eq!(found.reply(), expected.reply());
}

fn put_large(twin: &mut Store, on_disk: &mut DiskBackedStore, count: usize, is_random: bool) {
    for nth in 0..count {
        let (key, seed) = (Bytes::from(format!("key{}", nth * 7 % 200)), twin.applied().index);
        let value = if is_random { noise } else { text }(seed, 380 + nth * 50).into();
        let put = Some(PutRequest { key, value, prev_kv: true, ..PutRequest::default() });
        let request = InternalRaftRequest { put, ..Default::default() };
        on_disk.log.append(&request);
        both(twin, on_disk, &request);
    }
    on_disk.log.seal();
}

fn run(steps: &[Step]) -> Reached {
    let (mut twin, mut kept) = (Store::new(), Vec::new());
    let mut on_disk = DiskBackedStore::new();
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
            Step::Large(count, is_random) => put_large(&mut twin, &mut on_disk, count, is_random),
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
            Step::Abandon => on_disk.written = None,
            Step::Checkpoint => on_disk.checkpoint(),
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
    on_disk.reached
}

#[test]
fn disk_backed_store_matches_in_memory_store() {
    let is_slow = std::env::var_os("SLOW_TESTS").is_some();
    let cases = ProptestConfig::with_cases(if is_slow { 400 } else { 32 });
    let config = ProptestConfig { failure_persistence: None, ..cases };
    let random = TestRng::deterministic_rng(config.rng_algorithm);
    let (incremental, linked) = (Cell::new(0), Cell::new(0));
    let checked = TestRunner::new_with_rng(config, random).run(&vec(step(), 1..50), |steps| {
        let reached = run(&steps);
        incremental.set(incremental.get() + reached.incremental);
        linked.set(linked.get() + reached.linked);
        Ok(())
    });
    checked.unwrap();
    assert!(incremental.get() >= 20 && linked.get() >= 20, "{incremental:?} {linked:?}");
}

/// During a checkpoint install, an installed chunk must not be merged with an uninstalled one. The
/// latter's records would stay in unreferenced segments, and all later checkpoints would fail.
#[test]
fn chunks_are_not_merged_across_an_installation() {
    let mut on_disk = DiskBackedStore::new();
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
