//! Range metrics, and the reads that are too large for a network thread.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quoin_response_budget::LargeRead;
use quoin_runtime::NodeHandle;
use quoin_store::{EntryReply, PendingReply, ReadBudget, SelectedRange, View};

use crate::encoded::{EncodedPairs, KvResult};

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

/// Reads and encodes the pairs of a range whose keys are already selected, and records its metrics.
pub(super) fn read_selected_pairs(
    member: &NodeHandle,
    chosen: &SelectedRange,
) -> Result<EncodedPairs, Error> {
    let started = Instant::now();
    let pieces = chosen.encoded_pairs();
    record_range(member, started, pieces.is_ok());
    Ok(EncodedPairs { chunks: pieces?, count: chosen.pairs() })
}

fn record_range(member: &NodeHandle, started: Instant, is_ok: bool) {
    member.metrics.store.ranges.add(1);
    member.metrics.requests.range_execution[usize::from(is_ok)].observe(started.elapsed());
}

/// A range request to run on a worker thread.
pub(super) struct LargeRange {
    pub(super) member: Arc<NodeHandle>,
    pub(super) view: Arc<View>,
    pub(super) request: RangeRequest,
}

impl LargeRead for LargeRange {
    type Payload = RangeResponse;

    fn bytes(&self) -> Result<usize, Error> {
        self.view.range_bytes(&self.request)
    }

    fn build(&self) -> Result<(RangeResponse, usize), Error> {
        let response = timed_range(&self.member, || self.view.range(&self.request).map(Some))?;
        let response = response.unwrap_or_default();
        let bytes = response.encoded_len();
        Ok((response, bytes))
    }
}

/// A read-only transaction to run on a worker thread. Its output includes the number of ranges
/// read.
pub(super) struct LargeTxn {
    pub(super) view: Arc<View>,
    pub(super) request: TxnRequest,
}

impl LargeRead for LargeTxn {
    type Payload = (TxnResponse, u64);

    fn bytes(&self) -> Result<usize, Error> {
        self.view.txn_bytes(&self.request)
    }

    fn build(&self) -> Result<(Self::Payload, usize), Error> {
        let mut bound = ReadBudget::UNLIMITED;
        let (response, ranges) =
            self.view.txn_within(&self.request, &mut bound)?.unwrap_or_default();
        let bytes = response.encoded_len();
        Ok(((response, ranges), bytes))
    }
}

/// The response to an applied entry, to be built on a worker thread.
pub(super) struct LargeReply(pub(super) PendingReply);

impl LargeRead for LargeReply {
    type Payload = EntryReply;

    fn bytes(&self) -> Result<usize, Error> {
        self.0.bytes()
    }

    fn build(&self) -> Result<(EntryReply, usize), Error> {
        let reply = self.0.build()?;
        let bytes = reply_bytes(&reply);
        Ok((reply, bytes))
    }
}

/// Returns the encoded length of a KV reply, or 0 for the other replies, which are always small.
fn reply_bytes(reply: &EntryReply) -> usize {
    match reply {
        EntryReply::Range(response) => response.encoded_len(),
        EntryReply::Put(response) => response.encoded_len(),
        EntryReply::DeleteRange(response) => response.encoded_len(),
        EntryReply::Txn(response) => response.encoded_len(),
        EntryReply::None
        | EntryReply::Compaction(_)
        | EntryReply::LeaseGrant(_)
        | EntryReply::LeaseRevoke(_)
        | EntryReply::LeaseCheckpoint(_)
        | EntryReply::Alarm(_)
        | EntryReply::Auth(..)
        | EntryReply::Members(_)
        | EntryReply::V2(_) => 0,
    }
}
