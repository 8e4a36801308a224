//! Which keys a log entry may change.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest};

/// The writes in all branches of an entry.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) puts: Vec<PutRequest>,
    pub(super) deletes: Vec<DeleteRangeRequest>,
    pub(super) revoked: Option<i64>,
    /// Whether the outcome depends on the keys that are there.
    pub(super) is_conditional: bool,
}

impl Writes {
    /// Returns nothing if the entry is no v3 request.
    pub(super) fn of(entry: &Bytes) -> Option<Self> {
        let request = InternalRaftRequest::decode(entry.clone()).ok()?;
        let mut writes = Self {
            puts: request.put.into_iter().collect(),
            deletes: request.delete_range.into_iter().collect(),
            revoked: request.lease_revoke.map(|revoke| revoke.id),
            is_conditional: false,
        };
        request.txn.into_iter().for_each(|txn| writes.add(txn));
        writes.is_conditional |= writes.puts.iter().any(|it| it.ignore_value || it.ignore_lease);
        Some(writes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.deletes.is_empty() && self.revoked.is_none()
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
