//! The names of objects. They say enough to plan a restore from a listing alone.
//!
//! ```text
//! <cluster>-<member>-<time>/            a timeline, and when it began
//!     log/<point>_<point>               a batch: the entries after one point up to the other
//!     parts/<point>_<number>            a part of a snapshot
//!     snapshots/<point>                 its manifest, written after all parts
//!     verified/<point>_<time>           when it passed a test restore
//! ```
//!
//! A point is `<time>-<index>-<revision>`; times are milliseconds since 1970. Each batch starts at
//! the point at which the one before ends, so a missing batch shows in the names.

use std::fmt;

use quoin_wal::Metadata;

use crate::clock::Timestamp;

pub(crate) const LOG: &str = "log";
pub(crate) const PARTS: &str = "parts";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const VERIFIED: &str = "verified";

/// The name of a timeline. Names are ordered by when the timelines began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimelineId {
    pub(crate) began: Timestamp,
    pub(crate) cluster: u64,
    pub(crate) member: u64,
}

/// A place in a timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// For a snapshot, when it was taken. In the log, every write that was acknowledged before
    /// this time is before the point.
    pub time: Timestamp,
    /// The last entry before the point.
    pub index: u64,
    /// The revision after that entry. In the log it is a lower bound.
    pub revision: i64,
}

/// The name of a batch. Names are ordered by their end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId {
    pub(crate) end: Point,
    pub(crate) start: Point,
}

impl TimelineId {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.splitn(3, '-');
        let mut hex = || u64::from_str_radix(fields.next()?, 16).ok();
        let (cluster, member) = (hex()?, hex()?);
        let id = Self { cluster, member, began: Timestamp(number(fields.next()?)?) };
        (id.to_string() == name).then_some(id)
    }

    pub(crate) fn is_of(self, identity: Metadata) -> bool {
        self.cluster == identity.cluster && self.member == identity.node.0
    }

    pub(crate) fn batch(self, batch: BatchId) -> String {
        format!("{self}/{LOG}/{}_{}", batch.start.name(), batch.end.name())
    }

    pub(crate) fn part(self, snapshot: Point, number: u64) -> String {
        format!("{self}/{PARTS}/{}_{number}", snapshot.name())
    }

    pub(crate) fn manifest(self, snapshot: Point) -> String {
        format!("{self}/{SNAPSHOTS}/{}", snapshot.name())
    }

    pub(crate) fn verified(self, snapshot: Point, at: Timestamp) -> String {
        format!("{self}/{VERIFIED}/{}_{}", snapshot.name(), at.0)
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}-{}", self.cluster, self.member, self.began.0)
    }
}

impl Point {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.splitn(3, '-').map(number);
        let (time, index) = (Timestamp(fields.next()??), fields.next()??);
        Some(Self { time, index, revision: fields.next()??.try_into().ok()? })
    }

    /// Reads `<point>_<number>`.
    pub(crate) fn parse_with_number(name: &str) -> Option<(Self, u64)> {
        let (point, rest) = name.split_once('_')?;
        Some((Self::parse(point)?, number(rest)?))
    }

    fn name(self) -> String {
        format!("{}-{}-{}", self.time.0, self.index, self.revision)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({}, entry {})", self.revision, self.time, self.index)
    }
}

impl BatchId {
    /// An idle member ships batches without entries, to record that time has passed.
    pub(crate) fn has_entries(self) -> bool {
        self.start.index < self.end.index
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (start, end) = name.split_once('_')?;
        let (start, end) = (Point::parse(start)?, Point::parse(end)?);
        // A batch that did not advance would be its own predecessor.
        (start < end && start.index <= end.index).then_some(Self { end, start })
    }
}

/// Reads a number as it is written here. It has at most 63 bits, so adding to it cannot overflow.
fn number(text: &str) -> Option<u64> {
    let number: i64 = text.parse().ok()?;
    u64::try_from(number).ok().filter(|number| number.to_string() == text)
}
