//! Schedules the store's background work: collecting garbage after a compaction, and updating
//! records with the file locations that a checkpoint assigned to them.
//!
//! The work runs in short slices, so it never delays a request for long. The slices follow each
//! other without a pause, because a physical compaction or a delayed write may be waiting for them.

use quoin_store::Store;

/// Number of keys scanned, or compacted records dropped, in one slice of garbage collection.
const GARBAGE_PER_SLICE: usize = 256;
/// Number of record chunks whose file locations are updated in one slice.
const RELOCATED_PER_SLICE: usize = 1;

/// Tracks the store's pending background work.
#[derive(Debug, Default)]
pub(crate) struct Housekeeping {
    is_pending: bool,
    /// True if the published view keeps memory alive that the store has released.
    has_stale_view: bool,
}

impl Housekeeping {
    /// Records that new background work is pending.
    pub(crate) fn mark_pending(&mut self) {
        self.is_pending = true;
    }

    /// Returns true if background work is known to be pending.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Drops a bounded number of compacted records, and gives some records the file locations that
    /// the last checkpoint assigned to them.
    ///
    /// `backlog_factor` is the unflushed bytes as a multiple of the checkpoint threshold.
    pub(crate) fn slice(&mut self, store: &mut Store, backlog_factor: usize) {
        let has_garbage = store.collect(GARBAGE_PER_SLICE);
        // Records can be evicted only once their file location is known, so scale with the backlog.
        let chunks = RELOCATED_PER_SLICE.saturating_mul(backlog_factor.saturating_add(1));
        let is_installing = store.continue_install(chunks);
        let is_pending = has_garbage || is_installing;

        // The last published view still references everything freed since. An idle store would
        // never replace that view, so request a new one.
        if self.is_pending && !is_pending {
            self.has_stale_view = true;
        }
        self.is_pending = is_pending;
    }

    /// Returns true if a new view should be published to free memory, and clears the flag.
    pub(crate) fn take_stale_view(&mut self) -> bool {
        std::mem::take(&mut self.has_stale_view)
    }
}
