//! The decisions of the disk budget, as functions of the free space and of the store's demand.
//!
//! From the last free byte upward, a volume has these bands:
//!
//! | band | size | who may use it |
//! |---|---|---|
//! | the WAL's reserve | an eighth of a WAL segment | the WAL; the store, except the last eighth |
//! | slack | as much again, for the writes in flight | also the store and the database |
//! | working space | the index, and the live records of the largest segment | also the store |
//! | the next checkpoint | the records that are only in memory | also the store |
//! | the database | what `member/snap/db` has yet to grow by | also the store and the database |
//! | margin | 128 MB and an eighth of the store, at most four times the store | the same |
//! | the rest | | also optional files |
//!
//! The first five bands are the *reserve*. The member lacks space once the whole margin is
//! used, and optional files give way once part of it is.

use quoin_wal::LogSpace;

/// The WAL's reserve is this fraction of a WAL segment.
pub(super) const LOG_RESERVE_DIVISOR: u64 = 8;
/// The allocated reserve changes in steps of this fraction of the WAL's reserve.
const STEP_DIVISOR: u64 = 8;

/// The margin of a store is this many times the WAL's reserve, plus an eighth of the store.
const MARGIN_LOG_RESERVES: u64 = 16;
const MARGIN_STORE_DIVISOR: u64 = 8;
/// A small store cannot grow fast enough to need that, so its margin is at most this multiple.
const MARGIN_STORE_MULTIPLE: u64 = 4;

/// The store leaves only this fraction of the WAL's reserve. A member that starts on a full disk
/// has no more than that reserve, and only a checkpoint can free space.
const LOG_FLOOR_DIVISOR: u64 = 8;

/// A class of writers, by priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The WAL, without which the member can neither vote nor acknowledge.
    Log,
    /// Checkpoints, garbage collection, received snapshots, imports and markers.
    Store,
    /// `member/snap/db`. It leaves the store the space to free more.
    Database,
    /// Files that the member can do without: the preallocated WAL segment and a backup's staging
    /// files.
    Optional,
}

/// The space that the store needs in order to keep writing checkpoints and to free space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The records that the next checkpoint writes.
    pub unflushed_bytes: u64,
    /// The checkpoint and key files, which a checkpoint may have to write again.
    pub index_bytes: u64,
    /// The most space that collecting one segment takes.
    pub collection_bytes: u64,
    /// The size of the stored data.
    pub stored_bytes: u64,
    /// The growth with which `member/snap/db` catches up with that data.
    pub database_bytes: u64,
    /// Whether checkpoints keep the WAL short.
    pub log: LogBacklog,
}

/// How much of the WAL no checkpoint has released.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogBacklog {
    /// No more than accumulates between checkpoints.
    #[default]
    Bounded,
    /// More than that, but no checkpoint has failed.
    Large,
    /// More than that, and the last checkpoint failed.
    Stuck,
}

/// How scarce space is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// More data fits.
    #[default]
    Ample,
    /// There is so little space that a lack of it does not end, because it would return at once.
    Low,
    /// The next checkpoint may not fit, or a required write fails. The member must take no more
    /// data.
    Full,
}

/// One volume of a member, at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The free space, including the space that the member has reserved.
    pub free_bytes: u64,
    /// The size of the WAL's reserve, even if the WAL is on another volume.
    pub log_reserve_bytes: u64,
    /// Whether the WAL is on this volume.
    pub has_log: bool,
    /// The store's demand, which is zero if the store is on another volume.
    pub demand: Demand,
}

/// The sizes that decide whether a rebuild fits on a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RebuildBytes {
    /// The new copy of the data.
    pub copied: u64,
    /// The current files, which the rebuild keeps.
    pub replaced: u64,
    /// The files that are already kept.
    pub kept: u64,
}

impl RebuildBytes {
    /// Returns the sizes of two directories together.
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            copied: self.copied + other.copied,
            replaced: self.replaced + other.replaced,
            kept: self.kept + other.kept,
        }
    }
}

impl Space {
    /// Returns the space that the member keeps from other processes.
    ///
    /// It covers the next checkpoint, garbage collection and the database. The WAL's reserve counts
    /// twice, to allow for the writes in flight when the disk becomes full.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        self.floor(Writer::Database) + self.log_bytes() + self.demand.database_bytes
    }

    /// Returns how much more the member may write before it lacks space.
    #[must_use]
    pub fn headroom(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes())
    }

    /// Returns the free space that `writer` must leave for writers of higher priority.
    #[must_use]
    pub fn floor(&self, writer: Writer) -> u64 {
        match writer {
            Writer::Log => 0,
            Writer::Store => self.log_bytes() / LOG_FLOOR_DIVISOR,
            Writer::Database => {
                let Demand { unflushed_bytes, index_bytes, collection_bytes, .. } = self.demand;
                self.log_bytes() + index_bytes + collection_bytes + unflushed_bytes
            }
            Writer::Optional => self.reserve_bytes() + self.margin_bytes(),
        }
    }

    /// Returns how many bytes `writer` may add.
    #[must_use]
    pub fn allowance(&self, writer: Writer) -> u64 {
        self.free_bytes.saturating_sub(self.floor(writer))
    }

    /// Returns whether `bytes` more of an optional file fit. They must leave a second margin, or
    /// the file would have to give way again soon.
    #[must_use]
    pub fn fits_optional(&self, bytes: u64) -> bool {
        self.allowance(Writer::Optional) >= bytes.saturating_add(self.margin_bytes())
    }

    /// Returns whether a new `member/snap/db` of `bytes` fits, and leaves the member some headroom.
    #[must_use]
    pub fn fits_database(&self, bytes: u64) -> bool {
        self.allowance(Writer::Database) > bytes + self.log_bytes()
    }

    /// Returns whether space is so low that optional files and unused pages must give way.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.allowance(Writer::Optional) == 0
    }

    /// Returns the level that makes the WAL save space: at `Low` it keeps fewer segments and
    /// none preallocated, and at `Full` it also rotates early.
    ///
    /// `Full` lasts as long as the member can lack space. A member that sits out gets only one more
    /// entry, and must rotate before it even if a checkpoint has just freed a little space.
    #[must_use]
    pub fn for_log(&self) -> LogSpace {
        if self.headroom() == 0 || self.free_bytes < self.resumption_bytes() {
            LogSpace::Full
        } else if self.is_low() {
            LogSpace::Low
        } else {
            LogSpace::Ample
        }
    }

    /// Returns the space for garbage collection: what the next checkpoint and the WAL leave. The
    /// WAL gets its whole reserve, or half of the rest if that is less.
    #[must_use]
    pub fn collection_allowance(&self) -> u64 {
        let checkpoint = self.demand.unflushed_bytes + self.demand.index_bytes;
        let rest = self.allowance(Writer::Store).saturating_sub(checkpoint);
        rest - (rest / 2).min(self.log_bytes() - self.floor(Writer::Store))
    }

    /// Returns the free space that a rebuild lacks.
    ///
    /// The old files stay until the operator deletes them, so the new copy must fit next to them
    /// without filling the disk. If files are kept already, the rebuild must also leave as much
    /// free as all kept files will take. Repeated rebuilds thus use at most half of the unused
    /// space.
    #[must_use]
    pub fn rebuild_shortfall(&self, bytes: RebuildBytes) -> u64 {
        let left_free = if bytes.kept == 0 { 0 } else { bytes.kept + bytes.replaced };
        (bytes.copied + self.resumption_bytes() + left_free).saturating_sub(self.free_bytes)
    }

    /// Returns how scarce space is on this volume.
    ///
    /// A member lacks space from `Full` until `Ample`, so that it does not flap. A WAL that
    /// checkpoints do not keep short also counts as pressure.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        if self.headroom() == 0 || self.demand.log == LogBacklog::Stuck {
            Pressure::Full
        } else if self.free_bytes < self.resumption_bytes() || self.demand.log == LogBacklog::Large
        {
            Pressure::Low
        } else {
            Pressure::Ample
        }
    }

    /// Returns the free space at which a member no longer lacks space.
    pub(super) fn resumption_bytes(&self) -> u64 {
        self.reserve_bytes() + self.log_reserve_bytes.min(self.reserve_bytes())
    }

    /// Returns the free space in which everything fits: two more WAL segments, and a new
    /// `member/snap/db`, which can take twice the size of the stored data.
    pub(super) fn plenty_bytes(&self) -> u64 {
        let segment_bytes = self.log_reserve_bytes * LOG_RESERVE_DIVISOR;
        let optional_bytes = 2 * segment_bytes + 2 * self.demand.stored_bytes;
        self.floor(Writer::Optional) + self.margin_bytes() + optional_bytes
    }

    /// Returns the space to allocate in advance: the reserve, in whole steps.
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.reserve_bytes().next_multiple_of(self.step_bytes())
    }

    /// Returns the granularity in which the allocated reserve grows.
    pub(super) fn step_bytes(&self) -> u64 {
        (self.log_reserve_bytes / STEP_DIVISOR).max(1)
    }

    /// Returns the space reserved for the WAL, or 0 if the WAL is on another volume.
    fn log_bytes(&self) -> u64 {
        if self.has_log { self.log_reserve_bytes } else { 0 }
    }

    /// Returns the space above the reserve that optional files must leave for the store to grow.
    fn margin_bytes(&self) -> u64 {
        let stored = self.demand.stored_bytes;
        let margin = MARGIN_LOG_RESERVES * self.log_reserve_bytes + stored / MARGIN_STORE_DIVISOR;
        margin.min(stored.saturating_mul(MARGIN_STORE_MULTIPLE))
    }
}
