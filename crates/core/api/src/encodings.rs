//! The encodings with which quoin stores facts of its own in etcd's log entries and WAL records.
//!
//! etcd must be able to apply every entry, so each fact is in a place that etcd ignores or
//! preserves. `docs/internals/encodings.md` states what etcd does with each. A value here is part
//! of stored data, and never changes.
//!
//! This module is internal to quoin.

/// The upper half of a read replica's member ID.
pub const REPLICA_MARK: u64 = 0xfeed_0000;

/// A key in the JSON of a new learner: its proposer has checked `--max-learners`.
pub const LIMIT_CHECKED_KEY: &str = "limitChecked";

/// The member whose `ConfChangeUpdateNode` carries a setting of the whole cluster. No member has
/// this ID, so etcd rejects the change.
pub const CLUSTER_SETTING_MEMBER: u64 = 0;
/// The key of a change of the witness, in the JSON of that update.
pub const WITNESS_KEY: &str = "witness";
/// The key of a change of the history, in the JSON of that update.
pub const HISTORY_KEY: &str = "history";

/// A lease checkpoint has a negative remaining TTL. This many low bits of the negated value are
/// seconds, which is enough for the maximum TTL. The others are the low bits of the leader's term.
pub const LEASE_SECONDS_BITS: u32 = 34;

/// The field of a WAL snapshot record with the digest of a restored state.
pub const RESTORED_DIGEST_FIELD: u8 = 15;
