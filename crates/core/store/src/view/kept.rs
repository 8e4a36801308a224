//! Which records compaction has kept, decided without reading them.
//!
//! Compacted records stay in the history until their chunk is swept. Corruption in one of them must
//! not fail a checkpoint, a hash or a snapshot.

use std::cell::OnceCell;

use super::View;
use crate::file_error::CheckpointError;
use crate::record::Record;
use crate::revision::Revision;

/// The revisions that a view can still reach. The first query for a compacted revision scans the
/// index, so [`View::is_kept`] is the right choice for a readable record.
pub(crate) struct KeptRevisions<'a> {
    view: &'a View,
    /// The kept revisions up to the compacted one, ascending.
    survivors: OnceCell<Vec<Revision>>,
}

impl<'a> KeptRevisions<'a> {
    pub(crate) fn of(view: &'a View) -> Self {
        Self { view, survivors: OnceCell::new() }
    }

    pub(crate) fn contains(&self, revision: Revision) -> bool {
        let compacted = self.view.compacted;
        let survivors = || {
            let keys = self.view.index.iter();
            let mut survivors: Vec<_> = keys.filter_map(|key| key.survivor(compacted)).collect();
            survivors.sort_unstable();
            survivors
        };
        revision.main > compacted
            || self.survivors.get_or_init(survivors).binary_search(&revision).is_ok()
    }
}

impl View {
    /// The records from a revision on, possibly with compacted ones. The walk ends with an error
    /// only at an unreadable record that compaction has kept.
    pub(crate) fn records_from(
        &self,
        from: Revision,
    ) -> impl Iterator<Item = Result<Record, CheckpointError>> + '_ {
        let kept = KeptRevisions::of(self);
        self.history.iter_from(from).needing(move |revision| kept.contains(revision))
    }
}
