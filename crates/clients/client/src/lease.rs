//! Lease RPCs and the keep-alive loop.
//!
//! Invariants:
//! - A lease is renewed after a third of its TTL. A broken keep-alive stream is reopened.
//! - A lease is considered lost if no renewal is acknowledged within its TTL, because it may have
//!   expired.

use std::time::Duration;

use futures_util::StreamExt as _;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::call::{Method, NO_TIMEOUT};
use crate::stream::{InboundResponses, REQUEST_QUEUE_CAPACITY, StreamFailure};
use crate::{Client, Error};

const KEEP_ALIVE: &str = Rpc::LeaseKeepAlive.path();
/// The delay before reopening a broken stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// The timeout for the first renewal if no dial timeout is set.
const FIRST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time that a session waits for a renewal before it tries another member.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Grants a lease.
    pub async fn lease_grant(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, Error> {
        let method = Method::of(Rpc::LeaseGrant);
        self.unary(&self.pool, method, request).await
    }

    /// Revokes a lease, which deletes the keys attached to it.
    pub async fn lease_revoke(&self, id: i64) -> Result<pb::LeaseRevokeResponse, Error> {
        let method = Method::of(Rpc::LeaseRevoke);
        self.unary(&self.pool, method, pb::LeaseRevokeRequest { id }).await
    }

    /// Returns the remaining TTL of a lease. The TTL is -1 if the lease does not exist.
    pub async fn lease_time_to_live(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Error> {
        let method = Method::of(Rpc::LeaseTimeToLive);
        let mut response: pb::LeaseTimeToLiveResponse =
            self.unary(&self.pool, method, request).await?;
        // A lease can also have keys outside the namespace.
        response.keys.retain_mut(|key| self.namespace.strip_prefix(key));
        Ok(response)
    }

    /// Lists the leases.
    pub async fn lease_list(&self) -> Result<pb::LeaseLeasesResponse, Error> {
        let method = Method::of(Rpc::LeaseLeases);
        self.unary(&self.pool, method, pb::LeaseLeasesRequest {}).await
    }

    /// Renews a lease once.
    pub async fn lease_keep_alive_once(
        &self,
        id: i64,
    ) -> Result<pb::LeaseKeepAliveResponse, Error> {
        let deadline = self.deadline();
        loop {
            let mut stream = None;
            // Do not require a leader, so that the server waits through an election instead of
            // failing.
            match timeout_at(deadline, self.renew(&mut stream, id, false)).await {
                Err(_) => return Err(self.deadline_error()),
                Ok(Ok(response)) if response.ttl <= 0 => {
                    return Err(Error::Server(EtcdError::LeaseNotFound));
                }
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(StreamFailure::Permanent(error))) => return Err(error),
                Ok(Err(StreamFailure::Transient)) => {
                    sleep(RECONNECT_DELAY.min(deadline - Instant::now())).await
                }
            }
        }
    }

    /// Returns a handle that keeps a lease alive for as long as the caller keeps calling
    /// `KeepAlive::next`.
    pub fn lease_keep_alive(&self, id: i64) -> KeepAlive {
        let first = match self.options.dial_timeout {
            Duration::ZERO => FIRST_RENEWAL_TIMEOUT,
            dial_timeout => dial_timeout.saturating_add(Duration::from_secs(1)).min(NO_TIMEOUT),
        };
        let now = Instant::now();
        let (client, deadline) = (self.clone(), now + first);
        KeepAlive { client, id, stream: None, next: now, deadline, attempt_timeout: NO_TIMEOUT }
    }

    /// Like [`Self::lease_keep_alive`], for a lease whose grant was sent at `sent`.
    pub(crate) fn keep_granted_alive(
        &self,
        granted: &pb::LeaseGrantResponse,
        sent: Instant,
    ) -> KeepAlive {
        let mut keep_alive = self.lease_keep_alive(granted.id);
        if self.waits_for_leader {
            keep_alive.schedule(sent, granted.ttl);
        }
        keep_alive
    }

    /// Sends one renewal and waits for the response. Opens a stream if `stream` is `None`.
    async fn renew(
        &self,
        stream: &mut Option<KeepAliveStream>,
        id: i64,
        requires_leader: bool,
    ) -> Result<pb::LeaseKeepAliveResponse, StreamFailure> {
        if stream.is_none() {
            let connection = self.pool.next().await;
            let (requests, waiting) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
            let responses = self.open(connection, KEEP_ALIVE, waiting, requires_leader, |_| Ok(()));
            *stream = Some(KeepAliveStream { requests, responses });
        }
        let Some(KeepAliveStream { requests, responses }) = stream else {
            return Err(StreamFailure::Transient);
        };
        if requests.send(pb::LeaseKeepAliveRequest { id }).await.is_err() {
            return Err(StreamFailure::Transient);
        }
        match responses.next().await {
            Some(Ok(response)) => Ok(response),
            Some(Err(status)) => Err(StreamFailure::new(status)),
            None => Err(StreamFailure::Transient),
        }
    }
}

/// An open `LeaseKeepAlive` stream.
struct KeepAliveStream {
    requests: mpsc::Sender<pb::LeaseKeepAliveRequest>,
    responses: InboundResponses<pb::LeaseKeepAliveResponse>,
}

/// A handle that renews one lease periodically.
pub struct KeepAlive {
    client: Client,
    id: i64,
    stream: Option<KeepAliveStream>,
    /// The time of the next renewal.
    next: Instant,
    /// The time at which the lease is considered lost unless a renewal has succeeded.
    deadline: Instant,
    /// How long to wait for one member's response.
    attempt_timeout: Duration,
}

impl std::fmt::Debug for KeepAlive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeepAlive").field("id", &self.id).finish_non_exhaustive()
    }
}

impl KeepAlive {
    /// Waits until the next renewal is due, renews the lease and returns the response.
    ///
    /// Returns `None` if the lease has expired or was revoked, if it could not be renewed in time,
    /// or if the server has no leader. This method is not cancel safe.
    pub async fn next(&mut self) -> Option<pb::LeaseKeepAliveResponse> {
        sleep_until(self.next).await;

        loop {
            let sent = Instant::now();
            let renewal = self.client.renew(&mut self.stream, self.id, true);
            match timeout_at(self.deadline.min(sent + self.attempt_timeout), renewal).await {
                // The server responds with a TTL of 0 for an unknown lease.
                Ok(Ok(response)) if response.ttl <= 0 => return None,
                Ok(Ok(response)) => {
                    self.schedule(sent, response.ttl);
                    return Some(response);
                }
                Ok(Err(StreamFailure::Permanent(Error::Server(EtcdError::NoLeader)))) | Err(_)
                    if !self.client.waits_for_leader =>
                {
                    return None;
                }
                Ok(Err(StreamFailure::Transient | StreamFailure::Permanent(_))) | Err(_) => {
                    self.stream = None
                }
            }

            if Instant::now() + RECONNECT_DELAY >= self.deadline {
                sleep_until(self.deadline).await;
                return None;
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Sets the next renewal and the deadline after the server acknowledged a request that was sent
    /// at `sent`.
    fn schedule(&mut self, sent: Instant, ttl_s: i64) {
        let live = Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0)).min(NO_TIMEOUT);
        let start = if self.client.waits_for_leader {
            self.attempt_timeout = (live / 4).max(MIN_ATTEMPT_TIMEOUT);
            // The server starts the TTL after `sent`, so the deadline precedes the expiry.
            sent
        } else {
            Instant::now()
        };
        (self.next, self.deadline) = (start + live / 3, start + live);
    }
}
