//! The marker files. Each records one fact by its existence, and some have content too.
//!
//! Invariant: only this crate changes a marker. Others call an operation that names the fact.

use std::io;
use std::path::PathBuf;

use quoin_vfs::FileSystem;

use crate::DataDir;
use crate::files::{checked, read_text, remove_file, touch, with_checksum, write_text};

/// A marker file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Marker {
    /// A durable WAL has existed, so a missing one is lost.
    LogBegun,
    /// The member found corruption while it ran. The file names the cause.
    Corrupt,
    /// The member is being rebuilt from its peers. The file holds a [`Rebuild`](crate::Rebuild).
    Rebuild,
    /// A rebuild is complete, although [`Self::Rebuild`] remains. This is only read.
    RebuildDone,
    /// Like [`Self::RebuildDone`].
    RebuildKeep,
    /// A CORRUPT alarm from before a rebuild may still be active.
    Rebuilt,
    /// The last start had `--force-new-cluster`, so the flag may have been left by mistake.
    Forced,
    /// `--initial-root-password-file` has yet to take effect.
    InitialAuth,
    /// The node is blank, and the file holds its future identity under autopilot.
    Newcomer,
    /// The cluster removed the member, and its files are being set aside.
    Removed,
    /// The operator has allowed this blank node to found a cluster under `--found-once`.
    Founding,
    /// The operator has discarded this node's history, so it joins a cluster and never founds one.
    Discarded,
    /// The operator has chosen this member's history. The file lists those to discard.
    Chosen,
    /// The member was forced, and the file names the witness's record that it has yet to retire.
    Tombstone,
    /// The member was forced while its cluster worked, so it does not start. This is only read.
    Conceded,
    /// The cluster's data has come from etcd, so the v2 API is off by default.
    FromEtcd,
}

impl Marker {
    /// All markers.
    pub const ALL: [Self; 16] = [
        Self::LogBegun,
        Self::Corrupt,
        Self::Rebuild,
        Self::RebuildDone,
        Self::RebuildKeep,
        Self::Rebuilt,
        Self::Forced,
        Self::InitialAuth,
        Self::Newcomer,
        Self::Removed,
        Self::Founding,
        Self::Discarded,
        Self::Chosen,
        Self::Tombstone,
        Self::Conceded,
        Self::FromEtcd,
    ];

    /// Returns the marker's file name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::LogBegun => "log-begun",
            Self::Corrupt => "damage",
            Self::Rebuild => "rebuild",
            Self::RebuildDone => "rebuild.done",
            Self::RebuildKeep => "rebuild.keep",
            Self::Rebuilt => "rebuilt",
            Self::Forced => "forced",
            Self::InitialAuth => "initial-auth-pending",
            Self::Newcomer => "newcomer",
            Self::Removed => "removed",
            Self::Founding => "founding",
            Self::Discarded => "discarded",
            Self::Chosen => "chosen",
            Self::Tombstone => "tombstone",
            Self::Conceded => "conceded",
            Self::FromEtcd => "from-etcd",
        }
    }

    /// Returns the marker's path. A marker in the store directory is quarantined with it.
    #[must_use]
    pub fn path(self, dir: &DataDir) -> PathBuf {
        if matches!(self, Self::LogBegun | Self::Corrupt) {
            dir.store().join(self.name())
        } else {
            dir.store().with_file_name(self.name())
        }
    }

    /// Returns whether the marker exists.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn is_set(self, fs: &dyn FileSystem, dir: &DataDir) -> io::Result<bool> {
        fs.exists(&self.path(dir))
    }

    /// Durably creates the marker, without content, unless it exists.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn set(self, fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
        touch(fs, &self.path(dir))
    }

    /// Durably creates or replaces the marker, with the lines in `text` and their checksum.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn write(self, fs: &dyn FileSystem, dir: &DataDir, text: &str) -> io::Result<()> {
        write_text(fs, &self.path(dir), &with_checksum(text))
    }

    /// Returns the marker's text without its checksum, if the marker exists.
    ///
    /// # Errors
    /// Fails on an I/O error or a wrong checksum.
    pub fn read(self, fs: &dyn FileSystem, dir: &DataDir) -> io::Result<Option<String>> {
        let Some(bytes) = read_text(fs, &self.path(dir))? else { return Ok(None) };
        let text = checked(&bytes).ok_or_else(|| io::Error::other("the checksum is wrong"))?;
        Ok(Some(text.to_owned()))
    }

    /// Durably removes the marker, if it exists.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn clear(self, fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
        remove_file(fs, &self.path(dir))
    }
}
