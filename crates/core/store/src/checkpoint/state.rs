//! What a checkpoint is written from.

use std::fmt;
use std::sync::Arc;

use crate::history::SegmentList;
use crate::membership::ConfState;
use crate::view::View;

/// A state that can be written while the store continues. Making one costs nothing.
#[derive(Clone)]
pub struct Checkpoint {
    pub(super) view: View,
    pub(super) conf: ConfState,
    /// The segments that the checkpoint before names.
    pub(super) segments: SegmentList,
    /// Bytes of flushed records that may be in memory.
    pub(super) cache_budget: usize,
    /// Whether records that compaction made unreachable may be in the view.
    pub(super) has_garbage: bool,
    /// The store whose state it is.
    pub(super) lineage: Arc<()>,
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint").field("id", &self.id()).finish_non_exhaustive()
    }
}
