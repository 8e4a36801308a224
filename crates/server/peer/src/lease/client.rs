//! Client side of lease request forwarding.

use std::sync::Mutex;

use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use hyper::body::Bytes;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{LeaseQuestion, PROTOBUF};
use crate::dial::{self, Connection, DialError, Silence};
use crate::link::Link;
use crate::urls::PeerUrl;
use crate::{limits, locked};

/// An error in forwarding a lease request to the leader.
#[derive(Debug, thiserror::Error)]
pub enum LeaseCallError {
    /// The leader is not a peer of this transport.
    #[error("the leader is not a known peer")]
    Unknown,
    /// The request failed or timed out, or the response was an error or malformed.
    #[error("{0}")]
    Refused(String),
}

/// Connection pool for forwarding lease requests to one peer.
pub(crate) struct LeaseCalls {
    /// Limits the number of concurrent requests.
    permits: Semaphore,
    /// Idle connections, available for reuse.
    idle: Mutex<Vec<(PeerUrl, Connection)>>,
}

impl LeaseCalls {
    pub(crate) fn new() -> Self {
        Self { permits: Semaphore::new(limits::LEASE_CALLS), idle: Mutex::default() }
    }

    pub(crate) async fn ask(
        &self,
        link: &Link,
        question: LeaseQuestion,
    ) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
        let asked = async {
            // The wait for a permit counts toward the timeout, because the client is waiting too.
            let permit = self.permits.acquire().await;
            let _permit = permit.map_err(|error| LeaseCallError::Refused(error.to_string()))?;
            let url = link.pick();
            let answer = self.post(link, &url, question).await;
            let (status, body) = answer.map_err(|error| {
                link.url_failed(&url);
                LeaseCallError::Refused(error.to_string())
            })?;
            judge(question, status, body)
        };
        let late = |_| LeaseCallError::Refused("the lease request timed out".to_owned());
        timeout(limits::LEASE_CALL_DEADLINE, asked).await.map_err(late)?
    }

    /// Sends the request over an idle connection, or over a new one if there is none or it has
    /// failed.
    async fn post(
        &self,
        link: &Link,
        url: &PeerUrl,
        question: LeaseQuestion,
    ) -> Result<(StatusCode, Bytes), DialError> {
        // Pop before comparing URLs, so that a connection to a URL that has since failed is
        // dropped.
        let kept = locked(&self.idle).pop().filter(|(at, _)| at == url);
        if let Some((_, mut connection)) = kept
            // If only the response was lost, the retry below renews the lease twice, which is
            // harmless.
            && let Ok(answer) = exchange(link, url, &mut connection, question).await
        {
            self.keep(url, connection);
            return Ok(answer);
        }
        let mut connection = dial::connect(&link.shared, url, Silence::IsFine).await?;
        let answer = exchange(link, url, &mut connection, question).await?;
        self.keep(url, connection);
        Ok(answer)
    }

    fn keep(&self, url: &PeerUrl, connection: Connection) {
        // A closed connection has no driver and cannot be reused.
        if connection.driver.is_some() {
            locked(&self.idle).push((url.clone(), connection));
        }
    }
}

async fn exchange(
    link: &Link,
    url: &PeerUrl,
    connection: &mut Connection,
    question: LeaseQuestion,
) -> Result<(StatusCode, Bytes), DialError> {
    let Connection { sender, driver } = connection;
    let body = dial::fixed(question.encode());
    let request = dial::post(&link.shared, url, question.path(), PROTOBUF, body);
    dial::drive(driver, async {
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        // The response may list all keys of the lease, so it has its own size limit.
        let body = Limited::new(response.into_body(), limits::LEASE_ANSWER_BYTES).collect().await;
        let body = body.map_err(|error| DialError::Answer(error.to_string()))?;
        Ok((status, body.to_bytes()))
    })
    .await
}

fn judge(
    question: LeaseQuestion,
    status: StatusCode,
    body: Bytes,
) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
    match status {
        StatusCode::OK => {
            let malformed = || LeaseCallError::Refused("the response is malformed".to_owned());
            question.decode_answer(body).map(Some).ok_or_else(malformed)
        }
        StatusCode::NOT_FOUND => Ok(None),
        other => {
            let text = String::from_utf8_lossy(&body);
            Err(LeaseCallError::Refused(format!("{other}: {}", text.trim_end())))
        }
    }
}
