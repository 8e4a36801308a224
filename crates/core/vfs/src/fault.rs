//! A file system wrapper that injects I/O errors.
//!
//! Operations are numbered from 1 in call order. A test typically runs a scenario once to count its
//! operations, then reruns it with a failure at each one. A failed operation has no effect on the
//! underlying file system.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{File, FileSystem, Lock, NameStatus, OpenMode, ReservedSpace};

/// The operations that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpKind {
    /// [`FileSystem::create_dir_all`] and [`FileSystem::recreate_dir`].
    CreateDir,
    /// [`FileSystem::create`], [`FileSystem::link`] and [`OpenMode::OrCreate`].
    Create,
    /// [`FileSystem::open`].
    Open,
    /// [`FileSystem::rename`].
    Rename,
    /// [`FileSystem::remove`].
    Remove,
    /// [`FileSystem::list`] and [`FileSystem::exists`].
    List,
    /// [`FileSystem::sync_dir`].
    SyncDir,
    /// [`FileSystem::lock`] and [`File::lock`].
    Lock,
    /// [`File::read_at`].
    Read,
    /// [`File::write_at`].
    Write,
    /// [`File::sync_data`] and [`File::sync_all`].
    Sync,
    /// [`File::set_len`].
    SetLen,
    /// [`File::len`].
    Len,
}

impl OpKind {
    /// Every kind of operation.
    pub const ALL: [Self; 13] = [
        Self::CreateDir,
        Self::Create,
        Self::Open,
        Self::Rename,
        Self::Remove,
        Self::List,
        Self::SyncDir,
        Self::Lock,
        Self::Read,
        Self::Write,
        Self::Sync,
        Self::SetLen,
        Self::Len,
    ];
}

/// The error returned by a failing operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The device failed (EIO).
    Device,
    /// The device is full (ENOSPC).
    NoSpace,
}

impl Fault {
    pub(crate) fn error(self) -> io::Error {
        match self {
            // Use raw OS error numbers, so that callers see the same kind and message as with a
            // real disk.
            Self::Device => io::Error::from_raw_os_error(5),
            Self::NoSpace => io::Error::from_raw_os_error(28),
        }
    }
}

/// A file system that delegates to another but fails selected operations. Clones share the failure
/// plan and the operation count.
#[derive(Clone, Debug)]
pub struct FaultFs {
    inner: Arc<dyn FileSystem>,
    plan: Arc<Mutex<FailurePlan>>,
}

#[derive(Debug, Default)]
struct FailurePlan {
    counted: BTreeSet<OpKind>,
    count: u64,
    failure: Option<PlannedFailure>,
    failed: u64,
    available_bytes: Option<u64>,
    piece_bytes: Option<usize>,
}

#[derive(Debug)]
struct PlannedFailure {
    fault: Fault,
    first: u64,
    last: u64,
}

impl FaultFs {
    /// Wraps `inner`. Initially all operations are counted and none fails.
    #[must_use]
    pub fn new(inner: Arc<dyn FileSystem>) -> Self {
        let plan = FailurePlan { counted: OpKind::ALL.into(), ..FailurePlan::default() };
        Self { inner, plan: Arc::new(Mutex::new(plan)) }
    }

    /// Restricts counting, and therefore failures, to these kinds of operations. Resets the count.
    pub fn count_only(&self, kinds: &[OpKind]) {
        let mut plan = self.plan.lock();
        plan.counted = kinds.iter().copied().collect();
        plan.count = 0;
    }

    /// Fails only the `n`-th counted operation from now, where 1 is the next.
    pub fn fail_nth(&self, n: u64, fault: Fault) {
        let mut plan = self.plan.lock();
        // Count from now, so that a test's setup operations do not matter.
        let first = plan.count.saturating_add(n);
        plan.failure = Some(PlannedFailure { fault, first, last: first });
    }

    /// Fails every counted operation after the next `n`.
    pub fn fail_after(&self, n: u64, fault: Fault) {
        let mut plan = self.plan.lock();
        let first = plan.count.saturating_add(n).saturating_add(1);
        plan.failure = Some(PlannedFailure { fault, first, last: u64::MAX });
    }

    /// Makes [`FileSystem::available_bytes`] return `bytes`. Writes are not affected.
    pub fn set_available_bytes(&self, bytes: u64) {
        self.plan.lock().available_bytes = Some(bytes);
    }

    /// Passes each write on in calls of at most `piece_bytes` bytes, wherever those end.
    pub fn write_in_pieces(&self, piece_bytes: usize) {
        self.plan.lock().piece_bytes = Some(piece_bytes);
    }

    /// Stops injecting failures.
    pub fn heal(&self) {
        self.plan.lock().failure = None;
    }

    /// Returns the number of operations counted so far.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.plan.lock().count
    }

    /// Returns the number of injected failures so far.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.plan.lock().failed
    }

    fn pass(&self, kind: OpKind) -> io::Result<()> {
        self.plan.lock().pass(kind)
    }

    fn wrap(&self, inner: Box<dyn File>) -> Box<dyn File> {
        Box::new(FaultFile { inner, plan: Arc::clone(&self.plan) })
    }
}

impl FailurePlan {
    fn pass(&mut self, kind: OpKind) -> io::Result<()> {
        if !self.counted.contains(&kind) {
            return Ok(());
        }
        // Count even when no failure is planned: tests use a clean run to learn the number of
        // operations.
        self.count += 1;
        match &self.failure {
            Some(failure) if (failure.first..=failure.last).contains(&self.count) => {
                self.failed += 1;
                Err(failure.fault.error())
            }
            _ => Ok(()),
        }
    }
}

impl FileSystem for FaultFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.pass(OpKind::CreateDir)?;
        self.inner.create_dir_all(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.pass(OpKind::Create)?;
        // The file shares the plan, so that file and file system operations use one counter.
        Ok(self.wrap(self.inner.create(path)?))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.pass(if mode == OpenMode::OrCreate { OpKind::Create } else { OpKind::Open })?;
        Ok(self.wrap(self.inner.open(path, mode)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.pass(OpKind::Rename)?;
        self.inner.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.pass(OpKind::Create)?;
        self.inner.link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.pass(OpKind::Remove)?;
        self.inner.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.pass(OpKind::List)?;
        self.inner.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.pass(OpKind::SyncDir)?;
        self.inner.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.pass(OpKind::List)?;
        self.inner.exists(path)
    }

    fn available_bytes(&self, path: &Path) -> u64 {
        self.plan.lock().available_bytes.unwrap_or_else(|| self.inner.available_bytes(path))
    }

    fn volume(&self, path: &Path) -> u64 {
        self.inner.volume(path)
    }

    fn reserve_space(&self, dir: &Path) -> io::Result<Box<dyn ReservedSpace>> {
        self.inner.reserve_space(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.pass(OpKind::Lock)?;
        self.inner.lock(path)
    }

    fn anchor(&self, dir: &Path) -> io::Result<()> {
        self.inner.anchor(dir)
    }

    fn anchor_status(&self, dir: &Path) -> NameStatus {
        self.inner.anchor_status(dir)
    }

    fn recreate_dir(&self, dir: &Path) -> io::Result<()> {
        self.pass(OpKind::CreateDir)?;
        self.inner.recreate_dir(dir)
    }
}

#[derive(Debug)]
struct FaultFile {
    inner: Box<dyn File>,
    plan: Arc<Mutex<FailurePlan>>,
}

impl FaultFile {
    fn pass(&self, kind: OpKind) -> io::Result<()> {
        self.plan.lock().pass(kind)
    }
}

impl File for FaultFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.pass(OpKind::Read)?;
        self.inner.read_at(buf, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.pass(OpKind::Write)?;
        let Some(piece_bytes) = self.plan.lock().piece_bytes else {
            return self.inner.write_at(data, offset);
        };

        let mut pieces = data.chunks(piece_bytes).zip((offset..).step_by(piece_bytes));
        pieces.try_for_each(|(piece, offset)| self.inner.write_at(piece, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.pass(OpKind::Sync)?;
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.pass(OpKind::Sync)?;
        self.inner.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.pass(OpKind::SetLen)?;
        self.inner.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.pass(OpKind::Len)?;
        self.inner.len()
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.pass(OpKind::Lock)?;
        self.inner.lock()
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        self.inner.name_status(path)
    }
}
