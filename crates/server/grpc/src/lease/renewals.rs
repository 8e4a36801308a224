//! The `LeaseKeepAlive` stream. Renewals are pipelined, and responses are sent in request order.
//!
//! On the leader, a renewal completes in a callback, without a task of its own. Other members
//! forward it to the leader.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{FutureExt as _, Stream};
use hyper::body::Body as HttpBody;
use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use quoin_node::{LeaseCall, RequestFailure};
use quoin_peer::LeaseRequest;
use quoin_runtime::{Contact, NodeHandle, error_of};
use tonic::{Code, Status};

use crate::audit::RpcAudit;
use crate::out_of_touch::resume_elsewhere;
use crate::preflight::LEADERLESS_MAX;
use crate::requests::RequestStream;
use crate::{Caller, Reply, Services};

/// The maximum number of renewals in flight per stream. Further requests are left unread.
const RENEWALS_PER_STREAM: usize = 64;

/// How long a stream stays open once the member stops. A client that has just opened it still gets
/// its renewal.
const STOP_DELAY: Duration = Duration::from_millis(100);

/// A stranded member looks for an overdue renewal this many times per election timeout.
const OVERDUE_CHECKS: u32 = 10;

/// The response stream of one `LeaseKeepAlive` RPC.
pub(crate) struct Renewals<B> {
    /// `None` once the client has closed its side of the stream or the request body has failed.
    requests: Option<RequestStream<B, LeaseKeepAliveRequest>>,
    queue: Arc<RenewalQueue>,
    /// Completes with the final status when the member cannot renew leases for this client.
    failed: Pin<Box<dyn Future<Output = Status> + Send>>,
    /// Completes when a stopping member closes the stream.
    stopped: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// The state shared between a stream and the callbacks of its in-flight renewals.
struct RenewalQueue {
    services: Arc<Services>,
    caller: Caller,
    state: Mutex<RenewalSlots>,
}

#[derive(Default)]
struct RenewalSlots {
    /// The sequence number of the renewal at the front of `slots`.
    first: u64,
    /// One slot per renewal, in request order; `None` while the renewal is in flight.
    slots: VecDeque<Option<Reply<LeaseKeepAliveResponse>>>,
    /// Since when the stream has waited for the renewal at the front, if it does.
    waits_since: Option<Instant>,
    /// The waker of the stream, while it waits for a response.
    stream: Option<Waker>,
}

impl<B> Renewals<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    pub(crate) fn new(
        services: &Arc<Services>,
        requests: RequestStream<B, LeaseKeepAliveRequest>,
        needs_leader: bool,
        caller: Caller,
    ) -> Self {
        let election = services.config.election();
        let state = Mutex::default();
        let queue = Arc::new(RenewalQueue { services: Arc::clone(services), caller, state });

        let member = Arc::clone(&services.member);
        let watched = Arc::clone(&queue);
        let failed = async move {
            tokio::select! {
                () = leader_lost(member, election), if needs_leader => Error::NoLeader.into(),
                () = overdue(&watched, election), if watched.caller.resumes_streams() => {
                    resume_elsewhere()
                }
                else => std::future::pending().await,
            }
        };
        let failed = failed.fuse().boxed();
        Self { requests: Some(requests), queue, failed, stopped: std::future::pending().boxed() }
    }

    /// Closes the stream soon after the member starts to shut down, instead of draining it.
    pub(crate) fn close_at_stop(&mut self) {
        let mut stopped = self.queue.services.stopped.clone();
        let stopped = async move {
            stopped.wait_for(|is_stopped| *is_stopped).await.ok();
            tokio::time::sleep(STOP_DELAY).await;
        };
        self.stopped = stopped.fuse().boxed();
    }

    /// Reads requests and starts their renewals, up to `RENEWALS_PER_STREAM` in flight.
    fn take_requests(&mut self, context: &mut Context<'_>) {
        while let Some(requests) = &mut self.requests
            && self.queue.state.lock().slots.len() < RENEWALS_PER_STREAM
        {
            match requests.poll(context) {
                Poll::Ready(Some(Ok(request))) => self.queue.renew(request.id),
                Poll::Ready(Some(Err(status))) => {
                    // A cancellation by the client does not count as a stream failure.
                    if status.code() != Code::Cancelled {
                        let metrics = &self.queue.services.member.metrics;
                        metrics.requests.lease_stream_failures.add(1);
                    }
                    self.requests = None;
                    self.queue.state.lock().slots.push_back(Some(Err(status)));
                }
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return,
            }
        }
    }
}

impl<B> Stream for Renewals<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Item = Reply<LeaseKeepAliveResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Poll::Ready(status) = self.failed.as_mut().poll(context) {
            return Poll::Ready(Some(Err(status)));
        }

        self.take_requests(context);
        let this = &mut *self;
        let mut state = this.queue.state.lock();
        // Only the front slot can be sent. The waker is stored under the same lock that `complete`
        // takes, so no wakeup is lost.
        match state.slots.front_mut().map(Option::take) {
            Some(Some(result)) => {
                state.slots.pop_front();
                state.first += 1;
                state.waits_since = None;
                drop(state);

                if let Ok(renewed @ LeaseKeepAliveResponse { ttl: 1.., .. }) = &result {
                    this.queue.services.record_renewal(&this.queue.caller, renewed.id);
                }
                Poll::Ready(Some(result))
            }
            None if this.requests.is_none() => Poll::Ready(None),
            // A session's stream never closes by itself, and would keep a stopping member's port
            // closed for the whole grace period.
            None if this.stopped.as_mut().poll(context).is_ready() => {
                this.requests = None;
                Poll::Ready(Some(Err(Error::Stopped.into())))
            }
            front @ (Some(None) | None) => {
                if front.is_some() {
                    state.waits_since.get_or_insert_with(Instant::now);
                }
                state.stream = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl RenewalQueue {
    /// Reserves a response slot and starts renewing lease `id`, through the leader if this member
    /// does not lead. The response has a TTL of 0 if the lease does not exist.
    fn renew(self: &Arc<Self>, id: i64) {
        let mut state = self.state.lock();
        let sequence = state.first + state.slots.len() as u64;
        state.slots.push_back(None);
        // Unlock first, because a rejected renewal calls `complete` synchronously.
        drop(state);

        self.caller.count_message();
        let member = &self.services.member;
        let audit = RpcAudit::for_lease(&self.services, &self.caller, "LeaseKeepAlive", id);
        if let Err(error) = self.authorize(id) {
            return self.complete(sequence, audit, Err(error.into()));
        }

        // Build the header first, so that its revision is never newer than the renewal. Otherwise a
        // lease could appear to be renewed after the revision that revoked it.
        let header = Some(member.header(member.peek().revision()));
        let response = LeaseKeepAliveResponse { header, id, ttl: 0 };
        let queue = Arc::clone(self);
        member.lease_then(LeaseCall::Renew(id), move |renewed| match renewed {
            Ok(time) => {
                if time.is_some() {
                    queue.services.member.metrics.store.leases_renewed.add(1);
                }
                let ttl = time.map_or(0, |time| time.granted_s);
                queue.complete(sequence, audit, Ok(LeaseKeepAliveResponse { ttl, ..response }));
            }
            Err(RequestFailure::NotLeader | RequestFailure::LeaderChanged) => {
                tokio::spawn(async move {
                    let forwarded =
                        queue.services.leases.call_leader(LeaseRequest::Renew(id)).await;
                    let result = forwarded.map(|time| {
                        let ttl = time.map_or(0, |time| time.ttl);
                        LeaseKeepAliveResponse { ttl, ..response }
                    });
                    queue.complete(sequence, audit, result.map_err(Status::from));
                });
            }
            Err(failure) => queue.complete(sequence, audit, Err(error_of(failure).into())),
        });
    }

    /// Requires write permission on the lease's keys, as a revoke does. Otherwise a caller could
    /// keep other users' keys alive.
    fn authorize(&self, id: i64) -> Result<(), Error> {
        let view = self.services.member.peek();
        if !view.auth().is_enabled() {
            return Ok(());
        }

        self.services.require_user(&self.caller)?;
        self.services.check_read(&self.caller, &view, |access| match view.lease(id) {
            Some(lease) => access.check_lease_write(&lease),
            None => Ok(()),
        })
    }

    /// Stores the response in the slot with sequence number `sequence`, and wakes the stream.
    fn complete(&self, sequence: u64, mut audit: RpcAudit, result: Reply<LeaseKeepAliveResponse>) {
        audit.end_renewal(&result);

        let mut state = self.state.lock();
        let at = usize::try_from(sequence.saturating_sub(state.first)).unwrap_or(usize::MAX);
        if let Some(slot) = state.slots.get_mut(at) {
            *slot = Some(result);
        }
        if let Some(stream) = state.stream.take() {
            stream.wake();
        }
    }
}

/// Completes once this member has had no leader for `LEADERLESS_MAX` consecutive election timeouts.
async fn leader_lost(member: Arc<NodeHandle>, election: Duration) {
    let mut leaderless = 0;
    while leaderless < LEADERLESS_MAX {
        tokio::time::sleep(election).await;
        leaderless = if member.leader() == 0 { leaderless + 1 } else { 0 };
    }
}

/// Completes once this member is stranded, and a renewal has waited for an election timeout.
/// Renewals have their own connections to the leader, which may still work.
async fn overdue(queue: &RenewalQueue, election: Duration) {
    loop {
        queue.services.member.contact.until(|contact| contact == Contact::Stranded).await;
        if queue.state.lock().waits_since.is_some_and(|since| since.elapsed() >= election) {
            return;
        }
        tokio::time::sleep(election / OVERDUE_CHECKS).await;
    }
}
