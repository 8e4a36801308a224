//! Gives the directories that root creates for a member to the member's user.
//!
//! [`Heir`] decides who that is. This module also covers a data directory that was root's, and a
//! WAL directory on a volume of root's.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quoin_vfs::Heir;

use crate::created::LOST_AND_FOUND;
use crate::files::failed;

/// The most levels of new directories, including the missing parents of a data directory.
const DEPTH_MAX: usize = 32;

/// A change of owner, planned before the directories are written.
pub(crate) struct Handover {
    heir: Heir,
    /// The data directory and the WAL directory, or the highest parent that each of them lacks.
    roots: Vec<PathBuf>,
    /// The roots that did not exist.
    new_roots: Vec<PathBuf>,
}

impl Handover {
    /// Returns `None` unless root is about to write among another user's directories. These must
    /// hold nothing else, because all their contents change hands.
    pub(crate) fn plan(data_dir: &Path, wal_dir: Option<&Path>) -> Option<Self> {
        let heir = Heir::of_data_dir(data_dir)?;
        let data_dir = std::path::absolute(data_dir).ok()?;

        let mut roots = vec![highest_new(&data_dir)?];
        if let Some(wal_dir) = wal_dir {
            roots.push(highest_new(&std::path::absolute(wal_dir).ok()?)?);
        }
        let new_roots = roots.iter().filter(|root| !root.exists()).cloned().collect();
        Some(Self { heir, roots, new_roots })
    }

    /// Changes the owner of everything in the directories that belongs to root.
    pub(crate) fn apply(&self) -> Result<(), String> {
        self.roots.iter().try_for_each(|root| self.give_root(root))
    }

    /// Like [`Self::apply`] after a failure, for only the directories that the command has created.
    pub(crate) fn apply_to_new(&self) -> Result<(), String> {
        let mut created = self.new_roots.iter().filter(|root| root.exists());
        created.try_for_each(|root| self.give_root(root))
    }

    fn give_root(&self, root: &Path) -> Result<(), String> {
        self.give(root, DEPTH_MAX).map_err(|error| failed("chown", root, &error))
    }

    /// Follows no symbolic link, and changes a directory last, so that its new owner cannot replace
    /// an entry in the meantime.
    fn give(&self, path: &Path, depth: usize) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() && depth > 0 {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if entry.file_name() != LOST_AND_FOUND {
                    self.give(&entry.path(), depth - 1)?;
                }
            }
        }

        if metadata.uid() == 0 {
            self.heir.give(path)?;
        }
        Ok(())
    }
}

/// Returns the first directory on the way to the absolute path `dir` that does not exist, or else
/// `dir`. The result has no symbolic link.
fn highest_new(dir: &Path) -> Option<PathBuf> {
    let existing = dir.ancestors().find(|dir| dir.exists())?;
    let mut highest = existing.canonicalize().ok()?;
    highest.extend(dir.strip_prefix(existing).ok()?.components().next());
    Some(highest)
}
