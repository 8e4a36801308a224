//! The Election service. The candidate with the oldest key under the election's name is the leader,
//! and the key's value is the leader's proclaimed value.
//!
//! See `ownership` for the keys and for waiting.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::PutRequest;
use quoin_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

use super::local_client::LocalClient;
use super::{Caller, Reply, Services, ownership};

mod observe;

pub(super) use observe::observe;

/// Creates the candidate's key and waits until it is the oldest, which makes it the leader. If the
/// call fails or is canceled before `keep`, the key is deleted.
pub(super) async fn campaign(
    services: &Arc<Services>,
    request: CampaignRequest,
    caller: Caller,
) -> Reply<CampaignResponse> {
    let CampaignRequest { name, lease, value } = request;
    let client = LocalClient::new(services, caller);
    let acquired = ownership::acquire(client, name.clone(), lease, Some(value)).await?;
    let header = acquired.header;
    let claim = &acquired.claim;
    let key = claim.key.clone();
    let rev = claim.created;
    let lease = claim.lease;

    // If the lease expires during the wait, report the same error as for an already expired lease.
    acquired.wait(Error::LeaseNotFound).await?;
    acquired.claim.keep();
    Ok(CampaignResponse { header, leader: Some(LeaderKey { name, key, rev, lease }) })
}

pub(super) async fn proclaim(
    services: &Arc<Services>,
    request: ProclaimRequest,
    caller: Caller,
) -> Reply<ProclaimResponse> {
    let LeaderKey { key, rev, lease, .. } = leader_of(request.leader)?;
    let client = LocalClient::new(services, caller);
    let lease = ownership::lease_or_grant(&client, lease).await?;
    let put = PutRequest { key, value: request.value, lease, ..PutRequest::default() };
    Ok(ProclaimResponse { header: ownership::proclaim(&client, put, rev).await? })
}

pub(super) async fn leader(
    services: &Arc<Services>,
    request: LeaderRequest,
    caller: Caller,
) -> Reply<LeaderResponse> {
    let oldest = ownership::oldest(&ownership::prefix_of(&request.name));
    let found = LocalClient::new(services, caller).range(oldest).await?;
    let kv = found.kvs.into_iter().next().ok_or(Error::ElectionNoLeader)?;
    Ok(LeaderResponse { header: found.header, kv: Some(kv) })
}

/// Deletes the leader's key. Succeeds if the key no longer exists.
pub(super) async fn resign(
    services: &Arc<Services>,
    request: ResignRequest,
    caller: Caller,
) -> Reply<ResignResponse> {
    let LeaderKey { key, rev, .. } = leader_of(request.leader)?;
    let client = LocalClient::new(services, caller);
    Ok(ResignResponse { header: ownership::release(&client, key, rev).await? })
}

fn leader_of(leader: Option<LeaderKey>) -> Reply<LeaderKey> {
    Ok(leader.ok_or(Error::ElectionMissingLeader)?)
}
