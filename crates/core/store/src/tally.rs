//! Counters of store activity, for metrics.
//!
//! The counters are local to this member. They are not part of any checkpoint, hash or response,
//! and a restored store starts at zero.
//!
//! They cover neither durations, because the store has no clock, nor reads served from a view.

/// Number of `RequestKind` variants.
const KINDS: usize = 12;

/// The type of an applied request, named as in etcd's metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    /// Sets the cluster version.
    ClusterVersionSet,
    /// Publishes a member's name and client URLs.
    ClusterMemberAttrSet,
    /// Enables or cancels a downgrade.
    DowngradeInfoSet,
    /// A range that was proposed through the Raft log.
    Range,
    /// A put.
    Put,
    /// A delete.
    DeleteRange,
    /// A transaction.
    Txn,
    /// A compaction.
    Compaction,
    /// A lease grant.
    LeaseGrant,
    /// A lease revocation.
    LeaseRevoke,
    /// A checkpoint of remaining lease TTLs.
    LeaseCheckpoint,
    /// Lists, raises or clears alarms.
    Alarm,
}

impl RequestKind {
    /// All kinds, in discriminant order.
    pub const ALL: [Self; KINDS] = [
        Self::ClusterVersionSet,
        Self::ClusterMemberAttrSet,
        Self::DowngradeInfoSet,
        Self::Range,
        Self::Put,
        Self::DeleteRange,
        Self::Txn,
        Self::Compaction,
        Self::LeaseGrant,
        Self::LeaseRevoke,
        Self::LeaseCheckpoint,
        Self::Alarm,
    ];
}

/// Metric counters accumulated since the last call to
/// [`Store::take_tally`](crate::Store::take_tally).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of keys put.
    pub puts: u64,
    /// Total size in bytes of the keys and values put.
    pub put_bytes: u64,
    /// Number of delete operations, regardless of how many keys each deleted.
    pub deletes: u64,
    /// Number of reads: ranges in transactions, comparisons, and previous values that writes
    /// requested.
    pub ranges: u64,
    /// Number of requests with more than one put, delete or read.
    pub txns: u64,
    /// Number of records dropped by garbage collection after compactions.
    pub collected: u64,
    /// The TTL, in seconds, of each granted lease.
    pub granted_ttls_s: Vec<i64>,
    /// Number of leases revoked.
    pub revoked: u64,
    /// Applied entry counts, indexed by `RequestKind`.
    applied: [ByOutcome; KINDS],
}

/// Counts of rejected and successful entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ByOutcome {
    rejected: u32,
    succeeded: u32,
}

impl Tally {
    /// Returns the number of entries of `kind` that succeeded, or that were rejected if `success`
    /// is `false`.
    pub fn applied(&self, kind: RequestKind, success: bool) -> u32 {
        let counts = self.applied[kind as usize];
        if success { counts.succeeded } else { counts.rejected }
    }

    pub(crate) fn note_applied(&mut self, kind: RequestKind, success: bool) {
        let counts = &mut self.applied[kind as usize];
        let count = if success { &mut counts.succeeded } else { &mut counts.rejected };
        // Saturate, because a long log replay can run before the counters are taken.
        *count = count.saturating_add(1);
    }

    /// Adds the reads, puts and deletes of one request.
    pub(crate) fn note_operations(&mut self, operations: OperationCounts) {
        let OperationCounts { ranges, puts, put_bytes, deletes } = operations;
        self.ranges += ranges;
        self.puts += puts;
        self.put_bytes += put_bytes;
        self.deletes += deletes;
        // etcd's metric counts a request as a transaction only if it has more than one operation.
        if ranges + puts + deletes > 1 {
            self.txns += 1;
        }
    }
}

/// The operation counts of one request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OperationCounts {
    pub(crate) ranges: u64,
    pub(crate) puts: u64,
    pub(crate) put_bytes: u64,
    pub(crate) deletes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lists_kinds_in_discriminant_order() {
        for (number, kind) in RequestKind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, number, "{kind:?}");
        }
    }

    #[test]
    fn single_operation_is_not_counted_as_a_txn() {
        let mut tally = Tally::default();
        let put = OperationCounts { puts: 1, put_bytes: 7, ..OperationCounts::default() };
        tally.note_operations(put);
        assert_eq!((tally.puts, tally.put_bytes, tally.txns), (1, 7, 0));
        tally.note_operations(OperationCounts { ranges: 1, ..put });
        assert_eq!((tally.puts, tally.ranges, tally.txns), (2, 1, 1));
    }
}
