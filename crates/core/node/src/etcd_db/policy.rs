//! Decides when `member/snap/db` is refreshed, and when a marker replaces it.
//!
//! Times are milliseconds of a monotonic clock that starts with the member.

use quoin_store::ClusterVersion;

use super::Origin;

/// A refresh takes at most one part in this many of the disk's time: 5 %.
const DUTY_DIVISOR: u64 = 20;
/// A database that is only behind is left alone for this long after a start.
const START_DELAY_MS: u64 = 10_000;
/// The pause after a failed refresh.
const RETRY_MS: u64 = 30_000;
/// A refresh starts this much early, because the caller polls.
const MARGIN_MS: u64 = 2_000;
/// Free space for the next log segments and checkpoint.
const RESERVE_BYTES: u64 = 256 << 20;
/// A smaller database is not worth giving up for its space.
const RELEASE_BYTES_MIN: u64 = 1 << 20;

/// The schedule of refreshes.
#[derive(Debug)]
pub struct Policy {
    /// Zero keeps a marker.
    max_age_ms: u64,
    /// When a changed state must be written to stay within the maximum age.
    due_ms: u64,
    /// No refresh starts earlier, except at a stop.
    rest_until_ms: u64,
    /// The cluster version at the last refresh, or at the start.
    version: Option<ClusterVersion>,
    /// The working time of the last successful refresh.
    busy_ms: u64,
}

/// The state of the file and of the member.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// None if the file is missing or unreadable.
    pub origin: Option<Origin>,
    /// Index and term of the last applied entry.
    pub applied: (u64, u64),
    /// The cluster version.
    pub version: Option<ClusterVersion>,
    /// Whether the member has lost its log and not caught up yet.
    pub is_rebuilding: bool,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Leave the file as it is.
    Keep,
    /// Write the current state.
    Refresh,
    /// Write a marker.
    Mark(Reason),
}

/// Why the file is a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The operator turned the database off.
    Disabled,
    /// The disk is nearly full.
    NoSpace,
    /// etcd would not know that the member has lost its votes.
    Rebuilding,
    /// The first refresh has not completed.
    Pending,
}

impl Reason {
    /// Returns a sentence for the marker and the log.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Disabled => "The member runs with --snap-db-max-age=0.",
            Self::NoSpace => "The disk has too little free space for a copy of the data.",
            Self::Rebuilding => "The member is being rebuilt from its peers.",
            Self::Pending => "The member has not written its database yet.",
        }
    }
}

impl Facts {
    /// Returns true if the file holds the member's state.
    #[must_use]
    pub fn is_current(&self) -> bool {
        matches!(self.origin, Some(Origin::Copy(it)) if (it.index, it.term) == self.applied)
    }
}

impl Policy {
    /// The longest refresh that a stop waits for.
    pub const STOP_MS: u64 = 5_000;

    /// Creates the schedule of a member that starts at this cluster version.
    #[must_use]
    pub fn new(max_age_ms: u64, version: Option<ClusterVersion>) -> Self {
        let due_ms = START_DELAY_MS.min(max_age_ms);
        Self { max_age_ms, due_ms, rest_until_ms: 0, version, busy_ms: 0 }
    }

    /// Returns the next step of a running member.
    #[must_use]
    pub fn decide(&self, now_ms: u64, facts: &Facts) -> Action {
        // Only a copy with data has a known age. A new cluster version decides which etcd may
        // start, so it does not wait either.
        let is_recent = matches!(facts.origin, Some(Origin::Copy(stamp)) if stamp.index > 0);
        let is_urgent = !is_recent || facts.version != self.version;
        self.action(facts, now_ms >= self.rest_until_ms && (is_urgent || now_ms >= self.due_ms))
    }

    /// Returns the last step of a member that stops.
    #[must_use]
    pub fn decide_at_stop(&self, facts: &Facts) -> Action {
        self.action(facts, self.busy_ms < Self::STOP_MS)
    }

    fn action(&self, facts: &Facts, may_refresh: bool) -> Action {
        let mark = |reason| match facts.origin {
            Some(Origin::Marker) => Action::Keep,
            Some(Origin::Copy(_) | Origin::Other) | None => Action::Mark(reason),
        };
        if self.max_age_ms == 0 {
            mark(Reason::Disabled)
        } else if facts.is_rebuilding {
            mark(Reason::Rebuilding)
        } else if facts.origin.is_none() {
            mark(Reason::Pending)
        } else if may_refresh && !facts.is_current() {
            Action::Refresh
        } else {
            Action::Keep
        }
    }

    /// Records a refresh that ran from `began_ms` to `ended_ms` and worked for `busy_ms` of that.
    pub fn refreshed(&mut self, facts: &Facts, began_ms: u64, ended_ms: u64, busy_ms: u64) {
        (self.version, self.busy_ms) = (facts.version, busy_ms);
        self.rest_until_ms = began_ms + busy_ms * DUTY_DIVISOR;
        // A change just after `began_ms` must be in the file in time, even if the next refresh
        // takes twice as long.
        let lead_ms = 2 * (ended_ms - began_ms) + MARGIN_MS;
        self.due_ms = began_ms.saturating_add(self.max_age_ms.saturating_sub(lead_ms));
    }

    /// Records a refresh that failed after working for `busy_ms`.
    pub fn failed(&mut self, now_ms: u64, busy_ms: u64) {
        self.rest_until_ms = now_ms + RETRY_MS.min(self.max_age_ms).max(busy_ms * DUTY_DIVISOR);
    }
}

/// Returns true if the rest of a database of `total` bytes fits into `available` bytes and leaves
/// a reserve. Replacing a marker takes space for two, or the next refresh would bring it back.
#[must_use]
pub fn has_space(available: u64, written: u64, total: u64, replaces_marker: bool) -> bool {
    let second = if replaces_marker { total } else { 0 };
    available >= total.saturating_sub(written) + second + reserve(total)
}

/// Returns true if the log and the checkpoints need the space of a database of this size.
#[must_use]
pub fn should_release(available: u64, bytes: u64) -> bool {
    bytes >= RELEASE_BYTES_MIN && available < reserve(bytes) / 2
}

/// A small database needs only a small reserve, because it cannot be what fills the disk. A large
/// store also needs space to rewrite its files.
fn reserve(bytes: u64) -> u64 {
    bytes.saturating_mul(8).min(RESERVE_BYTES + bytes / 4)
}
