//! Continuous backups to a directory or to S3, and restores to a point in time.
//!
//! A member's backup is a *timeline*: its committed log without gaps, cut into *batches*, and
//! snapshots of its state now and then. Entries carry no time, so batches also hold *marks*: which
//! entry was the last one at which moment. A restore loads a snapshot and applies the entries after
//! it with the store's own apply function.
//!
//! Invariants:
//! - A timeline is written by one member and holds one history. When that cannot be continued
//!   (entries are gone, or the member was restored), a new timeline begins.
//! - Objects are written whole and never changed. Each is checked, with its name, when it is read.
//! - The member never waits for a backup: entries are read from the files of its log.
//! - A restore reaches its target or fails with the name of what is missing.
//! - Objects of different histories are never combined, and neither history prunes the other.
//!
//! In reading order: `names` (which objects there are), `seal` (compression and encryption),
//! `repository` (the object store), `marks`, `batch`, `snapshot`, `timeline` (a listing),
//! `lineage`, `plan` (what a target needs), `restore`, `omissions`, `verify`, `prune`, `shipper`
//! (the threads that write).
//!
//! Not here: how a server is asked for its state ([`Source`]), and the members of a new cluster.

mod batch;
mod clock;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod lineage;
mod marks;
mod metrics;
mod names;
mod omissions;
mod plan;
mod planted;
mod prune;
mod repository;
mod restore;
mod s3;
mod scratch;
mod seal;
mod shipper;
mod snapshot;
mod source;
#[cfg(test)]
mod tests;
mod timeline;
mod verify;

pub use clock::Timestamp;
pub use error::Error;
pub use metrics::Metrics;
pub use names::{Point, TimelineId};
pub use omissions::{Omission, omissions};
pub use plan::{Plan, Target};
pub use repository::Repository;
pub use restore::restore;
pub use scratch::{RESTORE_SCRATCH, Scratch};
pub use shipper::{Settings, Shipper};
pub use snapshot::SnapshotFile;
pub use source::{Observation, Source};
pub use timeline::{Span, Timeline};
pub use verify::verify;
