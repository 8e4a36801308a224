//! The running member as the network tasks see it: propose, confirm a read, look at the view.
//!
//! A [`Member`] is shared by all network threads. Requests go to the consensus thread through a
//! bounded queue (`requests`), answers come back to the thread that asked (`responses`), and views
//! and progress are published by the consensus thread.
//!
//! What may be asked thousands of times at once has two forms: `.._then` calls a function with the
//! answer and costs no task; the other one can be awaited.
//!
//! Not here: what a request means, and the consensus thread itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};

use arc_swap::ArcSwap;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request as KeysRequest;
use quoin_api::etcdserverpb::{InternalRaftRequest, Request as V2Request, ResponseHeader};
use quoin_metrics::Metrics;
use quoin_node::{Failure, LeaseCall, LeaseTime, MemberChange, RequestIds, Status};
use quoin_store::{Applied, RequestUser, View};
use tokio::sync::oneshot;

use crate::admission::Demand;
use crate::audit::{self, SharedRecord};
use crate::damage::Damage;
use crate::hashes::Hashes;
use crate::inputs::{PeerQueuePermit, Queued};
use crate::proposal::{Outcome, Proposal};
use crate::requests::{REQUESTS_BYTES_MAX, REQUESTS_MAX, Request, Requests};
use crate::responses::{Waiter, error_of};
use crate::state_points::StatePoints;
use crate::view_notifier::ViewNotifiers;

/// Bytes of messages of peers that may wait for it, unless a single one has more. Beyond, messages
/// are dropped, as if the network had lost them.
const PEERS_BYTES_MAX: usize = 256 << 20;

/// The settings of a member that requests are checked against.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Bytes of one encoded request.
    pub request_bytes: usize,
    /// Operations in each list of a transaction.
    pub txn_ops: usize,
    /// Seconds that a lease lives at least.
    pub min_lease_ttl_s: i64,
}

/// The running member.
#[derive(Debug)]
pub struct Member {
    /// The ID of this member.
    pub id: u64,
    /// The ID of its cluster.
    pub cluster_id: u64,
    /// What requests are checked against.
    pub limits: Limits,
    /// What recent compactions left behind.
    pub hashes: Arc<Hashes>,
    /// What other members compare their states with.
    pub state_points: StatePoints,
    /// Tell network threads of new views.
    pub view_notifiers: ViewNotifiers,
    /// What was found damaged.
    pub damage: Damage,
    /// What was counted and measured.
    pub metrics: Arc<Metrics>,
    ids: RequestIds,
    inputs: SyncSender<Queued>,
    pub(crate) requests: Requests,
    peers_bytes: Arc<AtomicUsize>,
    view: ArcSwap<View>,
    progress: Progress,
}

/// How much waits for the consensus thread.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Requests of clients.
    pub requests: usize,
    /// Requests beyond which others are refused.
    pub requests_max: usize,
    /// Bytes of the proposals among them.
    pub bytes: usize,
    /// Bytes beyond which others are refused.
    pub bytes_max: usize,
    /// Bytes of messages of peers.
    pub peers_bytes: usize,
    /// Bytes beyond which messages of peers are dropped.
    pub peers_bytes_max: usize,
}

/// What the consensus thread last said about the cluster. What changes seldom is apart from what
/// changes with every turn, because each call looks at it.
#[derive(Debug, Default)]
struct Progress {
    standing: Standing,
    position: Position,
}

/// Who leads, and whether this member votes.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Standing {
    term: AtomicU64,
    leader: AtomicU64,
    is_leader: AtomicBool,
    is_learner: AtomicBool,
    is_refilling: AtomicBool,
}

/// How far this member is.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Position {
    commit: AtomicU64,
    applied: AtomicU64,
    ticks: AtomicU64,
}

impl Member {
    /// A member that has applied what `view` shows, and whose requests go to `inputs`.
    pub fn new(
        id: u64,
        cluster_id: u64,
        limits: Limits,
        metrics: Arc<Metrics>,
        ids: RequestIds,
        inputs: SyncSender<Queued>,
        view: View,
    ) -> Self {
        let progress = Progress::default();
        progress.standing.is_learner.store(is_learner(&view, id), Ordering::Relaxed);
        Self {
            id,
            cluster_id,
            limits,
            hashes: Arc::default(),
            state_points: StatePoints::default(),
            damage: Damage::default(),
            view_notifiers: ViewNotifiers::default(),
            metrics,
            ids,
            inputs,
            requests: Requests::default(),
            peers_bytes: Arc::default(),
            view: ArcSwap::from_pointee(view),
            progress,
        }
    }

    /// Returns the state after the last applied batch.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Returns the same for a short look. Nothing is counted that all threads share, so it costs
    /// less.
    pub fn peek(&self) -> arc_swap::Guard<Arc<View>> {
        self.view.load()
    }

    /// Replaces the view. Those who follow all changes also get the views right before compactions
    /// since the last one. Only the consensus thread calls this.
    pub(crate) fn publish_view(&self, passed: Vec<View>, view: View) {
        self.view_notifiers.keep(&passed);
        let is_learner = is_learner(&view, self.id);
        if self.is_learner() != is_learner {
            self.progress.standing.is_learner.store(is_learner, Ordering::Relaxed);
        }
        self.view.store(Arc::new(view));
        self.view_notifiers.notify();
    }

    /// Replaces the progress. Only the consensus thread calls this.
    pub fn publish_status(&self, status: Status) {
        let Progress { standing, position } = &self.progress;
        // A value that is stored again is taken from those who read it, too.
        if self.term() != status.term.0
            || self.leader() != status.leader.0
            || self.is_leader() != status.is_leader
        {
            standing.term.store(status.term.0, Ordering::Relaxed);
            standing.leader.store(status.leader.0, Ordering::Relaxed);
            standing.is_leader.store(status.is_leader, Ordering::Relaxed);
        }
        if standing.is_refilling.load(Ordering::Relaxed) != status.is_refilling {
            standing.is_refilling.store(status.is_refilling, Ordering::Relaxed);
        }
        position.commit.store(status.commit.0, Ordering::Relaxed);
        position.applied.store(status.applied.0, Ordering::Relaxed);
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.progress.standing.term.load(Ordering::Relaxed)
    }

    /// Returns the leader's ID, or 0.
    pub fn leader(&self) -> u64 {
        self.progress.standing.leader.load(Ordering::Relaxed)
    }

    /// Returns true if this member leads.
    pub fn is_leader(&self) -> bool {
        self.progress.standing.is_leader.load(Ordering::Relaxed)
    }

    /// Returns true if this member only learns.
    pub fn is_learner(&self) -> bool {
        self.progress.standing.is_learner.load(Ordering::Relaxed)
    }

    /// Returns true if this member has its data and its vote, and will keep them.
    pub fn is_whole(&self) -> bool {
        !self.progress.standing.is_refilling.load(Ordering::Relaxed) && !self.damage.is_leaving()
    }

    /// Returns the committed and the applied index.
    pub fn indexes(&self) -> (u64, u64) {
        let commit = self.progress.position.commit.load(Ordering::Relaxed);
        (commit, self.progress.position.applied.load(Ordering::Relaxed))
    }

    /// Returns a response header with this revision.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.id,
            revision,
            raft_term: self.term(),
        }
    }

    /// Fills a header that came from the store with what only the member knows.
    pub fn fill(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// Proposes a request and waits until it is applied here.
    pub async fn propose(&self, request: InternalRaftRequest) -> Result<Applied, Error> {
        self.wait_for(Proposal::new(self.ids.next(), request)).await
    }

    /// Proposes a request of the v2 API and waits until it is applied here. Its ID is set here. The
    /// response is [`EntryReply::V2`](quoin_store::EntryReply::V2), or nothing for a request about
    /// members.
    pub async fn propose_v2(&self, request: V2Request) -> Result<Applied, Error> {
        let is_read = request.method == "QGET";
        let applied = self.wait_for(Proposal::of_v2(self.ids.next(), request));
        // A read may precede the write of a call, and must not be recorded as its outcome.
        if is_read { audit::track(&mut None, applied).await } else { applied.await }
    }

    /// Makes a proposal of a request that changes keys, and of who makes it from where.
    pub fn keys_proposal(
        &self,
        request: KeysRequest,
        user: RequestUser,
        remote: Option<SocketAddr>,
    ) -> Proposal {
        let demand = Demand::of(&request, remote);
        let mut proposal = Proposal::of_keys(self.ids.next(), request, user);
        proposal.demand = demand;
        proposal
    }

    /// Proposes it. `then` is called once, with what became of it.
    pub fn propose_then(&self, proposal: &Proposal, then: impl FnOnce(Outcome) + Send + 'static) {
        let pending = proposal.begin(&self.metrics);
        let mut waiter = Waiter::new(move |answer| then(Outcome { answer, pending }));
        waiter.is_audited = proposal.is_audited;
        let (id, data, urgency) = (proposal.id, proposal.data.clone(), proposal.urgency());
        self.ask(Request::Propose { id, data, urgency, demand: proposal.demand, waiter });
    }

    /// Proposes it and waits until it is applied here.
    ///
    /// # Errors
    /// If it was refused, or nobody knows what became of it.
    pub async fn wait_for(&self, mut proposal: Proposal) -> Result<Applied, Error> {
        self.check_size(&proposal)?;
        let (sender, receiver) = oneshot::channel();
        let metrics = Arc::clone(&self.metrics);
        let (id, record) = (proposal.id, SharedRecord::current());
        proposal.is_audited = record.is_some();
        self.propose_then(&proposal, move |outcome| {
            record.inspect(|record| record.conclude(id, &outcome.answer));
            let result = outcome.conclude(&metrics, !sender.is_closed());
            // A client that went away wants no answer.
            drop(sender.send(result));
        });
        receiver.await.unwrap_or(Err(Error::Stopped))
    }

    /// Proposes a change of members and waits until it is applied here. The answer is
    /// [`EntryReply::Members`](quoin_store::EntryReply::Members).
    ///
    /// # Errors
    /// At once if consensus cannot take it now; see [`Failure`].
    pub async fn change_members(&self, change: &MemberChange) -> Result<Applied, Failure> {
        let id = self.ids.next();
        let (sender, receiver) = oneshot::channel();
        let record = SharedRecord::current();
        let is_audited = record.is_some();
        let mut waiter = Waiter::new(move |answer| {
            record.inspect(|record| record.conclude(id, &answer));
            drop(sender.send(answer));
        });
        waiter.is_audited = is_audited;
        let (data, promotes) = (change.encode(id), change.promotes());
        self.ask(Request::ChangeMembers { id, data, promotes, waiter });
        receiver.await.unwrap_or(Err(Failure::Stopped))
    }

    /// Refuses a proposal that is larger than a request may be.
    ///
    /// # Errors
    /// If it is.
    pub fn check_size(&self, proposal: &Proposal) -> Result<(), Error> {
        let fits = proposal.data.len() <= self.limits.request_bytes;
        if fits { Ok(()) } else { Err(Error::RequestTooLarge) }
    }

    /// Calls `then` when a view shows every write that was acknowledged before this call.
    pub fn linearize_then(&self, then: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let waiter = Waiter::new(move |answer: Result<(), Failure>| then(answer.map_err(error_of)));
        if self.requests.push_read(waiter) {
            self.wake();
        }
    }

    /// Waits until a view published from now on shows every write acknowledged before the call.
    pub async fn linearize(&self) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        self.linearize_then(move |confirmed| {
            // A client that went away wants no answer.
            sender.send(confirmed).ok();
        });
        receiver.await.unwrap_or(Err(Error::Stopped))
    }

    /// Asks about a lease, of which only the leader can tell. `then` is called once, with nothing
    /// if there is no such lease.
    pub fn lease_then(
        &self,
        call: LeaseCall,
        then: impl FnOnce(Result<Option<LeaseTime>, Failure>) + Send + 'static,
    ) {
        self.ask(Request::Lease(call, Waiter::new(then)));
    }

    /// The same, for a caller that waits.
    pub async fn lease(&self, call: LeaseCall) -> Result<Option<LeaseTime>, Failure> {
        let (sender, receiver) = oneshot::channel();
        self.lease_then(call, move |answer| {
            sender.send(answer).ok();
        });
        receiver.await.unwrap_or(Err(Failure::Stopped))
    }

    /// Lists the leases, of which only the leader knows the one that ends first.
    pub async fn list_leases(&self) -> Result<Arc<[i64]>, Failure> {
        let (sender, receiver) = oneshot::channel();
        self.ask(Request::ListLeases(Waiter::new(move |answer| drop(sender.send(answer)))));
        receiver.await.unwrap_or(Err(Failure::Stopped))
    }

    /// Returns an ID for a lease whose client has not chosen one: positive, and unlike those that
    /// other members return.
    pub fn new_lease_id(&self) -> i64 {
        loop {
            let id = self.ids.next() & (u64::MAX >> 1);
            if let Ok(id) = i64::try_from(id)
                && id != 0
            {
                return id;
            }
        }
    }

    /// Hands a request to the consensus thread, which answers it, also if there is no room.
    fn ask(&self, request: Request) {
        if self.requests.push(request) {
            self.wake();
        }
    }

    /// Wakes the consensus thread, which sleeps.
    pub(crate) fn wake(&self) {
        // If its channel is full, it does not sleep.
        if let Err(TrySendError::Disconnected(_)) = self.inputs.try_send(Queued::Wake) {
            self.requests.close();
        }
    }

    /// Takes room for a message of a peer with so many bytes, if there is.
    pub fn peer_queue_permit(&self, bytes: usize) -> Option<PeerQueuePermit> {
        let (room, before) = PeerQueuePermit::enter(&self.peers_bytes, bytes);
        // What carries no entries is never in the way.
        let fits = bytes == 0 || before == 0 || before + bytes <= PEERS_BYTES_MAX;
        fits.then_some(room)
    }

    /// Returns how much waits for the consensus thread, and how much may.
    pub fn waiting(&self) -> Waiting {
        let (requests, bytes) = self.requests.waiting();
        Waiting {
            requests,
            requests_max: REQUESTS_MAX,
            bytes,
            bytes_max: REQUESTS_BYTES_MAX,
            peers_bytes: self.peers_bytes.load(Ordering::Relaxed),
            peers_bytes_max: PEERS_BYTES_MAX,
        }
    }

    /// Takes note that the consensus thread has seen another tick.
    pub(crate) fn ticked(&self) {
        self.progress.position.ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many ticks the consensus thread has seen. It is alive while they grow.
    pub fn ticks(&self) -> u64 {
        self.progress.position.ticks.load(Ordering::Relaxed)
    }

    /// Queues an input that may be refused when there is too much to do.
    pub fn input(&self, input: impl Into<Queued>) -> Result<(), Error> {
        self.inputs.try_send(input.into()).map_err(|error| match error {
            TrySendError::Full(_) => Error::TooManyRequests,
            TrySendError::Disconnected(_) => Error::Stopped,
        })
    }
}

fn is_learner(view: &View, id: u64) -> bool {
    view.membership().member(id).is_some_and(|member| member.is_learner)
}

#[cfg(test)]
mod tests {
    use quoin_node::raft::NodeId;
    use quoin_store::Store;

    use super::*;

    /// The queue of the consensus thread was bounded to 32,768 inputs, whatever their length: a
    /// peer could fill it with appends and proposals of many MiB each.
    #[test]
    fn messages_of_peers_are_bounded_in_bytes() {
        let limits = Limits { request_bytes: 1 << 20, txn_ops: 128, min_lease_ttl_s: 1 };
        let (inputs, _) = std::sync::mpsc::sync_channel(1);
        let metrics = Arc::new(Metrics::new(false));
        let ids = RequestIds::new(NodeId(7), 0);
        let member = Member::new(7, 1, limits, metrics, ids, inputs, Store::new().view());
        let huge =
            member.peer_queue_permit(2 * PEERS_BYTES_MAX).expect("a single one always has room");
        assert!(member.peer_queue_permit(1).is_none());
        assert!(member.peer_queue_permit(0).is_some(), "heartbeats always have");
        drop(huge);
        let rooms: Vec<PeerQueuePermit> =
            (0..9).filter_map(|_| member.peer_queue_permit(PEERS_BYTES_MAX / 4)).collect();
        assert_eq!((rooms.len(), member.waiting().peers_bytes), (4, PEERS_BYTES_MAX));
        drop(rooms);
        assert_eq!(member.waiting().peers_bytes, 0);
    }
}
