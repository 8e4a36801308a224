//! Marks read replicas.
//!
//! A *read replica* is a learner that serves clients and is never promoted. Its member ID has a
//! fixed upper half. The ID carries the mark because etcd and every file format preserve it, unlike
//! an additional member attribute.

use crate::encodings::REPLICA_MARK;

/// The metadata key that makes `MemberAdd` add a read replica. The request must set `isLearner`.
pub const READ_REPLICA: &str = "quoin-read-replica";

/// Turns a new member ID into that of a read replica.
#[must_use]
pub fn replica_id(id: u64) -> u64 {
    (REPLICA_MARK << 32) | (id >> 32)
}

/// Returns whether `id` was generated for a read replica.
#[must_use]
pub fn is_replica_id(id: u64) -> bool {
    id >> 32 == REPLICA_MARK
}
