//! The RPCs that describe a cluster during an outage.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use quoin_api::quoinpb::{
    AssessResponse, HistoriesRequest, HistoriesResponse, MemberState, MemberStatesRequest,
    MemberStatesResponse,
};
use quoin_cluster::assess_reports;
use quoin_log as log;

use crate::cluster::to_proto;
use crate::{Caller, Reply, Services};

/// Serves `MemberStates`: each member's Raft progress, version and size. Needs no quorum.
pub(crate) async fn states(
    services: &Arc<Services>,
    request: MemberStatesRequest,
    caller: Caller,
) -> Reply<MemberStatesResponse> {
    Ok(assess(services, request, caller).await?.states.unwrap_or_default())
}

/// Reports each member's state and health evidence, the voters that the cluster cannot count on,
/// and how many more may fail. With `local_only`, reports only this member and contacts no peer.
pub(crate) async fn assess(
    services: &Arc<Services>,
    request: MemberStatesRequest,
    caller: Caller,
) -> Reply<AssessResponse> {
    let member = &services.member;
    let mut response = AssessResponse::default();
    let reports = if request.local_only {
        let own = member.view().membership().member(member.id).cloned();
        own.map(|own| (own, services.member_states.local())).into_iter().collect()
    } else {
        let reports = services.member_states.all().await;
        let assessment = assess_reports(&reports);
        response.failure_tolerance = assessment.tolerance().unwrap_or(0) as u32;
        response.impaired = assessment.impaired().map(|(id, _)| id).collect();
        reports
    };

    let view = member.view();
    let is_root = services.require_root(&caller, &view).is_ok();
    let mut members = Vec::new();
    for (listed, mut report) in reports {
        // The URL has no credentials, because a member does not start with such a URL.
        if is_root && listed.id == member.id {
            report.state.backup_url.clone_from(&services.config.backup_to);
        }
        response.evidence.extend(report.evidence.map(|it| it.into_proto(listed.id)));
        let is_read_replica = listed.is_replica();
        members.push(MemberState {
            member: Some(to_proto(&listed)),
            is_read_replica,
            ..report.state
        });
    }

    let header = Some(member.header(view.revision()));
    response.states = Some(MemberStatesResponse { header, members, alarms: member.alarms() });
    Ok(response)
}

/// Returns this member's history ID, which a restore or a forced start changes, and the nodes of
/// the same cluster ID that have another history or this member's ID.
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
