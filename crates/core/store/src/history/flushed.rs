//! Installing what a checkpoint has written, and evicting records from the cache.
//!
//! A checkpoint works on the history as it was when it began. Chunks that are still the same are
//! replaced by what the checkpoint made of them; a chunk that has lost records since is built again
//! from the new locations. This is done a few chunks at a time, between log entries.

use std::mem;
use std::sync::Arc;

use super::cached::CachedRecords;
use super::chunk::{Chunk, Records};
use super::locations::{Locations, LocationsBuilder};
use super::segments::SegmentList;
use super::sweep::DroppedSlots;
use super::{History, HistoryView};
use crate::revision::Revision;

/// A chunk whose records a checkpoint has copied, all or some of them.
#[derive(Debug)]
pub(crate) struct MovedChunk {
    /// The chunk when the checkpoint began.
    pub(crate) before: Chunk,
    /// The same records where they are now. If they were in memory only, those that stay cached are
    /// here too.
    pub(crate) after: Chunk,
}

/// The segments that a checkpoint has written, and where the records of the history are now.
#[derive(Debug)]
pub(crate) struct FlushedSegments {
    /// All records that the checkpoint found worth keeping.
    pub(crate) view: HistoryView,
    /// The chunks that changed, in order, but only those that kept all of their records.
    pub(crate) moved: Vec<MovedChunk>,
    pub(crate) segments: SegmentList,
    /// Chunks from this revision on are not installed yet.
    next: Revision,
}

impl FlushedSegments {
    pub(crate) fn new(view: HistoryView, moved: Vec<MovedChunk>, segments: SegmentList) -> Self {
        Self { view, moved, segments, next: Revision::default() }
    }

    /// Whether a chunk that begins at this revision is installed already.
    pub(super) fn has_passed(&self, first: Revision) -> bool {
        first < self.next
    }

    /// What the checkpoint made of a chunk, if the chunk is still the same.
    fn replacement(&self, chunk: &Chunk) -> Option<&Chunk> {
        let at = self.moved.partition_point(|moved| moved.before.first < chunk.first);
        let MovedChunk { before, after } = self.moved.get(at)?;
        before.is_same(chunk).then_some(after)
    }
}

impl History {
    /// Sets how many bytes of flushed records may be in memory.
    pub(crate) fn set_cache_budget(&mut self, budget: usize) {
        self.cache_budget = budget;
        self.evict(budget);
    }

    /// Begins to install what a checkpoint has written. [`Self::install`] does it.
    pub(crate) fn begin_install(&mut self, mut flushed: FlushedSegments) {
        // Records were dropped while the checkpoint was written, so its counts are old. What stayed
        // in its segment keeps the present count; what has moved is counted chunk by chunk.
        for (number, listed) in &mut flushed.segments.by_number {
            let present = self.segments.by_number.get(number);
            listed.live_bytes = present.map_or(0, |present| present.live_bytes);
        }
        self.segments = mem::take(&mut flushed.segments);
        self.installing = Some(flushed);
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Installs up to `limit` chunks of what a checkpoint has written; true if some are left.
    pub(crate) fn install(&mut self, limit: usize) -> bool {
        let Some(mut flushed) = self.installing.take() else { return false };
        let last = flushed.view.last();
        for _ in 0..limit {
            // The position is looked up each time: between two calls, and when a chunk is
            // installed, neighbours may have been merged.
            let at = self.view.chunks.partition_point(|chunk| chunk.first < flushed.next);
            let first = self.view.chunks.get(at).map(|chunk| chunk.first);
            let Some(first) = first.filter(|first| last.is_some_and(|last| *first <= last)) else {
                // The checkpoint chose what to cache by the budget of its time, and newer records
                // have come since.
                self.make_room_for_unflushed();
                return false;
            };
            self.install_chunk(at, &flushed);
            flushed.next = Revision { sub: first.sub.saturating_add(1), ..first };
        }
        self.installing = Some(flushed);
        true
    }

    fn install_chunk(&mut self, at: usize, flushed: &FlushedSegments) {
        let chunk = &self.view.chunks[at];
        let is_listed = |locations: &Locations| {
            let mut segments = locations.segments().iter();
            segments.all(|segment| self.segments.by_number.contains_key(&segment.number()))
        };
        // Dropped records were not copied. A chunk that still had their locations would hold the
        // removed segments open, and their space on the disk with them.
        let replacement = flushed.replacement(chunk).map(|after| &after.records);
        if let Some(Records::Flushed { locations, cached }) = replacement
            && is_listed(locations)
        {
            // The bytes of an unflushed chunk are copied into one buffer by the checkpoint. A chunk
            // that was in files already may have been evicted since, and stays so.
            let cached = match &chunk.records {
                Records::Unflushed(_) => cached.clone(),
                Records::Flushed { cached, .. } => cached.clone(),
            };
            self.count_moved(at, locations);
            let records = Records::Flushed { locations: Arc::clone(locations), cached };
            // The slots stay as they are, also the dropped ones, so their marks are still right.
            Arc::make_mut(&mut self.view.chunks)[at].records = records;
            return;
        }
        // The checkpoint has left most old chunks where they are. All locations of such a chunk are
        // still right unless one of its segments was rewritten.
        if chunk.locations().is_some_and(|locations| is_listed(locations)) {
            return;
        }
        let Some((locations, cached)) = self.rebuilt(at, flushed) else { return };
        // The old marks are needed to count, and mean nothing for the new slots.
        self.count_moved(at, &locations);
        self.dropped[at] = DroppedSlots::default();
        if at + 1 == self.view.chunks.len() {
            self.view.tail_len = locations.len();
        }
        Arc::make_mut(&mut self.view.chunks)[at] = Chunk::flushed(locations, cached);
    }

    /// A chunk without its dropped records, where the checkpoint has put the others. None if all
    /// were dropped, or if the checkpoint does not know one of them: then the chunk waits for the
    /// next checkpoint.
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
        let bytes = self.live_slots(at).map(|slot| chunk.bytes(slot));
        Some((locations, is_cached.then(|| CachedRecords::of(bytes)).flatten()))
    }

    /// Counts the records of a chunk where they are from now on. `locations` has one for each slot,
    /// or one for each slot that was not dropped.
    fn count_moved(&mut self, at: usize, locations: &Locations) {
        let (chunk, dropped) = (&self.view.chunks[at], &self.dropped[at]);
        let len = self.view.filled_len(at);
        let has_all = locations.len() == len;
        let mut locations = locations.iter();
        for slot in 0..len {
            // What was dropped has been subtracted already, wherever it was.
            let is_live = !dropped.has(slot);
            let location = if has_all || is_live { locations.next() } else { None };
            let Some(location) = location.filter(|_| is_live) else { continue };
            match &chunk.records {
                Records::Unflushed(_) => self.unflushed_bytes -= location.length as usize,
                Records::Flushed { locations: before, .. } => {
                    self.segments.remove_live(&before.location(slot));
                }
            }
            self.segments.add_live(&location);
        }
    }

    /// Evicts flushed records from memory until they fit into a budget, the oldest first: clients
    /// read and watch what was written lately.
    pub(super) fn evict(&mut self, budget: usize) {
        let kept = self.view.newest_within(budget, |chunk, _| chunk.cached_bytes());
        // Changing the list copies it if a reader has a view, so that is left out if nothing
        // changes.
        if self.view.chunks[..kept].iter().all(|chunk| chunk.cached_bytes() == 0) {
            return;
        }
        for chunk in &mut Arc::make_mut(&mut self.view.chunks)[..kept] {
            if let Records::Flushed { cached, .. } = &mut chunk.records {
                *cached = None;
            }
        }
    }
}
