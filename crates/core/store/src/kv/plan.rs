//! Responses whose keys are selected but whose values have not been read.
//!
//! A plan needs a few bytes per key, whatever the size of the values. It is either decoded into a
//! message, or encoded in batches while it is sent (`encoder`).

use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeResponse, ResponseOp, TxnResponse};

use super::budget::{BudgetedReadError, ReadBudget};
use super::encoder::ResponseEncoder;
use super::select::SelectedKeys;
use crate::history::HistoryView;

/// The result of a budgeted range read.
#[derive(Debug)]
pub enum RangeRead {
    /// The complete response.
    Response(RangeResponse),
    /// Only the selected keys, because they are too many or their values exceed the byte budget.
    Planned(PlannedResponse),
}

/// The plan of a response, with the records that it refers to. Later writes and compactions do not
/// affect it.
#[derive(Debug)]
pub struct PlannedResponse {
    pub(crate) history: HistoryView,
    pub(crate) plan: ResponsePlan,
}

/// The response to one operation.
#[derive(Debug)]
pub(crate) struct ResponsePlan {
    /// The response without its key-value pairs, or without the operations of a transaction.
    pub(super) outline: Response,
    pub(super) content: PlanContent,
}

#[derive(Debug)]
pub(super) enum PlanContent {
    Pairs(SelectedKeys),
    /// An empty operation has no response.
    Operations(Vec<Option<ResponsePlan>>),
}

impl PlannedResponse {
    /// Returns the response without its pairs and operations. Only the revision is set in its
    /// header.
    pub fn outline_mut(&mut self) -> &mut Response {
        &mut self.plan.outline
    }

    /// Returns the number of pairs of a range, or of each operation of a transaction, for the log
    /// of slow reads. Operations other than ranges give `None`.
    pub fn range_lengths(&self) -> Vec<Option<usize>> {
        let length = |plan: &ResponsePlan| match (&plan.outline, &plan.content) {
            (Response::ResponseRange(_), PlanContent::Pairs(keys)) => Some(keys.len()),
            _ => None,
        };
        match &self.plan.content {
            PlanContent::Pairs(_) => vec![length(&self.plan)],
            PlanContent::Operations(plans) => {
                plans.iter().map(|plan| plan.as_ref().and_then(length)).collect()
            }
        }
    }

    /// Prepares to encode the response. This reads no records.
    pub fn into_encoder(self) -> ResponseEncoder {
        ResponseEncoder::new(self.history, self.plan)
    }
}

impl ResponsePlan {
    /// Plans a range, put or delete response. `outline` is the response without its key-value
    /// pairs, which `keys` supplies later.
    pub(super) fn of_pairs(outline: Response, keys: SelectedKeys) -> Self {
        Self { outline, content: PlanContent::Pairs(keys) }
    }

    /// Plans a transaction's response. `outline` lacks the responses to the operations, and an
    /// empty operation has `None` as its plan.
    pub(super) fn of_txn(outline: TxnResponse, operations: Vec<Option<Self>>) -> Self {
        Self {
            outline: Response::ResponseTxn(outline),
            content: PlanContent::Operations(operations),
        }
    }

    /// Reads the records and returns the complete response. All operations share `budget`.
    pub(super) fn decode(
        self,
        history: &HistoryView,
        budget: &mut ReadBudget,
    ) -> Result<Response, BudgetedReadError> {
        let mut pairs = Vec::new();
        let mut responses = Vec::new();
        match self.content {
            PlanContent::Pairs(keys) => pairs = keys.read(history, budget)?,
            PlanContent::Operations(plans) => {
                for plan in plans {
                    let response = plan.map(|plan| plan.decode(history, budget)).transpose()?;
                    responses.push(ResponseOp { response });
                }
            }
        }

        let mut response = self.outline;
        match &mut response {
            Response::ResponseRange(range) => range.kvs = pairs,
            Response::ResponsePut(put) => put.prev_kv = pairs.pop(),
            Response::ResponseDeleteRange(delete) => delete.prev_kvs = pairs,
            Response::ResponseTxn(txn) => txn.responses = responses,
        }
        Ok(response)
    }
}
