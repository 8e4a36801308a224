//! Incremental garbage collection after a compaction.
//!
//! The index lists every change of every key, so the collector scans only the index. It needs no
//! file I/O and is unaffected by corrupt dead records. Dead revisions are buffered and then dropped
//! in revision order, so that history chunks are swept one after another.
//!
//! Invariants:
//! - When collection completes, every remaining record is visible at or after the compacted
//!   revision.
//! - The buffer holds at most [`DEAD_BUFFER_MAX`] revisions plus the changes of one key.

use quoin_vfs::Threshold;

use super::Kv;
use crate::index::KeyState;
use crate::revision::Revision;

/// Number of dead revisions (4 MB) to buffer before dropping their records.
const DEAD_BUFFER_MAX: Threshold = Threshold::new("store: dead revisions", 256 << 10, 4);

/// The state of an in-progress garbage collection.
#[derive(Clone, Debug, Default)]
pub(super) struct Garbage {
    /// The compaction revision to which keys are trimmed.
    target: i64,
    /// The keys that remain to be scanned, or `None` if the scan is complete.
    round: Option<ScanPass>,
    /// Revisions whose records must be dropped. Sorted newest first while `is_dropping` is set.
    dead: Vec<Revision>,
    is_dropping: bool,
}

/// One pass of the collector over a range of index keys.
#[derive(Clone, Debug, Default)]
struct ScanPass {
    /// The first key not yet scanned.
    next: Vec<u8>,
    /// Exclusive end of this pass, or `None` to scan through the last key.
    end: Option<Vec<u8>>,
    /// Exclusive end of a follow-up pass that starts at the first key, if one is needed.
    next_pass_end: Option<Vec<u8>>,
}

impl Kv {
    /// Schedules garbage collection for a compaction at `target`. A scan in progress continues from
    /// its position, then wraps around to the keys that it had already passed.
    pub(super) fn add_garbage(&mut self, target: i64) {
        assert!(target <= self.revision, "the current revision is never collected");
        let garbage = self.garbage.get_or_insert_default();
        garbage.target = target;

        // Keys before `next` were trimmed only to the previous target, so they need a second pass.
        // Restarting instead would never reach the last keys if compactions are frequent.
        let next = garbage.round.take().map_or_else(Vec::new, |round| round.next);
        let next_pass_end = if next.is_empty() { None } else { Some(next.clone()) };
        garbage.round = Some(ScanPass { next, end: None, next_pass_end });
    }

    /// Runs one step of garbage collection, scanning keys and dropping records up to a combined
    /// `limit`. Returns `true` if work remains. Has no effect on read results.
    pub(crate) fn collect(&mut self, limit: usize) -> bool {
        let Some(mut garbage) = self.garbage.take() else { return false };

        let mut left = limit;
        while left > 0 {
            // Drain the buffer before scanning further, which bounds its size.
            if garbage.is_dropping {
                if let Some(revision) = garbage.dead.pop() {
                    self.drop_record(revision);
                    left -= 1;
                } else {
                    garbage.is_dropping = false;
                }
                continue;
            }

            let Some(round) = garbage.round.take() else {
                debug_assert!(
                    garbage.dead.is_empty(),
                    "a complete collection leaves no dead record"
                );
                return false;
            };
            let target = garbage.target;
            let (scanned, round) = self.scan_keys(round, target, left, &mut garbage.dead);
            left -= scanned;
            garbage.round = round;

            if garbage.round.is_none() || DEAD_BUFFER_MAX.is_reached(garbage.dead.len()) {
                // Sort newest first, because `pop` takes from the end. Dropping in revision order
                // means that each chunk is rewritten only once.
                garbage.dead.sort_unstable_by(|left, right| right.cmp(left));
                garbage.is_dropping = true;
            }
        }

        let has_work = garbage.round.is_some() || !garbage.dead.is_empty();
        if has_work {
            self.garbage = Some(garbage);
        }
        has_work
    }

    /// Removes from up to `limit` keys the changes that a compaction at `target` discards, and
    /// appends their revisions to `dead`.
    ///
    /// Returns the number of keys scanned and the pass to continue with, or `None` if the scan is
    /// complete.
    fn scan_keys(
        &mut self,
        mut round: ScanPass,
        target: i64,
        limit: usize,
        dead: &mut Vec<Revision>,
    ) -> (usize, Option<ScanPass>) {
        let mut scanned = 0;
        let mut last = None;
        let mut trimmed = Vec::new();
        // The iterator borrows the index, so collect the keys first and trim them afterward.
        for slot in self.index.range(&round.next, round.end.as_deref()).take(limit) {
            scanned += 1;
            if !slot.is_compact(target) {
                trimmed.push(slot.key());
            }
            last = Some(slot);
        }

        // Resume at the successor of the last scanned key, since that key may be removed below.
        let next = last.map(|last| [last.key().as_slice(), &[0]].concat());
        for key in trimmed {
            let trim = |state: &mut KeyState| state.compact(target, |change| dead.push(change));
            // Remove the key entirely if its last change was a compacted tombstone.
            if !self.index.upsert(&key, trim) {
                self.index.remove(&key);
            }
        }

        // This pass is complete. If a compaction arrived during it, wrap around to the keys that
        // were trimmed only to the older target.
        if scanned < limit {
            let next_pass =
                round.next_pass_end.map(|end| ScanPass { end: Some(end), ..ScanPass::default() });
            return (scanned, next_pass);
        }
        round.next = next.unwrap_or(round.next);
        (scanned, Some(round))
    }

    /// Drops a compacted change from the history, after its removal from the index.
    fn drop_record(&mut self, revision: Revision) {
        debug_assert!(revision.main <= self.compacted, "only compacted records are dropped");
        let existed = self.history.drop_record(revision);
        debug_assert!(existed, "every revision in the index has a record");
        if existed {
            self.tally.collected += 1;
        }
    }
}
