//! Ownership of a lock or election name, through keys attached to leases.
//!
//! Each contender creates a key (a claim) under the name's prefix. The oldest key owns the lock or
//! leads the election. Every other contender watches only its immediate predecessor, so a deletion
//! wakes a single waiter.
//!
//! Invariants:
//! - A call that fails or is canceled leaves no key behind: dropping a claim before `keep` releases
//!   it (`cleanup`).
//! - Ownership is reported only after a read has shown that the contender's key still exists.
//! - Calls with one lease share a key. Once a call reports ownership, no cleanup of another call
//!   can delete that key.
//!
//! The client is responsible for renewing its lease.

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
use tokio::sync::oneshot;
use tonic::Status;

use self::cleanup::KeyCleanup;
use super::Reply;
use super::local_client::LocalClient;
use super::watch::WatchTarget;

mod cleanup;

/// The TTL of the lease granted to a client that supplies none.
const LEASE_TTL_S: i64 = 60;
/// How often a call may find that the queue changed while it took over the key of its lease.
const CLAIM_ATTEMPTS_MAX: usize = 8;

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
    cleanup: KeyCleanup,
}

/// A new claim and the state observed by the transaction that created or found its key.
#[derive(Debug)]
pub(super) struct NewClaim {
    pub(super) claim: Claim,
    pub(super) header: Option<ResponseHeader>,
    /// The revision at which this call wrote the key.
    written: i64,
    is_first: bool,
}

/// Creates a claim on `name` for `lease`. If the lease already has one, it keeps its place, and
/// its value unless `value` is given.
///
/// A claim is a contender's key in the queue of a lock or election. This does not wait for
/// ownership. A `lease` of 0 grants a new lease.
pub(super) async fn acquire(
    client: LocalClient,
    name: Bytes,
    lease: i64,
    value: Option<Bytes>,
) -> Reply<NewClaim> {
    let (sender, receiver) = oneshot::channel();
    // Use a separate task, because the RPC may be canceled while the transaction is in flight. The
    // task still receives the claim, and dropping it releases the key.
    let presence = ClientPresence::default();
    let task = async move {
        let claimed = claim(client, &name, lease, value, || sender.is_closed()).await;
        drop(sender.send(claimed));
    };
    tokio::spawn(presence.scope(task));
    receiver.await.map_err(|_| Status::from(Error::Stopped))?
}

/// Joins the queue of a lock or election by creating the key `name/<lease>`, or takes over that key
/// from an earlier call with the same lease. Retries if the queue changes meanwhile, unless
/// the call `is_canceled`.
///
/// A key written through `cleanup` is deleted unless the claim is kept.
async fn claim(
    client: LocalClient,
    name: &[u8],
    lease: i64,
    value: Option<Bytes>,
    is_canceled: impl Fn() -> bool,
) -> Reply<NewClaim> {
    let has_own_lease = lease == 0;
    let lease = lease_or_grant(&client, lease).await?;

    let prefix = prefix_of(name);
    let key = Bytes::from([&prefix, hexadecimal(lease).as_bytes()].concat());
    let own_lease = if has_own_lease { Some(lease) } else { None };
    let mut cleanup = KeyCleanup::new(&client, key.clone(), own_lease);

    let ignore_value = value.is_none();
    let value = value.unwrap_or_default();
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let oldest = Request::RequestRange(oldest(&prefix));
    let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let create = TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: operations([Request::RequestPut(put.clone()), oldest]),
        failure: operations([Request::RequestRange(own)]),
    };

    for _ in 0..CLAIM_ATTEMPTS_MAX {
        let TxnResponse { header, succeeded, responses } =
            cleanup.write(&client, create.clone()).await?;
        let found = responses.into_iter().find_map(|operation| match operation.response {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
        // This is the oldest key in the queue if the put ran, and the existing own key otherwise.
        let found = found.map_or(0, |pair| pair.create_revision);
        if succeeded {
            let created = header.map_or(0, |header| header.revision);
            let claim = Claim { client, prefix, key, created, lease, cleanup };
            return Ok(NewClaim { claim, header, written: created, is_first: found == created });
        }

        // Rewriting the key of an earlier call cancels the cleanup that the call may have pending.
        let created = found;
        let mut rewrite = put_if_created(PutRequest { ignore_value, ..put.clone() }, created);
        let ahead = predecessor(&client, &prefix, created).await?.kvs.pop();
        let rewritten = match &ahead {
            // If the owner repeats its request and then cancels it, it must remain the owner.
            None => client.txn(rewrite).await?,
            Some(ahead) => {
                rewrite.compare.push(created_at(&ahead.key, ahead.create_revision));
                cleanup.write(&client, rewrite).await?
            }
        };
        if !rewritten.succeeded && is_canceled() {
            return Err(Status::cancelled("context canceled"));
        }
        if !rewritten.succeeded {
            continue;
        }

        let is_first = ahead.is_none();
        let written = rewritten.header.map_or(0, |header| header.revision);
        let claim = Claim { client, prefix, key, created, lease, cleanup };
        return Ok(NewClaim { claim, header, written, is_first });
    }
    Err(Error::TooManyRequests.into())
}

impl NewClaim {
    /// Waits until the claim is the oldest, and so owns the lock or leads the election. Returns the
    /// header of the request that confirmed it.
    ///
    /// Fails with the message of `lost` if the claim's key is deleted first, as when its lease
    /// expires.
    pub(super) async fn wait(&self, lost: Error) -> Reply<Option<ResponseHeader>> {
        if self.is_first {
            return Ok(self.header);
        }

        let claim = &self.claim;
        loop {
            let before = predecessor(&claim.client, &claim.prefix, claim.created).await?;
            let revision = before.header.map_or(0, |header| header.revision);
            let Some(pair) = before.kvs.first() else { break };
            if !claim.wait_for_deletion(&pair.key, revision).await? {
                break;
            }
        }

        let own = RangeRequest { key: claim.key.clone(), ..RangeRequest::default() };
        let own = claim.client.range(own).await?;
        match own.kvs.first().filter(|pair| pair.create_revision == claim.created) {
            None => return Err(Status::unknown(lost.message())),
            Some(pair) if pair.mod_revision == self.written => return Ok(own.header),
            Some(_) => {}
        }

        // A later call has rewritten the key, and would delete it if it failed. A new mod revision
        // prevents that.
        let touch = PutRequest {
            key: claim.key.clone(),
            lease: claim.lease,
            ignore_value: true,
            ..PutRequest::default()
        };
        let touched = claim.client.txn(put_if_created(touch, claim.created)).await?;
        if touched.succeeded { Ok(touched.header) } else { Err(Status::unknown(lost.message())) }
    }
}

impl Claim {
    /// Hands the claim over to the client, so that its key is not deleted on drop.
    pub(super) fn keep(mut self) {
        self.cleanup.disarm();
    }

    /// Waits for `other` to be deleted after `revision`. Returns false if this claim's own key is
    /// deleted. Also returns true after a compaction, so the caller must read the keys again.
    async fn wait_for_deletion(&self, other: &[u8], revision: i64) -> Reply<bool> {
        let from = revision + 1;
        let deletion = |key| WatchTarget { key, end: &[], from, deletions_only: true };
        let mut changes = self.client.watch(&[deletion(other), deletion(&self.key)], false)?;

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

/// Reads the newest key under `prefix` that was created before the revision `created`.
async fn predecessor(client: &LocalClient, prefix: &Bytes, created: i64) -> Reply<RangeResponse> {
    let request = RangeRequest {
        max_create_revision: created - 1,
        sort_order: SortOrder::Descend.into(),
        ..oldest(prefix)
    };
    client.range(request).await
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
    delete_if(client, created_at(&key, created)).await
}

/// Deletes the key of `condition` if the condition holds.
async fn delete_if(client: &LocalClient, condition: Compare) -> Reply<Option<ResponseHeader>> {
    let delete = DeleteRangeRequest { key: condition.key.clone(), ..DeleteRangeRequest::default() };
    let compare = vec![condition];
    let success = operations([Request::RequestDeleteRange(delete)]);
    Ok(client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.header)
}

/// Updates the value of a leader's key, provided that its create revision is still `created`.
pub(super) async fn proclaim(
    client: &LocalClient,
    put: PutRequest,
    created: i64,
) -> Reply<Option<ResponseHeader>> {
    let response = client.txn(put_if_created(put, created)).await?;
    if response.succeeded { Ok(response.header) } else { Err(Error::ElectionNotLeader.into()) }
}

/// Builds a transaction that runs `put` only if its key has the create revision `created`.
fn put_if_created(put: PutRequest, created: i64) -> TxnRequest {
    let compare = vec![created_at(&put.key, created)];
    TxnRequest { compare, success: operations([Request::RequestPut(put)]), failure: Vec::new() }
}

/// Returns the key prefix of all claims on `name`. The lease ID follows it in each key.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the range end for a prefix returned by [`prefix_of`].
pub(super) fn range_end_of(prefix: &[u8]) -> Bytes {
    let name = prefix.strip_suffix(b"/").unwrap_or(prefix);
    // `0` is the byte after `/`.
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
pub(crate) fn hexadecimal(lease: i64) -> String {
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
