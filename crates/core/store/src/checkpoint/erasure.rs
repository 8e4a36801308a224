//! Erases the compacted records from a store's files, by replacing every segment.
//!
//! A segment without a dead record can still hold one: in its dictionary, or in the WAL segment
//! that is its value file. Each checkpoint replaces only a few segments, like a garbage collection.
//!
//! Invariant: a file that is written during an erasure holds nothing that was compacted before it.

use super::state::Checkpoint;
use crate::Store;

/// An erasure in progress.
#[derive(Clone, Copy, Debug)]
pub struct Erasure {
    /// The segments with a lower number must be replaced.
    first_clean: u64,
    /// How many of them were left before the last checkpoint, if there has been one.
    remaining: Option<usize>,
}

/// The next step of an [`Erasure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureStep {
    /// Write and install a checkpoint that [`Erasure::apply_to`] has changed.
    Checkpoint,
    /// All segments are replaced.
    Done,
    /// The last checkpoint has replaced none, for lack of space or because they are corrupt.
    Stuck,
}

impl Erasure {
    /// Starts an erasure.
    ///
    /// # Panics
    /// If the store has yet to collect its garbage, or to install its last checkpoint.
    #[must_use]
    pub fn begin(store: &Store) -> Self {
        assert!(!store.has_garbage(), "a checkpoint would write the compacted records again");
        assert!(!store.is_installing_checkpoint(), "the store lists all its segments");
        Self { first_clean: store.kv.history.segments().next_number, remaining: None }
    }

    /// Returns the next step, once the store has installed the last checkpoint.
    #[must_use]
    pub fn step(&self, store: &Store) -> ErasureStep {
        let remaining = store.kv.history.segments().by_number.range(..self.first_clean).count();
        match self.remaining {
            Some(_) if remaining == 0 => ErasureStep::Done,
            Some(before) if remaining >= before => ErasureStep::Stuck,
            Some(_) | None => ErasureStep::Checkpoint,
        }
    }

    /// Makes `checkpoint` the next step.
    pub fn apply_to(&mut self, checkpoint: &mut Checkpoint) {
        let segments = &mut checkpoint.segments;
        if self.remaining.is_none() {
            segments.dictionary = None;
        }
        self.remaining = Some(segments.by_number.range(..self.first_clean).count());
        checkpoint.first_clean = Some(self.first_clean);
    }
}
