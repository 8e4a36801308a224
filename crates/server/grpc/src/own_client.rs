//! The member as a client of itself, for services that are made of requests on keys.
//!
//! Such a service refuses with the text of what went wrong and the code `Unknown`, as in etcd,
//! where the error has come through a client before it reaches the service.
//!
//! Not here: what the requests are (`claim`, `lock`, `election`).

use std::sync::Arc;

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest,
    RangeResponse, TxnRequest, TxnResponse,
};
use tonic::Status;

use super::audit::Audit;
use super::encoded::Answer;
use super::kv::pipeline;
use super::watch::{Changes, Followed};
use super::{Caller, Reply, Services, lease};

/// Makes requests in the name of a caller.
#[derive(Clone, Debug)]
pub(super) struct OwnClient {
    services: Arc<Services>,
    caller: Caller,
}

impl OwnClient {
    pub(super) fn new(services: &Arc<Services>, caller: Caller) -> Self {
        Self { services: Arc::clone(services), caller }
    }

    /// The same client with the same permissions, but without its limits.
    pub(super) fn unlimited(&self) -> Self {
        Self::new(&self.services, Caller { is_unlimited: true, ..self.caller() })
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

    async fn keys(&self, request: Request) -> Reply<Response> {
        let answered = pipeline::execute(&self.services, request, self.caller()).await;
        answered.and_then(Answer::into_response).map_err(as_unknown)
    }

    /// Makes a lease and returns its ID.
    pub(super) async fn grant(&self, ttl: i64) -> Reply<i64> {
        // As for a call of `LeaseGrant`: nobody looks when the entry is applied.
        self.services.check_somebody(&self.caller).map_err(|error| as_unknown(error.into()))?;
        let request = LeaseGrantRequest { ttl, id: 0 };
        let mut audit = Audit::of_lease(&self.services, &self.caller, "LeaseGrant", 0);
        let granted = audit.track(lease::grant(&self.services, request, self.caller())).await;
        audit.end_grant(&granted);
        Ok(granted.map_err(as_unknown)?.id)
    }

    /// Ends a lease.
    pub(super) async fn revoke(&self, id: i64) -> Reply<()> {
        let request = LeaseRevokeRequest { id };
        let mut audit = Audit::of_lease(&self.services, &self.caller, "LeaseRevoke", id);
        let revoked = audit.track(lease::revoke(&self.services, request, self.caller())).await;
        audit.end(&revoked);
        revoked.map(drop).map_err(as_unknown)
    }

    /// Follows keys that the caller has read, so that nobody asks again whether it may.
    pub(super) fn follow(
        &self,
        followed: &[Followed<'_>],
        requires_leader: bool,
    ) -> Reply<Changes> {
        Changes::of(&self.services.watch, followed, requires_leader)
    }

    fn caller(&self) -> Caller {
        Caller::clone(&self.caller)
    }
}

fn as_unknown(status: Status) -> Status {
    Status::unknown(status.message())
}

fn unexpected(response: &Response) -> Status {
    Status::internal(format!("etcdserver: the keys were answered with {response:?}"))
}
