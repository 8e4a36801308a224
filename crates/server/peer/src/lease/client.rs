//! Client side of lease request forwarding.

use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use hyper::body::Bytes;
use parking_lot::Mutex;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{LeaseRequest, PROTOBUF};
use crate::dial::{self, PeerConnection, PeerRequestError, ReadTimeout};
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
    idle: Mutex<Vec<(PeerUrl, PeerConnection)>>,
}

impl LeaseForwarder {
    pub(crate) fn new() -> Self {
        Self { permits: Semaphore::new(limits::LEASE_CALLS), idle: Mutex::default() }
    }

    pub(crate) async fn call(
        &self,
        link: &PeerLink,
        lease_request: LeaseRequest,
    ) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
        let attempt = async {
            // The wait for a permit counts toward the timeout, because the client is waiting too.
            let permit = self.permits.acquire().await;
            let _permit = permit.map_err(|error| LeaseCallError::Failed(error.to_string()))?;
            let url = link.pick();
            let reply = self.post(link, &url, lease_request).await;
            let (status, body) = reply.map_err(|error| {
                link.url_failed(&url);
                LeaseCallError::Failed(error.to_string())
            })?;
            parse_response(lease_request, status, body)
        };
        let timed_out = |_| LeaseCallError::Failed("the lease request timed out".to_owned());
        timeout(limits::LEASE_CALL_DEADLINE, attempt).await.map_err(timed_out)?
    }

    /// Sends the request over an idle connection, or over a new one if there is none or it has
    /// failed.
    async fn post(
        &self,
        link: &PeerLink,
        url: &PeerUrl,
        lease_request: LeaseRequest,
    ) -> Result<(StatusCode, Bytes), PeerRequestError> {
        // Pop before comparing URLs, so that a connection to a URL that has since failed is
        // dropped.
        let kept = self.idle.lock().pop().filter(|(at, _)| at == url);
        if let Some((_, mut connection)) = kept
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
        // A closed connection has no driver and cannot be reused.
        if connection.driver.is_some() {
            self.idle.lock().push((url.clone(), connection));
        }
    }
}

async fn exchange(
    link: &PeerLink,
    url: &PeerUrl,
    connection: &mut PeerConnection,
    lease_request: LeaseRequest,
) -> Result<(StatusCode, Bytes), PeerRequestError> {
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
        Ok((status, body.to_bytes()))
    })
    .await
}

fn parse_response(
    lease_request: LeaseRequest,
    status: StatusCode,
    body: Bytes,
) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
    match status {
        StatusCode::OK => {
            let malformed = || LeaseCallError::Failed("the response is malformed".to_owned());
            lease_request.decode_response(body).map(Some).ok_or_else(malformed)
        }
        StatusCode::NOT_FOUND => Ok(None),
        other => {
            let text = String::from_utf8_lossy(&body);
            Err(LeaseCallError::Failed(format!("{other}: {}", text.trim_end())))
        }
    }
}
