//! Tests for databases whose values far exceed the memory budget.

use std::io;

use parking_lot::Mutex;
use quoin_api::etcdserverpb::DeleteRangeRequest;
use quoin_vfs::{CrashMode, Fault, FaultFs, File, Lock, NameStatus, OpKind, OpenMode};

use super::*;
use crate::checkpoint::tests::logged::noise;
use crate::{AppliedEntry, View, WriteOptions};

const VALUE_BYTES: usize = 48 << 10;
const BUDGET: usize = 256 << 10;
/// A small segment size, so that the tests produce several segments.
const OPTIONS: WriteOptions = WriteOptions::new(300 << 10);

fn dir() -> &'static Path {
    Path::new("store")
}

/// A file system wrapper that records the size of the largest read.
#[derive(Clone, Debug)]
struct ReadsFs {
    inner: MemFs,
    longest: Arc<Mutex<usize>>,
}

#[derive(Debug)]
struct ReadsFile {
    inner: Box<dyn File>,
    longest: Arc<Mutex<usize>>,
}

impl ReadsFs {
    fn new(inner: MemFs) -> Self {
        Self { inner, longest: Arc::default() }
    }

    fn longest(&self) -> usize {
        *self.longest.lock()
    }

    fn wrap(&self, inner: Box<dyn File>) -> Box<dyn File> {
        Box::new(ReadsFile { inner, longest: Arc::clone(&self.longest) })
    }
}

impl FileSystem for ReadsFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.inner.create(path).map(|file| self.wrap(file))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.inner.open(path, mode).map(|file| self.wrap(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.inner.lock(path)
    }
}

impl File for ReadsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut longest = self.longest.lock();
        *longest = buf.len().max(*longest);
        self.inner.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.inner.set_len(length)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.inner.lock()
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        self.inner.name_status(path)
    }
}

fn put(store: &mut Store, key: &str, value: Vec<u8>, lease: i64) {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value));
    let put = Some(PutRequest { key, value, lease, ..PutRequest::default() });
    apply(store, &InternalRaftRequest { put, ..Default::default() });
}

fn delete(store: &mut Store, key: &str) {
    let key = Bytes::from(key.to_owned());
    let delete_range = Some(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    apply(store, &InternalRaftRequest { delete_range, ..Default::default() });
}

fn compact(store: &mut Store, revision: i64) {
    let compaction = Some(CompactionRequest { revision, physical: false });
    apply(store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(100) {}
}

/// Returns a store with `count` large puts applied.
fn large_store(count: usize) -> Store {
    let mut store = full_store();
    for n in 0..count {
        put(&mut store, &format!("large{}", n % 20), noise(n as u64, VALUE_BYTES), 0);
    }
    store
}

/// Returns the number of record bytes that `store` holds in memory.
fn resident_bytes(store: &Store) -> usize {
    store.unflushed_bytes() + store.view().cached_bytes()
}

/// An import must not hold all records in memory until the first checkpoint. Otherwise a machine
/// that could run etcd might be unable to import its database.
#[test]
fn import_keeps_values_on_disk_until_checkpointed() {
    let mut store = large_store(100);
    let fs = ReadsFs::new(file(&bytes_of(&store.checkpoint(conf()))));
    fs.create_dir_all(dir()).unwrap();
    let mut loaded = DbImport::read(&fs, path()).unwrap().into_loaded(2);
    loaded.store.set_memory_budget(BUDGET);
    assert!(loaded.store.view().size() > 16 * BUDGET);
    assert_eq!(resident_bytes(&loaded.store), 0);
    check_same(&loaded.store.view(), &store.view());
    let checkpoint = loaded.store.checkpoint(conf());
    let written = checkpoint.write_paced(&fs, dir(), &OPTIONS, &mut |_| ()).unwrap();
    let longest = fs.longest();
    assert!(longest <= BUDGET, "{longest} bytes were read at once");
    fs.remove(path()).unwrap();
    loaded.store.install_checkpoint(written);
    while loaded.store.continue_install(1) {}
    assert!(resident_bytes(&loaded.store) <= BUDGET);
    assert!(loaded.store.segments().files > 10);
    let newest = Checkpoint::load_newest(&fs, dir()).unwrap().unwrap().store;
    assert_eq!(newest.segments(), loaded.store.segments());
    for found in [loaded.store, newest] {
        check_same(&found.view(), &store.view());
    }
}

/// An imported store accepts writes before its first checkpoint.
#[test]
fn imported_store_is_writable() {
    let mut store = large_store(30);
    let fs = file(&bytes_of(&store.checkpoint(conf())));
    let mut imported = DbImport::read(&fs, path()).unwrap().into_loaded(2).store;
    for store in [&mut store, &mut imported] {
        delete(store, "large3");
        put(store, "large4", vec![1; VALUE_BYTES], -7);
        compact(store, 30);
        put(store, "a", b"4".to_vec(), 0);
    }
    check_same(&imported.view(), &store.view());
    fs.create_dir_all(dir()).unwrap();
    imported.checkpoint(conf()).write(&fs, dir()).unwrap();
    let newest = Checkpoint::load_newest(&fs, dir()).unwrap().unwrap();
    check_same(&newest.store.view(), &store.view());
}

/// The import must finish a compaction that etcd had scheduled when it was killed.
#[test]
fn interrupted_compaction_is_finished_at_any_revision() {
    let mut store = Store::new();
    for n in 0..60_u8 {
        let key = format!("k{}", n % 7);
        if n % 11 == 5 { delete(&mut store, &key) } else { put(&mut store, &key, vec![n], 0) }
    }
    let mut rows = rows_of(&bytes_of(&store.checkpoint(conf())));
    for revision in 0..=store.view().revision() {
        rows.insert(row("meta", "scheduledCompactRev"), revision_row(revision));
        compact(&mut store, revision);
        let found = import(&rows).unwrap().into_loaded(store.applied().term).store;
        let (found, expected) = (found.view(), store.view());
        assert_eq!(found.hash_kv(0), expected.hash_kv(0), "at {revision}");
        assert_eq!((found.size(), found.keys()), (expected.size(), expected.keys()));
        assert_eq!(found.has_garbage(), expected.has_garbage());
        let indexed = |view: &View| -> Vec<_> {
            view.index.iter().map(|slot| (slot.key(), slot.value().changes())).collect()
        };
        assert_eq!(indexed(&found), indexed(&expected), "at {revision}");
    }
}

/// Sets up a follower's directory with a checkpoint, and a newer snapshot from the leader.
fn member() -> (MemFs, Store, Vec<u8>, AnnouncedSnapshot, Store) {
    let fs = MemFs::new();
    fs.create_dir_all(dir()).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    let mut old = full_store();
    old.checkpoint(conf()).write(&fs, dir()).unwrap();
    let mut new = large_store(12);
    let bytes = bytes_of(&new.checkpoint(conf()));
    let AppliedEntry { index, term } = new.applied();
    let announced =
        AnnouncedSnapshot { index, term, conf: conf(), v2_store: Bytes::new(), local_v2: None };
    (fs, old, bytes, announced, new)
}

fn receive_on(
    fs: Arc<dyn FileSystem>,
    bytes: &[u8],
    announced: &AnnouncedSnapshot,
) -> Result<LoadedStore, ReceiveError> {
    let mut received = ReceivedDatabase::begin(fs, dir())?;
    received.push(bytes)?;
    received.finish(announced)
}

/// After a crash at any point of a transfer, the member starts from its old state and can receive
/// and adopt the snapshot again. The next checkpoint removes any leftover files.
#[test]
fn interrupted_transfer_can_be_retried() {
    let (prepared, old, bytes, announced, new) = member();
    for cut in 1.. {
        let fs = prepared.crash(CrashMode::KeepAll);
        fs.stop_after(cut);
        let done = receive_on(Arc::new(fs.clone()), &bytes, &announced).is_ok();
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll, CrashMode::Subset { seed: cut }] {
            let after = fs.crash(mode);
            let restarted =
                Checkpoint::load_newest(&after, dir()).unwrap().expect("a checkpoint exists");
            assert_eq!(restarted.index, old.applied().index, "cut at {cut}, {mode:?}");
            check_same(&restarted.store.view(), &old.view());
            let mut again = receive_on(Arc::new(after.clone()), &bytes, &announced).unwrap();
            check_same(&again.store.view(), &new.view());
            let id = ReceivedId { index: announced.index, term: announced.term };
            id.adopt(&after, dir()).unwrap();
            again.store.checkpoint(conf()).write(&after, dir()).unwrap();
            let names = after.list(dir()).unwrap();
            assert_eq!(names.len(), 1 + again.store.segments().files, "cut at {cut}: {names:?}");
        }
        if done {
            assert!(cut > 10, "the transfer takes {cut} operations");
            return;
        }
    }
}

/// Records are read a second time when they are copied into segments. After any I/O error, the
/// member keeps its old state and no partial copy remains.
#[test]
fn failed_copy_leaves_no_files() {
    let (prepared, old, bytes, announced, new) = member();
    let names = prepared.list(dir()).unwrap();
    for nth in 1.. {
        let inner = prepared.crash(CrashMode::KeepAll);
        let fs = FaultFs::new(Arc::new(inner.clone()));
        fs.count_only(&[OpKind::Read, OpKind::Write, OpKind::Sync]);
        fs.fail_nth(nth, Fault::Device);
        let outcome = receive_on(Arc::new(fs.clone()), &bytes, &announced);
        if fs.failed() == 0 {
            assert!(nth > 30, "the transfer takes {nth} operations");
            fs.heal();
            check_same(&outcome.unwrap().store.view(), &new.view());
            return;
        }
        let Err(error) = outcome else { panic!("fault {nth} was not reported") };
        let text = error.to_string();
        let files = ["database-received.tmp", "segment-", "received-"];
        assert!(files.iter().any(|file| text.contains(file)), "fault {nth}: {text}");
        let newest = Checkpoint::load_newest(&inner, dir()).unwrap().expect("a checkpoint exists");
        assert_eq!(newest.index, old.applied().index, "fault {nth}");
        if ReceivedId::list(&inner, dir()).unwrap().is_empty() {
            let left = inner.list(dir()).unwrap();
            let is_known = |name: &String| names.contains(name) || name.ends_with("-received.tmp");
            assert!(left.iter().all(is_known), "fault {nth} left {left:?}");
        }
    }
}

#[test]
fn record_modified_before_the_copy_is_rejected() {
    let mut store = large_store(10);
    let fs = file(&bytes_of(&store.checkpoint(conf())));
    fs.create_dir_all(dir()).unwrap();
    let mut loaded = DbImport::read(&fs, path()).unwrap().into_loaded(2);
    let view = loaded.store.view();
    let (begin, _) = view.history.location(crate::Revision::first_of(8)).unwrap().span();
    // Corrupt the key length.
    fs.open(path(), OpenMode::ReadWrite).unwrap().write_at(&[200], begin + 1).unwrap();
    let Err(error) = loaded.store.checkpoint(conf()).write(&fs, dir()) else { panic!("taken") };
    let expected = format!("db is corrupt at byte {begin}: not the record that should be here");
    assert_eq!(error.to_string(), expected);
    assert!(fs.list(dir()).unwrap().is_empty(), "the partial copy is removed");
}
