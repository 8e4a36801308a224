//! A mock of two methods of the `Inspect` service, with the server traits of quoin-api.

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
async fn other_methods_default_to_unimplemented() {
    let status = Mock.browse(Request::new(BrowseRequest::default())).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
}
