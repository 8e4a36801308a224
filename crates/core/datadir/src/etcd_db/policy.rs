//! Decides when `member/snap/db` is refreshed, and when a placeholder replaces it.
//!
//! A *scheduled* refresh keeps the file within its maximum age. A *prompt* one follows a write at
//! once, so that a copy of the file is nearly as current as one of etcd's. Even an append scans the
//! whole index, so prompt refreshes need a light load, and have a small budget of their own.
//! A member without a leader does not wait for either, because a recovery may copy its file next.
//!
//! Times are milliseconds of a monotonic clock that starts with the member.

use quoin_store::{AppliedEntry, ClusterVersion};

use super::Origin;
use crate::budget::{Space, Writer};

/// Limits refreshes to 1/20 (5%) of the disk's time.
const DUTY_DIVISOR: u64 = 20;
/// Limits prompt refreshes to 1/500 (0.2%) of the time.
const PROMPT_DIVISOR: u64 = 500;
/// The most work for prompt refreshes that a quiet member saves up.
const PROMPT_CREDIT_MS_MAX: u64 = 2_000;
/// The most entries between two polls that count as a light load.
const LIGHT_ENTRIES_MAX: u64 = 200;
/// The entries that pay for one refresh. etcd commits its file after each entry of a light load,
/// and a refresh with its share of the rewrites costs the device about as much as six commits.
const PROMPT_ENTRIES: u64 = 10;
/// The most entries that a member saves up for prompt refreshes.
const PROMPT_CREDIT_ENTRIES_MAX: u64 = 3 * PROMPT_ENTRIES;
/// This much time counts as an entry, so that sparse writes do not wait long for their refresh.
const MS_PER_ENTRY: u64 = 4_000;
/// After this long without an entry, a refresh needs no credit of entries. A script that has
/// finished writing may copy the file next.
const QUIET_MS_MIN: u64 = 5_000;
/// A member that has no leader for this long is not just in an election.
const LEADERLESS_MS_MIN: u64 = 2_000;
/// The least time between two refreshes for the lack of a leader.
const LEADERLESS_INTERVAL_MS_MIN: u64 = 10_000;
/// The first refresh after a start reads the whole file, so it is prompt only for a smaller store.
const SMALL_STORE_BYTES: u64 = 16 << 20;
/// Delay after startup before refreshing a database that is valid but stale.
const START_DELAY_MS: u64 = 10_000;
/// Delay before retrying a failed refresh.
const RETRY_MS: u64 = 30_000;
/// Refreshes start this much early, to allow for the caller's polling interval.
const MARGIN_MS: u64 = 2_000;
/// A database smaller than this is never replaced by a placeholder to free disk space.
const RELEASE_BYTES_MIN: u64 = 1 << 20;
/// The file has no checksums, so a page that the disk has corrupted must not be reused forever.
const REUSE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Schedules refreshes of `member/snap/db`.
#[derive(Debug)]
pub struct RefreshPolicy {
    /// Maximum staleness of the file. Zero disables the copy and keeps a placeholder in its place.
    max_age_ms: u64,
    /// The start of the last successful refresh.
    refreshed_at_ms: Option<u64>,
    /// Earliest time of the next refresh, except at shutdown.
    cooldown_until_ms: u64,
    /// The time from which the budget of prompt refreshes is unused.
    paid_until_ms: u64,
    /// The value of [`earned_entries`] from which their budget of entries is unused.
    paid_until_entries: u64,
    /// Earliest time of the next refresh for the lack of a leader.
    leaderless_cooldown_until_ms: u64,
    /// The cluster version at the last refresh, or at startup.
    version: Option<ClusterVersion>,
    /// The duration of the last refresh that wrote the whole file, or of a longer one since.
    rewrite_ms: u64,
    /// Whether the file has pages from an earlier refresh.
    has_old_pages: bool,
    /// Whether the last refresh has left too many dead pages.
    has_many_dead_pages: bool,
    /// The time after which the file must not keep old pages. Each whole write renews it.
    reuse_until_ms: u64,
}

/// The state of the file and of the member, as input to the refresh policy.
#[derive(Clone, Copy, Debug)]
pub struct RefreshInputs {
    /// The kind of file in place, or `None` if it is missing or unreadable.
    pub origin: Option<Origin>,
    /// The last applied entry.
    pub applied: AppliedEntry,
    /// The number of entries applied since the previous poll.
    pub recent_entries: u64,
    /// How long the member has applied no entry.
    pub quiet_ms: u64,
    /// The size of the member's data.
    pub store_bytes: u64,
    /// The cluster version.
    pub version: Option<ClusterVersion>,
    /// Whether the member has lost its log and not caught up yet.
    pub is_rebuilding: bool,
    /// How long the member has had no leader, or 0 if it has one.
    pub leaderless_ms: u64,
}

/// The action to take on `member/snap/db`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefreshAction {
    /// Leave the file as it is.
    Keep,
    /// Write the current state.
    Refresh,
    /// Write the current state to a new file.
    Rewrite,
    /// Write the current state at shutdown, as quickly as possible.
    Finish,
    /// Write a placeholder.
    WritePlaceholder(PlaceholderReason),
}

/// The result of a refresh.
#[derive(Clone, Copy, Debug)]
pub struct Refreshed {
    /// The size of the file.
    pub file_bytes: u64,
    /// The part of it that this refresh wrote.
    pub written_bytes: u64,
    /// The size that it would have without dead pages.
    pub compact_bytes: u64,
}

/// The reason for replacing the database with a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceholderReason {
    /// The operator disabled the database copy.
    Disabled,
    /// The disk is nearly full.
    NoSpace,
    /// The member is being rebuilt. etcd must not start from its files, because etcd would not know
    /// that the member's votes were lost.
    Rebuilding,
    /// The first refresh has not completed.
    Pending,
}

impl PlaceholderReason {
    /// Returns the explanation that is written into the placeholder and logged.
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

impl RefreshAction {
    /// Returns true if the action must leave space for a second copy of the database.
    ///
    /// A running member that replaces a [placeholder](crate::etcd_db) must, or it could soon have
    /// to restore the placeholder.
    #[must_use]
    pub fn needs_spare_space(self, facts: &RefreshInputs) -> bool {
        facts.origin == Some(Origin::Placeholder) && self != Self::Finish
    }
}

impl RefreshInputs {
    /// Returns true if the file is up to date with the member's last applied entry.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let AppliedEntry { index, term } = self.applied;
        matches!(self.origin, Some(Origin::Copy(it)) if it.index == index && it.term == term)
    }

    fn is_leaderless(&self) -> bool {
        self.leaderless_ms >= LEADERLESS_MS_MIN
    }
}

impl RefreshPolicy {
    /// Shutdown waits at most this long for a final refresh.
    pub const STOP_MS: u64 = 5_000;
    /// The rate of a refresh that shares the disk with requests: 50 MB/s.
    pub const BYTES_PER_MS: u64 = 50_000;

    /// Creates the schedule for a member that starts at cluster version `version`. A maximum age of
    /// zero keeps a placeholder in place of the database.
    #[must_use]
    pub fn new(max_age_ms: u64, version: Option<ClusterVersion>) -> Self {
        Self {
            max_age_ms,
            refreshed_at_ms: None,
            cooldown_until_ms: 0,
            paid_until_ms: 0,
            paid_until_entries: 0,
            leaderless_cooldown_until_ms: 0,
            version,
            rewrite_ms: 0,
            has_old_pages: false,
            has_many_dead_pages: false,
            reuse_until_ms: REUSE_MS_MAX,
        }
    }

    /// Schedules the first rewrite of a file that an earlier process refreshed at `written_ms`, for
    /// the end of that day. `written_ms` and `start_ms` are Unix times.
    ///
    /// The file does not record its last rewrite. A day counted from each start would never end on
    /// a member that restarts often. Days begin at another time on each member, so that they do not
    /// rewrite together.
    pub fn inherit(&mut self, member_id: u64, written_ms: u64, start_ms: u64) {
        let time_of_day_ms = written_ms.wrapping_add(member_id % REUSE_MS_MAX) % REUSE_MS_MAX;
        let end_ms = written_ms.saturating_add(REUSE_MS_MAX - time_of_day_ms);
        self.reuse_until_ms = end_ms.saturating_sub(start_ms).min(REUSE_MS_MAX);
    }

    /// Returns the action that a running member should take on its copy in `member/snap/db`.
    ///
    /// `Refresh` may append only the changed pages. The file has no checksums, so a periodic
    /// `Rewrite` replaces all of them.
    #[must_use]
    pub fn decide(&self, now_ms: u64, facts: &RefreshInputs) -> RefreshAction {
        // Refresh without delay unless the file is a nonempty quoin copy, the only kind with a
        // known age. A cluster version change is also urgent, because it determines which etcd can
        // start.
        let is_recent = matches!(facts.origin, Some(Origin::Copy(stamp)) if stamp.index > 0);
        let is_urgent = !is_recent || facts.version != self.version;
        let is_due = is_urgent || self.may_be_prompt(now_ms, facts) || now_ms >= self.due_ms(facts);
        let may_be_copied = facts.is_leaderless() && now_ms >= self.leaderless_cooldown_until_ms;

        let write = if may_be_copied && !facts.is_current() {
            RefreshAction::Refresh
        } else if now_ms < self.cooldown_until_ms {
            RefreshAction::Keep
        } else if now_ms >= self.reuse_until_ms && (self.has_old_pages || !facts.is_current()) {
            RefreshAction::Rewrite
        } else if !facts.is_current() && is_due {
            RefreshAction::Refresh
        } else {
            RefreshAction::Keep
        };
        self.unless_marked(facts, write)
    }

    /// Returns whether a refresh ahead of the schedule is cheap enough.
    fn may_be_prompt(&self, now_ms: u64, facts: &RefreshInputs) -> bool {
        let is_light = facts.recent_entries <= LIGHT_ENTRIES_MAX;
        let can_append = self.refreshed_at_ms.is_some();
        let debt_ms = self.paid_until_ms.saturating_sub(now_ms);
        let debt_entries = self.paid_until_entries.saturating_sub(earned_entries(now_ms, facts));
        let has_entries =
            debt_entries <= PROMPT_CREDIT_ENTRIES_MAX || facts.quiet_ms >= QUIET_MS_MIN;
        let has_credit = has_entries && debt_ms <= PROMPT_CREDIT_MS_MAX * PROMPT_DIVISOR;
        is_light && has_credit && (can_append || facts.store_bytes < SMALL_STORE_BYTES)
    }

    /// Returns the time at which a refresh must start to keep the file within the maximum age.
    fn due_ms(&self, facts: &RefreshInputs) -> u64 {
        let Some(refreshed_at_ms) = self.refreshed_at_ms else {
            return START_DELAY_MS.min(self.max_age_ms);
        };

        // Allow for a write of the whole file that takes twice as long as expected. The store may
        // have grown much since the last one.
        let expected_ms = self.rewrite_ms.max(facts.store_bytes / Self::BYTES_PER_MS);
        let lead_ms = 2 * expected_ms + MARGIN_MS;
        refreshed_at_ms.saturating_add(self.max_age_ms.saturating_sub(lead_ms))
    }

    /// Returns the next action of a member that shuts down: first a refresh, and then a rewrite
    /// that is due and quick, because the next start does not know of it.
    ///
    /// The refresh is always tried, because a slow one does not predict the next.
    #[must_use]
    pub fn decide_at_stop(&self, now_ms: u64, facts: &RefreshInputs) -> RefreshAction {
        let is_expired = self.has_old_pages && now_ms >= self.reuse_until_ms;
        let is_rewrite_due = is_expired || self.has_many_dead_pages;
        let is_quick = facts.store_bytes / Self::BYTES_PER_MS < Self::STOP_MS;

        let write = if !facts.is_current() {
            RefreshAction::Finish
        } else if is_rewrite_due && is_quick {
            RefreshAction::Rewrite
        } else {
            RefreshAction::Keep
        };
        self.unless_marked(facts, write)
    }

    /// Returns the action after `failed` did not fit on the disk. A database that cannot be
    /// refreshed would pass for a recent one, but an append may still fit where a rewrite does not.
    ///
    /// `WritePlaceholder` replaces the stale database.
    #[must_use]
    pub fn decide_without_space(failed: RefreshAction, facts: &RefreshInputs) -> RefreshAction {
        if failed == RefreshAction::Rewrite || facts.origin == Some(Origin::Placeholder) {
            RefreshAction::Keep
        } else {
            RefreshAction::WritePlaceholder(PlaceholderReason::NoSpace)
        }
    }

    /// Returns the action for a defragmentation, which drops corrupt pages and the compacted values
    /// in dead ones.
    #[must_use]
    pub fn decide_on_request(&self, facts: &RefreshInputs) -> RefreshAction {
        self.unless_marked(facts, RefreshAction::Rewrite)
    }

    /// Returns `write`, unless `member/snap/db` must be a [placeholder](crate::etcd_db). That is so
    /// if the copy is disabled, the member is being rebuilt, or the file is unreadable.
    fn unless_marked(&self, facts: &RefreshInputs, write: RefreshAction) -> RefreshAction {
        let placeholder = |reason| match facts.origin {
            Some(Origin::Placeholder) => RefreshAction::Keep,
            Some(Origin::Copy(_) | Origin::Other) | None => RefreshAction::WritePlaceholder(reason),
        };
        if self.max_age_ms == 0 {
            placeholder(PlaceholderReason::Disabled)
        } else if facts.is_rebuilding {
            placeholder(PlaceholderReason::Rebuilding)
        } else if facts.origin.is_none() {
            placeholder(PlaceholderReason::Pending)
        } else {
            write
        }
    }

    /// Records a refresh that ran from `started_ms` to `finished_ms` and was busy for `busy_ms` of
    /// that time.
    ///
    /// The cooldown limits the share of the disk's time that refreshes take.
    pub fn refreshed(
        &mut self,
        facts: &RefreshInputs,
        started_ms: u64,
        finished_ms: u64,
        busy_ms: u64,
        outcome: Refreshed,
    ) {
        let is_append = outcome.written_bytes < outcome.file_bytes;
        self.version = facts.version;
        self.refreshed_at_ms = Some(started_ms);
        self.cooldown_until_ms = started_ms + busy_ms * DUTY_DIVISOR;
        self.has_old_pages = is_append;
        self.has_many_dead_pages = !has_few_dead_pages(outcome.file_bytes, outcome.compact_bytes);
        if !is_append {
            self.reuse_until_ms = started_ms + REUSE_MS_MAX;
        }

        // Bytes count too, because they wear a fast disk as much as a slow one. The debt is
        // limited, so that one large rewrite delays prompt refreshes by at most the maximum age.
        let cost_ms = busy_ms.max(outcome.written_bytes / Self::BYTES_PER_MS);
        let debt_ms = self.paid_until_ms.saturating_sub(started_ms) + cost_ms * PROMPT_DIVISOR;
        let debt_ms_max = self.max_age_ms.saturating_add(PROMPT_CREDIT_MS_MAX * PROMPT_DIVISOR);
        self.paid_until_ms = started_ms + debt_ms.min(debt_ms_max);

        let earned = earned_entries(started_ms, facts);
        let debt_entries = self.paid_until_entries.saturating_sub(earned);
        let debt_entries = debt_entries.min(PROMPT_CREDIT_ENTRIES_MAX) + PROMPT_ENTRIES;
        self.paid_until_entries = earned + debt_entries;

        if facts.is_leaderless() {
            let interval_ms = LEADERLESS_INTERVAL_MS_MIN.max(cost_ms * DUTY_DIVISOR);
            self.leaderless_cooldown_until_ms = started_ms + interval_ms;
        }

        let took_ms = finished_ms - started_ms;
        self.rewrite_ms = if is_append { self.rewrite_ms.max(took_ms) } else { took_ms };
    }

    /// Records that `action` failed after working for `busy_ms`. A failed rewrite delays only the
    /// next rewrite, because appends may still work.
    pub fn failed(&mut self, action: RefreshAction, now_ms: u64, busy_ms: u64) {
        let rest_ms = busy_ms * DUTY_DIVISOR;
        if action == RefreshAction::Rewrite {
            self.reuse_until_ms = now_ms + RETRY_MS.max(rest_ms);
        } else {
            self.cooldown_until_ms = now_ms + RETRY_MS.min(self.max_age_ms).max(rest_ms);
            self.leaderless_cooldown_until_ms = self.cooldown_until_ms;
        }
    }
}

/// Returns a count that grows with each applied entry, and slowly with time.
fn earned_entries(now_ms: u64, facts: &RefreshInputs) -> u64 {
    facts.applied.index + now_ms / MS_PER_ENTRY
}

/// Returns true if at most a third of a file of `file_bytes` is dead. Without dead pages, it would
/// have `compact_bytes`.
pub(super) fn has_few_dead_pages(file_bytes: u64, compact_bytes: u64) -> bool {
    file_bytes <= compact_bytes + compact_bytes / 2
}

/// Returns true if the quota allows the dead pages of a file of `file_bytes`.
///
/// After a rollback, etcd counts the dead pages against its quota, and would raise NOSPACE for the
/// whole cluster. They therefore take at most half of what the quota leaves. If it leaves nothing,
/// a rewrite would not prevent that alarm.
pub(super) fn suits_quota(file_bytes: u64, compact_bytes: u64, quota_bytes: u64) -> bool {
    if compact_bytes >= quota_bytes {
        return true;
    }
    file_bytes <= compact_bytes + (quota_bytes - compact_bytes) / 2
}

/// Returns true if the rest of a `total`-byte write of `member/snap/db` fits on the disk.
///
/// With [`RefreshAction::needs_spare_space`], that takes space for two copies. Otherwise the
/// refresh fits if the database then need not give way.
#[must_use]
pub fn has_space(space: &Space, written: u64, total: u64, needs_spare_space: bool) -> bool {
    let second = if needs_spare_space { total } else { 0 };
    let bytes = total.saturating_sub(written).saturating_add(second);

    // A small database is never removed to free space, so it may use the store's allowance.
    if total < RELEASE_BYTES_MIN {
        space.allowance(Writer::Store) >= bytes
    } else if needs_spare_space {
        space.fits_optional(bytes)
    } else {
        space.allowance(Writer::Optional) >= bytes
    }
}

/// Returns true if a database of `bytes` bytes must be replaced by a placeholder, to leave space
/// for the WAL and checkpoints.
#[must_use]
pub fn should_release(space: &Space, bytes: u64) -> bool {
    bytes >= RELEASE_BYTES_MIN && space.must_give_way()
}
