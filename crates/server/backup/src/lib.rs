//! Continuous backups to a directory or S3, and point-in-time restores.
//!
//! A member's backup is a *timeline*: its committed Raft log without gaps, split into *batches*,
//! plus periodic snapshots of its state. Raft entries have no timestamps, so batches also hold
//! *marks*, which record the last entry at a given time. A restore loads a snapshot and replays the
//! later entries with the store's own apply function.
//!
//! Invariants:
//! - A timeline is written by one member and holds one history. If it cannot be continued (entries
//!   are no longer in the WAL, or the member was restored), a new timeline starts.
//! - Objects are written whole and are immutable. Every read verifies an object's content and name.
//! - A backup never blocks the member, because it reads entries from the WAL files.
//! - A restore either reaches its target or fails with the name of the missing object.
//! - Objects from different histories are never combined, and one history never prunes another.
//!
//! Suggested reading order: `names` (object layout), `seal` (compression and encryption),
//! `repository` (object store access), `marks`, `batch`, `snapshot`, `timeline` (listings),
//! `ancestry`, `plan` (resolving a target), `histories`, `restore`, `omissions`, `verify`, `prune`,
//! `shipper` (the upload threads).
//!
//! The caller provides access to the server ([`BackupSource`]) and sets the membership of a
//! restored cluster.
//!
//! To measure the effect on throughput, compare the server with a wrapper that enables backups:
//!
//! ```text
//! printf '#!/bin/sh\nexec %s "$@" --backup-to file://%s\n' \
//!     "$PWD/target/release/etcd" "$(mktemp -d)" > target/etcd-with-backup
//! chmod +x target/etcd-with-backup
//! cargo xtask bench compare --reference target/release/etcd --ours target/etcd-with-backup \
//!     --workloads put --loads 8x1,100x10 --seconds 6
//! ```

mod ancestry;
mod batch;
mod clock;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod histories;
mod marks;
mod metrics;
mod names;
mod omissions;
mod plan;
mod planted;
mod prune;
#[cfg(feature = "remote")]
mod remote_member;
mod repository;
mod restore;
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
pub use histories::{group_by_history, member_name};
pub use metrics::BackupMetrics;
pub use names::{Point, TimelineId};
pub use omissions::{Omission, omissions};
pub use plan::{RestorePlan, RestoreTarget};
#[cfg(feature = "remote")]
pub use remote_member::RemoteMember;
pub use repository::Repository;
pub use restore::restore;
pub use scratch::{RESTORE_SCRATCH, Scratch};
pub use shipper::{BackupSettings, Shipper};
pub use snapshot::SnapshotFile;
pub use source::{BackupSource, Observation};
pub use timeline::{Timeline, TimelineRange};
pub use verify::verify;
