//! Determines which keys a log entry may modify.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest};

/// The writes of a log entry, from all branches of its transactions.
#[derive(Default)]
pub(super) struct EntryWrites {
    pub(super) puts: Vec<PutRequest>,
    pub(super) deletes: Vec<DeleteRangeRequest>,
    pub(super) revoked: Option<i64>,
    /// Whether the entry's outcome depends on the current state of the keys or leases.
    pub(super) is_conditional: bool,
    /// Whether the entry is one of the common requests that never increment the revision.
    pub(super) keeps_revision: bool,
}

impl EntryWrites {
    /// Extracts the writes of `entry`. Returns `None` if it does not decode as a v3 request.
    pub(super) fn of(entry: &Bytes) -> Option<Self> {
        let request = InternalRaftRequest::decode(entry.clone()).ok()?;
        let mut writes = Self {
            puts: request.put.into_iter().collect(),
            deletes: request.delete_range.into_iter().collect(),
            revoked: request.lease_revoke.map(|revoke| revoke.id),
            // A lost entry may have detached a key from the lease.
            is_conditional: request.lease_revoke.is_some(),
            keeps_revision: request.lease_grant.is_some()
                || request.lease_checkpoint.is_some()
                || request.compaction.is_some()
                || request.alarm.is_some()
                || request.authenticate.is_some(),
        };

        if let Some(txn) = request.txn {
            writes.add(txn);
        }

        // A put with a lease fails if a lost entry has revoked that lease.
        let reads_state = |put: &PutRequest| put.ignore_value || put.ignore_lease || put.lease != 0;
        writes.is_conditional |= writes.puts.iter().any(reads_state);
        Some(writes)
    }

    fn add(&mut self, txn: TxnRequest) {
        self.is_conditional |= !txn.compare.is_empty() || !txn.failure.is_empty();
        for operation in txn.success.into_iter().chain(txn.failure) {
            match operation.request {
                Some(Request::RequestPut(put)) => self.puts.push(put),
                Some(Request::RequestDeleteRange(delete)) => self.deletes.push(delete),
                Some(Request::RequestTxn(inner)) => self.add(inner),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }
}
