//! Coalesces lease keep-alives from all clients onto one upstream stream. Concurrent renewals of
//! the same lease share one response.
//!
//! Invariant: every renewal completes or fails within [`RENEWAL_TIMEOUT`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use http::uri::PathAndQuery;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;
use quoin_client::{ForwardedCall, Responses};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use crate::grpc::messages::{decode, encode, received};
use crate::grpc::upstream::UpstreamClient;

const KEEP_ALIVE: &str = Rpc::LeaseKeepAlive.path();
/// Timeout of a renewal; the same as etcd's request timeout.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum in-flight renewals per client stream.
const IN_FLIGHT_MAX: usize = 1024;
/// Capacity of the queue of renewals waiting for the upstream stream.
const WAITING_MAX: usize = 1024;
/// Delay before a failed upstream stream is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(100);

type RenewalResult = Result<Bytes, Status>;

/// A handle for submitting renewals to the background task.
#[derive(Clone, Debug)]
pub(crate) struct RenewalCoalescer(mpsc::Sender<(i64, oneshot::Sender<RenewalResult>)>);

impl RenewalCoalescer {
    /// Spawns the renewal task. The task opens the upstream stream on the first renewal.
    pub(crate) fn spawn(upstream: Arc<UpstreamClient>) -> Self {
        let (renewal, queue) = mpsc::channel(WAITING_MAX);
        tokio::spawn(RenewalTask { upstream, queue, in_flight: BTreeMap::new() }.run());
        Self(renewal)
    }

    async fn renew(self, id: i64) -> RenewalResult {
        let (reply_tx, reply) = oneshot::channel();
        let stopped = || Status::from(EtcdError::Stopped);
        self.0.send((id, reply_tx)).await.map_err(|_| stopped())?;
        reply.await.map_err(|_| stopped())?
    }
}

/// The clients waiting for one lease's renewal, and the time of the first request.
struct RenewalWaiters {
    since: Instant,
    replies: Vec<oneshot::Sender<RenewalResult>>,
}

struct RenewalTask {
    upstream: Arc<UpstreamClient>,
    queue: mpsc::Receiver<(i64, oneshot::Sender<RenewalResult>)>,
    in_flight: BTreeMap<i64, RenewalWaiters>,
}

impl RenewalTask {
    /// Processes renewals for the lifetime of the proxy, reopening the stream after failures.
    async fn run(mut self) {
        loop {
            if self.in_flight.is_empty() {
                let Some((id, reply)) = self.queue.recv().await else { return };
                self.add(id, reply);
            }
            let failure = self.serve().await;
            self.in_flight.retain(|_, waiters| {
                let has_time = waiters.since.elapsed() < RENEWAL_TIMEOUT;
                if !has_time {
                    waiters.reply(&Err(failure.clone()));
                }
                has_time
            });
            sleep(RETRY_DELAY).await;
        }
    }

    /// Registers a waiter. Returns true if no renewal of this lease was in flight, so one must be
    /// sent.
    fn add(&mut self, id: i64, reply: oneshot::Sender<RenewalResult>) -> bool {
        let is_new = !self.in_flight.contains_key(&id);
        let new = || RenewalWaiters { since: Instant::now(), replies: Vec::new() };
        self.in_flight.entry(id).or_insert_with(new).replies.push(reply);
        is_new
    }

    /// Sends renewals over one upstream stream until it fails, and returns the failure.
    async fn serve(&mut self) -> Status {
        let (requests, waiting) = mpsc::unbounded_channel();
        let request = |id| encode(&pb::LeaseKeepAliveRequest { id });
        for id in self.in_flight.keys() {
            requests.send(request(*id)).ok();
        }

        let opened = tokio::time::timeout(RENEWAL_TIMEOUT, self.open(waiting)).await;
        let mut responses = match opened {
            Ok(Ok(responses)) => responses,
            Ok(Err(status)) => return status,
            Err(_) => return EtcdError::Timeout.into(),
        };

        loop {
            let oldest = self.in_flight.values().map(|waiters| waiters.since).min();
            let deadline = oldest.map(|since| since + RENEWAL_TIMEOUT);
            tokio::select! {
                response = responses.next() => match response {
                    Some(Ok(message)) => self.renewed(message),
                    Some(Err(status)) => return status,
                    None => return Status::unavailable("the upstream stream closed"),
                },
                renewal = self.queue.recv() => {
                    let Some((id, reply)) = renewal else { return EtcdError::Stopped.into() };
                    // The channel is unbounded but holds at most one request per in-flight lease.
                    if self.add(id, reply) {
                        requests.send(request(id)).ok();
                    }
                }
                () = until(deadline) => return EtcdError::Timeout.into(),
            }
        }
    }

    async fn open(&self, requests: mpsc::UnboundedReceiver<Bytes>) -> Result<Responses, Status> {
        let call = ForwardedCall {
            path: PathAndQuery::from_static(KEEP_ALIVE),
            token: None,
            deadline: None,
            requires_leader: true,
            is_read: false,
        };
        self.upstream.client().forward_stream(&call, received(requests)).await
    }

    fn renewed(&mut self, message: Bytes) {
        let Ok(response) = decode::<pb::LeaseKeepAliveResponse>(&message) else { return };
        if let Some(mut waiters) = self.in_flight.remove(&response.id) {
            waiters.reply(&Ok(message));
        }
    }
}

impl RenewalWaiters {
    fn reply(&mut self, renewed: &RenewalResult) {
        for reply in self.replies.drain(..) {
            // The client may have disconnected.
            reply.send(renewed.clone()).ok();
        }
    }
}

/// Sleeps until `moment`, or forever if it is `None`.
async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

impl RenewalCoalescer {
    /// Serves one client's `LeaseKeepAlive` stream.
    pub(crate) fn serve(&self, requests: Streaming<Bytes>) -> Responses {
        let in_flight = FuturesUnordered::new();
        let state = (self.clone(), Some(requests), in_flight);
        Box::pin(stream::unfold(state, |(renewals, mut requests, mut in_flight)| async move {
            loop {
                let has_capacity = in_flight.len() < IN_FLIGHT_MAX;
                tokio::select! {
                    Some(renewed) = in_flight.next() => {
                        return Some((renewed, (renewals, requests, in_flight)));
                    }
                    request = next(&mut requests), if has_capacity && requests.is_some() => {
                        match request {
                            Ok(Some(id)) => in_flight.push(renewals.clone().renew(id)),
                            Ok(None) => requests = None,
                            Err(status) => {
                                return Some((Err(status), (renewals, None, in_flight)));
                            }
                        }
                    }
                    else => return None,
                }
            }
        }))
    }
}

async fn next(requests: &mut Option<Streaming<Bytes>>) -> Result<Option<i64>, Status> {
    let Some(requests) = requests else { return Ok(None) };
    let message = requests.message().await?;
    let request = message.map(|message| decode::<pb::LeaseKeepAliveRequest>(&message));
    Ok(request.transpose()?.map(|request| request.id))
}
