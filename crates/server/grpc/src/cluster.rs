//! The Cluster service: lists, adds, removes, updates and promotes members.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{
    self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use quoin_api::rpc::Privilege;
use quoin_cluster::SeatRole;
use quoin_config::{Url, url_strings};
use quoin_store::Member;

use super::{Caller, Reply, Services};

pub(super) async fn list(
    services: &Arc<Services>,
    request: MemberListRequest,
    _: Caller,
) -> Reply<MemberListResponse> {
    if request.linearizable {
        services.member.linearize().await?;
    }
    let view = services.member.view();
    let members = view.membership().members().map(to_proto).collect();
    Ok(MemberListResponse { header: header(services), members })
}

pub(super) async fn add(
    services: &Arc<Services>,
    request: MemberAddRequest,
    caller: Caller,
) -> Reply<MemberAddResponse> {
    // Report invalid URLs before checking permissions, as etcd does.
    let urls = url_strings(&peer_urls(&request.peer_ur_ls)?);
    services.admit(&caller, Privilege::Root).await?;

    // The client asks for a read replica in the request's metadata.
    let role = match (request.is_learner, caller.adds_replica) {
        (true, true) => SeatRole::Replica,
        (true, false) => SeatRole::Learner,
        (false, _) => SeatRole::Voter,
    };
    let (member, members) = services.changes.add(urls, role).await?;
    let member = Some(to_proto(&member));
    let members = members.iter().map(to_proto).collect();
    Ok(MemberAddResponse { header: header(services), member, members })
}

pub(super) async fn remove(
    services: &Arc<Services>,
    request: MemberRemoveRequest,
    _: Caller,
) -> Reply<MemberRemoveResponse> {
    let members = services.changes.remove(request.id).await?;
    let members = members.iter().map(to_proto).collect();
    Ok(MemberRemoveResponse { header: header(services), members })
}

pub(super) async fn update(
    services: &Arc<Services>,
    request: MemberUpdateRequest,
    _: Caller,
) -> Reply<MemberUpdateResponse> {
    // Validate the URLs: an etcd member exits if it cannot parse a peer's URL.
    peer_urls(&request.peer_ur_ls)?;
    let members = services.changes.update(request.id, request.peer_ur_ls).await?;
    let members = members.iter().map(to_proto).collect();
    Ok(MemberUpdateResponse { header: header(services), members })
}

/// Promotes a learner. A follower forwards the request to the leader, with the caller's token.
pub(super) async fn promote(
    services: &Arc<Services>,
    request: MemberPromoteRequest,
    caller: Caller,
) -> Reply<MemberPromoteResponse> {
    let members = services.changes.promote(request.id, caller.token.as_deref()).await?;
    let members = members.iter().map(to_proto).collect();
    Ok(MemberPromoteResponse { header: header(services), members })
}

/// Parses and sorts a member's peer URLs. Rejects an empty list.
fn peer_urls(given: &[String]) -> Result<Vec<Url>, Error> {
    let urls: Result<Vec<Url>, String> = given.iter().map(|url| Url::parse(url)).collect();
    let mut urls = urls.map_err(|_| Error::MemberBadUrls)?;
    if urls.is_empty() {
        return Err(Error::MemberBadUrls);
    }
    urls.sort();
    Ok(urls)
}

/// Returns the response header for the Cluster service, which has no revision, as in etcd.
pub(super) fn header(services: &Services) -> Option<ResponseHeader> {
    Some(services.member.header(0))
}

pub(super) fn to_proto(member: &Member) -> etcdserverpb::Member {
    etcdserverpb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
