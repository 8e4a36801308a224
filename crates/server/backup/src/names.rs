//! Object names. They carry enough information to plan a restore from a listing alone.
//!
//! ```text
//! <cluster>-<member>-<time>/            a timeline, with its start time
//!     log/<point>_<point>               a batch: entries after the first point, up to the second
//!     parts/<point>_<number>            a part of a snapshot
//!     snapshots/<point>                 the snapshot's manifest, written after all parts
//!     verified/<point>_<time>           records when the snapshot passed a test restore
//! ```
//!
//! A point is `<time>-<index>-<revision>`, with times in Unix milliseconds. Each batch starts at
//! the end point of its predecessor, so the names reveal a missing batch.

use std::fmt;

use quoin_wal::WalMetadata;

use crate::clock::Timestamp;

pub(crate) const LOG: &str = "log";
pub(crate) const PARTS: &str = "parts";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const VERIFIED: &str = "verified";

/// Identifies a timeline. IDs are ordered by start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimelineId {
    pub(crate) started: Timestamp,
    pub(crate) cluster: u64,
    pub(crate) member: u64,
}

/// A position in a timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// For a snapshot, the time at which it was taken. For a log position, a time such that every
    /// write acknowledged earlier precedes the point.
    pub time: Timestamp,
    /// The index of the last entry before the point.
    pub index: u64,
    /// The revision after that entry. For a log position, this is a lower bound.
    pub revision: i64,
}

/// Identifies a batch by its start and end points. IDs are ordered by end point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId {
    pub(crate) end: Point,
    pub(crate) start: Point,
}

impl TimelineId {
    /// Returns the ID of the cluster that was backed up.
    pub fn cluster(self) -> u64 {
        self.cluster
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.splitn(3, '-');
        let cluster = u64::from_str_radix(fields.next()?, 16).ok()?;
        let member = u64::from_str_radix(fields.next()?, 16).ok()?;
        let started = Timestamp(number(fields.next()?)?);

        // Accept only the canonical spelling, because object names are built from the ID.
        let id = Self { started, cluster, member };
        (id.to_string() == name).then_some(id)
    }

    pub(crate) fn belongs_to(self, identity: WalMetadata) -> bool {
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
        write!(f, "{:016x}-{:016x}-{}", self.cluster, self.member, self.started.0)
    }
}

impl Point {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.splitn(3, '-');
        let time = Timestamp(number(fields.next()?)?);
        let index = number(fields.next()?)?;
        let revision = i64::try_from(number(fields.next()?)?).ok()?;
        Some(Self { time, index, revision })
    }

    /// Parses `<point>_<number>`.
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
    /// Returns whether the batch has entries. An idle member ships empty batches to record that
    /// time has passed.
    pub(crate) fn has_entries(self) -> bool {
        self.start.index < self.end.index
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (start, end) = name.split_once('_')?;
        let start = Point::parse(start)?;
        let end = Point::parse(end)?;

        // Require `start < end`: otherwise the batch would be its own predecessor.
        (start < end && start.index <= end.index).then_some(Self { end, start })
    }
}

/// Parses a canonical decimal number. The limit of 63 bits keeps later additions from overflowing.
fn number(text: &str) -> Option<u64> {
    let number: i64 = text.parse().ok()?;
    u64::try_from(number).ok().filter(|number| number.to_string() == text)
}
