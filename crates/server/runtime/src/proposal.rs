//! Encodes requests as Raft entries and records the metrics of each proposal.

use std::time::Instant;

use bytes::Bytes;
use prost::Message;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, Request as V2Request, RequestHeader,
    TxnRequest,
};
use quoin_metrics::Metrics;
use quoin_node::{RequestFailure, Urgency};
use quoin_store::{Applied, Effect, RequestKind, RequestUser};
use tokio::sync::mpsc;

use crate::admission::WriteDemand;
use crate::presence::PresenceObserver;
use crate::responses::{WaiterCallback, error_of};

/// An encoded request that includes its request ID.
#[derive(Clone, Debug)]
pub struct EncodedProposal {
    pub(crate) id: u64,
    pub(crate) data: Bytes,
    pub(crate) demand: WriteDemand,
    /// The request's label in the latency metrics.
    kind: Option<RequestKind>,
    /// Whether the proposing call has an audit record.
    pub is_audited: bool,
    /// Whether the client sends the request to another member if this one returns it.
    pub is_retried: bool,
}

/// The outcome of a proposal. Call [`ProposalOutcome::finish`] to record its metrics and get the
/// result.
#[derive(Debug)]
#[must_use]
pub struct ProposalOutcome {
    pub(crate) result: Result<Applied, RequestFailure>,
    pub(crate) pending: ProposalTimer,
}

/// The receiver of a proposal's outcome.
pub trait Proposer: Send + 'static {
    /// Returns false if the client has canceled the request, passed its deadline or disconnected.
    /// The consensus thread calls this before it retries the proposal or proposes it late.
    fn is_awaited(&self) -> bool;

    /// Receives the outcome, even if the client has left.
    fn complete(self, outcome: ProposalOutcome);
}

/// The callback of a submitted proposal.
pub(crate) struct ProposalCallback<P> {
    pub(crate) proposer: P,
    pub(crate) pending: ProposalTimer,
    pub(crate) presence: PresenceObserver,
}

/// The kind and start time of an in-flight proposal, for the metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProposalTimer {
    kind: Option<RequestKind>,
    started_at: Instant,
}

/// The subset of `InternalRaftRequest` that KV writes use, with the same encoding. The full message
/// has thirty more fields: two kilobytes to initialize and move for each request.
#[derive(Clone, PartialEq, Message)]
struct KvEntry {
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

impl EncodedProposal {
    /// Encodes a v3 request, setting `id` in its header and keeping the header's user.
    pub(crate) fn new(id: u64, request: InternalRaftRequest) -> Self {
        let kind = kind_of(&request);
        let header = request.header.clone().unwrap_or_default();
        let header = Some(RequestHeader { id, ..header });
        let request = InternalRaftRequest { header, ..request };
        Self::encoded(id, &request, kind)
    }

    /// Encodes a v2 request with the request ID `id`.
    pub(crate) fn from_v2(id: u64, request: V2Request) -> Self {
        Self::encoded(id, &V2Request { id, ..request }, None)
    }

    /// Encodes a KV write. `request` must not be a range.
    pub(crate) fn from_kv(id: u64, request: Request, user: RequestUser) -> Self {
        let RequestUser { name: username, auth_revision } = user;
        let header = Some(RequestHeader { id, username, auth_revision });
        let mut entry = KvEntry { header, ..KvEntry::default() };

        let kind = match request {
            Request::RequestPut(put) => {
                entry.put = Some(put);
                Some(RequestKind::Put)
            }
            Request::RequestDeleteRange(delete) => {
                entry.delete_range = Some(delete);
                Some(RequestKind::DeleteRange)
            }
            Request::RequestTxn(txn) => {
                entry.txn = Some(txn);
                Some(RequestKind::Txn)
            }
            Request::RequestRange(_) => None,
        };
        Self::encoded(id, &entry, kind)
    }

    fn encoded(id: u64, entry: &impl Message, kind: Option<RequestKind>) -> Self {
        let data = entry.encode_to_vec().into();
        Self {
            id,
            data,
            demand: WriteDemand::default(),
            kind,
            is_audited: false,
            is_retried: false,
        }
    }

    /// Returns the request ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the size of the entry's data.
    pub fn data_bytes(&self) -> usize {
        self.data.len()
    }

    /// Decodes the KV write in this proposal, if it is one, without copying its values.
    pub fn kv_request(&self) -> Option<Request> {
        let KvEntry { put, delete_range, txn, .. } = KvEntry::decode(self.data.clone()).ok()?;
        let put = put.map(Request::RequestPut);
        let delete = delete_range.map(Request::RequestDeleteRange);
        put.or(delete).or(txn.map(Request::RequestTxn))
    }

    /// Returns the proposal's urgency. Urgent proposals bypass admission and may use reserved queue
    /// capacity.
    pub(crate) fn urgency(&self) -> Urgency {
        match self.kind {
            Some(
                RequestKind::ClusterVersionSet
                | RequestKind::ClusterMemberAttrSet
                | RequestKind::DowngradeInfoSet
                | RequestKind::Compaction
                | RequestKind::LeaseRevoke
                | RequestKind::LeaseCheckpoint
                | RequestKind::Alarm,
            ) => Urgency::Urgent,
            Some(
                RequestKind::Range
                | RequestKind::Put
                | RequestKind::DeleteRange
                | RequestKind::Txn
                | RequestKind::LeaseGrant,
            )
            | None => Urgency::Normal,
        }
    }

    /// Counts the proposal as pending and starts its timer.
    pub(crate) fn start_timer(&self, metrics: &Metrics) -> ProposalTimer {
        metrics.consensus.proposals_pending.add(1);
        ProposalTimer { kind: self.kind, started_at: Instant::now() }
    }
}

impl<P: Proposer> WaiterCallback<Applied> for ProposalCallback<P> {
    fn call(self: Box<Self>, result: Result<Applied, RequestFailure>) {
        self.proposer.complete(ProposalOutcome { result, pending: self.pending });
    }

    fn is_abandoned(&self) -> bool {
        self.presence.has_left() || !self.proposer.is_awaited()
    }

    /// Returns the channel for the write's effect if it is applied after its timeout. `Lock` and
    /// `Campaign` use it to delete a key that they wrote late.
    fn late_effect(&self) -> Option<mpsc::Sender<Effect>> {
        self.presence.late_effect.clone()
    }
}

impl ProposalOutcome {
    /// Returns whether this member has not applied the entry but it may still commit.
    pub fn is_unknown(&self) -> bool {
        crate::audit::is_unknown(&self.result)
    }

    /// Records the proposal's metrics and returns its result. `is_awaited` is false if the client
    /// stopped waiting, which counts as a failed proposal.
    pub fn finish(self, metrics: &Metrics, is_awaited: bool) -> Result<Applied, Error> {
        let Self { result, pending } = self;
        metrics.consensus.proposals_pending.add(-1);
        let is_lost = matches!(&result, Err(failure) if is_lost(*failure));
        if is_lost || !is_awaited {
            metrics.consensus.proposals_failed.add(1);
        }

        if let Some(kind) = pending.kind {
            let histograms = &metrics.requests.proposed[kind as usize];
            histograms[usize::from(result.is_ok())].observe(pending.started_at.elapsed());
        }
        result.map_err(error_of)
    }
}

/// Returns whether `failure` counts as a lost proposal in the metrics. A rejected request does not,
/// because it was never proposed.
fn is_lost(failure: RequestFailure) -> bool {
    match failure {
        RequestFailure::NeverProposed
        | RequestFailure::Timeout
        | RequestFailure::LeaderFailed
        | RequestFailure::LeaderChanged => true,
        RequestFailure::NotLeader
        | RequestFailure::ProposalDropped
        | RequestFailure::LearnerNotReady
        | RequestFailure::Overloaded
        | RequestFailure::Withdrawn
        | RequestFailure::Stopped => false,
    }
}

/// Returns the kind of a request, which determines its metric label and its urgency. Returns `None`
/// for the others, such as auth requests.
fn kind_of(request: &InternalRaftRequest) -> Option<RequestKind> {
    let kinds = [
        (request.put.is_some(), RequestKind::Put),
        (request.txn.is_some(), RequestKind::Txn),
        (request.delete_range.is_some(), RequestKind::DeleteRange),
        (request.range.is_some(), RequestKind::Range),
        (request.compaction.is_some(), RequestKind::Compaction),
        (request.lease_grant.is_some(), RequestKind::LeaseGrant),
        (request.lease_revoke.is_some(), RequestKind::LeaseRevoke),
        (request.lease_checkpoint.is_some(), RequestKind::LeaseCheckpoint),
        (request.alarm.is_some(), RequestKind::Alarm),
        (request.cluster_version_set.is_some(), RequestKind::ClusterVersionSet),
        (request.cluster_member_attr_set.is_some(), RequestKind::ClusterMemberAttrSet),
        (request.downgrade_info_set.is_some(), RequestKind::DowngradeInfoSet),
    ];
    kinds.into_iter().find(|(is_set, _)| *is_set).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The short encoding must match `InternalRaftRequest` exactly, because etcd members also read
    /// it.
    #[test]
    fn kv_entry_encodes_like_internal_raft_request() {
        let put = PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() };
        let delete = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let txn = TxnRequest::default();
        let header = RequestHeader { username: "u".to_owned(), auth_revision: 3, id: 0 };
        let whole = || InternalRaftRequest { header: Some(header.clone()), ..Default::default() };
        let user = RequestUser { name: "u".to_owned(), auth_revision: 3 };
        for (request, entry) in [
            (Request::RequestPut(put.clone()), InternalRaftRequest { put: Some(put), ..whole() }),
            (
                Request::RequestDeleteRange(delete.clone()),
                InternalRaftRequest { delete_range: Some(delete), ..whole() },
            ),
            (Request::RequestTxn(txn.clone()), InternalRaftRequest { txn: Some(txn), ..whole() }),
        ] {
            let made = EncodedProposal::from_kv(9, request.clone(), user.clone());
            let expected = EncodedProposal::new(9, entry);
            assert_eq!((&made.data, made.kind), (&expected.data, expected.kind));
            assert_eq!(made.kv_request(), Some(request));
        }
    }
}
