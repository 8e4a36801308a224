//! Coalesces lease keep-alives from all clients onto one upstream stream. Concurrent renewals of
//! the same lease share one response.
//!
//! Invariant: every renewal completes or fails within [`RENEWAL_TIME_MAX`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use http::uri::PathAndQuery;
use quoin_api::error::Error as Known;
use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;
use quoin_client::{ForwardedCall, Responses};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use crate::grpc::messages::{decode, encode, received};
use crate::grpc::upstream::Upstream;

const KEEP_ALIVE: &str = Rpc::LeaseKeepAlive.path();
/// Timeout of a renewal; the same as etcd's request timeout.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(7);
/// Maximum in-flight renewals per client stream.
const UNDER_WAY_MAX: usize = 1024;
/// Capacity of the queue of renewals waiting for the upstream stream.
const WAITING_MAX: usize = 1024;
/// Delay before a failed upstream stream is reopened.
const PAUSE: Duration = Duration::from_millis(100);

type Renewed = Result<Bytes, Status>;

/// A handle for submitting renewals to the background task.
#[derive(Clone, Debug)]
pub(crate) struct Renewals(mpsc::Sender<(i64, oneshot::Sender<Renewed>)>);

impl Renewals {
    /// Spawns the renewal task. The task opens the upstream stream on the first renewal.
    pub(crate) fn begin(upstream: Arc<Upstream>) -> Self {
        let (asked, asking) = mpsc::channel(WAITING_MAX);
        tokio::spawn(Task { upstream, asking, under_way: BTreeMap::new() }.run());
        Self(asked)
    }

    async fn renew(self, id: i64) -> Renewed {
        let (answered, answer) = oneshot::channel();
        let gone = || Status::from(Known::Stopped);
        self.0.send((id, answered)).await.map_err(|_| gone())?;
        answer.await.map_err(|_| gone())?
    }
}

/// The clients waiting for one lease's renewal, and the time of the first request.
struct Waiters {
    since: Instant,
    answers: Vec<oneshot::Sender<Renewed>>,
}

struct Task {
    upstream: Arc<Upstream>,
    asking: mpsc::Receiver<(i64, oneshot::Sender<Renewed>)>,
    under_way: BTreeMap<i64, Waiters>,
}

impl Task {
    /// Processes renewals for the lifetime of the proxy, reopening the stream after failures.
    async fn run(mut self) {
        loop {
            if self.under_way.is_empty() {
                let Some((id, answer)) = self.asking.recv().await else { return };
                self.add(id, answer);
            }
            let failure = self.serve().await;
            self.under_way.retain(|_, waiters| {
                let has_time = waiters.since.elapsed() < RENEWAL_TIME_MAX;
                if !has_time {
                    waiters.answer(&Err(failure.clone()));
                }
                has_time
            });
            sleep(PAUSE).await;
        }
    }

    /// Registers a waiter. Returns true if no renewal of this lease was in flight, so one must be
    /// sent.
    fn add(&mut self, id: i64, answer: oneshot::Sender<Renewed>) -> bool {
        let is_new = !self.under_way.contains_key(&id);
        let new = || Waiters { since: Instant::now(), answers: Vec::new() };
        self.under_way.entry(id).or_insert_with(new).answers.push(answer);
        is_new
    }

    /// Sends renewals over one upstream stream until it fails, and returns the failure.
    async fn serve(&mut self) -> Status {
        let (requests, waiting) = mpsc::unbounded_channel();
        let request = |id| encode(&pb::LeaseKeepAliveRequest { id });
        for id in self.under_way.keys() {
            requests.send(request(*id)).ok();
        }
        let opened = tokio::time::timeout(RENEWAL_TIME_MAX, self.open(waiting)).await;
        let mut responses = match opened {
            Ok(Ok(responses)) => responses,
            Ok(Err(status)) => return status,
            Err(_) => return Known::Timeout.into(),
        };
        loop {
            let oldest = self.under_way.values().map(|waiters| waiters.since).min();
            let late = oldest.map(|since| since + RENEWAL_TIME_MAX);
            tokio::select! {
                response = responses.next() => match response {
                    Some(Ok(message)) => self.renewed(message),
                    Some(Err(status)) => return status,
                    None => return Status::unavailable("the upstream stream closed"),
                },
                asked = self.asking.recv() => {
                    let Some((id, answer)) = asked else { return Known::Stopped.into() };
                    // The channel is unbounded but holds at most one request per in-flight lease.
                    if self.add(id, answer) {
                        requests.send(request(id)).ok();
                    }
                }
                () = until(late) => return Known::Timeout.into(),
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
        if let Some(mut waiters) = self.under_way.remove(&response.id) {
            waiters.answer(&Ok(message));
        }
    }
}

impl Waiters {
    fn answer(&mut self, renewed: &Renewed) {
        for answer in self.answers.drain(..) {
            // The client may have disconnected.
            answer.send(renewed.clone()).ok();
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

impl Renewals {
    /// Serves one client's `LeaseKeepAlive` stream.
    pub(crate) fn serve(&self, requests: Streaming<Bytes>) -> Responses {
        let under_way = FuturesUnordered::new();
        let state = (self.clone(), Some(requests), under_way);
        Box::pin(stream::unfold(state, |(renewals, mut requests, mut under_way)| async move {
            loop {
                let may_ask = under_way.len() < UNDER_WAY_MAX;
                tokio::select! {
                    Some(renewed) = under_way.next() => {
                        return Some((renewed, (renewals, requests, under_way)));
                    }
                    request = next(&mut requests), if may_ask && requests.is_some() => {
                        match request {
                            Ok(Some(id)) => under_way.push(renewals.clone().renew(id)),
                            Ok(None) => requests = None,
                            Err(status) => {
                                return Some((Err(status), (renewals, None, under_way)));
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
