//! The in-memory list of revisions and their time bounds.
//!
//! Invariant: the marks have strictly increasing revisions and non-decreasing `latest_ms`.

use super::file::TimesUpdate;

/// Marks are merged if they are this many times older than they are apart.
const AGE_PER_SPAN: u64 = 1000;
/// The number of new marks after which the list is thinned. Thinning keeps about 1,000 marks per
/// doubling of age, so a year of continuous writes leaves about 20,000.
const THIN_PERIOD: usize = if cfg!(test) { 64 } else { 8192 };
/// The interval at which an idle member saves its last confirmation.
const CONFIRMATION_SAVE_MS: u64 = 60_000;
/// 2020-01-01. An earlier reading comes from a clock that has not been set yet.
const CLOCK_MIN_MS: u64 = 1_577_836_800_000;

/// Bounds on the commit times of the revisions after the previous mark, up to `revision`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionMark {
    /// The last revision that the bounds cover.
    pub revision: i64,
    /// The lower bound in Unix milliseconds, or 0 if unknown.
    pub earliest_ms: u64,
    /// The upper bound in Unix milliseconds, or 0 if unknown.
    pub latest_ms: u64,
}

/// The times of one member's revisions.
#[derive(Debug, Default)]
pub struct RevisionTimeline {
    marks: Vec<RevisionMark>,
    /// Every revision after the last mark is committed after this time.
    confirmed_ms: u64,
    /// Whether a linearizable read has completed since startup. Until then, the member is replaying
    /// its log, and its revision may be behind the marks.
    is_current: bool,
    /// The number of marks in the file, or `None` if the file must be rewritten.
    saved: Option<usize>,
    saved_confirmed_ms: u64,
    /// The number of records created since the list was last thinned.
    records: usize,
}

impl RevisionTimeline {
    /// Replays the records of a file, up to the first one that is out of order.
    ///
    /// A record without an upper bound is a confirmation: it adds no mark, and only shows that all
    /// later revisions were committed after its `earliest_ms`.
    pub(crate) fn replay(records: impl Iterator<Item = RevisionMark>) -> Self {
        let mut timeline = Self::default();
        for record in records {
            let last = timeline.last();
            let is_confirmation = record.latest_ms == 0 && record.revision == last.revision;
            if !is_confirmation {
                if record.revision <= last.revision || record.latest_ms < last.latest_ms {
                    break;
                }
                timeline.marks.push(record);
            }
            timeline.confirmed_ms = record.earliest_ms;
        }
        timeline
    }

    /// Records that the member has applied `revision` by `now_ms`.
    ///
    /// Does nothing until `confirm` has shown that the member has caught up, or while the clock is
    /// not set.
    pub fn observe(&mut self, revision: i64, now_ms: u64) {
        if !self.is_current || now_ms < CLOCK_MIN_MS {
            return;
        }

        if now_ms < self.last().latest_ms.max(self.confirmed_ms) {
            // The clock was set back. The later marks no longer fit on its scale.
            self.truncate(self.marks.partition_point(|mark| mark.latest_ms <= now_ms));
        }

        if revision > self.last().revision {
            let earliest_ms = self.confirmed_ms;
            self.marks.push(RevisionMark { revision, earliest_ms, latest_ms: now_ms });
            self.records += 1;
        }
        if self.records >= THIN_PERIOD {
            self.thin(now_ms);
        }
    }

    /// Records that a linearizable read, started at `started_ms`, has completed, and that the
    /// member has applied `revision` by `now_ms`.
    ///
    /// Every later revision is therefore committed after `started_ms`. Implausible clock readings
    /// are ignored.
    pub fn confirm(&mut self, started_ms: u64, revision: i64, now_ms: u64) {
        if !(CLOCK_MIN_MS..=now_ms).contains(&started_ms) {
            return;
        }

        if revision < self.last().revision {
            // The data was rolled back, so these revisions will be assigned again.
            self.truncate(self.marks.partition_point(|mark| mark.revision <= revision));
        }

        self.is_current = true;
        self.observe(revision, now_ms);
        self.confirmed_ms = self.confirmed_ms.max(started_ms);
    }

    /// Returns the time up to which the timeline is complete: every revision that it lacks was
    /// committed later. 0 if unknown.
    pub fn confirmed_ms(&self) -> u64 {
        self.confirmed_ms
    }

    /// Returns the highest revision known to be committed by `unix_ms`, or 0, and the time before
    /// which no higher revision was committed.
    pub fn revision_at(&self, unix_ms: u64) -> (i64, u64) {
        let after = self.marks.partition_point(|mark| mark.latest_ms <= unix_ms);
        let Some(mark) = self.marks[..after].last() else { return (0, 0) };
        let complete_ms = self.marks.get(after).map_or(self.confirmed_ms, |next| next.earliest_ms);
        (mark.revision, complete_ms.min(unix_ms))
    }

    /// Returns the bounds on the commit time of `revision`, which are 0 if unknown.
    pub fn mark_of(&self, revision: i64) -> RevisionMark {
        if revision <= 0 {
            return RevisionMark::default();
        }
        let at = self.marks.partition_point(|mark| mark.revision < revision);
        self.marks.get(at).copied().unwrap_or_default()
    }

    /// Returns the changes that the file lacks, and treats them as saved.
    pub fn take_update(&mut self) -> Option<TimesUpdate> {
        if !self.is_current {
            return None;
        }

        let saved = self.saved.replace(self.marks.len());
        let mut records = self.marks[saved.unwrap_or(0)..].to_vec();
        // Save `confirmed_ms` periodically and with each rewrite, in a record with no upper bound.
        if saved.is_none() || self.confirmed_ms >= self.saved_confirmed_ms + CONFIRMATION_SAVE_MS {
            self.saved_confirmed_ms = self.confirmed_ms;
            self.records += 1;
            let revision = self.last().revision;
            let earliest_ms = self.confirmed_ms;
            records.push(RevisionMark { revision, earliest_ms, latest_ms: 0 });
        }

        if records.is_empty() {
            return None;
        }
        Some(TimesUpdate { records, replaces: saved.is_none() })
    }

    /// Makes the next update replace the file. Call this after a failed write.
    pub fn forget_saved(&mut self) {
        self.saved = None;
    }

    fn last(&self) -> RevisionMark {
        self.marks.last().copied().unwrap_or_default()
    }

    /// Drops the marks that a clock change or a rollback invalidated. Also forgets the lower time
    /// bound of later revisions, and makes the next update replace the file.
    fn truncate(&mut self, length: usize) {
        self.marks.truncate(length);
        self.confirmed_ms = 0;
        self.saved = None;
    }

    /// Merges old marks that are close together relative to their age.
    fn thin(&mut self, now_ms: u64) {
        // The first mark keeps its time, because no revision is known before it.
        let first = self.marks.first().map_or(0, |mark| mark.revision);
        self.marks.dedup_by(|next, kept| {
            // Intervals of a power of two nest, so repeated thinning does not add up the errors.
            let span_ms = now_ms.saturating_sub(next.latest_ms) / AGE_PER_SPAN;
            let bits = span_ms.checked_ilog2().unwrap_or(0);
            let merges = kept.revision > first && next.latest_ms >> bits == kept.latest_ms >> bits;
            if merges {
                kept.revision = next.revision;
                kept.latest_ms = next.latest_ms;
            }
            merges
        });

        self.records = 0;
        self.saved = None;
    }

    #[cfg(test)]
    pub(crate) fn marks(&self) -> &[RevisionMark] {
        &self.marks
    }
}
