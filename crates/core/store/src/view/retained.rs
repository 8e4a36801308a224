//! Determines which records survived compaction, without reading them.
//!
//! Compacted records stay in the history until their chunk is swept. Corruption in such a record
//! must not fail a checkpoint, a hash or a snapshot.

use std::cell::OnceCell;

use super::View;
use crate::file_error::CheckpointError;
use crate::record::Record;
use crate::revision::Revision;

/// The set of revisions that survived compaction in a view. The first query at or below the
/// compacted revision scans the whole index, so prefer [`View::is_kept`] for a readable record.
pub(crate) struct KeptRevisions<'a> {
    view: &'a View,
    /// The surviving revisions up to the compacted revision, sorted. Computed on first use.
    survivors: OnceCell<Vec<Revision>>,
}

impl<'a> KeptRevisions<'a> {
    pub(crate) fn of(view: &'a View) -> Self {
        Self { view, survivors: OnceCell::new() }
    }

    /// Returns whether the change at `revision` survived compaction. The first query at or below
    /// the compacted revision scans the whole index.
    pub(crate) fn contains(&self, revision: Revision) -> bool {
        let survivors = || self.view.survivors();
        revision.main > self.view.compacted
            || self.survivors.get_or_init(survivors).binary_search(&revision).is_ok()
    }
}

impl View {
    /// Returns the surviving revisions up to the compacted revision, sorted. It scans the index.
    pub(crate) fn survivors(&self) -> Vec<Revision> {
        let keys = self.index.iter();
        let mut survivors: Vec<_> = keys.filter_map(|key| key.survivor(self.compacted)).collect();
        survivors.sort_unstable();
        survivors
    }

    /// Iterates over the records from revision `from` on, possibly including compacted ones. Skips
    /// unreadable compacted records, and stops with an error at any other unreadable record.
    pub(crate) fn records_from(
        &self,
        from: Revision,
    ) -> impl Iterator<Item = Result<Record, CheckpointError>> + '_ {
        let kept = KeptRevisions::of(self);
        self.history.iter_from(from).skip_unneeded_errors(move |revision| kept.contains(revision))
    }
}
