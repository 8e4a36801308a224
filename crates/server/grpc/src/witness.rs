//! The `quoinpb.Witness` service, a quoin extension used by `etcdctl witness`.
//! [`quoin_raft::witness`] defines the witness.

use std::sync::Arc;

use quoin_api::quoinpb::witness_status_response::State;
use quoin_api::quoinpb::{
    WitnessRemoveRequest, WitnessRemoveResponse, WitnessSetRequest, WitnessSetResponse,
    WitnessStatusRequest, WitnessStatusResponse,
};
use quoin_cluster::witness::{WitnessError, WitnessState, WitnessStatus};
use tonic::Status;

use super::cluster::{header, to_proto};
use super::{Caller, Reply, Services};

/// Reports the witness. `excluded` lists the voters that the cluster continues without.
pub(super) async fn status(
    services: &Arc<Services>,
    _: WitnessStatusRequest,
    _: Caller,
) -> Reply<WitnessStatusResponse> {
    let header = header(services);
    let Some(WitnessStatus { url, state, excluded, error, .. }) =
        services.changes.witness().status()
    else {
        return Ok(WitnessStatusResponse { header, ..WitnessStatusResponse::default() });
    };

    let state = match state {
        WitnessState::Unused => State::Unused,
        WitnessState::Pending => State::Pending,
        WitnessState::Ready => State::Ready,
        WitnessState::Unreachable => State::Unreachable,
    };

    let view = services.member.view();
    let excluded = excluded.iter().filter_map(|id| view.membership().member(*id));
    let excluded = excluded.map(to_proto).collect();
    Ok(WitnessStatusResponse { header, state: state.into(), url, error, excluded })
}

/// Tests the store at the URL and makes it the witness.
pub(super) async fn set(
    services: &Arc<Services>,
    request: WitnessSetRequest,
    _: Caller,
) -> Reply<WitnessSetResponse> {
    let changes = &services.changes;
    changes.witness().set(changes, &request.url).await.map_err(to_status)?;
    Ok(WitnessSetResponse { header: header(services) })
}

/// Removes the witness.
pub(super) async fn remove(
    services: &Arc<Services>,
    _: WitnessRemoveRequest,
    _: Caller,
) -> Reply<WitnessRemoveResponse> {
    let changes = &services.changes;
    changes.witness().remove(changes).await.map_err(to_status)?;
    Ok(WitnessRemoveResponse { header: header(services) })
}

/// Returns the URL for the audit log, or nothing if it may contain credentials. Such a URL is
/// invalid, but rejected requests are audited too.
pub(super) fn audited_url(url: &str) -> &str {
    if url.contains(['@', '?']) { "" } else { url }
}

fn to_status(error: WitnessError) -> Status {
    match error {
        WitnessError::Rejected(_) | WitnessError::Unusable(_) => {
            Status::failed_precondition(error.to_string())
        }
        WitnessError::Cluster(error) => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::error::Error;
    use tonic::Code;

    use super::*;

    #[test]
    fn rejections_keep_their_reason_and_timeouts_match_member_changes() {
        let rejected = to_status(WitnessError::Rejected("no witness".to_owned()));
        assert_eq!((rejected.code(), rejected.message()), (Code::FailedPrecondition, "no witness"));
        let timeout = to_status(WitnessError::Cluster(Error::Timeout));
        assert_eq!(timeout.message(), "etcdserver: request timed out");
    }

    #[test]
    fn credentials_are_not_audited() {
        assert_eq!(audited_url("s3://bucket/path"), "s3://bucket/path");
        assert_eq!(audited_url("s3://key:secret@bucket"), "");
        assert_eq!(audited_url("s3://bucket?token=secret"), "");
    }
}
