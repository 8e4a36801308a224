//! Executes a range or a read-only transaction on a view.
//!
//! A read first runs inline, within a key and byte budget. A larger one restarts on a worker thread
//! once it has a reservation in the response budget.

use std::sync::Arc;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, TxnRequest};
use quoin_metrics::Histogram;
use quoin_response_budget::INLINE;
use quoin_store::{PlannedResponse, RangeRead, View, is_txn_serializable};
use tonic::Status;

use super::large_reads::{
    InlineOutcome, ResponseSource, count_txn, read_planned_range, timed_range,
};
use crate::encoded::{KvResponse, KvResult};
use crate::slow_reads::SlowRead;
use crate::stats::RpcStats;
use crate::{Caller, Services};

/// A validated read that is within its limits.
pub(super) struct KvRead {
    pub(super) stats: RpcStats,
    pub(super) caller: Caller,
    pub(super) request: ReadRequest,
}

pub(super) enum ReadRequest {
    Range(RangeRequest),
    Txn(TxnRequest),
}

impl ReadRequest {
    pub(super) fn is_serializable(&self) -> bool {
        match self {
            Self::Range(range) => range.serializable,
            Self::Txn(txn) => is_txn_serializable(txn),
        }
    }

    /// Checks the caller's permissions on the same view that serves the read.
    pub(super) fn authorize(
        &self,
        services: &Services,
        caller: &Caller,
        view: &View,
    ) -> Result<(), Error> {
        services.check_read(caller, view, |access| match self {
            Self::Range(range) => access.check_range(range),
            // A transaction without keys would otherwise skip the auth revision check.
            Self::Txn(txn) => access.check_txn(txn).and_then(|()| access.check_revision()),
        })
    }
}

impl KvRead {
    /// Authorizes the read and executes it on the latest view, unless its read index failed.
    ///
    /// `confirmed` is the result of the read index. A read that is too large for the network thread
    /// is `Deferred` to a worker thread. A `planned` range has its keys selected, but its values
    /// unread.
    pub(super) fn execute(
        mut self,
        services: &Arc<Services>,
        confirmed: Result<(), Error>,
    ) -> InlineOutcome {
        // A lagging member may have learned the token only while waiting for the read index.
        self.stats.audit.identify(services, &self.caller);

        let member = &services.member;
        let mut bound = INLINE;
        let mut planned = None;
        let read = confirmed.and_then(|()| {
            let view = member.peek();
            self.request.authorize(services, &self.caller, &view)?;
            match &self.request {
                ReadRequest::Range(range) => {
                    let response = timed_range(member, || {
                        Ok(match view.range_or_plan(range, &mut bound)? {
                            Some(RangeRead::Response(response)) => Some(response),
                            Some(RangeRead::Planned(range)) => {
                                planned = Some(range);
                                None
                            }
                            None => None,
                        })
                    })?;
                    Ok(response.map(Response::ResponseRange))
                }
                // All reads of the transaction share one inline budget.
                ReadRequest::Txn(txn) => {
                    let read = view.txn_within(txn, &mut bound)?;
                    Ok(read.map(|(response, ranges)| {
                        count_txn(member, ranges);
                        Response::ResponseTxn(response)
                    }))
                }
            }
        });

        match (read, planned) {
            (Ok(Some(response)), _) => {
                InlineOutcome::Done(self.end(services, Ok(KvResponse::new(response, member))))
            }
            (Ok(None), Some(planned)) => self.read_planned(services, planned, bound.bytes),
            (Ok(None), None) => {
                InlineOutcome::Deferred(Box::pin(self.read_large(Arc::clone(services))))
            }
            (Err(error), _) => InlineOutcome::Done(self.end(services, Err(error.into()))),
        }
    }

    /// Reads the values of a range whose keys are selected, on a worker thread if they exceed
    /// `inline_bytes`.
    fn read_planned(
        self,
        services: &Arc<Services>,
        planned: PlannedResponse,
        inline_bytes: usize,
    ) -> InlineOutcome {
        let (response, mut message) = KvResponse::prepare(planned, &services.member);
        if message.length <= inline_bytes {
            let read = read_planned_range(&services.member, response, message);
            return InlineOutcome::Done(self.end(services, read));
        }

        // Keep the selected keys only if their response budget is available now, which bounds the
        // number of selections in memory. Otherwise select them again later.
        let services = Arc::clone(services);
        let memory_bytes = message.memory_bytes();
        let Some(permit) = services.response_budget.try_acquire(memory_bytes) else {
            return InlineOutcome::Deferred(Box::pin(self.read_large(services)));
        };
        message.reservation = Some(services.response_budget.shrink_to(permit, memory_bytes));

        InlineOutcome::Deferred(Box::pin(async move {
            let member = Arc::clone(&services.member);
            let work = move || read_planned_range(&member, response, message);
            let read = services.response_budget.off_thread(work).await;
            self.end(&services, read.map_err(Status::from).flatten())
        }))
    }

    /// Repeats a read that exceeded the inline budget on a worker thread, once response budget is
    /// available.
    async fn read_large(self, services: Arc<Services>) -> KvResult {
        let view = services.member.view();
        // This view is newer, so permissions may have been revoked since the first attempt.
        if let Err(error) = self.request.authorize(&services, &self.caller, &view) {
            return self.end(&services, Err(error.into()));
        }

        let source = match &self.request {
            ReadRequest::Range(range) => ResponseSource::Range(view, range.clone()),
            ReadRequest::Txn(txn) => ResponseSource::ReadOnlyTxn(view, txn.clone()),
        };
        let read = source.read(&services).await;
        self.end(&services, read.map_err(Status::from))
    }

    /// Records the read's metrics, audits it, charges its response to the limits, and logs it if it
    /// was slow. Returns `read`.
    fn end(self, services: &Services, read: KvResult) -> KvResult {
        let Self { stats, request, .. } = self;
        let took = stats.took();
        let requests = &services.member.metrics.requests;
        let histograms = match &request {
            ReadRequest::Range(_) => &requests.range,
            ReadRequest::Txn(_) => &requests.readonly_txn,
        };
        if let Some(slow) = record_read(services, histograms, took, read.is_ok()) {
            let kv_response = read.as_ref().map_err(Status::message);
            match &request {
                ReadRequest::Range(range) => slow.log_range(range, kv_response),
                ReadRequest::Txn(txn) => slow.log_txn(txn, kv_response),
            }
        }

        let request = || {
            Some(match request {
                ReadRequest::Range(range) => Request::RequestRange(range),
                ReadRequest::Txn(txn) => Request::RequestTxn(txn),
            })
        };
        stats.end_kv(services, took, request, read)
    }
}

/// Records a read's latency, whether or not it succeeded. Returns the timing to log if it was slow.
fn record_read(
    services: &Services,
    histograms: &[Histogram; 2],
    took: Duration,
    success: bool,
) -> Option<SlowRead> {
    let [failed, succeeded] = histograms;
    let histogram = if success { succeeded } else { failed };
    histogram.observe(took);

    let expected = services.config.warning_apply_duration.std();
    if took <= expected {
        return None;
    }
    services.member.metrics.consensus.slow_applies.add(1);
    Some(SlowRead { took, expected })
}
