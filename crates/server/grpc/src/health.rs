//! The standard gRPC health service, registered as in etcd: the only service is the server as a
//! whole, and it always reports `SERVING`.
//!
//! Leader loss and alarms are reported by the HTTP `/health` endpoint instead. Reporting them here
//! would make load balancers remove all members of a cluster at once.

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

/// The service name that refers to the whole server.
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

/// Sends the service's status once, then keeps the stream open until the member stops.
pub(super) fn watch(
    services: &Services,
    request: &HealthCheckRequest,
) -> impl Stream<Item = Reply<HealthCheckResponse>> + Send + use<> {
    // Keep the stream open for an unknown service too, because it could be registered later.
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
