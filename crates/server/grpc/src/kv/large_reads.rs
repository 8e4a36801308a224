//! Range metrics, and the reads that are too large for a network thread.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest};
use quoin_response_budget::{LargeRead, LargeReadError};
use quoin_runtime::NodeHandle;
use quoin_store::{PendingReply, View};

use crate::Services;
use crate::encoded::{KvResponse, KvResult, StreamedMessage, WINDOW_BYTES};

/// The result of building a response on the network thread.
pub(super) enum InlineOutcome {
    Done(KvResult),
    /// The response is too large to build inline. The future builds it on a worker thread.
    Deferred(Pin<Box<dyn Future<Output = KvResult> + Send>>),
}

/// Runs a range read and records its metrics, unless it stopped at its budget and returned `None`.
pub(super) fn timed_range(
    member: &NodeHandle,
    range: impl FnOnce() -> Result<Option<RangeResponse>, Error>,
) -> Result<Option<RangeResponse>, Error> {
    let started = Instant::now();
    let response = range();
    if !matches!(response, Ok(None)) {
        record_range(member, started, response.is_ok());
    }
    response
}

/// Reads the first batch of a range whose keys are already selected, and records its metrics.
pub(super) fn read_planned_range(
    member: &NodeHandle,
    response: Response,
    mut message: Box<StreamedMessage>,
) -> KvResult {
    let started = Instant::now();
    let read = message.read_first_batch();
    record_range(member, started, read.is_ok());
    read?;
    Ok(KvResponse { response, streamed: Some(message) })
}

/// Counts the reads of a read-only transaction. As in etcd, it counts as a transaction only if it
/// has more than one.
pub(super) fn count_txn(member: &NodeHandle, ranges: u64) {
    let metrics = &member.metrics.store;
    metrics.ranges.add(ranges);
    if ranges > 1 {
        metrics.txns.add(1);
    }
}

fn record_range(member: &NodeHandle, started: Instant, is_ok: bool) {
    member.metrics.store.ranges.add(1);
    let [failed, succeeded] = &member.metrics.requests.range_execution;
    let histogram = if is_ok { succeeded } else { failed };
    histogram.observe(started.elapsed());
}

/// The state and the request from which a worker thread plans a response.
pub(super) enum ResponseSource {
    Range(Arc<View>, RangeRequest),
    ReadOnlyTxn(Arc<View>, TxnRequest),
    AppliedEntry(PendingReply),
}

struct LargeResponse {
    member: Arc<NodeHandle>,
    source: ResponseSource,
}

impl ResponseSource {
    /// Waits for response budget, plans the response and reads its first batch.
    pub(super) async fn read(self, services: &Services) -> Result<KvResponse, LargeReadError> {
        let large = LargeResponse { member: Arc::clone(&services.member), source: self };
        let ((response, mut message), reservation) = services.response_budget.read(large).await?;
        message.reservation = Some(reservation);
        Ok(KvResponse { response, streamed: Some(message) })
    }
}

impl LargeResponse {
    /// Selects the keys and reads the first batch of values. Returns the response without its
    /// key-value pairs, and the complete message, whose rest is read while it is sent.
    fn start(&self) -> Result<(Response, Box<StreamedMessage>), LargeReadError> {
        let planned = match &self.source {
            ResponseSource::Range(view, range) => view.plan_range(range)?,
            ResponseSource::ReadOnlyTxn(view, txn) => {
                let (planned, ranges) = view.plan_txn(txn)?;
                count_txn(&self.member, ranges);
                planned
            }
            ResponseSource::AppliedEntry(pending) => {
                pending.plan()?.expect("a response without records is built inline")
            }
        };

        let (response, mut message) = KvResponse::prepare(planned, &self.member);
        message.read_first_batch()?;
        Ok((response, message))
    }
}

impl LargeRead for LargeResponse {
    type Payload = (Response, Box<StreamedMessage>);

    /// Returns the memory to reserve: the list of selected keys, plus one window of values.
    fn bytes(&self) -> Result<usize, Error> {
        let plan_bytes = match &self.source {
            ResponseSource::Range(view, range) => view.range_bytes(range),
            ResponseSource::ReadOnlyTxn(view, txn) => view.txn_bytes(txn),
            ResponseSource::AppliedEntry(pending) => pending.bytes(),
        };
        Ok(plan_bytes?.saturating_add(WINDOW_BYTES))
    }

    /// Starts the response, and returns it with the memory that it holds until it is sent.
    fn build(&self) -> Result<(Self::Payload, usize), LargeReadError> {
        let started_at = Instant::now();
        let started = self.start();
        if let ResponseSource::Range(..) = self.source {
            record_range(&self.member, started_at, started.is_ok());
        }

        let (response, message) = started?;
        let memory_bytes = message.memory_bytes();
        Ok(((response, message), memory_bytes))
    }
}
