//! What the store does beside applying entries: it collects what a compaction left behind, and
//! takes over the places that a checkpoint gave to records.
//!
//! It is done in slices, which are short so that no request waits long for one.

use quoin_store::Store;

/// A slice looks at so many keys for what a compaction left behind, or drops so many records of it.
const GARBAGE_PER_SLICE: usize = 256;
/// Chunks of records whose places in files a slice takes over.
const PLACED_PER_SLICE: usize = 1;
/// Slices per tick in turns that apply nothing, so that the work also gets done in an idle store.
const SLICES_PER_TICK: usize = 128;

/// The state of this work.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    is_under_way: bool,
    /// Slices that idle turns may still do before the next tick.
    idle_slices: usize,
    /// True if the published view keeps alive what the store has let go of.
    has_stale_view: bool,
}

impl Upkeep {
    /// There is new work.
    pub(crate) fn begin(&mut self) {
        self.is_under_way = true;
    }

    /// Lets idle turns work again.
    pub(crate) fn tick(&mut self) {
        self.idle_slices = SLICES_PER_TICK;
    }

    /// Whether there is work, as far as is known.
    pub(crate) fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// Whether a turn that applies nothing should do a slice.
    pub(crate) fn wants_turn(&self) -> bool {
        self.is_under_way && self.idle_slices > 0
    }

    /// Does a slice in a turn that applies nothing.
    pub(crate) fn idle_slice(&mut self, store: &mut Store, backlog_factor: usize) {
        self.idle_slices -= 1;
        self.slice(store, backlog_factor);
    }

    /// Does a slice. `backlog_factor` says how often what makes a checkpoint due is waiting.
    pub(crate) fn slice(&mut self, store: &mut Store, backlog_factor: usize) {
        let collects = store.collect(GARBAGE_PER_SLICE);
        // What is placed can leave memory: the more waits for that, the more is done.
        let chunks = PLACED_PER_SLICE.saturating_mul(1 + backlog_factor);
        let is_under_way = store.place(chunks) || collects;
        // The view that was published last holds on to everything that went since. In an idle store
        // no other view would follow.
        self.has_stale_view |= self.is_under_way && !is_under_way;
        self.is_under_way = is_under_way;
    }

    /// Whether a new view should replace the published one, to free memory. Says so once.
    pub(crate) fn take_stale_view(&mut self) -> bool {
        std::mem::take(&mut self.has_stale_view)
    }
}
