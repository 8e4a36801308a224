//! Deferred responses to KV operations.
//!
//! Apply does not build responses. If a client is waiting, apply saves only what cannot be
//! reconstructed later: the revision, the number of deleted keys, and the index as the operation
//! saw it, which is a pointer copy. Another thread then reads the records and builds the response.
//!
//! Invariants:
//! - A response reflects the state that its operation saw. Later writes and compactions do not
//!   affect the saved index and history.
//! - Building a response again gives the same result.

use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutResponse, RangeRequest, ResponseHeader, ResponseOp,
    TxnResponse,
};
use quoin_api::mvccpb::KeyValue;

use super::budget::{BudgetedReadError, ReadBudget};
use super::select::pair_bytes;
use super::{KeySpan, KvError, KvReader};
use crate::history::HistoryView;
use crate::index::KeyIndex;
use crate::revision::Revision;

/// The state saved from one operation in order to build its response later.
#[derive(Clone)]
pub(crate) enum PendingOp {
    /// No response: no client is waiting, or the operation was empty.
    Nothing,
    /// A range, evaluated against the state after the preceding operations.
    Range(Box<PendingRange>),
    /// A put. `previous` is the revision of the replaced value, if one exists and `prev_kv` was
    /// requested.
    Put { revision: i64, previous: Option<Revision> },
    /// A delete.
    Delete(Box<PendingDelete>),
    /// A transaction. `revision` is 0 for nested transactions.
    Txn { revision: i64, succeeded: bool, operations: Vec<Self> },
}

#[derive(Clone)]
pub(crate) struct PendingRange {
    pub(crate) index: KeyIndex,
    pub(crate) revision: i64,
    pub(crate) request: RangeRequest,
}

#[derive(Clone)]
pub(crate) struct PendingDelete {
    pub(crate) revision: i64,
    pub(crate) deleted: i64,
    /// The index before the delete, and the request. Set only if `prev_kv` was requested.
    pub(crate) before: Option<(KeyIndex, DeleteRangeRequest)>,
}

/// The history view and compacted revision from which deferred responses read their records.
#[derive(Clone)]
pub(crate) struct RecordSource {
    pub(crate) history: HistoryView,
    pub(crate) compacted: i64,
}

impl RecordSource {
    fn reader<'a>(&'a self, index: &'a KeyIndex, revision: i64) -> KvReader<'a> {
        KvReader { index, history: &self.history, revision, compacted: self.compacted }
    }
}

impl PendingOp {
    /// Builds the response, or returns `None` for `PendingOp::Nothing`. Fails with
    /// `BudgetedReadError::OverBudget` if that would exceed `budget`.
    pub(crate) fn response(
        &self,
        stored: &RecordSource,
        budget: &mut ReadBudget,
    ) -> Result<Option<Response>, BudgetedReadError> {
        Ok(Some(match self {
            Self::Nothing => return Ok(None),
            Self::Range(range) => {
                let reader = stored.reader(&range.index, range.revision);
                Response::ResponseRange(reader.range_within(&range.request, budget)?)
            }
            Self::Put { revision, previous } => {
                let pairs = pairs(stored, previous.iter().copied(), budget)?;
                let prev_kv = pairs.into_iter().next();
                Response::ResponsePut(PutResponse { header: header(*revision), prev_kv })
            }
            Self::Delete(delete) => {
                let (header, deleted) = (header(delete.revision), delete.deleted);
                let prev_kvs = pairs(stored, delete.previous(stored), budget)?;
                Response::ResponseDeleteRange(DeleteRangeResponse { header, deleted, prev_kvs })
            }
            Self::Txn { revision, succeeded, operations } => {
                let mut responses = Vec::with_capacity(operations.len());
                // All operations share one budget. Otherwise a client could evade the limit by
                // splitting a large read into many small ones.
                for operation in operations {
                    let response = operation.response(stored, budget)?;
                    responses.push(ResponseOp { response });
                }
                let (header, succeeded) = (header(*revision), *succeeded);
                Response::ResponseTxn(TxnResponse { header, succeeded, responses })
            }
        }))
    }

    /// Estimates the memory, in bytes, needed to build the response, from the stored record
    /// lengths.
    pub(crate) fn bytes(&self, stored: &RecordSource) -> Result<usize, KvError> {
        let bytes_of = |revision| held_bytes(stored, revision);
        Ok(match self {
            Self::Nothing => 0,
            Self::Range(range) => {
                stored.reader(&range.index, range.revision).range_bytes(&range.request)?
            }
            Self::Put { previous, .. } => previous.map_or(0, bytes_of),
            Self::Delete(delete) => {
                delete.previous(stored).map(bytes_of).fold(0, usize::saturating_add)
            }
            Self::Txn { operations, .. } => {
                let mut bytes = 0_usize;
                for operation in operations {
                    bytes = bytes.saturating_add(operation.bytes(stored)?);
                }
                bytes
            }
        })
    }
}

impl PendingDelete {
    /// Returns the revisions of the deleted values if `prev_kv` was requested, and nothing
    /// otherwise.
    fn previous<'a>(&'a self, stored: &'a RecordSource) -> impl Iterator<Item = Revision> + 'a {
        let before = self.before.iter();
        before.flat_map(|(index, request)| {
            // The saved index still has the keys, and the saved history still has their records,
            // even after a later compaction.
            let span = KeySpan::new(&request.key, &request.range_end);
            stored.reader(index, self.revision).live(span).map(|slot| slot.latest().modified)
        })
    }
}

/// Reads the key-value pairs stored at `revisions`, charging them to `budget`.
fn pairs(
    stored: &RecordSource,
    revisions: impl Iterator<Item = Revision>,
    budget: &mut ReadBudget,
) -> Result<Vec<KeyValue>, BudgetedReadError> {
    let mut located = Vec::new();
    for revision in revisions {
        // Record lengths are known without I/O, so an oversized response is rejected before any
        // read.
        budget.charge_keys(1)?;
        let at = stored.history.locate(revision);
        budget.charge_bytes(pair_bytes(at.bytes))?;
        located.push(at);
    }
    // The records are already located, so an empty index is sufficient.
    let index = KeyIndex::default();
    Ok(stored.reader(&index, 0).located_pairs(&located)?)
}

fn held_bytes(stored: &RecordSource, revision: Revision) -> usize {
    pair_bytes(stored.history.locate(revision).bytes) + size_of::<KeyValue>()
}

/// Returns a response header with only the revision set. Nested transactions pass 0.
pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
