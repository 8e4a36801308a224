//! A claim: a key below a name, which lives as long as its lease.
//!
//! The owner of a lock, or the leader of an election, is whoever has the oldest key below the name.
//! The others wait until the key right before theirs is deleted, each for another one, so that an
//! end wakes one of them.
//!
//! Invariants:
//! - A client that goes away while it waits leaves no key: a claim that is dropped before it is
//!   kept is released.
//! - Who learns that it is the owner had its key then.
//!
//! Not here: renewing the lease, which its client does.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Status;

use super::Reply;
use super::own_client::OwnClient;
use super::watch::Followed;

/// Seconds that the lease lives of a client that names none.
const LEASE_TTL_S: i64 = 60;
/// How often it is tried to release a claim, and the pause between.
const RELEASES_MAX: u32 = 10;
const RELEASE_PAUSE: Duration = Duration::from_secs(1);

/// A key that waits for its turn, or is the oldest one.
#[derive(Debug)]
pub(super) struct Claim {
    client: OwnClient,
    prefix: Bytes,
    pub(super) key: Bytes,
    /// The revision at which the key was created. With the key it names the claim.
    pub(super) created: i64,
    pub(super) lease: i64,
    /// The client has named no lease, so that this one is only for the claim.
    has_own_lease: bool,
    is_kept: bool,
}

/// A claim, and what was there when it was made.
#[derive(Debug)]
pub(super) struct Entered {
    pub(super) claim: Claim,
    pub(super) header: Option<ResponseHeader>,
    /// The value of the key, if the lease had claimed the name before.
    pub(super) value: Option<Bytes>,
    is_first: bool,
}

/// Claims a name for a lease. The key of a lease that has claimed it already stays as it is.
pub(super) async fn enter(
    client: OwnClient,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Reply<Entered> {
    let (sender, receiver) = oneshot::channel();
    // A client may go away while the entry is on its way. This task learns whether there is a claim
    // to release.
    tokio::spawn(async move { drop(sender.send(claim(client, &name, lease, value).await)) });
    receiver.await.map_err(|_| Status::from(Error::Stopped))?
}

async fn claim(client: OwnClient, name: &[u8], lease: i64, value: Bytes) -> Reply<Entered> {
    let has_own_lease = lease == 0;
    let lease = lease_of(&client, lease).await?;
    let prefix = prefix_of(name);
    let key = Bytes::from([&prefix, hexadecimal(lease).as_bytes()].concat());
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let oldest = Request::RequestRange(oldest(&prefix));
    let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let txn = TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: operations([Request::RequestPut(put), oldest.clone()]),
        failure: operations([Request::RequestRange(own), oldest]),
    };
    let TxnResponse { header, succeeded, responses } = client.txn(txn).await?;
    let mut ranges = responses.into_iter().filter_map(|operation| match operation.response {
        Some(Response::ResponseRange(range)) => Some(range.kvs.into_iter().next()),
        _ => None,
    });
    let before = if succeeded { None } else { ranges.next().flatten() };
    let revision = header.map_or(0, |header| header.revision);
    let created = before.as_ref().map_or(revision, |pair| pair.create_revision);
    let is_first = ranges.next().flatten().is_none_or(|first| first.create_revision == created);
    // Who owns the name already asks again, and a call that is given up must not take it away.
    let is_kept = is_first && before.is_some();
    let value = before.map(|pair| pair.value);
    let claim = Claim { client, prefix, key, created, lease, has_own_lease, is_kept };
    Ok(Entered { claim, header, value, is_first })
}

impl Entered {
    /// Waits until the claim is the oldest, and returns the header of the look that has shown it.
    /// It fails with the text of `lost` if its lease ends meanwhile.
    pub(super) async fn wait(&self, lost: Error) -> Reply<Option<ResponseHeader>> {
        if self.is_first {
            return Ok(self.header);
        }
        let claim = &self.claim;
        loop {
            let before = claim.right_before().await?;
            let revision = before.header.map_or(0, |header| header.revision);
            let Some(pair) = before.kvs.first() else { break };
            if !claim.wait_for_the_end_of(&pair.key, revision).await? {
                break;
            }
        }
        let own = RangeRequest { key: claim.key.clone(), ..RangeRequest::default() };
        let own = claim.client.range(own).await?;
        let is_there = own.kvs.first().is_some_and(|pair| pair.create_revision == claim.created);
        if is_there { Ok(own.header) } else { Err(Status::unknown(lost.message())) }
    }
}

impl Claim {
    /// Leaves the claim to its client.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }

    /// Returns the youngest key that is older than this one.
    async fn right_before(&self) -> Reply<RangeResponse> {
        let request = RangeRequest {
            max_create_revision: self.created - 1,
            sort_order: SortOrder::Descend.into(),
            ..oldest(&self.prefix)
        };
        self.client.range(request).await
    }

    /// Waits until another key is deleted after a revision. Returns false if this one is.
    async fn wait_for_the_end_of(&self, other: &[u8], revision: i64) -> Reply<bool> {
        let end = |key| Followed { key, end: &[], from: revision + 1, deletions: true };
        let mut changes = self.client.follow(&[end(other), end(&self.key)], false)?;
        loop {
            let response = changes.next().await?;
            let mut deleted = response.events.iter().filter_map(|event| event.kv.as_ref());
            if deleted.any(|pair| pair.key == self.key) {
                return Ok(false);
            }
            if !response.events.is_empty() || response.compact_revision != 0 {
                return Ok(true);
            }
            if response.canceled {
                return Err(Status::unknown(response.cancel_reason));
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Without a runtime the member stops, and the key ends with its lease.
        if let Ok(runtime) = Handle::try_current()
            && !self.is_kept
        {
            let own_lease = self.has_own_lease.then_some(self.lease);
            let (client, key) = (self.client.unlimited(), self.key.clone());
            runtime.spawn(clean_up(client, key, self.created, own_lease));
        }
    }
}

/// Deletes the key of a client that has gone. Its lease may live on, and the key would keep all
/// others out, so a member that has no leader tries again.
async fn clean_up(client: OwnClient, key: Bytes, created: i64, own_lease: Option<i64>) {
    for _ in 0..RELEASES_MAX {
        let released = match own_lease {
            Some(lease) => client.revoke(lease).await,
            None => release(&client, key.clone(), created).await.map(drop),
        };
        if released.is_ok() {
            return;
        }
        tokio::time::sleep(RELEASE_PAUSE).await;
    }
}

/// Returns the lease that a client has named, or a new one.
pub(super) async fn lease_of(client: &OwnClient, lease: i64) -> Reply<i64> {
    if lease == 0 { client.grant(LEASE_TTL_S).await } else { Ok(lease) }
}

/// Deletes a key that was created at a revision. It is no error if there is none.
pub(super) async fn release(
    client: &OwnClient,
    key: Bytes,
    created: i64,
) -> Reply<Option<ResponseHeader>> {
    let compare = vec![created_at(&key, created)];
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let success = operations([Request::RequestDeleteRange(delete)]);
    Ok(client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.header)
}

/// Writes a value under the key of a leader, which was created at a revision.
pub(super) async fn announce(
    client: &OwnClient,
    put: PutRequest,
    created: i64,
) -> Reply<Option<ResponseHeader>> {
    let compare = vec![created_at(&put.key, created)];
    let success = operations([Request::RequestPut(put)]);
    let response = client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
    if response.succeeded { Ok(response.header) } else { Err(Error::ElectionNotLeader.into()) }
}

/// Returns what stands before the lease in each key below a name.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the first key behind all that begin with a prefix of [`prefix_of`].
pub(super) fn end_of(prefix: &[u8]) -> Bytes {
    let name = prefix.strip_suffix(b"/").unwrap_or(prefix);
    [name, b"0"].concat().into()
}

/// Asks for the oldest key with a prefix.
pub(super) fn oldest(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Writes a lease as the keys have it.
fn hexadecimal(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

fn operations<const N: usize>(requests: [Request; N]) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}
