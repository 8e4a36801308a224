//! Collects the lists of client connections from the other members, and serves this member's.
//!
//! `POST /quoin/clients` carries a `ClientsRequest`. The response is a `ClientsResponse` in base64.
//! The member that serves the RPC has authorized its caller.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures_util::future::{BoxFuture, join_all, select_ok};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::quoinpb::{ClientsRequest, ClientsResponse};
use quoin_peer::{CLUSTER_ID, Dialer, plain_text, wrong_method};
use quoin_runtime::NodeHandle;
use quoin_store::Member;
use tokio::time::timeout;

use crate::transport::peer_http::{
    PeerError, PeerPort, REQUEST_TIMEOUT, broken, empty_request, identify, with_timeout,
};

pub(crate) const PATH: &str = "/quoin/clients";

/// The maximum size of a response, which has about 100 bytes per connection.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Lists the clients of this member.
pub type LocalClients =
    Arc<dyn Fn(ClientsRequest) -> BoxFuture<'static, Result<ClientsResponse, Error>> + Send + Sync>;

/// The reason why a member's list is unknown.
#[derive(Debug, thiserror::Error)]
#[error("{}", explain(.0))]
pub struct ClientListError(#[source] PeerError);

/// Asks the members for their clients.
#[derive(Clone)]
pub struct ClientLists {
    member: Arc<NodeHandle>,
    dialer: Dialer,
    local: LocalClients,
}

impl std::fmt::Debug for ClientLists {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ClientLists").finish_non_exhaustive()
    }
}

impl ClientLists {
    /// Creates the collector of a member whose own list comes from `local`.
    pub fn new(member: Arc<NodeHandle>, dialer: Dialer, local: LocalClients) -> Self {
        Self { member, dialer, local }
    }

    /// Returns this member's list.
    pub async fn local(&self, request: ClientsRequest) -> Result<ClientsResponse, Error> {
        (self.local)(request).await
    }

    /// Returns each other member with its list, or with the reason why that is unknown.
    pub async fn of_peers(
        &self,
        request: &ClientsRequest,
    ) -> Vec<(Member, Result<ClientsResponse, ClientListError>)> {
        let mut peers: Vec<Member> = self.member.view().membership().members().cloned().collect();
        peers.retain(|peer| peer.id != self.member.id);

        let lists = join_all(peers.iter().map(|peer| self.ask(peer, request))).await;
        let lists = lists.into_iter().map(|list| list.map_err(ClientListError));
        peers.into_iter().zip(lists).collect()
    }

    /// Asks `peer` at all of its URLs at once.
    async fn ask(
        &self,
        peer: &Member,
        request: &ClientsRequest,
    ) -> Result<ClientsResponse, PeerError> {
        if peer.peer_urls.is_empty() {
            return Err(broken("the member has no peer URL"));
        }
        let asked = peer.peer_urls.iter().map(|url| Box::pin(self.ask_at(url, peer.id, request)));
        let (list, _) = with_timeout(REQUEST_TIMEOUT, select_ok(asked)).await?;
        Ok(list)
    }

    async fn ask_at(
        &self,
        url: &str,
        peer: u64,
        request: &ClientsRequest,
    ) -> Result<ClientsResponse, PeerError> {
        let cluster_id = self.member.cluster_id;
        let mut post = empty_request(Method::POST, PATH);
        *post.body_mut() = Full::from(request.encode_to_vec());
        post.headers_mut().insert(CLUSTER_ID, format!("{cluster_id:x}").parse().map_err(broken)?);

        let mut connection = PeerPort::new(&self.dialer, url).connect().await?;
        connection.response_bytes_max = RESPONSE_BYTES_MAX;
        let response = connection.exchange(post).await?.successful()?;
        let response = response.expect(cluster_id, Some(peer))?;

        let message = BASE64_STANDARD.decode(&response.body).map_err(broken)?;
        ClientsResponse::decode(&message[..]).map_err(broken)
    }

    /// Handles a peer's request for this member's list.
    pub(crate) async fn reply(&self, request: Request<Incoming>) -> Response<String> {
        if request.method() != Method::POST {
            return wrong_method(Method::POST);
        }
        let cluster_id = self.member.cluster_id;
        if request.headers().get(CLUSTER_ID).is_none_or(|id| *id != format!("{cluster_id:x}")) {
            return plain_text(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch");
        }

        let body = Limited::new(request.into_body(), self.member.limits.request_bytes).collect();
        let body = timeout(REQUEST_TIMEOUT, body).await.ok().and_then(Result::ok);
        let request = body.and_then(|body| ClientsRequest::decode(body.to_bytes()).ok());
        let Some(request) = request else {
            return plain_text(StatusCode::BAD_REQUEST, "malformed request");
        };

        match self.local(request).await {
            Ok(list) => {
                let response = Response::new(BASE64_STANDARD.encode(list.encode_to_vec()));
                identify(response, cluster_id, Some(self.member.id))
            }
            Err(error) => plain_text(StatusCode::TOO_MANY_REQUESTS, error.message()),
        }
    }
}

fn explain(error: &PeerError) -> String {
    if *error == PeerError::Status(StatusCode::NOT_FOUND) {
        return "it runs etcd or an older quoin, which does not list them".to_owned();
    }
    format!("it does not respond: {error}")
}
