//! An in-memory file system that simulates crashes.
//!
//! Each file tracks its synced content and every version of each 512-byte block written since. Each
//! directory tracks its synced entries and the changes since. [`MemFs::crash`] builds a new file
//! system in a state that a power loss could leave:
//!
//! - Synced data and directory entries always survive.
//! - Each unsynced block survives in any one of its versions, independently of other blocks. Sector
//!   writes are atomic but unordered.
//! - The length is any that the file has had since its last sync. Truncated bytes never reappear
//!   when a later, greater length survives.
//! - A prefix of each directory's unsynced changes survives, as with a journal. A file moved
//!   between directories is never lost, but may appear in both.
//!
//! A new file may be missing after a crash until its directory is synced, even if the file itself
//! was synced. Real file systems are often more forgiving, but callers must not rely on that.
//!
//! [`MemFs::fail_sync`] fails a sync the way Linux does: the dirty data stays readable and is
//! marked clean, so a crash loses it even if a later sync succeeds.
//!
//! [`MemFs::set_capacity`] makes the volume finite.
//!
//! [`MemFs::stop_after`] halts the file system after a number of mutating operations, so that a
//! test can crash a scenario at each of its steps. [`MemFs::split_writes`] adds a step for each
//! page of a write. [`MemFs::kill`] halts only the process, so a later crash can still lose data.

mod content;
mod directory;
mod space;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::anchors::Anchors;
use crate::{Fault, File, FileSystem, Lock, NameStatus, OpenMode, ReservedSpace};
use content::FileContent;
use directory::{Inode, MemDirectory};
use space::{MemReservedSpace, MemSpace, OpenContent};

pub use content::CrashMode;

/// An in-memory file system that can simulate crashes. Clones share the same files.
#[derive(Clone)]
pub struct MemFs {
    state: Arc<Mutex<MemFsState>>,
    anchors: MemAnchors,
}

type MemAnchors = Anchors<Arc<Mutex<MemDirectory>>>;

/// The shared state. Its lock guards traversal and modification of the tree; each file has its own
/// lock.
struct MemFsState {
    root: Arc<Mutex<MemDirectory>>,
    /// Identities of the locked nodes. A lock keeps its node alive, so its identity cannot be
    /// reused.
    locked: BTreeSet<usize>,
    /// Counter that numbers directory changes, linking the two halves of a move between
    /// directories.
    changes: u64,
    ops: u64,
    stop_after: Option<u64>,
    stopped: bool,
    /// See [`MemFs::split_writes`].
    page_bytes: Option<u64>,
    has_cut_write: bool,
    /// Countdown of file syncs until an injected failure.
    failing_sync: Option<u64>,
    is_volatile: bool,
    space: MemSpace,
}

impl MemFs {
    /// Creates an empty file system. Relative paths are resolved from the root, `/`.
    #[must_use]
    pub fn new() -> Self {
        Self::with_root(MemDirectory::default())
    }

    /// Creates an empty file system that keeps only the current content of each file. It needs half
    /// the memory, but cannot simulate a power loss.
    #[must_use]
    pub fn volatile() -> Self {
        let fs = Self::new();
        fs.state.lock().is_volatile = true;
        fs
    }

    fn with_root(root: MemDirectory) -> Self {
        let state = MemFsState {
            root: Arc::new(Mutex::new(root)),
            locked: BTreeSet::new(),
            changes: 0,
            ops: 0,
            stop_after: None,
            stopped: false,
            page_bytes: None,
            has_cut_write: false,
            failing_sync: None,
            is_volatile: false,
            space: MemSpace::default(),
        };
        Self { state: Arc::new(Mutex::new(state)), anchors: Anchors::DISABLED }
    }

    /// Returns the same files as a new process sees them, which can [anchor](FileSystem::anchor)
    /// directories. Its clones share the anchors.
    #[must_use]
    pub fn anchoring(&self) -> Self {
        Self { state: Arc::clone(&self.state), anchors: Anchors::new() }
    }

    /// Returns the file system as it would be after a crash at this moment. `self` and its open
    /// files are unaffected. The new file system has no locks and an operation count of 0.
    #[must_use]
    pub fn crash(&self, mode: CrashMode) -> Self {
        let state = self.state.lock();
        let after = Self::with_root(directory::after_crash(&state.root, mode));
        after.state.lock().space.capacity = state.space.capacity;
        after
    }

    /// Halts this file system, and returns its files as the next process finds them after a kill.
    ///
    /// The page cache survives, so unsynced changes are readable but still not durable. The new
    /// file system has no locks and an operation count of 0.
    #[must_use]
    pub fn kill(&self) -> Self {
        let mut state = self.state.lock();
        state.stopped = true;

        let after = Self::new();
        let mut next = after.state.lock();
        next.root = Arc::clone(&state.root);
        next.changes = state.changes;
        next.is_volatile = state.is_volatile;
        next.space.capacity = state.space.capacity;
        drop(next);
        after
    }

    /// Makes a write count as one operation for each page of `page_bytes` bytes that it touches.
    /// A halt then cuts a write at a page boundary, as a kill does. A crash undoes this.
    pub fn split_writes(&self, page_bytes: u64) {
        self.state.lock().page_bytes = Some(page_bytes);
    }

    /// Returns true if the file system has halted between two pages of one write.
    #[must_use]
    pub fn has_cut_write(&self) -> bool {
        self.state.lock().has_cut_write
    }

    /// Returns the number of mutating operations so far.
    #[must_use]
    pub fn ops(&self) -> u64 {
        self.state.lock().ops
    }

    /// Halts the file system once it has performed `ops` mutating operations in total. The next
    /// mutating operation, and every operation after it, fails with no effect.
    pub fn stop_after(&self, ops: u64) {
        self.state.lock().stop_after = Some(ops);
    }

    /// Returns true if the file system has halted because of [`MemFs::stop_after`].
    #[must_use]
    pub fn stopped(&self) -> bool {
        self.state.lock().stopped
    }

    /// Fails the `n`-th file sync from now, where 1 is the next. The data it should have synced is
    /// never made durable.
    pub fn fail_sync(&self, n: u64) {
        self.state.lock().failing_sync = Some(n);
    }
}

impl Default for MemFs {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for MemFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemFs").field("ops", &self.ops()).finish_non_exhaustive()
    }
}

impl MemFsState {
    fn check_running(&self) -> io::Result<()> {
        if self.stopped {
            return Err(io::Error::other("the simulated machine has stopped"));
        }
        Ok(())
    }

    fn is_due_to_stop(&self) -> bool {
        self.stop_after.is_some_and(|limit| self.ops >= limit)
    }

    /// Counts a mutating operation, or fails if the file system has halted.
    fn count_op(&mut self) -> io::Result<()> {
        // This runs before the operation, so the operation that triggers the halt has no effect.
        if self.is_due_to_stop() {
            self.stopped = true;
        }
        self.check_running()?;
        self.ops += 1;
        Ok(())
    }

    /// Advances the sync failure countdown and returns true if this sync must fail.
    fn sync_fails(&mut self) -> bool {
        self.failing_sync = self.failing_sync.map(|remaining| remaining.saturating_sub(1));
        self.failing_sync.take_if(|remaining| *remaining == 0).is_some()
    }

    fn next_change(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }

    /// Returns the directory from which `path` resolves, and the rest of `path`.
    fn locate<'a>(
        &self,
        anchors: &MemAnchors,
        path: &'a Path,
    ) -> io::Result<(Arc<Mutex<MemDirectory>>, &'a Path)> {
        match anchors.resolve(path) {
            Some((anchor, _)) if anchor.lock().is_deleted => Err(io::ErrorKind::NotFound.into()),
            Some(anchored) => Ok(anchored),
            None => Ok((Arc::clone(&self.root), path)),
        }
    }

    /// Returns the file or directory at `path`.
    fn find(&self, anchors: &MemAnchors, path: &Path) -> io::Result<Inode> {
        let (start, rest) = self.locate(anchors, path)?;
        let mut node = Inode::MemDirectory(start);
        for name in components_of(rest)? {
            let child = node.directory()?.lock().get(name).cloned();
            node = child.ok_or(io::ErrorKind::NotFound)?;
        }
        Ok(node)
    }

    /// Returns the parent directory and the final component of `path`.
    fn find_parent<'a>(
        &self,
        anchors: &MemAnchors,
        path: &'a Path,
    ) -> io::Result<(Arc<Mutex<MemDirectory>>, &'a str)> {
        // An anchored directory has no name that its holder could change.
        let names = components_of(self.locate(anchors, path)?.1)?;
        let name = names.last().copied().ok_or(io::ErrorKind::InvalidInput)?;
        let parent = self.find(anchors, path.parent().unwrap_or(Path::new("")))?;
        Ok((Arc::clone(parent.directory()?), name))
    }

    /// Returns whether `path` names `node`.
    fn name_status(&self, node: &Inode, anchors: &MemAnchors, path: &Path) -> NameStatus {
        let is_node = |other: &Inode| other.identity() == node.identity();
        if self.find(anchors, path).is_ok_and(|named| is_node(&named)) {
            NameStatus::Kept
        } else if self.named_nodes().iter().any(is_node) {
            NameStatus::Elsewhere
        } else {
            NameStatus::Deleted
        }
    }

    /// Returns the root and everything below it, once for each name.
    fn named_nodes(&self) -> Vec<Inode> {
        let mut found = Vec::new();
        let mut pending = vec![Inode::MemDirectory(Arc::clone(&self.root))];
        while let Some(node) = pending.pop() {
            if let Inode::MemDirectory(directory) = &node {
                pending.extend(directory.lock().nodes().cloned());
            }
            found.push(node);
        }
        found
    }

    fn create_dir(&mut self, parent: &Mutex<MemDirectory>, name: &str) -> Arc<Mutex<MemDirectory>> {
        let new = Arc::new(Mutex::new(MemDirectory::default()));
        let change = self.next_change();
        parent.lock().insert(change, name, Inode::MemDirectory(Arc::clone(&new)));
        new
    }

    fn create_file(
        &mut self,
        anchors: &MemAnchors,
        path: &Path,
    ) -> io::Result<Arc<Mutex<FileContent>>> {
        let (parent, name) = self.find_parent(anchors, path)?;
        // Reuse an existing file, so that open handles see it truncated, as with `O_TRUNC`.
        let existing = parent.lock().get(name).cloned();
        if let Some(node) = existing {
            return Ok(Arc::clone(node.file()?));
        }
        let content = Arc::new(Mutex::new(FileContent::new(self.is_volatile)));
        let change = self.next_change();
        parent.lock().insert(change, name, Inode::File(Arc::clone(&content)));
        Ok(content)
    }

    fn rename(&mut self, anchors: &MemAnchors, from: &Path, to: &Path) -> io::Result<()> {
        let (old_parent, old_name) = self.find_parent(anchors, from)?;
        let (new_parent, new_name) = self.find_parent(anchors, to)?;
        let node = old_parent.lock().get(old_name).cloned().ok_or(io::ErrorKind::NotFound)?;

        if components_of(to)?.starts_with(&components_of(from)?) {
            // Renaming a path to itself is a no-op. Moving a directory into itself is an error.
            return if components_of(to)?.len() == components_of(from)?.len() {
                Ok(())
            } else {
                Err(io::ErrorKind::InvalidInput.into())
            };
        }

        let replaced = new_parent.lock().get(new_name).cloned();
        if let Some(replaced) = replaced {
            match (&node, &replaced) {
                (Inode::File(_), Inode::File(_)) => {}
                (Inode::MemDirectory(_), Inode::MemDirectory(target)) => target.lock().delete()?,
                (Inode::File(_), Inode::MemDirectory(_)) => {
                    return Err(io::ErrorKind::IsADirectory.into());
                }
                (Inode::MemDirectory(_), Inode::File(_)) => {
                    return Err(io::ErrorKind::NotADirectory.into());
                }
            }
        }

        // Both halves of a move share a number, so a crash that loses the new name can keep the old
        // one.
        let change = self.next_change();
        // A rename within a directory is one atomic change. Across directories it is two, and a
        // crash may keep only one of them.
        if Arc::ptr_eq(&old_parent, &new_parent) {
            old_parent.lock().rename(change, old_name, new_name, node);
        } else {
            new_parent.lock().insert(change, new_name, node);
            old_parent.lock().remove(change, old_name);
        }
        Ok(())
    }
}

/// Splits a path into components. Rejects `..`, which no caller needs and which can hide mistakes.
fn components_of(path: &Path) -> io::Result<Vec<&str>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) => {
                names.push(name.to_str().ok_or(io::ErrorKind::InvalidInput)?);
            }
            Component::ParentDir | Component::Prefix(_) => {
                return Err(io::ErrorKind::InvalidInput.into());
            }
        }
    }
    Ok(names)
}

impl FileSystem for MemFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_op()?;
        let (mut directory, rest) = state.locate(&self.anchors, path)?;
        for name in components_of(rest)? {
            let child = directory.lock().get(name).cloned();
            let child = match child {
                Some(node) => Arc::clone(node.directory()?),
                None => state.create_dir(&directory, name),
            };
            directory = child;
        }
        Ok(())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut state = self.state.lock();
        state.count_op()?;
        let content = state.create_file(&self.anchors, path)?;
        content.lock().set_len(0);
        let content = state.space.open(content);
        Ok(Box::new(MemFile { fs: self.clone(), content, mode: OpenMode::ReadWrite }))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut state = self.state.lock();
        state.check_running()?;
        let content = match state.find(&self.anchors, path) {
            // Opening counts as a mutating operation only if it creates the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound && mode == OpenMode::OrCreate => {
                state.count_op()?;
                state.create_file(&self.anchors, path)?
            }
            other => Arc::clone(other?.file()?),
        };
        let content = state.space.open(content);
        Ok(Box::new(MemFile { fs: self.clone(), content, mode }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_op()?;
        state.rename(&self.anchors, from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_op()?;
        let content = Arc::clone(state.find(&self.anchors, from)?.file()?);
        let (parent, name) = state.find_parent(&self.anchors, to)?;
        if parent.lock().get(name).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let change = state.next_change();
        parent.lock().insert(change, name, Inode::File(content));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_op()?;
        let (parent, name) = state.find_parent(&self.anchors, path)?;
        let node = parent.lock().get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        if let Inode::MemDirectory(directory) = &node {
            directory.lock().delete()?;
        }
        let change = state.next_change();
        parent.lock().remove(change, name);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        state.check_running()?;
        let node = state.find(&self.anchors, dir)?;
        let names = node.directory()?.lock().names();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_op()?;
        let node = state.find(&self.anchors, dir)?;
        node.directory()?.lock().sync();
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state.lock();
        state.check_running()?;
        match state.find(&self.anchors, path) {
            Ok(_) => Ok(true),
            // As in `OsFs`, only `NotFound` means that the path does not exist.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn available_bytes(&self, _: &Path) -> u64 {
        self.state.lock().available_bytes()
    }

    fn reserve_space(&self, _: &Path) -> io::Result<Box<dyn ReservedSpace>> {
        Ok(Box::new(MemReservedSpace { fs: self.clone(), bytes: 0 }))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        let node = self.state.lock().find(&self.anchors, path)?;
        MemLock::acquire(self, node)
    }

    fn anchor(&self, dir: &Path) -> io::Result<()> {
        if self.anchors.get(dir).is_none() {
            let node = self.state.lock().find(&self.anchors, dir)?;
            self.anchors.set(dir, Arc::clone(node.directory()?));
        }
        Ok(())
    }

    fn anchor_status(&self, dir: &Path) -> NameStatus {
        let Some(handle) = self.anchors.get(dir) else { return NameStatus::Kept };
        self.state.lock().name_status(&Inode::MemDirectory(handle), &Anchors::DISABLED, dir)
    }

    fn recreate_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_op()?;
        let name = components_of(dir)?.pop().ok_or(io::ErrorKind::InvalidInput)?;
        let parent = state.find(&self.anchors, dir.parent().unwrap_or(dir))?;
        let parent = parent.directory()?;

        if parent.lock().get(name).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.anchors.set(dir, state.create_dir(parent, name));
        Ok(())
    }
}

/// An open file. It remains usable after the file is unlinked.
#[derive(Debug)]
struct MemFile {
    fs: MemFs,
    content: OpenContent,
    mode: OpenMode,
}

impl MemFile {
    fn node(&self) -> Inode {
        Inode::File(Arc::clone(&self.content))
    }

    /// Counts a mutating operation and locks the content for it.
    fn change(&self) -> io::Result<MutexGuard<'_, FileContent>> {
        if self.mode == OpenMode::Read {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        // The state lock is released at the end of this statement. A sync takes the content lock
        // while holding the state lock, so the opposite order could deadlock.
        self.fs.state.lock().count_op()?;
        Ok(self.content.lock())
    }

    /// Writes as much of `data` as fits on the volume, in one operation.
    fn write_once(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let fitting = self.fs.state.lock().fitting(&self.content, offset, data.len());
        self.change()?.write(&data[..fitting], offset)?;
        if fitting < data.len() { Err(Fault::NoSpace.error()) } else { Ok(()) }
    }

    fn lock_for_read(&self) -> io::Result<MutexGuard<'_, FileContent>> {
        // Reads also fail after a halt, so that the code under test cannot continue.
        self.fs.state.lock().check_running()?;
        Ok(self.content.lock())
    }
}

impl File for MemFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        Ok(self.lock_for_read()?.read(buf, offset))
    }

    fn write_at(&self, mut data: &[u8], mut offset: u64) -> io::Result<()> {
        let page_bytes = self.fs.state.lock().page_bytes;
        if let Some(page_bytes) = page_bytes {
            while let Ok(in_page) = usize::try_from(page_bytes - offset % page_bytes)
                && in_page < data.len()
            {
                self.write_once(&data[..in_page], offset)?;
                data = &data[in_page..];
                offset += in_page as u64;

                let mut state = self.fs.state.lock();
                state.has_cut_write = state.is_due_to_stop();
            }
        }
        self.write_once(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.fs.state.lock();
        state.count_op()?;
        // Check after `count_op`, so that a halted file system does not consume the injected
        // failure.
        if state.sync_fails() {
            self.content.lock().lose_unsynced();
            return Err(io::Error::other("the simulated device failed"));
        }
        self.content.lock().sync();
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        // Timestamps and permissions are not simulated.
        self.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change()?.set_len(len);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.lock_for_read()?.len())
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        MemLock::acquire(&self.fs, self.node())
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        self.fs.state.lock().name_status(&self.node(), &self.fs.anchors, path)
    }
}

struct MemLock {
    fs: MemFs,
    node: Inode,
}

impl MemLock {
    fn acquire(fs: &MemFs, node: Inode) -> io::Result<Box<dyn Lock>> {
        let mut state = fs.state.lock();
        state.check_running()?;
        if !state.locked.insert(node.identity()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Self { fs: fs.clone(), node }))
    }
}

impl fmt::Debug for MemLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemLock").finish_non_exhaustive()
    }
}

impl Lock for MemLock {
    fn name_status(&self, path: &Path) -> NameStatus {
        self.fs.state.lock().name_status(&self.node, &self.fs.anchors, path)
    }
}

impl Drop for MemLock {
    fn drop(&mut self) {
        self.fs.state.lock().locked.remove(&self.node.identity());
    }
}
