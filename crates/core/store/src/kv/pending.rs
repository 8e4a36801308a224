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

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutResponse, RangeRequest, ResponseHeader, TxnResponse,
};

use super::budget::{BudgetedReadError, ReadBudget};
use super::plan::{PlannedResponse, ResponsePlan};
use super::select::SelectedKeys;
use super::{KeySpan, KvError, KvReader};
use crate::history::{HistoryView, RecordPosition};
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
    /// Returns a reader of the state that an operation saw, from the `index` and `revision` that
    /// were saved for its deferred response.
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
        let Some(plan) = self.plan(stored, budget)? else { return Ok(None) };
        Ok(Some(plan.decode(&stored.history, budget)?))
    }

    /// Selects the keys of the response without a budget, so that their values can be read while it
    /// is sent. Returns `None` for `PendingOp::Nothing`.
    pub(crate) fn planned(&self, stored: &RecordSource) -> Result<Option<PlannedResponse>, Error> {
        let mut budget = ReadBudget::UNLIMITED;
        let plan = self.plan(stored, &mut budget);
        let plan = plan.map_err(|error| error.unwrap_failure().into_error())?;
        Ok(plan.map(|plan| PlannedResponse { history: stored.history.clone(), plan }))
    }

    /// Returns the response without its key-value pairs (the outline), and the keys selected to
    /// fill it later. Returns `None` if the operation has no response.
    fn plan(
        &self,
        stored: &RecordSource,
        budget: &mut ReadBudget,
    ) -> Result<Option<ResponsePlan>, BudgetedReadError> {
        let plan = match self {
            Self::Nothing => return Ok(None),
            Self::Range(range) => {
                let reader = stored.reader(&range.index, range.revision);
                let (outline, keys) = reader.select(&range.request, budget)?;
                ResponsePlan::of_pairs(Response::ResponseRange(outline), keys)
            }
            Self::Put { revision, previous } => {
                let outline = PutResponse { header: header(*revision), prev_kv: None };
                let keys = locate(stored, previous.iter().copied(), budget)?;
                ResponsePlan::of_pairs(Response::ResponsePut(outline), keys)
            }
            Self::Delete(delete) => {
                let outline = DeleteRangeResponse {
                    header: header(delete.revision),
                    deleted: delete.deleted,
                    prev_kvs: Vec::new(),
                };
                let keys = locate(stored, delete.previous(stored), budget)?;
                ResponsePlan::of_pairs(Response::ResponseDeleteRange(outline), keys)
            }
            &Self::Txn { revision, succeeded, ref operations } => {
                let outline =
                    TxnResponse { header: header(revision), succeeded, responses: Vec::new() };
                // All operations share one budget. Otherwise a client could evade the limit by
                // splitting a large read into many small ones.
                let plans = operations.iter().map(|operation| operation.plan(stored, budget));
                ResponsePlan::of_txn(outline, plans.collect::<Result<_, _>>()?)
            }
        };
        Ok(Some(plan))
    }

    /// Estimates the memory, in bytes, needed to plan the response: to select its keys and locate
    /// their records. This is not the size of the response.
    pub(crate) fn bytes(&self, stored: &RecordSource) -> Result<usize, KvError> {
        Ok(match self {
            Self::Nothing => 0,
            Self::Range(range) => {
                stored.reader(&range.index, range.revision).range_bytes(&range.request)?
            }
            Self::Put { .. } => size_of::<RecordPosition>(),
            Self::Delete(delete) => delete.previous(stored).count() * size_of::<RecordPosition>(),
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

/// Locates the records at `revisions`, charging their keys to `budget`.
fn locate(
    stored: &RecordSource,
    revisions: impl Iterator<Item = Revision>,
    budget: &mut ReadBudget,
) -> Result<SelectedKeys, BudgetedReadError> {
    let mut located = Vec::new();
    for revision in revisions {
        budget.charge_keys(1)?;
        located.push(stored.history.locate(revision));
    }
    Ok(SelectedKeys::Located(located))
}

/// Returns a response header with only the revision set. Nested transactions pass 0.
pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
