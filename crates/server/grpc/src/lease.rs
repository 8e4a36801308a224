//! The Lease service.
//!
//! Grants and revokes go through the Raft log. The leader serves renewals (`renewals`) and
//! time-to-live queries.

use std::sync::Arc;

use quoin_api::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quoin_peer::LeaseRequest;

use super::{Caller, Reply, Services};
use crate::quota::LEASE_COST;

mod renewals;

pub(super) use renewals::Renewals;

pub(super) async fn grant(
    services: &Arc<Services>,
    mut request: LeaseGrantRequest,
    caller: Caller,
) -> Reply<LeaseGrantResponse> {
    services.allow_user(&caller)?;

    let member = &services.member;
    if request.id == 0 {
        request.id = member.new_lease_id();
    }
    // Apply the minimum TTL before proposing, so that every member stores the same TTL.
    request.ttl = request.ttl.max(member.limits.min_lease_ttl_s);

    // The lease counts against the storage quota while its proposal is in flight.
    let _charge = services.charge(LEASE_COST).await?;
    let lease_grant = Some(request);
    let request = InternalRaftRequest { lease_grant, ..Default::default() };
    let granted: LeaseGrantResponse =
        services.propose(services.with_auth_header(&caller, request)?).await?;

    services.record_renewal(&caller, granted.id);
    Ok(granted)
}

/// Proposes a revoke. One in-flight revoke per lease is exempt from the user's rate limit, so that
/// a throttled client can still free its locks.
pub(super) async fn revoke(
    services: &Arc<Services>,
    request: LeaseRevokeRequest,
    caller: Caller,
) -> Reply<LeaseRevokeResponse> {
    let id = request.id;
    let lease_revoke = Some(request);
    let request = InternalRaftRequest { lease_revoke, ..Default::default() };
    let request = services.with_auth_header(&caller, request)?;

    let is_exempt = services.allow_revoke(&caller, id)?;
    let response = services.propose(request).await;
    // This is not a drop guard, because the entry stays in flight if the RPC is canceled.
    if is_exempt {
        services.limiter.end_revoke(id);
    }
    response
}

pub(super) async fn time_to_live(
    services: &Arc<Services>,
    request: LeaseTimeToLiveRequest,
    caller: Caller,
) -> Reply<LeaseTimeToLiveResponse> {
    services.allow_user(&caller)?;
    let LeaseTimeToLiveRequest { id, keys } = request;
    let time = services.leases.call_leader(LeaseRequest::Time { id, keys }).await?;
    let unknown = || LeaseTimeToLiveResponse { id, ttl: -1, ..Default::default() };
    let time = time.unwrap_or_else(unknown);

    let view = services.member.view();
    // Authorize the keys returned by the leader, because those are the keys in the response.
    services.check_read(&caller, &view, |access| match access.check_root() {
        Ok(()) => Ok(()),
        Err(_) => time.keys.iter().try_for_each(|key| access.check_read(key, &[])),
    })?;

    let header = Some(services.member.header(view.revision()));
    Ok(LeaseTimeToLiveResponse { header, ..time })
}

/// Lists all leases. Fails unless the caller may read every key attached to them.
pub(super) async fn list(
    services: &Arc<Services>,
    _: LeaseLeasesRequest,
    caller: Caller,
) -> Reply<LeaseLeasesResponse> {
    services.allow_user(&caller)?;
    let leases = services.leases.list().await?;

    let view = services.member.view();
    services.check_read(&caller, &view, |access| {
        let mut known = leases.iter().filter_map(|id| view.lease(*id));
        known.try_for_each(|lease| access.check_lease_read(&lease))
    })?;

    let leases = leases.into_iter().map(|id| LeaseStatus { id }).collect();
    let header = Some(services.member.header(view.revision()));
    Ok(LeaseLeasesResponse { header, leases })
}
