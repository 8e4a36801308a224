//! Tracks what a command has created, so that a failed command removes exactly that.

use std::path::{Path, PathBuf};

use quoin_vfs::{FileSystem, Lock};

use crate::files::{failed, sync_name};

/// The only entry in a freshly formatted file system.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";
/// The maximum directory depth below `member`.
const DEPTH_MAX: usize = 2;

/// The undo list of a restore, or of a set of new files.
#[derive(Default)]
pub(crate) struct Created {
    /// The new files and directories, parents first. A directory is removed only if it is empty.
    pub(crate) paths: Vec<PathBuf>,
    /// Directories whose entire contents were written by this command.
    pub(crate) filled: Vec<PathBuf>,
    /// Keeps other processes out until the cleanup is complete.
    pub(crate) lock: Option<Box<dyn Lock>>,
}

impl Created {
    /// Durably creates a directory and its parents, and records the new ones. Fails on a dangling
    /// symbolic link and leaves it in place.
    pub(crate) fn directory(&mut self, fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
        let mut dir = PathBuf::new();
        for component in path.components() {
            dir.push(component);
            if !fs.exists(&dir).map_err(|error| failed("stat", &dir, &error))? {
                fs.create_dir_all(&dir).map_err(|error| failed("mkdir", &dir, &error))?;
                self.paths.push(dir.clone());
                sync_name(fs, &dir)?;
            }
        }
        Ok(())
    }

    /// Removes everything that the command created, newest first, so that a restore's WAL goes
    /// first and the remainder is not a valid member. Errors are ignored, because the caller
    /// reports the original failure.
    pub(crate) fn remove(&self, fs: &dyn FileSystem) {
        self.filled.iter().rev().for_each(|dir| remove_contents(fs, dir, DEPTH_MAX));
        self.paths.iter().rev().for_each(|path| drop(fs.remove(path)));
    }
}

fn remove_contents(fs: &dyn FileSystem, dir: &Path, depth: usize) {
    for name in fs.list(dir).unwrap_or_default().iter().filter(|name| *name != LOST_AND_FOUND) {
        if depth > 1 {
            remove_contents(fs, &dir.join(name), depth - 1);
        }
        fs.remove(&dir.join(name)).ok();
    }
}
