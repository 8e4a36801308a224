//! The RPCs that describe a cluster during an outage.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{AlarmType, AuthenticateRequest, AuthenticateResponse};
use quoin_api::quoinpb::{
    HistoriesRequest, HistoriesResponse, MemberState, MemberStatesRequest, MemberStatesResponse,
};
use quoin_log as log;

use crate::cluster::to_proto;
use crate::{Caller, Reply, Services};

pub(crate) async fn states(
    services: &Arc<Services>,
    request: MemberStatesRequest,
    _: Caller,
) -> Reply<MemberStatesResponse> {
    let member = &services.member;
    let states = if request.local_only {
        let own = member.view().membership().member(member.id).cloned();
        own.map(|own| (own, services.member_states.local())).into_iter().collect()
    } else {
        services.member_states.all().await
    };
    let members = states.into_iter().map(|(member, state)| MemberState {
        member: Some(to_proto(&member)),
        is_read_replica: member.is_replica(),
        ..state
    });
    let view = member.view();
    Ok(MemberStatesResponse {
        header: Some(member.header(view.revision())),
        members: members.collect(),
        alarms: view.alarms(AlarmType::None),
    })
}

pub(crate) async fn histories(
    services: &Arc<Services>,
    _: HistoriesRequest,
    _: Caller,
) -> Reply<HistoriesResponse> {
    Ok(services.monitor.histories())
}

/// Issues a token without a log entry. The token is read-only unless a quorum confirms that this
/// member has the current passwords.
pub(crate) async fn authenticate(
    services: &Arc<Services>,
    request: AuthenticateRequest,
    _: Caller,
) -> Reply<AuthenticateResponse> {
    let AuthenticateRequest { name, password } = request;
    let scope = services.confirm_passwords().await?;
    let view = services.member.view();
    let token = services.auth.log_in_locally(view.auth(), &name, &password, scope).await;
    let token = token.inspect_err(|error| {
        if *error != Error::AuthNotEnabled {
            log::warn!("invalid authentication was requested",
                "user" => name.clone(), "error" => error.to_string());
        }
    })?;
    Ok(AuthenticateResponse { header: Some(services.member.header(view.revision())), token })
}
