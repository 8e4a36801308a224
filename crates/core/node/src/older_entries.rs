//! The committed entries between the store and the start of Raft's log, which `replay` applies.

use std::sync::Arc;

use quoin_raft::Entry;
use quoin_vfs::FileSystem;
use quoin_wal::{LoggedEntries, WalError};

/// Entries that stay in the WAL until they are applied.
#[derive(Debug)]
pub(crate) struct OlderEntries {
    fs: Arc<dyn FileSystem>,
    entries: LoggedEntries,
}

impl OlderEntries {
    pub(crate) fn new(fs: Arc<dyn FileSystem>, entries: LoggedEntries) -> Self {
        Self { fs, entries }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Reads and removes the next batch of entries.
    pub(crate) fn take_batch(&mut self) -> Result<Vec<Entry>, WalError> {
        self.entries.take_batch(self.fs.as_ref())
    }
}
