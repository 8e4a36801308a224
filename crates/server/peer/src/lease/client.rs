//! Asking a member about leases.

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

/// Why the leader gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum LeaseCallError {
    /// The member is not known.
    #[error("the leader is not a known peer")]
    Unknown,
    /// It said no, or nothing sensible.
    #[error("{0}")]
    Refused(String),
}

/// The connections over which one peer is asked about leases.
pub(crate) struct LeaseCalls {
    /// One for each question that may be under way.
    permits: Semaphore,
    /// Open connections that nobody uses.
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
            // Waiting for a place is part of the time limit: the client has not more patience than
            // that.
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
        let late = |_| LeaseCallError::Refused("no answer in time".to_owned());
        timeout(limits::LEASE_CALL_DEADLINE, asked).await.map_err(late)?
    }

    /// Asks over an open connection if there is one that the peer has not closed meanwhile.
    async fn post(
        &self,
        link: &Link,
        url: &PeerUrl,
        question: LeaseQuestion,
    ) -> Result<(StatusCode, Bytes), DialError> {
        // Taken out before the address is compared: a connection to an address that failed is
        // closed so.
        let kept = locked(&self.idle).pop().filter(|(at, _)| at == url);
        if let Some((_, mut connection)) = kept
            // If the answer was lost and not the question, the lease is renewed twice, which does
            // no harm.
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
        // A connection that broke has lost its driver, and the next question would fail on it.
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
        // The answer may list all keys of the lease, so it has a limit of its own.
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
            let malformed = || LeaseCallError::Refused("the answer is malformed".to_owned());
            question.decode_answer(body).map(Some).ok_or_else(malformed)
        }
        StatusCode::NOT_FOUND => Ok(None),
        other => {
            let text = String::from_utf8_lossy(&body);
            Err(LeaseCallError::Refused(format!("{other}: {}", text.trim_end())))
        }
    }
}
