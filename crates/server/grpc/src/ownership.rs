//! Ownership of a lock or election name, through keys attached to leases.
//!
//! Each contender creates a key (a claim) under the name's prefix. The oldest key owns the lock or
//! leads the election. Every other contender watches only its immediate predecessor, so a deletion
//! wakes a single waiter.
//!
//! Invariants:
//! - A client that disconnects while waiting leaves no key behind: dropping a claim before `keep`
//!   releases it.
//! - Ownership is reported only after a read has shown that the contender's key still exists.
//!
//! The client is responsible for renewing its lease.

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
use quoin_runtime::ClientPresence;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Status;

use super::Reply;
use super::local_client::LocalClient;
use super::watch::WatchTarget;

/// The TTL of the lease granted to a client that supplies none.
const LEASE_TTL_S: i64 = 60;
/// The maximum number of attempts to release a claim, and the pause between attempts.
const RELEASE_ATTEMPTS_MAX: u32 = 10;
const RELEASE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A contender's key. Dropping the claim deletes the key unless `keep` was called.
#[derive(Debug)]
pub(super) struct Claim {
    client: LocalClient,
    prefix: Bytes,
    pub(super) key: Bytes,
    /// The key's create revision, which distinguishes this claim from a later one with the same
    /// key.
    pub(super) created: i64,
    pub(super) lease: i64,
    /// Whether the lease was granted just for this claim, because the client supplied none.
    has_own_lease: bool,
    is_kept: bool,
}

/// A new claim and the state observed by the transaction that created it.
#[derive(Debug)]
pub(super) struct NewClaim {
    pub(super) claim: Claim,
    pub(super) header: Option<ResponseHeader>,
    /// The key's existing value, if this lease had already claimed the name.
    pub(super) value: Option<Bytes>,
    is_first: bool,
}

/// Creates a claim on `name` for `lease`. If the lease already has one, its key is left unchanged.
pub(super) async fn acquire(
    client: LocalClient,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Reply<NewClaim> {
    let (sender, receiver) = oneshot::channel();
    // Use a separate task, because the RPC may be canceled while the transaction is in flight. The
    // task still receives the claim, and dropping it releases the key.
    let presence = ClientPresence::default();
    let task = async move { drop(sender.send(claim(client, &name, lease, value).await)) };
    tokio::spawn(presence.scope(task));
    receiver.await.map_err(|_| Status::from(Error::Stopped))?
}

async fn claim(client: LocalClient, name: &[u8], lease: i64, value: Bytes) -> Reply<NewClaim> {
    let has_own_lease = lease == 0;
    let lease = lease_or_grant(&client, lease).await?;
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
    // If the current owner repeats its request and then cancels it, it must remain the owner.
    let is_kept = is_first && before.is_some();
    let value = before.map(|pair| pair.value);
    let claim = Claim { client, prefix, key, created, lease, has_own_lease, is_kept };
    Ok(NewClaim { claim, header, value, is_first })
}

impl NewClaim {
    /// Waits until the claim is the oldest, and returns the header of the read that confirmed it.
    ///
    /// Fails with the message of `lost` if the claim's key is deleted first, as when its lease
    /// expires.
    pub(super) async fn wait(&self, lost: Error) -> Reply<Option<ResponseHeader>> {
        if self.is_first {
            return Ok(self.header);
        }
        let claim = &self.claim;
        loop {
            let before = claim.predecessor().await?;
            let revision = before.header.map_or(0, |header| header.revision);
            let Some(pair) = before.kvs.first() else { break };
            if !claim.wait_for_deletion(&pair.key, revision).await? {
                break;
            }
        }
        let own = RangeRequest { key: claim.key.clone(), ..RangeRequest::default() };
        let own = claim.client.range(own).await?;
        let still_exists =
            own.kvs.first().is_some_and(|pair| pair.create_revision == claim.created);
        if still_exists { Ok(own.header) } else { Err(Status::unknown(lost.message())) }
    }
}

impl Claim {
    /// Hands the claim over to the client, so that its key is not deleted on drop.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }

    /// Reads this claim's predecessor: the newest key that was created before it.
    async fn predecessor(&self) -> Reply<RangeResponse> {
        let request = RangeRequest {
            max_create_revision: self.created - 1,
            sort_order: SortOrder::Descend.into(),
            ..oldest(&self.prefix)
        };
        self.client.range(request).await
    }

    /// Waits for `other` to be deleted after `revision`. Returns false if this claim's own key is
    /// deleted.
    async fn wait_for_deletion(&self, other: &[u8], revision: i64) -> Reply<bool> {
        let end = |key| WatchTarget { key, end: &[], from: revision + 1, deletions_only: true };
        let mut changes = self.client.watch(&[end(other), end(&self.key)], false)?;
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
        // Without a runtime the member is shutting down, and the key is deleted when its lease
        // expires.
        if let Ok(runtime) = Handle::try_current()
            && !self.is_kept
        {
            let own_lease = self.has_own_lease.then_some(self.lease);
            let (client, key) = (self.client.unlimited(), self.key.clone());
            runtime.spawn(clean_up(client, key, self.created, own_lease));
        }
    }
}

/// Deletes the key of a disconnected client, or revokes the lease granted for it.
///
/// Retries on failure, such as a missing leader: the lease may stay alive, and the key would then
/// block all other contenders.
async fn clean_up(client: LocalClient, key: Bytes, created: i64, own_lease: Option<i64>) {
    for _ in 0..RELEASE_ATTEMPTS_MAX {
        let released = match own_lease {
            Some(lease) => client.revoke(lease).await,
            None => release(&client, key.clone(), created).await.map(drop),
        };
        if released.is_ok() {
            return;
        }
        tokio::time::sleep(RELEASE_RETRY_DELAY).await;
    }
}

/// Returns `lease`, or grants a new lease if it is 0.
pub(super) async fn lease_or_grant(client: &LocalClient, lease: i64) -> Reply<i64> {
    if lease == 0 { client.grant(LEASE_TTL_S).await } else { Ok(lease) }
}

/// Deletes `key` if its create revision is `created`. Succeeds if there is no such key.
pub(super) async fn release(
    client: &LocalClient,
    key: Bytes,
    created: i64,
) -> Reply<Option<ResponseHeader>> {
    let compare = vec![created_at(&key, created)];
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let success = operations([Request::RequestDeleteRange(delete)]);
    Ok(client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.header)
}

/// Updates the value of a leader's key, provided that its create revision is still `created`.
pub(super) async fn proclaim(
    client: &LocalClient,
    put: PutRequest,
    created: i64,
) -> Reply<Option<ResponseHeader>> {
    let compare = vec![created_at(&put.key, created)];
    let success = operations([Request::RequestPut(put)]);
    let response = client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
    if response.succeeded { Ok(response.header) } else { Err(Error::ElectionNotLeader.into()) }
}

/// Returns the key prefix of all claims on `name`. The lease ID follows it in each key.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the range end for a prefix returned by [`prefix_of`].
pub(super) fn range_end_of(prefix: &[u8]) -> Bytes {
    let name = prefix.strip_suffix(b"/").unwrap_or(prefix);
    [name, b"0"].concat().into()
}

/// Builds a request for the key with the lowest create revision under `prefix`.
pub(super) fn oldest(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: range_end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Formats a lease ID as it appears in a claim's key: signed hexadecimal.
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
