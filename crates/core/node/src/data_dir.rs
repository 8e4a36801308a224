//! Where the files of a member are.

use std::path::{Path, PathBuf};

/// The files of one member.
#[derive(Clone, Debug)]
pub struct DataDir {
    wal: PathBuf,
    store: PathBuf,
    snap: PathBuf,
}

impl DataDir {
    /// Returns the files below a data-dir.
    #[must_use]
    pub fn new(root: &Path) -> Self {
        let member = root.join("member");
        Self { wal: member.join("wal"), store: member.join("store"), snap: member.join("snap") }
    }

    /// Moves the log to a directory of its own.
    #[must_use]
    pub fn with_wal(self, wal: &Path) -> Self {
        // Without a trailing slash, so that a suffix names a sibling and not a child.
        Self { wal: wal.components().collect(), ..self }
    }

    /// The log.
    #[must_use]
    pub fn wal(&self) -> PathBuf {
        self.wal.clone()
    }

    /// The checkpoints.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.store.clone()
    }

    /// The database and the snapshots of an etcd.
    #[must_use]
    pub fn snap(&self) -> PathBuf {
        self.snap.clone()
    }
}
