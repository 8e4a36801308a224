//! Reads a range of committed entries back from a live log, either completely or not at all.

use std::path::Path;

use quoin_raft::{Entry, EntryId, EntryKind, Index, Term};
use quoin_vfs::FileSystem;

use crate::tailer::Tailer;

/// A request for a contiguous range of committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntrySpan {
    /// Index of the first entry. At 0, an empty entry of term 0 represents the start of the log.
    pub first: Index,
    /// Index and term of the last entry.
    pub last: EntryId,
    /// Memory limit for the entries, in bytes. A larger range is not returned.
    pub max_bytes: usize,
}

impl EntrySpan {
    /// Reads the entries from the log in `dir`. Returns `None` if they exceed `max_bytes` or any of
    /// them is unavailable, since a checkpoint may release a segment at any time.
    pub fn read(self, fs: &dyn FileSystem, dir: &Path) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        if self.first == Index::ZERO {
            let kind = EntryKind::Normal;
            let data = Default::default();
            entries.push(Entry { kind, term: Term::ZERO, index: Index::ZERO, data });
        }

        let first = self.first.max(Index(1));
        let mut tailer = Tailer::open(fs, dir, first.prev()).ok()?;
        let mut budget = self.max_bytes;
        for _ in first.0..=self.last.index.0 {
            // Trust only the log's own commit index: `--force-new-cluster` writes different entries
            // with the same indexes and terms as those that it drops.
            let Ok(Some(tailed)) = tailer.next(fs, EntryId::default()) else { return None };
            budget = budget.checked_sub(tailed.bytes())?;
            entries.push(tailed.entry);
        }

        if entries.last()?.id() == self.last { Some(entries) } else { None }
    }
}
