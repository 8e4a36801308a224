//! Compares two servers' responses to the same request, and lists the accepted differences.
//!
//! Responses are compared in full: every field, the header's revision, term and IDs, and an error's
//! code and message. A difference is accepted only if an entry of [`KNOWN`] explains it.

mod ties;

use std::ops::Range;

use quoin_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvRequest,
    HashKvResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::programs::Version;
use crate::rpc::{self, Kv, Lease, Maintenance};

/// A request to one of the RPCs under comparison.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// KV.Put
    Put(PutRequest),
    /// KV.Range
    Range(RangeRequest),
    /// KV.DeleteRange
    DeleteRange(DeleteRangeRequest),
    /// KV.Txn
    Txn(TxnRequest),
    /// KV.Compact
    Compact(CompactionRequest),
    /// Maintenance.HashKV
    HashKv(HashKvRequest),
    /// Lease.LeaseGrant
    Grant(LeaseGrantRequest),
    /// Lease.LeaseRevoke
    Revoke(LeaseRevokeRequest),
    /// Lease.LeaseTimeToLive
    TimeToLive(LeaseTimeToLiveRequest),
    /// Lease.LeaseLeases
    Leases(LeaseLeasesRequest),
}

/// A server's response to a `Request`.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// KV.Put
    Put(PutResponse),
    /// KV.Range
    Range(RangeResponse),
    /// KV.DeleteRange
    DeleteRange(DeleteRangeResponse),
    /// KV.Txn
    Txn(TxnResponse),
    /// KV.Compact
    Compact(CompactionResponse),
    /// Maintenance.HashKV
    HashKv(HashKvResponse),
    /// Lease.LeaseGrant
    Grant(LeaseGrantResponse),
    /// Lease.LeaseRevoke
    Revoke(LeaseRevokeResponse),
    /// Lease.LeaseTimeToLive
    TimeToLive(LeaseTimeToLiveResponse),
    /// Lease.LeaseLeases
    Leases(LeaseLeasesResponse),
    /// An error: the gRPC status code and message.
    Error(i32, String),
}

impl Reply {
    /// Returns the revision in the response header, or `None` for an error.
    pub fn revision(&self) -> Option<i64> {
        let header: &Option<ResponseHeader> = match self {
            Self::Put(reply) => &reply.header,
            Self::Range(reply) => &reply.header,
            Self::DeleteRange(reply) => &reply.header,
            Self::Txn(reply) => &reply.header,
            Self::Compact(reply) => &reply.header,
            Self::HashKv(reply) => &reply.header,
            Self::Grant(reply) => &reply.header,
            Self::Revoke(reply) => &reply.header,
            Self::TimeToLive(reply) => &reply.header,
            Self::Leases(reply) => &reply.header,
            Self::Error(..) => return None,
        };
        header.as_ref().map(|header| header.revision)
    }
}

impl Reply {
    /// Returns whether this is a transport failure or timeout, which always fails a comparison.
    fn is_transport_failure(&self) -> bool {
        let lack = [Code::Unavailable, Code::Cancelled, Code::DeadlineExceeded, Code::Unknown];
        matches!(self, Self::Error(code, _) if lack.contains(&Code::from_i32(*code)))
    }
}

/// gRPC clients for one server.
#[derive(Clone, Debug)]
pub struct Session {
    /// Client of the KV service.
    pub kv: Kv,
    /// Client of the Maintenance service.
    pub maintenance: Maintenance,
    /// Client of the Lease service.
    pub lease: Lease,
    /// Channel for streaming RPCs.
    pub streams: Channel,
}

impl Session {
    /// Creates clients for the server at `url`. Unary RPCs use `channel`; streams get their own.
    pub fn new(url: &str, channel: Channel) -> Self {
        Self {
            kv: rpc::kv(channel.clone()),
            maintenance: rpc::maintenance(channel.clone()),
            lease: rpc::lease(channel),
            streams: rpc::streams(url),
        }
    }

    /// Sends one request and waits for the response.
    pub async fn call(&mut self, request: &Request) -> Reply {
        match request.clone() {
            Request::Put(request) => reply(self.kv.put(request).await, Reply::Put),
            Request::Range(request) => reply(self.kv.range(request).await, Reply::Range),
            Request::DeleteRange(request) => {
                reply(self.kv.delete_range(request).await, Reply::DeleteRange)
            }
            Request::Txn(request) => reply(self.kv.txn(request).await, Reply::Txn),
            Request::Compact(request) => reply(self.kv.compact(request).await, Reply::Compact),
            Request::HashKv(request) => {
                reply(self.maintenance.hash_kv(request).await, Reply::HashKv)
            }
            Request::Grant(request) => reply(self.lease.lease_grant(request).await, Reply::Grant),
            Request::Revoke(request) => {
                reply(self.lease.lease_revoke(request).await, Reply::Revoke)
            }
            Request::TimeToLive(request) => {
                reply(self.lease.lease_time_to_live(request).await, Reply::TimeToLive)
            }
            Request::Leases(request) => {
                reply(self.lease.lease_leases(request).await, Reply::Leases)
            }
        }
    }
}

fn reply<T>(answer: Result<Response<T>, Status>, wrap: fn(T) -> Reply) -> Reply {
    match answer {
        Ok(answer) => wrap(answer.into_inner()),
        Err(status) => Reply::Error(status.code().into(), status.message().to_owned()),
    }
}

/// A known difference between some versions of etcd and the subject.
#[derive(Clone, Debug)]
pub struct Known {
    /// The minor versions of etcd 3 that differ from the subject.
    pub minors: Range<u32>,
    /// Description of etcd's behavior.
    pub reason: &'static str,
    /// Returns whether this entry explains a mismatch. Takes the request, the reference's response
    /// and the subject's response.
    pub explains: fn(&Request, &Reply, &Reply) -> bool,
}

/// All accepted differences.
pub const KNOWN: &[Known] = &[
    Known {
        minors: 0..6,
        reason: "HashKVResponse.hash_revision did not exist",
        explains: |_, reference, subject| match (reference, subject) {
            (Reply::HashKv(reference), Reply::HashKv(subject)) => {
                reference.hash_revision == 0
                    && *reference == HashKvResponse { hash_revision: 0, ..*subject }
            }
            _ => false,
        },
    },
    Known {
        minors: 0..6,
        reason: "a transaction with several errors reported a different one",
        explains: |request, reference, subject| {
            let is_txn = matches!(request, Request::Txn(_));
            is_txn && is_apply_error(reference) && is_apply_error(subject)
        },
    },
    Known {
        minors: 7..u32::MAX,
        reason: "keys-only ranges lack lease IDs",
        explains: |request, reference, subject| {
            let without = ties::without_leases_of_keys;
            without(request, reference) == without(request, subject)
        },
    },
    Known {
        minors: 0..u32::MAX,
        reason: "keys that are equal under the sort target have no order (Go's unstable sort)",
        explains: |request, reference, subject| {
            ties::canonical(request, reference) == ties::canonical(request, subject)
        },
    },
];

/// Normalizes the timing-dependent parts of a response: a lease's remaining TTL, and the order of
/// listed leases, which follows their expiry times. Also sorts a lease's keys.
fn normalize_timing(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    match &mut reply {
        Reply::TimeToLive(lease) if lease.ttl > 0 => {
            let tenths = lease.granted_ttl / 10;
            lease.ttl = if lease.ttl > lease.granted_ttl - tenths { lease.granted_ttl } else { 0 };
            lease.keys.sort();
        }
        Reply::TimeToLive(lease) => lease.keys.sort(),
        Reply::Leases(leases) => leases.leases.sort_by_key(|lease| lease.id),
        _ => {}
    }
    reply
}

/// Returns whether the response is an error that depends on the store's contents, as opposed to a
/// request validation error.
fn is_apply_error(reply: &Reply) -> bool {
    let Reply::Error(_, text) = reply else { return false };
    let texts = [
        "etcdserver: key not found",
        "etcdserver: requested lease not found",
        "etcdserver: mvcc: required revision has been compacted",
        "etcdserver: mvcc: required revision is a future revision",
    ];
    texts.contains(&text.as_str())
}

/// The result of comparing two responses.
#[derive(Clone, Copy, Debug)]
pub enum Verdict {
    /// The responses are equal.
    Equal,
    /// The responses differ in a way that this known difference explains.
    Explained(&'static Known),
    /// The responses differ unexpectedly.
    Different,
}

/// Compares two responses. `version` is the version of the reference etcd.
pub fn judge(version: Version, request: &Request, reference: &Reply, subject: &Reply) -> Verdict {
    if reference.is_transport_failure() || subject.is_transport_failure() {
        return Verdict::Different;
    }
    if reference == subject || normalize_timing(reference) == normalize_timing(subject) {
        return Verdict::Equal;
    }
    let mut known = KNOWN.iter().filter(|known| known.minors.contains(&version.minor));
    match known.find(|known| (known.explains)(request, reference, subject)) {
        Some(known) => Verdict::Explained(known),
        None => Verdict::Different,
    }
}
