//! A store with a simple log, whose sealed files can become value files.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use super::*;
use crate::{SealedLog, WrittenCheckpoint};

/// Returns `length` incompressible bytes.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..length).map(|_| next()).collect()
}

/// Returns `length` bytes of text. Most of it is the same for all seeds, as in Kubernetes objects.
pub(super) fn text(seed: u64, length: usize) -> Vec<u8> {
    let bytes = noise(0, length).into_iter().zip(noise(seed, length)).enumerate();
    bytes.map(|(at, (shared, own))| b'a' + if at % 128 < 112 { shared } else { own } % 26).collect()
}

/// A log whose files are concatenated entries.
#[derive(Default)]
pub(super) struct TestLog {
    tail: Vec<Bytes>,
    /// The content and the entry positions of each sealed file.
    sealed: BTreeMap<PathBuf, (Bytes, Vec<Range<usize>>)>,
    /// The file system with the sealed files.
    fs: MemFs,
}

impl TestLog {
    pub(super) fn new(fs: &MemFs) -> Self {
        Self { fs: fs.clone(), ..Self::default() }
    }

    pub(super) fn append(&mut self, request: &InternalRaftRequest) {
        self.tail.push(request.encode_to_vec().into());
    }

    pub(super) fn seal(&mut self) {
        let path = PathBuf::from(format!("/log-{:08}", self.fs.ops()));
        let (mut content, mut entries) = (Vec::new(), Vec::new());
        for entry in self.tail.drain(..) {
            entries.push(content.len()..content.len() + entry.len());
            content.extend_from_slice(&entry);
        }
        replace(&self.fs, &path, &content);
        self.sealed.insert(path, (content.into(), entries));
    }

    /// Removes the sealed files.
    pub(super) fn release(&mut self) {
        std::mem::take(&mut self.sealed).keys().for_each(|path| self.fs.remove(path).unwrap());
    }
}

impl SealedLog for TestLog {
    fn segments(&self) -> Vec<PathBuf> {
        self.sealed.keys().cloned().collect()
    }

    fn visit_payloads(&self, path: &Path, visit: &mut dyn FnMut(u64, &Bytes)) {
        // `path` is a link, so the file is identified by its content.
        let found = read(&self.fs, path);
        let Some((content, entries)) = self.sealed.values().find(|it| it.0 == found) else {
            return;
        };
        entries.iter().for_each(|at| visit(at.start as u64, &content.slice(at.clone())));
    }
}

/// A store that reads all flushed records from its files, and a twin that has them in memory.
pub(super) struct LoggedStore {
    pub(super) fs: MemFs,
    pub(super) store: Store,
    pub(super) twin: Store,
    pub(super) log: TestLog,
    options: WriteOptions,
}

impl LoggedStore {
    pub(super) fn new(segment_bytes: u64) -> Self {
        let (fs, mut store) = (new_fs(), Store::new());
        store.set_memory_budget(0);
        let log = TestLog::new(&fs);
        let options = WriteOptions::new(segment_bytes);
        Self { fs, store, twin: Store::new(), log, options }
    }

    pub(super) fn apply(&mut self, request: &InternalRaftRequest) {
        self.log.append(request);
        apply(&mut self.store, request);
        apply(&mut self.twin, request);
    }

    pub(super) fn put(&mut self, key: &str, value: &[u8]) {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::copy_from_slice(value));
        let put = Some(PutRequest { key, value, ..PutRequest::default() });
        self.apply(&InternalRaftRequest { put, ..Default::default() });
    }

    pub(super) fn delete(&mut self, key: &str) {
        let key = Bytes::from(key.to_owned());
        let delete_range = Some(DeleteRangeRequest { key, ..Default::default() });
        self.apply(&InternalRaftRequest { delete_range, ..Default::default() });
    }

    /// Compacts at the current revision, and leaves the garbage uncollected.
    pub(super) fn compact(&mut self) {
        let revision = self.store.revision();
        let compaction = Some(CompactionRequest { revision, physical: false });
        self.apply(&InternalRaftRequest { compaction, ..Default::default() });
        while self.twin.collect(1000) {}
    }

    pub(super) fn collect(&mut self) {
        while self.store.collect(1000) {}
    }

    pub(super) fn seal(&mut self) {
        self.log.seal();
    }

    /// Writes a checkpoint through `fs`, and does not install it.
    pub(super) fn write_to(
        &mut self,
        fs: &dyn FileSystem,
    ) -> Result<WrittenCheckpoint, CheckpointError> {
        let checkpoint = self.store.checkpoint(conf());
        checkpoint.write_linked(fs, Path::new(DIR), &self.log, &self.options, &mut |_| ())
    }

    /// Writes and installs a checkpoint, then releases the log. Returns the bytes written.
    pub(super) fn checkpoint(&mut self) -> usize {
        let before = self.files("");
        let written = self.write_to(&self.fs.clone()).unwrap();
        self.store.install_checkpoint(written);
        while self.store.continue_install(1) {}
        self.log.release();
        let (all, links) = (self.files(""), self.files("values-"));
        let new = all.iter().filter(|path| !before.contains(path) && !links.contains(path));
        new.map(|path| read(&self.fs, path).len()).sum()
    }

    pub(super) fn files(&self, prefix: &str) -> Vec<PathBuf> {
        let names = self.fs.list(Path::new(DIR)).unwrap().into_iter();
        let names = names.filter(|name| name.starts_with(prefix));
        names.map(|name| Path::new(DIR).join(name)).collect()
    }

    /// Checks the running store, and the state that a power loss would leave.
    pub(super) fn check(&self) {
        check_same(&self.store.view(), &self.twin.view());
        let fs = self.fs.crash(CrashMode::KeepSynced);
        check_loaded(&load_newest(&fs).unwrap().unwrap(), &self.twin);
        scrub(&fs).unwrap();
    }
}

pub(super) fn newest(fs: &MemFs) -> CheckpointId {
    Checkpoint::list(fs, Path::new(DIR)).unwrap().pop().unwrap()
}

pub(super) fn scrub(fs: &MemFs) -> Result<usize, CheckpointError> {
    Checkpoint::scrub(fs, Path::new(DIR), newest(fs), &mut |_| ())
}

/// Returns a copy of `fs` in which the file at `path` has the content `bytes`, or is missing.
pub(super) fn edited(fs: &MemFs, path: &Path, bytes: Option<&[u8]>) -> MemFs {
    let fs = fs.crash(CrashMode::KeepAll);
    fs.remove(path).unwrap();
    bytes.inspect(|bytes| replace(&fs, path, bytes));
    fs
}

/// Asserts that `result` reports the file at `path` as corrupt, which makes a member rebuild.
pub(super) fn assert_corrupt<T>(result: Result<T, CheckpointError>, path: &Path, what: &str) {
    let Err(error) = result else { panic!("{what} of {path:?} is not detected") };
    let is_named = error.to_string().starts_with(path.to_str().unwrap());
    assert!(error.is_corruption() && is_named, "{what} of {path:?}: {error}");
}
