//! Installs the result of a checkpoint into the history, and evicts records from the cache.
//!
//! A checkpoint works on a view taken when it started. Chunks that have not changed since then are
//! replaced by the checkpoint's flushed versions. Chunks that have lost records are rebuilt from
//! the new locations. Installation is incremental: a few chunks at a time, between log entries.

use std::mem;
use std::sync::Arc;

use quoin_vfs::Threshold;

use super::cached::CachedRecords;
use super::chunk::{Chunk, Records};
use super::locations::{Locations, LocationsBuilder};
use super::segments::SegmentList;
use super::sweep::DroppedSlots;
use super::{History, HistoryView};
use crate::revision::Revision;

/// Number of unchanged chunks that one step of an installation may pass.
const SKIPPED_PER_STEP: Threshold = Threshold::new("store: chunks passed per step", 256, 2);

/// A chunk whose records a checkpoint copied, fully or partly, into new segments.
#[derive(Debug)]
pub(crate) struct MovedChunk {
    /// The chunk as it was when the checkpoint started.
    pub(crate) before: Chunk,
    /// The chunk with its new file locations. If `before` was unflushed, this also holds the record
    /// bytes that stay cached.
    pub(crate) after: Chunk,
}

/// The result of a checkpoint: the segments that it wrote and the new record locations.
#[derive(Debug)]
pub(crate) struct FlushedSegments {
    /// All records that the checkpoint kept.
    pub(crate) view: HistoryView,
    /// The relocated chunks that kept all of their records, in revision order.
    pub(crate) moved: Vec<MovedChunk>,
    pub(crate) segments: SegmentList,
    /// Installation cursor: chunks that start at or after this revision are not yet installed.
    next: Revision,
}

impl FlushedSegments {
    /// Creates a checkpoint's result, with no chunk installed yet. `view` has the new record
    /// locations, and `moved` has the relocated chunks that kept all their records.
    pub(crate) fn new(view: HistoryView, moved: Vec<MovedChunk>, segments: SegmentList) -> Self {
        debug_assert!(
            moved.is_sorted_by_key(|moved| moved.before.first),
            "moved chunks are in revision order"
        );
        Self { view, moved, segments, next: Revision::default() }
    }

    /// Returns whether the chunk that starts at revision `first` already points to the new segment
    /// files. Such a chunk must not merge with one that does not.
    pub(super) fn has_passed(&self, first: Revision) -> bool {
        first < self.next
    }

    /// Returns the checkpoint's flushed version of `chunk`, provided that `chunk` has not changed
    /// since the checkpoint started.
    fn replacement(&self, chunk: &Chunk) -> Option<&Chunk> {
        let at = self.moved.partition_point(|moved| moved.before.first < chunk.first);
        let MovedChunk { before, after } = self.moved.get(at)?;
        if before.is_same(chunk) { Some(after) } else { None }
    }
}

impl History {
    /// Sets the size limit, in bytes, of the cache of flushed records, and evicts down to it.
    pub(crate) fn set_cache_budget(&mut self, budget: usize) {
        self.cache_budget = budget;
        self.evict(budget);
    }

    /// Starts installing the result of a checkpoint. Call [`Self::install`] to make progress.
    pub(crate) fn begin_install(&mut self, mut flushed: FlushedSegments) {
        // The checkpoint's live byte counts are stale, because records may have been dropped while
        // it ran. Existing segments keep their current counts. Moved records are counted as each
        // chunk is installed.
        for (number, listed) in &mut flushed.segments.by_number {
            let present = self.segments.by_number.get(number);
            listed.live_bytes = present.map_or(0, |present| present.live_bytes);
            listed.unpacked_bytes = present.map_or(0, |present| present.unpacked_bytes);
        }

        self.segments = mem::take(&mut flushed.segments);
        self.installing = Some(flushed);
    }

    /// Returns whether chunks are still being switched to the segments that a checkpoint wrote.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Switches up to `limit` chunks to the record locations of the checkpoint that was just
    /// written. Returns `true` if work remains.
    pub(crate) fn install(&mut self, limit: usize) -> bool {
        let Some(mut flushed) = self.installing.take() else { return false };
        let last = flushed.view.last();
        for _ in 0..limit {
            // Look up the position on every iteration: adjacent chunks may have been merged since
            // the previous one.
            let at = self.view.chunks.partition_point(|chunk| chunk.first < flushed.next);
            // A checkpoint leaves most chunks of a large store in place, so pass those quickly.
            let ahead =
                (at..at + SKIPPED_PER_STEP.value()).map_while(|at| self.view.chunks.get(at));
            let at = at + ahead.take_while(|chunk| self.is_in_place(chunk, &flushed)).count();

            let first = self.view.chunks.get(at).map(|chunk| chunk.first);
            let Some(first) = first.filter(|first| last.is_some_and(|last| *first <= last)) else {
                // The checkpoint chose which chunks to cache when it started. Evict again to
                // account for the records appended since then.
                self.reserve_cache_for_unflushed();
                return false;
            };

            self.install_chunk(at, &flushed);
            flushed.next = Revision { sub: first.sub.saturating_add(1), ..first };
        }

        self.installing = Some(flushed);
        true
    }

    /// Returns true if the checkpoint changed nothing about `chunk`.
    fn is_in_place(&self, chunk: &Chunk, flushed: &FlushedSegments) -> bool {
        chunk.locations().is_some_and(|locations| self.is_listed(locations))
            && flushed.replacement(chunk).is_none()
    }

    /// Returns whether the latest checkpoint references every segment that `locations` points into.
    fn is_listed(&self, locations: &Locations) -> bool {
        let mut segments = locations.segments().iter();
        segments.all(|segment| self.segments.by_number.contains_key(&segment.number()))
    }

    /// Points chunk `at` to the locations where the checkpoint `flushed` stored its records.
    fn install_chunk(&mut self, at: usize, flushed: &FlushedSegments) {
        let chunk = &self.view.chunks[at];

        // The checkpoint did not copy dropped records. Reject a replacement that still points to
        // them, because it would keep deleted segments open and their disk space allocated.
        let replacement = flushed.replacement(chunk).map(|after| &after.records);
        if let Some(Records::Flushed { locations, cached }) = replacement
            && self.is_listed(locations)
        {
            // For an unflushed chunk, use the cache buffer that the checkpoint built. An already
            // flushed chunk keeps its current cache state, since it may have been evicted
            // meanwhile.
            let cached = match &chunk.records {
                Records::Unflushed(_) => cached.clone(),
                Records::Flushed { cached, .. } => cached.clone(),
            };
            self.count_moved(at, locations);
            let records = Records::Flushed { locations: Arc::clone(locations), cached };
            // Slot numbers do not change, so the chunk's `DroppedSlots` remain valid.
            self.view.chunks.make_mut(at).records = records;
            return;
        }

        // The checkpoint leaves most old chunks in place. Their locations remain valid unless one
        // of their segments was rewritten.
        if chunk.locations().is_some_and(|locations| self.is_listed(locations)) {
            return;
        }

        let Some((locations, cached)) = self.rebuilt(at, flushed) else { return };
        // Count before resetting the dropped marks, which refer to the old slot numbers.
        self.count_moved(at, &locations);
        self.dropped[at] = DroppedSlots::default();
        if at + 1 == self.view.chunks.len() {
            self.view.tail_len = locations.len();
        }
        *self.view.chunks.make_mut(at) = Chunk::flushed(locations, cached);
    }

    /// Rebuilds chunk `at` from the checkpoint's locations, omitting dropped records. Returns
    /// `None` if all records were dropped or if the checkpoint lacks one of them; the chunk then
    /// stays unchanged until the next checkpoint.
    fn rebuilt(
        &self,
        at: usize,
        flushed: &FlushedSegments,
    ) -> Option<(Locations, Option<Arc<CachedRecords>>)> {
        let chunk = &self.view.chunks[at];
        let mut builder = LocationsBuilder::default();
        for slot in self.live_slots(at) {
            builder.push(&flushed.view.location(chunk.revision(slot))?);
        }
        let locations = builder.finish()?;

        let is_cached = match &chunk.records {
            Records::Unflushed(_) => flushed.view.is_in_memory(locations.revision(0)),
            Records::Flushed { cached, .. } => cached.is_some(),
        };
        if !is_cached {
            return Some((locations, None));
        }
        let bytes = self.live_slots(at).map(|slot| chunk.bytes(slot));
        Some((locations, CachedRecords::of(bytes)))
    }

    /// Moves the byte accounting of chunk `at` to the new `locations`, which must have either one
    /// entry per slot or one entry per live slot.
    fn count_moved(&mut self, at: usize, locations: &Locations) {
        let chunk = &self.view.chunks[at];
        let dropped = &self.dropped[at];
        let len = self.view.filled_len(at);
        let has_all = locations.len() == len;
        debug_assert!(
            has_all || locations.len() == len - dropped.count(),
            "there is one location per slot, or one per live slot"
        );
        let mut locations = locations.iter();

        for slot in 0..len {
            // Dropped records were already subtracted when they were dropped.
            if dropped.has(slot) {
                if has_all {
                    locations.next();
                }
                continue;
            }
            let Some(location) = locations.next() else { continue };

            match &chunk.records {
                Records::Unflushed(_) => self.unflushed_bytes -= location.length as usize,
                Records::Flushed { locations: before, .. } => {
                    self.segments.remove_live(&before.location(slot));
                }
            }
            self.segments.add_live(&location);
        }
    }

    /// Evicts cached chunks until the cache fits in `budget` bytes. Evicts the oldest first,
    /// because clients mostly read and watch recent writes.
    pub(super) fn evict(&mut self, budget: usize) {
        let kept = self.view.newest_within(budget, |chunk, _| chunk.cached_bytes());

        // Touch only the cached chunks, because `make_mut` copies a page that a reader shares.
        let older = self.view.chunks.iter().take(kept).enumerate();
        let cached = older.filter(|(_, chunk)| chunk.cached_bytes() > 0).map(|(at, _)| at);
        for at in cached.collect::<Vec<_>>() {
            if let Records::Flushed { cached, .. } = &mut self.view.chunks.make_mut(at).records {
                *cached = None;
            }
        }
    }
}
