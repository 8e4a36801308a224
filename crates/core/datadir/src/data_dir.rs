//! Paths within a member's data directory.

use std::path::{Path, PathBuf};

/// The directories that hold one member's files.
#[derive(Clone, Debug)]
pub struct DataDir {
    wal: PathBuf,
    store: PathBuf,
    snap: PathBuf,
}

impl DataDir {
    /// Returns the default layout under the data directory `root`.
    #[must_use]
    pub fn new(root: &Path) -> Self {
        let member = root.join("member");
        Self { wal: member.join("wal"), store: member.join("store"), snap: member.join("snap") }
    }

    /// Uses `wal` as the WAL directory instead of the default.
    #[must_use]
    pub fn with_wal(self, wal: &Path) -> Self {
        // Strip any trailing slash, so that appending a suffix names a sibling and not a child.
        Self { wal: wal.components().collect(), ..self }
    }

    /// Returns the data directory of which `path` would be `member/snap/db`.
    #[must_use]
    pub fn of_database(path: &Path) -> Option<Self> {
        if !path.ends_with("member/snap/db") {
            return None;
        }
        let root = path.ancestors().nth(3)?;
        Some(Self::new(if root.as_os_str().is_empty() { Path::new(".") } else { root }))
    }

    /// Returns the data directory itself.
    #[must_use]
    pub fn root(&self) -> PathBuf {
        self.store.ancestors().nth(2).expect("the store is in `member`").to_owned()
    }

    /// Returns the path of the etcd database.
    #[must_use]
    pub fn database(&self) -> PathBuf {
        self.snap.join("db")
    }

    /// Returns the WAL directory.
    #[must_use]
    pub fn wal(&self) -> PathBuf {
        self.wal.clone()
    }

    /// Returns the directory of checkpoints and their segment files.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.store.clone()
    }

    /// Returns the directory of the etcd database and `.snap` files.
    #[must_use]
    pub fn snap(&self) -> PathBuf {
        self.snap.clone()
    }
}
