//! Reads a stretch of committed entries back from a log that is being written: all of it or none.

use std::path::Path;

use quoin_raft::{Entry, EntryId, Index};
use quoin_vfs::FileSystem;

use crate::tailer::Tailer;

/// Consecutive committed entries to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The index of the first one, which is not 0.
    pub first: Index,
    /// The last one.
    pub last: EntryId,
    /// They are not wanted if they take more bytes of memory than this.
    pub max_bytes: usize,
}

impl Span {
    /// Reads the entries from the log in `dir`. Returns none if they are too large, or if one of
    /// them cannot be read: a checkpoint may release a segment at any time.
    pub fn read(self, fs: &dyn FileSystem, dir: &Path) -> Option<Vec<Entry>> {
        let mut tailer = Tailer::open(fs, dir, self.first.prev()).ok()?;
        let (mut entries, mut room) = (Vec::new(), self.max_bytes);
        for _ in self.first.0..=self.last.index.0 {
            // Only the log's own commit index counts: --force-new-cluster writes other entries
            // under the indexes and terms of those that it drops.
            let tailed = tailer.next(fs, EntryId::default()).ok()??;
            room = room.checked_sub(tailed.bytes())?;
            entries.push(tailed.entry);
        }
        (entries.last()?.id() == self.last).then_some(entries)
    }
}
