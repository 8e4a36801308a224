//! Converts between the store's state and etcd's bbolt database file.
//!
//! [`DbExport`] streams a view as a database file whose size is known in advance. [`DbImport`]
//! reads a file written by etcd 3.4 to 3.7 or by an export. Both use these rows:
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `alarm` | `AlarmMember` | empty |
//! | `auth` | `authRevision` | 8 bytes, big-endian |
//! | | `authEnabled` | 1 if authentication is enabled |
//! | `authRoles`, `authUsers` | name | role or user |
//! | `cluster` | `clusterVersion` | `3.7.0` |
//! | | `downgrade` | JSON: target version, enabled |
//! | `key` | main revision (8), `_`, sub revision (8), `t` for a tombstone | record |
//! | `lease` | ID, 8 bytes, big-endian | `Lease` |
//! | `members` | ID in hexadecimal | JSON |
//! | `members_removed` | ID in hexadecimal | `removed` |
//! | `meta` | `consistent_index`, `term` | of the last applied entry; 8 bytes, big-endian |
//! | | `confState` | JSON: voters, learners |
//! | | `scheduledCompactRev`, `finishedCompactRev` | a revision, encoded as in `key` |
//! | | `quoinV2Store` | the v2 keys, which etcd ignores; see `v2_row` |
//! | | `storageVersion` | `3.7.0`; since 3.6 |
//! | `quoinV2Nodes` | the start of a path | the v2 keys of a file that [`DbContents`] updates |
//!
//! etcd 3.4 does not know `term` and `confState` and leaves stale values in place. While the
//! cluster version is 3.4 or lower, export omits those rows and import ignores them.
//!
//! The member rows may be newer than the file's index, and a restored backup may list the members
//! of its source cluster. Before 3.6, membership and the v2 store therefore come from the
//! [`SnapFile`] next to the database plus the log after it ([`ClusterReplay`]).
//!
//! An import validates all rows, but keeps only the locations of the records. The records stay in
//! the file until a checkpoint copies them.

mod contents;
mod export;
mod export_error;
mod import;
mod keys;
mod receive;
mod replay;
mod rows;
#[cfg(test)]
mod tests;
mod v2;
mod v2_row;

pub use contents::{DbContents, DbOutput};
pub use export::DbExport;
pub use export_error::ExportError;
pub use import::{DbImport, ImportError};
pub(crate) use receive::remove_staged_and_spooled;
pub use receive::{AnnouncedSnapshot, ReceiveError, ReceivedDatabase};
pub use replay::ClusterReplay;
pub use v2::SnapFile;

const ALARM: &str = "alarm";
const AUTH: &str = "auth";
const AUTH_ROLES: &str = "authRoles";
const AUTH_USERS: &str = "authUsers";
const CLUSTER: &str = "cluster";
const KEY: &str = "key";
const LEASE: &str = "lease";
const MEMBERS: &str = "members";
const MEMBERS_REMOVED: &str = "members_removed";
const META: &str = "meta";

/// All bucket names, in file order.
const BUCKETS: [&str; 10] =
    [ALARM, AUTH, AUTH_ROLES, AUTH_USERS, CLUSTER, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META];

const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";
const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// Written only if there are deferred learners. etcd ignores the row.
const DEFERRED_LEARNERS: &[u8] = b"deferredLearners";
/// The witness's URL, if any. The record's name is omitted: etcd would keep it after a change of
/// the voters.
const WITNESS: &[u8] = b"witness";
const DOWNGRADE: &[u8] = b"downgrade";
const CONSISTENT_INDEX: &[u8] = b"consistent_index";
const TERM: &[u8] = b"term";
const CONF_STATE: &[u8] = b"confState";
const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The first etcd 3 minor version that writes the `storageVersion` row.
const STORAGE_VERSION_SINCE: u64 = 6;
