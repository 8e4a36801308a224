//! The captured state from which a checkpoint is written.

use std::fmt;
use std::sync::Arc;

use crate::history::SegmentList;
use crate::membership::StoredConfState;
use crate::view::View;

/// An immutable state that can be written to disk while the store keeps applying entries. Cheap to
/// create.
#[derive(Clone)]
pub struct Checkpoint {
    pub(super) view: View,
    pub(super) conf: StoredConfState,
    /// The segments referenced by the previous checkpoint.
    pub(super) segments: SegmentList,
    /// Memory budget, in bytes, for caching flushed records.
    pub(super) cache_budget: usize,
    /// Whether the view may still contain compacted records.
    pub(super) has_garbage: bool,
    /// During an [erasure](super::Erasure), the lowest number of a segment that may stay.
    pub(super) first_clean: Option<u64>,
    /// Identifies, by pointer, the store instance that this state came from.
    pub(super) instance: Arc<()>,
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint").field("id", &self.id()).finish_non_exhaustive()
    }
}
