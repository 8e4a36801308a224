//! RPCs of quoin's `quoinpb.Inspect` service. etcd and gRPC proxies return `Unimplemented`.

use bytes::Bytes;
use futures_util::future::select_ok;
use quoin_api::quoinpb::{
    AssessResponse, BrowseRequest, BrowseResponse, ClientsRequest, ClientsResponse,
    HistoriesRequest, HistoriesResponse, MemberStatesRequest, MemberStatesResponse,
    RevisionAtRequest, RevisionAtResponse, RevisionTimesRequest, RevisionTimesResponse,
    SearchRequest, SearchResponse, UsageRequest, UsageResponse, WatchedRequest, WatchedResponse,
};
use quoin_api::rpc::Rpc;

use crate::call::Method;
use crate::{Client, Code, Error};

impl Client {
    /// Returns one page of key counts and sizes, grouped by directory.
    pub async fn usage(&self, request: UsageRequest) -> Result<UsageResponse, Error> {
        let method = Method::of(Rpc::Usage);
        self.unary(&self.pool, method, request).await
    }

    /// Returns the key ranges under `prefix` that have the most watchers on the member at
    /// `endpoint`.
    pub async fn watched(&self, endpoint: &str, prefix: Bytes) -> Result<WatchedResponse, Error> {
        let method = Method::of(Rpc::Watched);
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, method, WatchedRequest { prefix }).await
    }

    /// Lists the client connections of all members. One of the endpoints must run quoin.
    pub async fn clients(&self, request: ClientsRequest) -> Result<ClientsResponse, Error> {
        let method = Method::of(Rpc::Clients);
        let unknown = match self.unary(&self.pool, method, request.clone()).await {
            Err(error) if error.code() == Some(Code::Unimplemented) => error,
            response => return response,
        };

        let request = &request;
        let asked = self.options.endpoints.iter().map(|endpoint| {
            Box::pin(
                async move { self.unary(&*self.pool_of(endpoint)?, method, request.clone()).await },
            )
        });
        select_ok(asked).await.map(|(response, _)| response).map_err(|_: Error| unknown)
    }

    /// Returns one page of a directory's entries.
    pub async fn browse(&self, request: BrowseRequest) -> Result<BrowseResponse, Error> {
        self.unary(&self.pool, Method::of(Rpc::Browse), request).await
    }

    /// Returns one page of the keys whose name contains a text.
    pub async fn search(&self, request: SearchRequest) -> Result<SearchResponse, Error> {
        self.unary(&self.pool, Method::of(Rpc::Search), request).await
    }

    /// Returns the revision that was current at a time, according to the member at `endpoint`.
    pub async fn revision_at(
        &self,
        endpoint: &str,
        request: RevisionAtRequest,
    ) -> Result<RevisionAtResponse, Error> {
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, Method::of(Rpc::RevisionAt), request).await
    }

    /// Returns the commit times of `revisions`, according to the member at `endpoint`.
    pub async fn revision_times(
        &self,
        endpoint: &str,
        revisions: Vec<i64>,
    ) -> Result<RevisionTimesResponse, Error> {
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, Method::of(Rpc::RevisionTimes), RevisionTimesRequest { revisions }).await
    }

    /// Returns the history of a member, which changes when its cluster is restored or forced, and
    /// the nodes that conflict with it. Needs no quorum.
    pub async fn histories(&self) -> Result<HistoriesResponse, Error> {
        self.unary(&self.pool, Method::of(Rpc::Histories), HistoriesRequest {}).await
    }

    /// Like [`Self::member_states`], with the members' evidence of their health.
    pub async fn assess(
        &self,
        endpoint: &str,
        request: MemberStatesRequest,
    ) -> Result<AssessResponse, Error> {
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, Method::of(Rpc::Assess), request).await
    }

    /// Returns the members' states as reported to the member at `endpoint`. Needs no quorum.
    pub async fn member_states(
        &self,
        endpoint: &str,
        request: MemberStatesRequest,
    ) -> Result<MemberStatesResponse, Error> {
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, Method::of(Rpc::MemberStates), request).await
    }
}
