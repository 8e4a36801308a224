//! Paths within a member's data directory.
//!
//! Invariant: a running member has [anchored](FileSystem::anchor) its directories, so in its file
//! system these paths never lead into a directory that has replaced one of them.

use std::io;
use std::path::{Path, PathBuf};

use quoin_vfs::{FileSystem, NameStatus};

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

    /// Anchors the directories that recovery never renames. Call this as soon as `member` exists.
    ///
    /// # Errors
    /// Fails if a directory cannot be opened.
    pub fn anchor_parents(&self, fs: &dyn FileSystem) -> io::Result<()> {
        anchor_if_present(fs, &self.root())?;
        anchor_if_present(fs, self.member())?;

        // This one only holds quarantined logs, and on macOS it needs the permission to list it.
        if let Some(parent) = self.wal.parent() {
            fs.anchor(parent).ok();
        }
        Ok(())
    }

    /// Anchors all of the member's directories. Call this after recovery, which may rename them.
    ///
    /// # Errors
    /// Fails if a directory cannot be opened.
    pub fn anchor(&self, fs: &dyn FileSystem) -> io::Result<()> {
        self.anchor_parents(fs)?;
        [&self.wal, &self.store, &self.snap].iter().try_for_each(|dir| anchor_if_present(fs, dir))
    }

    /// Returns the outermost anchored directory that was moved, so that a restart would miss it.
    #[must_use]
    pub fn moved(&self, fs: &dyn FileSystem) -> Option<PathBuf> {
        let dirs = [&self.root(), self.member(), &self.wal, &self.store, &self.snap];
        let moved = dirs.into_iter().find(|dir| fs.anchor_status(dir) == NameStatus::Elsewhere);
        moved.map(Path::to_owned)
    }

    pub(crate) fn member(&self) -> &Path {
        self.store.parent().expect("the store is in `member`")
    }
}

/// A full disk may have prevented the creation of a directory that the member can do without.
fn anchor_if_present(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    match fs.anchor(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io::Error::new(error.kind(), format!("cannot open {dir:?}: {error}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
