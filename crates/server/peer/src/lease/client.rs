//! Client side of lease request forwarding.
//!
//! A connection carries one request at a time. Connections are pooled, and at most
//! [`limits::LEASE_CALLS`] requests to one peer are in flight.

use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use hyper::body::Bytes;
use parking_lot::Mutex;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{LeaseRequest, PROTOBUF};
use crate::dial::{self, IdleConnection, PeerConnection, PeerRequestError, ReadTimeout};
use crate::limits;
use crate::link::PeerLink;
use crate::urls::PeerUrl;

/// An error in forwarding a lease request to the leader.
#[derive(Debug, thiserror::Error)]
pub enum LeaseCallError {
    /// The leader is not a peer of this transport.
    #[error("the leader is not a known peer")]
    Unknown,
    /// The request failed or timed out, or the response was an error or malformed.
    #[error("{0}")]
    Failed(String),
}

/// Connection pool for forwarding lease requests to one peer.
pub(crate) struct LeaseForwarder {
    /// Limits the number of concurrent requests.
    permits: Semaphore,
    /// Idle connections, available for reuse.
    idle: Mutex<Vec<IdleConnection>>,
}

/// The leader's HTTP response, before it is decoded.
struct LeaseReply {
    status: StatusCode,
    body: Bytes,
}

impl LeaseForwarder {
    pub(crate) fn new() -> Self {
        Self { permits: Semaphore::new(limits::LEASE_CALLS), idle: Mutex::default() }
    }

    /// Forwards a request to the peer. Returns `None` if the lease does not exist.
    pub(crate) async fn call(
        &self,
        link: &PeerLink,
        lease_request: LeaseRequest,
    ) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
        // The wait for a permit counts toward the timeout, because the client is waiting too.
        match timeout(limits::LEASE_CALL_DEADLINE, self.attempt(link, lease_request)).await {
            Ok(result) => result,
            Err(_) => Err(LeaseCallError::Failed("the lease request timed out".to_owned())),
        }
    }

    async fn attempt(
        &self,
        link: &PeerLink,
        lease_request: LeaseRequest,
    ) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
        let permit = self.permits.acquire().await;
        let _permit = permit.map_err(|error| LeaseCallError::Failed(error.to_string()))?;

        let url = link.pick();
        match self.post(link, &url, lease_request).await {
            Ok(reply) => parse_response(lease_request, reply),
            Err(error) => {
                link.url_failed(&url);
                Err(LeaseCallError::Failed(error.to_string()))
            }
        }
    }

    /// Sends the request over an idle connection, or over a new one if there is none or it has
    /// failed.
    async fn post(
        &self,
        link: &PeerLink,
        url: &PeerUrl,
        lease_request: LeaseRequest,
    ) -> Result<LeaseReply, PeerRequestError> {
        // Pop before comparing URLs, so that a connection to a URL that has since failed is
        // dropped.
        let kept = self.idle.lock().pop().filter(|idle| idle.url == *url);
        if let Some(IdleConnection { mut connection, .. }) = kept
            // If only the response was lost, the retry below renews the lease twice, which is
            // harmless.
            && let Ok(reply) = exchange(link, url, &mut connection, lease_request).await
        {
            self.keep(url, connection);
            return Ok(reply);
        }

        let mut connection = dial::connect(&link.shared, url, ReadTimeout::Disabled).await?;
        let reply = exchange(link, url, &mut connection, lease_request).await?;
        self.keep(url, connection);
        Ok(reply)
    }

    fn keep(&self, url: &PeerUrl, connection: PeerConnection) {
        if connection.is_reusable() {
            self.idle.lock().push(IdleConnection { url: url.clone(), connection });
        }
    }
}

async fn exchange(
    link: &PeerLink,
    url: &PeerUrl,
    connection: &mut PeerConnection,
    lease_request: LeaseRequest,
) -> Result<LeaseReply, PeerRequestError> {
    let PeerConnection { sender, driver } = connection;
    let body = dial::fixed(lease_request.encode());
    let request = dial::post(&link.shared, url, lease_request.path(), PROTOBUF, body);

    dial::drive(driver, async {
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let status = response.status();

        // The response may list all keys of the lease, so it has its own size limit.
        let body = Limited::new(response.into_body(), limits::LEASE_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| PeerRequestError::ReadResponse(error.to_string()))?;
        Ok(LeaseReply { status, body: body.to_bytes() })
    })
    .await
}

fn parse_response(
    lease_request: LeaseRequest,
    reply: LeaseReply,
) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
    match reply.status {
        StatusCode::OK => match lease_request.decode_response(reply.body) {
            Some(response) => Ok(Some(response)),
            None => Err(LeaseCallError::Failed("the response is malformed".to_owned())),
        },
        StatusCode::NOT_FOUND => Ok(None),
        other => {
            let text = String::from_utf8_lossy(&reply.body);
            Err(LeaseCallError::Failed(format!("{other}: {}", text.trim_end())))
        }
    }
}
