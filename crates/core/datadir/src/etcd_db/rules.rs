//! Decides about the space of `member/snap/db`, and about the WAL records that wait for the file.

use crate::budget::Space;

/// How long a page stays unchanged after it has become unreachable, for a copy that is in progress.
const HOLD_MS: u64 = 60_000;
/// The hold also expires once this fraction of the file has been written, which bounds its cost.
const HOLD_DIVISOR: u64 = 4;
/// A file may have this many free bytes, plus as many as it uses, before it shrinks.
const GAP_BYTES: u64 = 64 << 10;
/// While space is scarce, only this fraction of the used bytes counts.
const SCARCE_GAP_DIVISOR: u64 = 32;

/// The reason for replacing the database with a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceholderReason {
    /// The operator disabled the database copy.
    Disabled,
    /// The member is being rebuilt. etcd must not start from its files, because etcd would not know
    /// that the member's votes were lost.
    Rebuilding,
    /// A new file is being written, and no old one is available or fits next to it.
    Pending,
}

/// The sizes that decide whether pages are reused at once, and whether the file shrinks.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileSizes {
    pub(super) used_bytes: u64,
    /// The size that etcd would count against its quota.
    pub(super) high_water_bytes: u64,
    pub(super) quota_bytes: u64,
    pub(super) is_disk_low: bool,
}

/// Where a new file fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    NextToOld,
    InsteadOfOld,
    Nowhere,
}

/// A checkpoint whose WAL record waits for the database. etcd refuses to start if the log records a
/// later snapshot than the database has.
#[derive(Clone, Copy, Debug)]
pub struct WaitingRecord {
    /// The checkpoint's last entry.
    pub index: u64,
    /// The database's last entry, or `u64::MAX` if nothing should wait for it.
    pub copied: u64,
    /// The time since the checkpoint was written.
    pub waited_ms: u64,
    /// The number of checkpoints that were written since.
    pub newer_checkpoints: u64,
    /// Whether the member stops or lacks space.
    pub is_urgent: bool,
}

impl PlaceholderReason {
    /// Returns the explanation that is written into the placeholder and logged.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Disabled => "The member runs with --snap-db-max-age=0.",
            Self::Rebuilding => "The member is being rebuilt from its peers.",
            Self::Pending => "The member has not written its database yet.",
        }
    }
}

impl FileSizes {
    /// Returns whether pages that have been held for `held_ms` may be reused, after `written_bytes`
    /// more were written.
    pub(super) fn may_reuse(self, held_ms: u64, written_bytes: u64) -> bool {
        self.is_scarce() || held_ms >= HOLD_MS || written_bytes >= self.used_bytes / HOLD_DIVISOR
    }

    /// Returns whether `free_bytes` are worth giving back to the file system. Kubernetes' history
    /// alone halves at each compaction, and grows again.
    pub(super) fn is_wasteful(self, free_bytes: u64) -> bool {
        let divisor = if self.is_scarce() { SCARCE_GAP_DIVISOR } else { 1 };
        free_bytes > GAP_BYTES + self.used_bytes / divisor
    }

    /// Returns true if the disk is nearly full, or if the unused pages take more than half of what
    /// the quota leaves. After a rollback, etcd would soon raise NOSPACE for the whole cluster.
    pub(super) fn is_scarce(self) -> bool {
        let left_bytes = self.quota_bytes.saturating_sub(self.used_bytes);
        let unused_bytes = self.high_water_bytes - self.used_bytes;
        self.is_disk_low || unused_bytes >= left_bytes / 2
    }
}

impl Placement {
    /// Returns where `new_bytes` fit without making the member lack space, if removing the old file
    /// frees `old_bytes`.
    pub(super) fn find(space: &Space, new_bytes: u64, old_bytes: u64) -> Self {
        if space.fits_database(new_bytes) {
            Self::NextToOld
        } else if (Space { free_bytes: space.free_bytes + old_bytes, ..*space })
            .fits_database(new_bytes)
        {
            Self::InsteadOfOld
        } else {
            Self::Nowhere
        }
    }
}

impl WaitingRecord {
    /// The longest wait.
    pub const WAIT_MS_MAX: u64 = 10_000;
    /// This bounds the WAL that the wait keeps from being released.
    const NEWER_CHECKPOINTS_MAX: u64 = 8;

    /// Returns whether the record should be written now.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.copied >= self.index
            || self.is_urgent
            || self.waited_ms >= Self::WAIT_MS_MAX
            || self.newer_checkpoints >= Self::NEWER_CHECKPOINTS_MAX
    }
}
