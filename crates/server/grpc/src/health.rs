//! The health service of gRPC, as etcd registers it: one service, the server as a whole, which
//! serves as long as it answers at all.
//!
//! Whether a member has a leader or an alarm is not said here (`http`, `/health`): load balancers
//! would take all members of a cluster away at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, stream};
use quoin_api::error::Error;
use quoin_api::healthpb::health_check_response::ServingStatus;
use quoin_api::healthpb::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use tonic::Status;

use super::{Caller, Reply, Services};

/// The name of the server as a whole.
const SERVER: &str = "";

pub(super) async fn check(
    _: &Arc<Services>,
    request: HealthCheckRequest,
    _: Caller,
) -> Reply<HealthCheckResponse> {
    match status(&request.service) {
        ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
        known @ (ServingStatus::Unknown | ServingStatus::Serving | ServingStatus::NotServing) => {
            Ok(response(known))
        }
    }
}

pub(super) async fn list(
    _: &Arc<Services>,
    _: HealthListRequest,
    _: Caller,
) -> Reply<HealthListResponse> {
    let statuses = BTreeMap::from([(SERVER.to_owned(), response(status(SERVER)))]);
    Ok(HealthListResponse { statuses })
}

/// Says how a service is, and ends with the member.
pub(super) fn watch(
    services: &Services,
    request: &HealthCheckRequest,
) -> impl Stream<Item = Reply<HealthCheckResponse>> + Send + use<> {
    // A service that is unknown may be registered later, so its stream stays open.
    let first = response(status(&request.service));
    let mut stopped = services.stopped.clone();
    let end = stream::once(async move {
        stopped.wait_for(|stopped| *stopped).await.ok();
        Err(Error::Stopped.into())
    });
    stream::iter([Ok(first)]).chain(end)
}

fn status(service: &str) -> ServingStatus {
    if service == SERVER { ServingStatus::Serving } else { ServingStatus::ServiceUnknown }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
