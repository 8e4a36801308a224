//! An in-process client for the services that are built on KV requests (`lock`, `election`).
//!
//! Errors keep their message but get the code `Unknown`. etcd does the same, because its errors
//! pass through an embedded client before they reach these services.

use std::sync::Arc;

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest,
    RangeResponse, TxnRequest, TxnResponse,
};
use tonic::Status;

use super::audit::RpcAudit;
use super::kv::pipeline;
use super::watch::{InternalWatch, WatchTarget, watcher_name};
use super::{Caller, Reply, Services, lease};

/// Issues requests to this member on behalf of a caller.
#[derive(Clone, Debug)]
pub(super) struct LocalClient {
    services: Arc<Services>,
    caller: Caller,
}

impl LocalClient {
    pub(super) fn new(services: &Arc<Services>, caller: Caller) -> Self {
        Self { services: Arc::clone(services), caller }
    }

    /// Returns a client with the same permissions that is exempt from the caller's limits.
    pub(super) fn unlimited(&self) -> Self {
        Self::new(&self.services, Caller { is_unlimited: true, ..self.caller() })
    }

    /// Returns a client that acts as `root` and is exempt from limits, for the member's own
    /// cleanup. Every cluster with authentication has that user.
    pub(super) fn as_root(&self) -> Self {
        let password_user = Some("root".into());
        Self::new(&self.services, Caller { password_user, is_unlimited: true, ..Caller::default() })
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Reply<RangeResponse> {
        match self.keys(Request::RequestRange(request)).await? {
            Response::ResponseRange(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn delete(&self, request: DeleteRangeRequest) -> Reply<DeleteRangeResponse> {
        match self.keys(Request::RequestDeleteRange(request)).await? {
            Response::ResponseDeleteRange(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Reply<TxnResponse> {
        match self.keys(Request::RequestTxn(request)).await? {
            Response::ResponseTxn(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    /// Runs a KV request as the caller, and returns its fully read response.
    async fn keys(&self, request: Request) -> Reply<Response> {
        let result = pipeline::execute(&self.services, request, self.caller()).await;
        result.map_err(as_unknown)?.into_response().await.map_err(as_unknown)
    }

    /// Grants a lease and returns its ID.
    pub(super) async fn grant(&self, ttl: i64) -> Reply<i64> {
        // Require a user, as the `LeaseGrant` RPC does, because apply does not check for one.
        self.services.require_user(&self.caller).map_err(|error| as_unknown(error.into()))?;

        let request = LeaseGrantRequest { ttl, id: 0 };
        let mut audit = RpcAudit::for_lease(&self.services, &self.caller, "LeaseGrant", 0);
        let granted = audit.track(lease::grant(&self.services, request, self.caller())).await;
        audit.end_grant(&granted);
        Ok(granted.map_err(as_unknown)?.id)
    }

    /// Revokes a lease.
    pub(super) async fn revoke(&self, id: i64) -> Reply<()> {
        let request = LeaseRevokeRequest { id };
        let mut audit = RpcAudit::for_lease(&self.services, &self.caller, "LeaseRevoke", id);
        let revoked = audit.track(lease::revoke(&self.services, request, self.caller())).await;
        audit.end(&revoked);
        revoked.map(drop).map_err(as_unknown)
    }

    /// Watches keys that the caller has just read. A watcher that reports values is canceled once
    /// the caller may no longer read them.
    pub(super) fn watch(
        &self,
        targets: &[WatchTarget<'_>],
        requires_leader: bool,
    ) -> Reply<InternalWatch> {
        let Self { services, caller } = self;
        let has_values = targets.iter().any(|target| !target.deletions_only);
        let user = has_values.then(|| watcher_name(services, caller, &services.member.view()));
        let user = user.transpose()?;
        // A contender that waits for a deletion is listed with its claim.
        let client = caller.client.clone().filter(|_| has_values);
        InternalWatch::open(&services.watch, user.as_deref(), client, targets, requires_leader)
    }

    fn caller(&self) -> Caller {
        Caller::clone(&self.caller)
    }
}

/// Keeps only the message, because etcd's Lock and Election services report errors as `Unknown`.
fn as_unknown(status: Status) -> Status {
    Status::unknown(status.message())
}

fn unexpected(response: &Response) -> Status {
    Status::internal(format!("etcdserver: unexpected response to a KV request: {response:?}"))
}
