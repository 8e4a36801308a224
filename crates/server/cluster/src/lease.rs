//! Lease keep-alive and time-to-live requests: served locally on the leader, forwarded by
//! followers.
//!
//! Only the leader tracks lease deadlines. As in etcd, a follower forwards requests over peer HTTP,
//! and retries while the leader is unknown, unreachable or has just changed. Retries are safe
//! because renewal is idempotent.
//!
//! See `node` for lease expiry and `peer` for the wire format.

use std::sync::Arc;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use quoin_node::{LeaseCall, RequestFailure};
use quoin_peer::{LeaseRejection, LeaseRequest, Transport};
use quoin_runtime::{NodeHandle, error_of};
use tokio::time::{Instant, sleep};

/// Delay between retries, as in etcd.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Routes lease requests to the leader.
#[derive(Clone)]
pub struct LeaseRouter {
    member: Arc<NodeHandle>,
    transport: Arc<Transport>,
    /// Time limit for retrying a request.
    retry_timeout: Duration,
}

impl LeaseRouter {
    /// Creates a router that forwards requests over `transport` and retries them for up to
    /// `retry_timeout`.
    pub fn new(
        member: Arc<NodeHandle>,
        transport: Arc<Transport>,
        retry_timeout: Duration,
    ) -> Self {
        Self { member, transport, retry_timeout }
    }

    /// Executes a lease request on the current leader. Returns `None` if the lease does not exist.
    /// The response header is left unset.
    pub async fn call_leader(
        &self,
        request: LeaseRequest,
    ) -> Result<Option<LeaseTimeToLiveResponse>, Error> {
        let deadline = Instant::now() + self.retry_timeout;
        loop {
            let leader = self.member.leader();
            if leader == self.member.id {
                match reply(&self.member, request).await {
                    Ok(reply) => return Ok(reply),
                    Err(RequestFailure::NotLeader | RequestFailure::LeaderChanged) => {}
                    Err(failure) => return Err(error_of(failure)),
                }
            } else if leader != 0 {
                tokio::select! {
                    biased;
                    reply = self.transport.forward_lease_request(leader, request) => {
                        if let Ok(reply) = reply {
                            return Ok(reply);
                        }
                    }
                    // A silent leader would hold the request while its successor expires the lease.
                    () = self.replaced(leader) => {}
                }
            }

            if Instant::now() >= deadline {
                return Err(if self.member.leader() == 0 {
                    Error::NoLeader
                } else {
                    Error::Timeout
                });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Completes once another leader than `leader` is known.
    async fn replaced(&self, leader: u64) {
        while [leader, 0].contains(&self.member.leader()) {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the IDs of the leases on this member. The leader sorts them by expiry; followers
    /// have no deadlines and sort by ID.
    pub async fn list(&self) -> Result<Vec<i64>, Error> {
        match self.member.list_leases().await {
            Ok(leases) => Ok(leases.to_vec()),
            Err(RequestFailure::NotLeader) => {
                Ok(self.member.view().leases().map(|lease| lease.id).collect())
            }
            Err(failure) => Err(error_of(failure)),
        }
    }
}

impl std::fmt::Debug for LeaseRouter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaseRouter")
            .field("retry_timeout", &self.retry_timeout)
            .finish_non_exhaustive()
    }
}

/// Executes a lease request locally. Returns `None` if the lease does not exist. Fails unless this
/// member is the leader.
async fn reply(
    member: &NodeHandle,
    request: LeaseRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, RequestFailure> {
    let (call, id, wants_keys) = match request {
        LeaseRequest::Renew(id) => (LeaseCall::Renew(id), id, false),
        LeaseRequest::Time { id, keys } => (LeaseCall::Time(id), id, keys),
    };
    let Some(time) = member.lease(call).await? else { return Ok(None) };

    let ttl = match request {
        LeaseRequest::Renew(_) => {
            member.metrics.store.leases_renewed.add(1);
            time.granted_s
        }
        LeaseRequest::Time { .. } => time.remaining_s,
    };

    let keys = if wants_keys {
        // The view can be newer than the TTL lookup above, so the lease may have expired since.
        let Some(lease) = member.view().lease(id) else { return Ok(None) };
        lease.keys().map(Into::into).collect()
    } else {
        Vec::new()
    };
    Ok(Some(LeaseTimeToLiveResponse { header: None, id, ttl, granted_ttl: time.granted_s, keys }))
}

/// Handles a lease request that a follower forwarded. Returns `None` if the lease does not exist.
pub(crate) async fn handle_forwarded(
    member: &NodeHandle,
    request: LeaseRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, LeaseRejection> {
    reply(member, request).await.map_err(|failure| match failure {
        RequestFailure::NotLeader | RequestFailure::LeaderChanged => LeaseRejection::NotPrimary,
        RequestFailure::Timeout | RequestFailure::LeaderFailed | RequestFailure::NeverProposed => {
            LeaseRejection::Timeout
        }
        RequestFailure::ProposalDropped
        | RequestFailure::LearnerNotReady
        | RequestFailure::Overloaded
        | RequestFailure::Withdrawn
        | RequestFailure::Stopped => LeaseRejection::Failed(error_of(failure).to_string()),
    })
}
