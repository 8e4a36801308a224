//! The entries of one in-memory directory: the synced entries, the current entries, and the changes
//! in between.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use fastrand::Rng;
use parking_lot::Mutex;

use super::content::{CrashMode, FileContent};

/// The file or directory that a directory entry refers to.
#[derive(Clone)]
pub(super) enum Inode {
    File(Arc<Mutex<FileContent>>),
    MemDirectory(Arc<Mutex<MemDirectory>>),
}

impl Inode {
    pub(super) fn file(&self) -> io::Result<&Arc<Mutex<FileContent>>> {
        match self {
            Self::File(content) => Ok(content),
            Self::MemDirectory(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    pub(super) fn directory(&self) -> io::Result<&Arc<Mutex<MemDirectory>>> {
        match self {
            Self::File(_) => Err(io::ErrorKind::NotADirectory.into()),
            Self::MemDirectory(directory) => Ok(directory),
        }
    }

    /// Returns an ID that is independent of the node's names and unique while the node is alive.
    pub(super) fn identity(&self) -> usize {
        match self {
            Self::File(content) => Arc::as_ptr(content).addr(),
            Self::MemDirectory(directory) => Arc::as_ptr(directory).addr(),
        }
    }
}

#[derive(Default)]
pub(super) struct MemDirectory {
    names: BTreeMap<String, Inode>,
    synced: BTreeMap<String, Inode>,
    /// Changes since the last sync, oldest first.
    changes: Vec<DirectoryChange>,
    /// Whether the directory was deleted. Only an anchor can still reach it.
    pub(super) is_deleted: bool,
}

/// An atomic directory change: an optional removal followed by an optional insertion.
struct DirectoryChange {
    /// Sequence number. Both halves of a move between directories have the same one.
    number: u64,
    remove: Option<String>,
    insert: Option<(String, Inode)>,
}

impl MemDirectory {
    pub(super) fn get(&self, name: &str) -> Option<&Inode> {
        self.names.get(name)
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Inode> {
        self.names.values()
    }

    /// Marks the directory as deleted, if it is empty. The caller must remove its name.
    pub(super) fn delete(&mut self) -> io::Result<()> {
        if !self.names.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.is_deleted = true;
        Ok(())
    }

    pub(super) fn insert(&mut self, number: u64, name: &str, node: Inode) {
        self.apply(DirectoryChange { number, remove: None, insert: Some((name.to_owned(), node)) });
    }

    pub(super) fn remove(&mut self, number: u64, name: &str) {
        self.apply(DirectoryChange { number, remove: Some(name.to_owned()), insert: None });
    }

    pub(super) fn rename(&mut self, number: u64, from: &str, to: &str, node: Inode) {
        let insert = Some((to.to_owned(), node));
        self.apply(DirectoryChange { number, remove: Some(from.to_owned()), insert });
    }

    fn apply(&mut self, change: DirectoryChange) {
        change.apply_to(&mut self.names);
        self.changes.push(change);
    }

    pub(super) fn sync(&mut self) {
        self.synced.clone_from(&self.names);
        self.changes.clear();
    }
}

impl DirectoryChange {
    fn apply_to(&self, names: &mut BTreeMap<String, Inode>) {
        if let Some(name) = &self.remove {
            names.remove(name);
        }
        if let Some((name, node)) = &self.insert {
            names.insert(name.clone(), node.clone());
        }
    }
}

/// Returns the tree under `root` that survives a crash.
pub(super) fn after_crash(root: &Arc<Mutex<MemDirectory>>, mode: CrashMode) -> MemDirectory {
    let seed = match mode {
        CrashMode::KeepSynced | CrashMode::KeepAll => 0,
        CrashMode::Subset { seed } => seed,
    };
    let mut random = Rng::with_seed(seed);
    let mut survivors = Survivors::choose(root, mode, &mut random);
    survivors.keep_moved_files();
    let mut copy = CrashCopier { survivors, mode, random, copies: BTreeMap::new() };
    copy.directory(root)
}

/// The length of the prefix of changes that survives in each directory.
struct Survivors {
    /// In traversal order, so that random choices do not depend on memory addresses.
    directories: Vec<Arc<Mutex<MemDirectory>>>,
    kept: BTreeMap<usize, usize>,
}

impl Survivors {
    fn choose(root: &Arc<Mutex<MemDirectory>>, mode: CrashMode, random: &mut Rng) -> Self {
        let mut found = Self { directories: vec![Arc::clone(root)], kept: BTreeMap::new() };
        let mut seen = BTreeSet::from([Arc::as_ptr(root).addr()]);
        let mut next = 0;
        while next < found.directories.len() {
            let current = Arc::clone(&found.directories[next]);
            let directory = current.lock();

            let kept = match mode {
                CrashMode::KeepSynced => 0,
                CrashMode::KeepAll => directory.changes.len(),
                CrashMode::Subset { .. } => random.usize(..=directory.changes.len()),
            };
            found.kept.insert(Arc::as_ptr(&current).addr(), kept);

            let inserted = directory.changes.iter().filter_map(|change| change.insert.as_ref());
            let inserted = inserted.map(|(_, node)| node);
            // Also visit removed directories, because the crash may undo their removal.
            for node in directory.synced.values().chain(inserted) {
                if let Inode::MemDirectory(child) = node
                    && seen.insert(node.identity())
                {
                    found.directories.push(Arc::clone(child));
                }
            }
            next += 1;
        }
        found
    }

    /// Undoes the removal half of each move whose insertion was lost. That also undoes later
    /// changes to the same directory, so this iterates to a fixed point.
    fn keep_moved_files(&mut self) {
        loop {
            let mut lost = BTreeSet::new();
            for directory in &self.directories {
                let kept = self.kept_of(directory);
                let changes = &directory.lock().changes;
                let dropped = changes[kept..].iter().filter(|change| change.insert.is_some());
                // A rename within a directory is a single change, so it is never both kept and
                // lost.
                lost.extend(dropped.map(|change| change.number));
            }

            let mut changed = false;
            for directory in &self.directories {
                let kept = self.kept_of(directory);
                let changes = &directory.lock().changes;
                let wrong = changes[..kept].iter().position(|change| lost.contains(&change.number));
                if let Some(position) = wrong {
                    self.kept.insert(Arc::as_ptr(directory).addr(), position);
                    changed = true;
                }
            }
            if !changed {
                return;
            }
        }
    }

    fn kept_of(&self, directory: &Arc<Mutex<MemDirectory>>) -> usize {
        self.kept.get(&Arc::as_ptr(directory).addr()).copied().unwrap_or(0)
    }
}

struct CrashCopier {
    survivors: Survivors,
    mode: CrashMode,
    random: Rng,
    /// Copies keyed by the original's identity, for nodes that have two names.
    copies: BTreeMap<usize, Inode>,
}

impl CrashCopier {
    fn directory(&mut self, original: &Arc<Mutex<MemDirectory>>) -> MemDirectory {
        let kept = self.survivors.kept_of(original);
        // Release the lock before copying the children, which takes other locks.
        let names = {
            let original = original.lock();
            let mut names = original.synced.clone();
            for change in &original.changes[..kept] {
                change.apply_to(&mut names);
            }
            names
        };
        let mut copied = BTreeMap::new();
        for (name, node) in names {
            copied.insert(name, self.node(&node));
        }
        // Everything that survives a crash is on disk, so it counts as synced.
        MemDirectory { synced: copied.clone(), names: copied, ..MemDirectory::default() }
    }

    fn node(&mut self, original: &Inode) -> Inode {
        // A file that the crash left in two directories is still a single file.
        if let Some(node) = self.copies.get(&original.identity()) {
            return node.clone();
        }
        let node = match original {
            Inode::File(content) => {
                let content = content.lock().after_crash(self.mode, &mut self.random);
                Inode::File(Arc::new(Mutex::new(content)))
            }
            Inode::MemDirectory(directory) => {
                Inode::MemDirectory(Arc::new(Mutex::new(self.directory(directory))))
            }
        };
        self.copies.insert(original.identity(), node.clone());
        node
    }
}
