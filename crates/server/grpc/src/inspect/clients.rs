//! The `Clients` RPC, which joins the lists of all members. See `crate::clients` for one list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::quoinpb::clients_request::Scope;
use quoin_api::quoinpb::{ClientsRequest, ClientsResponse, KeyClaim, UnlistedMember};
use quoin_store::Member;
use tokio::time::timeout;

use crate::{Caller, Reply, Services};

/// How long a request for claims waits for a quorum to confirm that they are current.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn clients(
    services: &Arc<Services>,
    request: ClientsRequest,
    _: Caller,
) -> Reply<ClientsResponse> {
    let member = &services.member;
    let is_unconfirmed = match &request.scope {
        Some(Scope::Key(key)) if key.is_empty() => return Err(Error::EmptyKey.into()),
        Some(Scope::Key(_) | Scope::Lease(_)) => {
            !matches!(timeout(CONFIRM_WAIT, member.linearize()).await, Ok(Ok(())))
        }
        Some(Scope::Prefix(_) | Scope::WrittenPrefix(_)) | None => false,
    };

    let lists = &services.client_lists;
    let (own, others) = tokio::join!(lists.local(request.clone()), lists.of_peers(&request));
    let mut response = own?;
    for (peer, list) in others {
        match list {
            Ok(list) => {
                response.clients.extend(list.clients);
                take_later_renewals(&mut response.claims, &list.claims);
            }
            Err(error) => {
                let reason = error.to_string();
                response.unlisted.push(UnlistedMember { member: title(&peer), reason });
            }
        }
    }

    let header = Some(member.header(member.peek().revision()));
    Ok(ClientsResponse { header, is_unconfirmed, ..response })
}

/// Returns the key or the prefix of a request, for its audit record.
pub(crate) fn scope_of(request: ClientsRequest) -> Bytes {
    match request.scope {
        Some(Scope::Prefix(key) | Scope::Key(key) | Scope::WrittenPrefix(key)) => key,
        Some(Scope::Lease(_)) | None => Bytes::new(),
    }
}

/// Returns a member's name, or its ID if it has never started.
pub(crate) fn title(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// Replaces the renewer of each claim if another member has seen a later renewal of its lease.
fn take_later_renewals(claims: &mut [KeyClaim], others: &[KeyClaim]) {
    let renewed = others.iter().filter(|other| other.renewer.is_some());
    let renewed: BTreeMap<i64, &KeyClaim> = renewed.map(|other| (other.lease, other)).collect();
    for claim in claims {
        let Some(other) = renewed.get(&claim.lease) else { continue };
        if claim.renewer.is_none() || other.renewed_ago_ms < claim.renewed_ago_ms {
            claim.renewer.clone_from(&other.renewer);
            claim.renewed_ago_ms = other.renewed_ago_ms;
        }
    }
}
