//! A mock of the first version of the `Inspect` service. Only quoin-client enables the server
//! traits of quoin-api here.

use quoin_api::quoinpb::inspect_server::Inspect;
use quoin_client::api::quoinpb::{
    BrowseRequest, UsageRequest, UsageResponse, WatchedRequest, WatchedResponse,
};
use tonic::{Code, Request, Response, Status};

struct Mock;

#[tonic::async_trait]
impl Inspect for Mock {
    async fn usage(&self, _: Request<UsageRequest>) -> Result<Response<UsageResponse>, Status> {
        Ok(Response::new(UsageResponse::default()))
    }

    async fn watched(
        &self,
        _: Request<WatchedRequest>,
    ) -> Result<Response<WatchedResponse>, Status> {
        Ok(Response::new(WatchedResponse::default()))
    }
}

#[tokio::test]
async fn later_methods_default_to_unimplemented() {
    let status = Mock.browse(Request::new(BrowseRequest::default())).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
}
