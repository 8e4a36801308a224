//! The handle through which network tasks propose writes, confirm reads and load the view.
//!
//! All network threads share one [`NodeHandle`]. Requests reach the consensus thread through a
//! bounded queue (`requests`), and responses return to the requesting thread (`responses`). The
//! consensus thread publishes the view and the Raft status.
//!
//! High-volume operations have two forms: a `*_then` method that takes a callback and needs no
//! task, and an async method.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::TrySendError;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest, Request as V2Request, ResponseHeader,
};
use quoin_api::replica::is_replica_id;
use quoin_datadir::budget::{Pressure, SpaceGauge};
use quoin_metrics::Metrics;
use quoin_node::service::Service;
use quoin_node::{
    DiskPace, LeaseCall, LeaseTime, MemoryBudget, NodeStatus, PROPOSALS_BYTES_MAX, RequestFailure,
    RequestIds,
};
use quoin_raft::{FollowerLag, NodeId};
use quoin_store::{Applied, MemberChange, RequestUser, View};
use tokio::sync::oneshot;

use crate::admission::WriteDemand;
use crate::audit::{self, SharedRecord};
use crate::contact_cell::ContactCell;
use crate::corruption::CorruptionState;
use crate::hashes::CompactionHashes;
use crate::inputs::{InputSender, PeerQueuePermit, QueuedInput};
use crate::lending::{Errand, Lender};
use crate::log_barrier::LogBarrier;
use crate::member_log_lines::{log_quorum_space, log_service};
use crate::polling::Changes;
use crate::presence::PresenceObserver;
use crate::proposal::{EncodedProposal, ProposalCallback, ProposalOutcome, Proposer};
use crate::requests::{ClientRequestQueue, QueuedRequest, REQUESTS_BYTES_MAX, REQUESTS_MAX};
use crate::responses::{ResponseQueue, Waiter, error_of};
use crate::service_cell::ServiceCell;
use crate::state_points::StatePoints;
use crate::view_notifier::ViewNotifiers;

/// Maximum total size of queued peer messages; a single message may be larger. Messages over the
/// limit are dropped, as if the network had lost them.
const PEERS_BYTES_MAX: usize = 256 << 20;

/// The configured limits that requests are validated against.
#[derive(Clone, Debug)]
pub struct RequestLimits {
    /// Maximum size of an encoded request.
    pub request_bytes: usize,
    /// Maximum number of operations in each list of a transaction.
    pub txn_ops: usize,
    /// Minimum lease TTL, in seconds.
    pub min_lease_ttl_s: i64,
    /// The budget at startup. [`NodeHandle::memory`] follows later changes of the limit.
    pub memory: MemoryBudget,
}

/// A thread-safe handle to the running node.
#[derive(Debug)]
pub struct NodeHandle {
    /// The ID of this member.
    pub id: u64,
    /// The ID of the member's cluster.
    pub cluster_id: u64,
    /// The limits that requests are validated against.
    pub limits: RequestLimits,
    /// The hashes of recent compactions.
    pub hashes: Arc<CompactionHashes>,
    /// Recent state hashes, for comparison with other members.
    pub state_points: StatePoints,
    /// Wakes network threads when a new view is published.
    pub view_notifiers: ViewNotifiers,
    /// Counts the published views.
    pub view_changes: Changes,
    /// Counts the changes of the term and the leader.
    pub leader_changes: Changes,
    /// The corruption detected on this member, if any.
    pub corruption: CorruptionState,
    /// The disk budget's verdict on the free space.
    pub space: Arc<SpaceGauge>,
    /// Counts the times that the member has withdrawn from service or returned to it.
    pub service_changes: Changes,
    /// Whether the member is in touch with a quorum.
    pub contact: ContactCell,
    is_from_etcd: AtomicBool,
    /// Whether the member has started with an empty log, so that its peers supply its data.
    pub is_newcomer: AtomicBool,
    /// The `Defragment` requests.
    pub defragmentations: crate::Defragmentations,
    /// Held to write a checkpoint or to stage a received snapshot. Both number and remove files in
    /// the store directory, so they take turns.
    pub store_writer: Arc<Mutex<()>>,
    /// Shows whether the log has caught up with a view.
    pub log_barrier: Arc<LogBarrier>,
    /// Shows how far `member/snap/db` has caught up with the log.
    pub database_barrier: crate::DatabaseBarrier,
    follower_lag: ArcSwap<FollowerLag>,
    memory: ArcSwap<MemoryBudget>,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    ids: RequestIds,
    inputs: InputSender,
    pub(crate) lender: Arc<Lender>,
    pub(crate) requests: ClientRequestQueue,
    peers_bytes: Arc<AtomicUsize>,
    view: ArcSwap<View>,
    progress: PublishedStatus,
}

/// The current sizes and limits of the consensus thread's queues.
#[derive(Clone, Copy, Debug)]
pub struct QueueStats {
    /// Number of queued client requests.
    pub requests: usize,
    /// The number of queued requests at which new ones are rejected.
    pub requests_max: usize,
    /// Total size of the queued proposals.
    pub bytes: usize,
    /// The size of queued proposals at which new requests are rejected.
    pub bytes_max: usize,
    /// Total size of the queued peer messages.
    pub peers_bytes: usize,
    /// The size of queued peer messages at which new ones are dropped.
    pub peers_bytes_max: usize,
}

/// The Raft status that the consensus thread last published.
///
/// Every RPC reads the rarely changing `leadership`, so it is on a different cache line from
/// `position`, which changes every turn. The fields are independent relaxed atomics: a reader may
/// see values from two different turns.
#[derive(Debug, Default)]
struct PublishedStatus {
    leadership: LeadershipStatus,
    position: IndexStatus,
}

/// The term, the leader and this member's role.
#[derive(Debug, Default)]
#[repr(align(64))]
struct LeadershipStatus {
    term: AtomicU64,
    leader: AtomicU64,
    has_heard_leader: AtomicBool,
    is_leader: AtomicBool,
    is_learner: AtomicBool,
    has_had_leader: AtomicBool,
    service: ServiceCell,
    is_write_stalled: AtomicBool,
    is_disk_stalled: AtomicBool,
    is_disk_hung: AtomicBool,
    full_voter: AtomicU64,
    /// Unlike the other fields, it is ordered after the view of its turn.
    is_sole_and_current: AtomicBool,
}

/// The commit index, the applied index, the last log entry and the tick count.
#[derive(Debug, Default)]
#[repr(align(64))]
struct IndexStatus {
    commit: AtomicU64,
    applied: AtomicU64,
    last_term: AtomicU64,
    last_index: AtomicU64,
    ticks: AtomicU64,
}

/// Passes a proposal's outcome to the task that awaits it. It also runs if that task is dropped, so
/// the audit record and the metrics still get the outcome.
struct TaskProposer {
    id: u64,
    record: Option<SharedRecord>,
    metrics: Arc<Metrics>,
    sender: oneshot::Sender<Result<Applied, Error>>,
}

impl Proposer for TaskProposer {
    fn is_awaited(&self) -> bool {
        !self.sender.is_closed()
    }

    fn complete(self, outcome: ProposalOutcome) {
        if let Some(record) = &self.record {
            record.set_result(self.id, &outcome.result);
        }
        let result = outcome.finish(&self.metrics, self.is_awaited());
        // The client may have disconnected.
        drop(self.sender.send(result));
    }
}

impl NodeHandle {
    /// Creates a handle with the initial `view`. `inputs` is the consensus thread's input channel.
    pub fn new(
        id: u64,
        cluster_id: u64,
        limits: RequestLimits,
        metrics: Arc<Metrics>,
        ids: RequestIds,
        inputs: InputSender,
        view: View,
    ) -> Self {
        let progress = PublishedStatus::default();
        progress.leadership.is_learner.store(is_learner(&view, id), Ordering::Relaxed);
        Self {
            id,
            cluster_id,
            memory: ArcSwap::from_pointee(limits.memory),
            limits,
            hashes: Arc::default(),
            state_points: StatePoints::default(),
            corruption: CorruptionState::default(),
            space: Arc::default(),
            log_barrier: Arc::default(),
            database_barrier: crate::DatabaseBarrier::default(),
            follower_lag: ArcSwap::default(),
            service_changes: Changes::default(),
            contact: ContactCell::default(),
            is_from_etcd: AtomicBool::new(false),
            is_newcomer: AtomicBool::new(false),
            defragmentations: crate::Defragmentations::default(),
            store_writer: Arc::default(),
            view_notifiers: ViewNotifiers::default(),
            view_changes: Changes::default(),
            leader_changes: Changes::default(),
            metrics,
            ids,
            lender: Arc::new(Lender::new(inputs.clone())),
            inputs,
            requests: ClientRequestQueue::default(),
            peers_bytes: Arc::default(),
            view: ArcSwap::from_pointee(view),
            progress,
        }
    }

    /// Returns the budget for the current memory limit.
    pub fn memory(&self) -> MemoryBudget {
        **self.memory.load()
    }

    /// Replaces the memory budget. The node adopts it at its next tick.
    pub fn set_memory(&self, memory: MemoryBudget) {
        self.memory.store(Arc::new(memory));
    }

    /// Returns the latest published view of the store.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Borrows the latest view for brief use. Cheaper than `view`, because it does not update the
    /// shared reference count.
    pub fn peek(&self) -> arc_swap::Guard<Arc<View>> {
        self.view.load()
    }

    /// Publishes a new view and wakes the active notifiers. `pre_compaction_views` holds the views
    /// from just before each compaction since the last call, which watchers need. Only a turn
    /// calls this.
    pub(crate) fn publish_view(&self, pre_compaction_views: Vec<View>, view: View) {
        // Order matters: queue the pre-compaction views, store the view, then notify. A thread that
        // sees the new view must also find the views that precede it.
        self.view_notifiers.keep(&pre_compaction_views);
        let is_learner = is_learner(&view, self.id);
        if self.is_learner() != is_learner {
            self.progress.leadership.is_learner.store(is_learner, Ordering::Relaxed);
        }

        self.view.store(Arc::new(view));
        self.view_notifiers.notify();
        self.view_changes.record();
    }

    /// Publishes the Raft status. Only a turn calls this.
    pub fn publish_status(&self, status: NodeStatus) {
        let PublishedStatus { leadership, position } = &self.progress;
        // Skip unchanged values: a store invalidates the readers' cache line.
        if self.term() != status.term.0
            || self.leader() != status.leader.0
            || self.is_leader() != status.is_leader
        {
            leadership.term.store(status.term.0, Ordering::Relaxed);
            leadership.leader.store(status.leader.0, Ordering::Relaxed);
            leadership.is_leader.store(status.is_leader, Ordering::Relaxed);
            self.leader_changes.record();
        }

        if leadership.has_heard_leader.load(Ordering::Relaxed) != status.has_heard_leader {
            leadership.has_heard_leader.store(status.has_heard_leader, Ordering::Relaxed);
        }
        if self.has_had_leader() != status.has_had_leader {
            leadership.has_had_leader.store(status.has_had_leader, Ordering::Relaxed);
        }
        let before = self.service();
        if before != status.service {
            leadership.service.store(status.service);
        }
        if before.is_withdrawn() != status.service.is_withdrawn() {
            self.service_changes.record();
            log_service(status.service);
        }
        self.contact.publish(status.contact);
        if self.is_write_stalled() != status.is_write_stalled {
            leadership.is_write_stalled.store(status.is_write_stalled, Ordering::Relaxed);
        }
        if self.disk_pace() != status.disk {
            leadership.is_disk_stalled.store(status.disk != DiskPace::Timely, Ordering::Relaxed);
            leadership.is_disk_hung.store(status.disk == DiskPace::Hung, Ordering::Relaxed);
        }
        if self.full_voter() != status.full_voter.0 {
            let before = leadership.full_voter.swap(status.full_voter.0, Ordering::Relaxed);
            log_quorum_space(NodeId(before), status.full_voter);
        }
        if self.is_sole_and_current() != status.is_sole_and_current {
            leadership.is_sole_and_current.store(status.is_sole_and_current, Ordering::SeqCst);
        }

        position.commit.store(status.commit.0, Ordering::Relaxed);
        position.applied.store(status.applied.0, Ordering::Relaxed);
        position.last_term.store(status.durable_entry.term.0, Ordering::Relaxed);
        position.last_index.store(status.durable_entry.index.0, Ordering::Relaxed);
    }

    /// Returns the voters that could not take over from this member, if it leads.
    pub fn follower_lag(&self) -> Arc<FollowerLag> {
        self.follower_lag.load_full()
    }

    /// Publishes which voters could not take over from this leader, for the health assessment.
    pub(crate) fn publish_follower_lag(&self, lag: FollowerLag) {
        if **self.follower_lag.load() != lag {
            self.follower_lag.store(Arc::new(lag));
        }
    }

    /// Fails all queued and future requests, because the consensus thread is exiting.
    pub(crate) fn close(&self) {
        self.progress.leadership.is_sole_and_current.store(false, Ordering::SeqCst);
        self.requests.close();
    }

    /// Returns true if a view that is loaded after this call is linearizable without
    /// [`Self::linearize`]. Health checks must not use it: they also test the consensus thread.
    pub fn is_sole_and_current(&self) -> bool {
        self.progress.leadership.is_sole_and_current.load(Ordering::SeqCst)
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.progress.leadership.term.load(Ordering::Relaxed)
    }

    /// Returns the leader's ID, or 0 if there is no known leader.
    pub fn leader(&self) -> u64 {
        self.progress.leadership.leader.load(Ordering::Relaxed)
    }

    /// Returns true if this member has no leader, and has heard none for an election timeout.
    ///
    /// Clients of etcd learn of a leader's death no sooner. The clients of a dead leader reconnect
    /// during the failover, and would lose the watches that require a leader.
    pub fn lacks_leader(&self) -> bool {
        self.leader() == 0 && !self.progress.leadership.has_heard_leader.load(Ordering::Relaxed)
    }

    /// Returns true if this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.progress.leadership.is_leader.load(Ordering::Relaxed)
    }

    /// Returns true if this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.progress.leadership.is_learner.load(Ordering::Relaxed)
    }

    /// Returns true if this member is a read replica.
    pub fn is_replica(&self) -> bool {
        self.is_learner() && is_replica_id(self.id)
    }

    /// Returns true if this member is a learner that is not a [read replica](quoin_api::replica),
    /// and so rejects most requests.
    pub fn is_restricted(&self) -> bool {
        self.is_learner() && !is_replica_id(self.id)
    }

    /// Returns true if this member is neither being rebuilt nor about to discard its data for a
    /// rebuild.
    pub fn is_intact(&self) -> bool {
        !self.service().is_rebuilding() && !self.corruption.is_leaving()
    }

    /// Returns true if entries have waited for a whole request timeout, and none was applied.
    pub fn is_write_stalled(&self) -> bool {
        self.progress.leadership.is_write_stalled.load(Ordering::Relaxed)
    }

    /// Returns whether the cluster's data has come from etcd.
    pub fn is_from_etcd(&self) -> bool {
        self.is_from_etcd.load(Ordering::Relaxed)
    }

    /// Records that, until the member stops.
    pub fn set_from_etcd(&self) {
        self.is_from_etcd.store(true, Ordering::Relaxed);
    }

    /// Returns how fast the local disk completes writes.
    pub fn disk_pace(&self) -> DiskPace {
        let LeadershipStatus { is_disk_stalled, is_disk_hung, .. } = &self.progress.leadership;
        if is_disk_hung.load(Ordering::Relaxed) {
            DiskPace::Hung
        } else if is_disk_stalled.load(Ordering::Relaxed) {
            DiskPace::Stalled
        } else {
            DiskPace::Timely
        }
    }

    /// Returns true if this member has known a leader since its start.
    pub fn has_had_leader(&self) -> bool {
        self.progress.leadership.has_had_leader.load(Ordering::Relaxed)
    }

    /// Returns whether this member serves, votes and leads.
    pub fn service(&self) -> Service {
        self.progress.leadership.service.load()
    }

    /// Returns true if this member refuses clients.
    pub fn is_withdrawn(&self) -> bool {
        self.service().is_withdrawn()
    }

    /// Returns true if the member can complete no write now: it has no leader, or is withdrawn.
    pub fn is_stuck(&self) -> bool {
        self.leader() == 0 || self.is_withdrawn()
    }

    /// Waits until [`Self::is_withdrawn`] returns `is_withdrawn`.
    pub async fn until_withdrawn(&self, is_withdrawn: bool) {
        let mut seen = self.service_changes.count();
        while self.is_withdrawn() != is_withdrawn {
            self.service_changes.after(seen).await;
            seen = self.service_changes.count();
        }
    }

    /// Waits for the next withdrawal from service. A member that is withdrawn now does not count.
    pub async fn next_withdrawal(&self) {
        let mut seen = self.service_changes.count();
        loop {
            self.service_changes.after(seen).await;
            seen = self.service_changes.count();
            if self.is_withdrawn() {
                return;
            }
        }
    }

    /// Returns true if the voters with disk space are no quorum, so that no write may add data.
    pub fn quorum_lacks_space(&self) -> bool {
        self.full_voter() != 0
    }

    fn full_voter(&self) -> u64 {
        self.progress.leadership.full_voter.load(Ordering::Relaxed)
    }

    /// Returns the stored alarms, and NOSPACE while the quorum lacks disk space.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        let mut alarms = self.peek().alarms(AlarmType::None);
        self.add_disk_alarm(&mut alarms);
        alarms
    }

    /// Adds NOSPACE to `alarms` while the quorum lacks disk space. That alarm is not stored,
    /// so it clears by itself and cannot be disarmed.
    pub fn add_disk_alarm(&self, alarms: &mut Vec<AlarmMember>) {
        let alarm = AlarmMember { member_id: self.full_voter(), alarm: AlarmType::Nospace.into() };
        if alarm.member_id != 0 && !alarms.contains(&alarm) {
            alarms.push(alarm);
        }
    }

    /// Returns the commit index and the applied index.
    pub fn indexes(&self) -> (u64, u64) {
        let commit = self.progress.position.commit.load(Ordering::Relaxed);
        (commit, self.progress.position.applied.load(Ordering::Relaxed))
    }

    /// Returns the term and the index of the last durable log entry.
    pub fn last_entry(&self) -> (u64, u64) {
        let IndexStatus { last_term, last_index, .. } = &self.progress.position;
        (last_term.load(Ordering::Relaxed), last_index.load(Ordering::Relaxed))
    }

    /// Blocks until the log has the entries of every view that was loaded before this call. Returns
    /// false if the disk hangs or is full.
    #[must_use]
    pub fn wait_for_log(&self) -> bool {
        // The caller's view keeps obsolete files, whose space the log may need.
        self.log_barrier.wait_while(|| self.space.pressure() != Pressure::Full)
    }

    /// Returns a response header for `revision`.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.id,
            revision,
            raft_term: self.term(),
        }
    }

    /// Adds the cluster ID, member ID and term to a header from the store, keeping its revision.
    pub fn fill(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// Proposes a request and waits until this member has applied it.
    pub async fn propose(&self, request: InternalRaftRequest) -> Result<Applied, Error> {
        self.wait_for(EncodedProposal::new(self.ids.next(), request)).await
    }

    /// Disarms the stored NOSPACE alarm of `member_id`.
    pub async fn disarm_no_space(&self, member_id: u64) -> Result<(), Error> {
        let action = AlarmAction::Deactivate.into();
        let alarm = AlarmType::Nospace.into();
        let alarm = Some(AlarmRequest { action, member_id, alarm });
        let applied = self.propose(InternalRaftRequest { alarm, ..Default::default() }).await?;
        applied.result.map(drop)
    }

    /// Assigns an ID to a v2 request, proposes it and waits until this member has applied it. The
    /// reply is [`EntryReply::V2`](quoin_store::EntryReply::V2), or empty for a membership request.
    pub async fn propose_v2(&self, request: V2Request) -> Result<Applied, Error> {
        let is_read = request.method == "QGET";
        let applied = self.wait_for(EncodedProposal::from_v2(self.ids.next(), request));
        // A call may do a quorum read before its write; the read must not be audited as the
        // outcome.
        if is_read { audit::track(&mut None, applied).await } else { applied.await }
    }

    /// Builds the proposal for a KV write by `user`. `remote` identifies the connection for
    /// admission control.
    pub fn kv_proposal(
        &self,
        request: Operation,
        user: RequestUser,
        remote: Option<SocketAddr>,
    ) -> EncodedProposal {
        let demand = WriteDemand::of(&request, remote);
        let mut proposal = EncodedProposal::from_kv(self.ids.next(), request, user);
        proposal.demand = demand;
        proposal
    }

    /// Submits `proposal` and completes `proposer` exactly once with the outcome. If the request
    /// queue rejects the proposal, that happens before this method returns.
    pub fn propose_then(&self, proposal: &EncodedProposal, proposer: impl Proposer) {
        let pending = proposal.start_timer(&self.metrics);
        let presence = PresenceObserver::current();
        let mut waiter = Waiter::with_callback(ProposalCallback { proposer, pending, presence });
        waiter.is_audited = proposal.is_audited;
        waiter.is_retried = proposal.is_retried;

        let id = proposal.id;
        let data = proposal.data.clone();
        let urgency = proposal.urgency();
        self.submit(QueuedRequest::Propose { id, data, urgency, demand: proposal.demand, waiter });
    }

    /// Submits `proposal` and waits until this member has applied it. Dropping the future abandons
    /// the write: it may still commit, but it is not retried or proposed late.
    ///
    /// # Errors
    /// Fails if the proposal is rejected, or if its outcome is unknown, as after a timeout.
    pub async fn wait_for(&self, mut proposal: EncodedProposal) -> Result<Applied, Error> {
        self.check_size(&proposal)?;

        let (sender, receiver) = oneshot::channel();
        let metrics = Arc::clone(&self.metrics);
        let id = proposal.id;
        let record = SharedRecord::current();
        proposal.is_audited = record.is_some();

        self.propose_then(&proposal, TaskProposer { id, record, metrics, sender });
        receiver.await.unwrap_or(Err(Error::Stopped))
    }

    /// Proposes a membership change and waits until this member has applied it. The reply is
    /// [`EntryReply::Members`](quoin_store::EntryReply::Members).
    ///
    /// # Errors
    /// Fails immediately if Raft cannot accept the change now; see [`RequestFailure`].
    pub async fn change_members(&self, change: &MemberChange) -> Result<Applied, RequestFailure> {
        self.submit_change(change, change.promotes().map(NodeId)).await
    }

    /// Like [`Self::change_members`], but never forwards the change. Use this for a change that is
    /// safe only if this member's view of the cluster is the leader's.
    ///
    /// # Errors
    /// Also fails if this member is not the leader.
    pub async fn change_as_leader(&self, change: &MemberChange) -> Result<Applied, RequestFailure> {
        // Only a leader can check a member's progress, and its own always passes.
        self.submit_change(change, Some(NodeId(change.promotes().unwrap_or(self.id)))).await
    }

    /// Proposes a membership change and waits until it is applied. With `promotes`, it fails unless
    /// this member is the leader and that member has caught up.
    async fn submit_change(
        &self,
        change: &MemberChange,
        promotes: Option<NodeId>,
    ) -> Result<Applied, RequestFailure> {
        let id = self.ids.next();
        let (sender, receiver) = oneshot::channel();
        let record = SharedRecord::current();
        let is_audited = record.is_some();
        let mut waiter = Waiter::new(move |completion| {
            if let Some(record) = record {
                record.set_result(id, &completion);
            }
            drop(sender.send(completion));
        });
        waiter.is_audited = is_audited;

        let data = change.encode(id);
        self.submit(QueuedRequest::ChangeMembers { id, data, promotes, waiter });
        receiver.await.unwrap_or(Err(RequestFailure::Stopped))
    }

    /// Checks a proposal's size against `--max-request-bytes` and the most that the node can queue.
    ///
    /// # Errors
    /// Returns `RequestTooLarge` if the proposal exceeds the limit.
    pub fn check_size(&self, proposal: &EncodedProposal) -> Result<(), Error> {
        let fits = proposal.data.len() <= self.limits.request_bytes.min(PROPOSALS_BYTES_MAX);
        if fits { Ok(()) } else { Err(Error::RequestTooLarge) }
    }

    /// Calls `then` once the published view includes every write acknowledged before this call, or
    /// with an error if the read index cannot be confirmed. A read that its client retries
    /// elsewhere also fails once this member is stranded.
    pub fn linearize_then(
        &self,
        is_retried: bool,
        then: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let mut waiter = Waiter::new(move |completion: Result<(), RequestFailure>| {
            then(completion.map_err(error_of))
        });
        waiter.is_retried = is_retried;
        self.requests.push_read(waiter);
        self.request_turn();
    }

    /// Waits until the published view includes every write acknowledged before this call.
    pub async fn linearize(&self) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        self.linearize_then(false, move |confirmed| {
            // The client may have disconnected.
            sender.send(confirmed).ok();
        });
        receiver.await.unwrap_or(Err(Error::Stopped))
    }

    /// Submits a lease call that only the leader can serve. Calls `then` exactly once, with `None`
    /// if the lease does not exist.
    pub fn lease_then(
        &self,
        call: LeaseCall,
        then: impl FnOnce(Result<Option<LeaseTime>, RequestFailure>) + Send + 'static,
    ) {
        self.submit(QueuedRequest::Lease(call, Waiter::new(then)));
    }

    /// The async form of `lease_then`.
    pub async fn lease(&self, call: LeaseCall) -> Result<Option<LeaseTime>, RequestFailure> {
        let (sender, receiver) = oneshot::channel();
        self.lease_then(call, move |completion| {
            sender.send(completion).ok();
        });
        receiver.await.unwrap_or(Err(RequestFailure::Stopped))
    }

    /// Lists the lease IDs in expiry order. Fails on a follower, because only the leader knows that
    /// order.
    pub async fn list_leases(&self) -> Result<Arc<[i64]>, RequestFailure> {
        let (sender, receiver) = oneshot::channel();
        self.submit(QueuedRequest::ListLeases(Waiter::new(move |completion| {
            drop(sender.send(completion))
        })));
        receiver.await.unwrap_or(Err(RequestFailure::Stopped))
    }

    /// Generates an ID for a lease whose client did not choose one. The ID is positive and differs
    /// from those that other members generate.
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

    /// Queues a request for the consensus thread. The request's waiter is always called, with an
    /// error if the queue is full or closed.
    fn submit(&self, request: QueuedRequest) {
        self.requests.push(request);
        self.request_turn();
    }

    /// Gets the queued requests to the node.
    ///
    /// A network thread tries to run the node itself, but only after its ready tasks, because the
    /// caller may hold its connection's lock and have more requests. Other threads wake the
    /// consensus thread.
    fn request_turn(&self) {
        let errand = || {
            let lender = Arc::clone(&self.lender);
            Waiter::new(move |_| lender.run_or_wake(Errand::Requests))
        };
        if !ResponseQueue::defer(errand) {
            self.wake();
        }
    }

    /// Wakes the consensus thread, which then ticks if it has put that off.
    pub fn wake(&self) {
        self.inputs.wake();
    }

    /// Reserves queue capacity for a peer message with `bytes` of entries. Returns `None` if the
    /// queue is full.
    pub(crate) fn peer_queue_permit(&self, bytes: usize) -> Option<PeerQueuePermit> {
        // Reserve first and check afterward, so that concurrent callers cannot both fit. Dropping
        // the permit undoes a failed reservation.
        let (permit, before) = PeerQueuePermit::enter(&self.peers_bytes, bytes);
        // Always admit messages without entries, and any single message when the queue is empty.
        let fits = bytes == 0 || before == 0 || before + bytes <= PEERS_BYTES_MAX;
        if fits { Some(permit) } else { None }
    }

    /// Returns the current sizes and limits of the consensus thread's queues.
    pub fn queue_stats(&self) -> QueueStats {
        let (requests, bytes) = self.requests.waiting();
        QueueStats {
            requests,
            requests_max: REQUESTS_MAX,
            bytes,
            bytes_max: REQUESTS_BYTES_MAX,
            peers_bytes: self.peers_bytes.load(Ordering::Relaxed),
            peers_bytes_max: PEERS_BYTES_MAX,
        }
    }

    /// Counts a tick of the consensus thread.
    pub(crate) fn ticked(&self) {
        self.progress.position.ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of ticks that the consensus thread has processed. A growing count shows
    /// that the thread is alive.
    pub fn ticks(&self) -> u64 {
        self.progress.position.ticks.load(Ordering::Relaxed)
    }

    /// Queues an input without blocking. Fails if the channel is full or the member has stopped.
    pub fn input(&self, input: impl Into<QueuedInput>) -> Result<(), Error> {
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
    use quoin_store::Store;

    use super::*;

    /// A bound on the count alone would let a peer queue 32,768 appends of many MiB each.
    #[test]
    fn peer_message_queue_is_bounded_in_bytes() {
        let memory = MemoryBudget::UNLIMITED;
        let limits =
            RequestLimits { request_bytes: 1 << 20, txn_ops: 128, min_lease_ttl_s: 1, memory };
        let (inputs, _) = crate::input_channel();
        let metrics = Arc::new(Metrics::new(false));
        let ids = RequestIds::new(NodeId(7), 0);
        let member = NodeHandle::new(7, 1, limits, metrics, ids, inputs, Store::new().view());
        let huge = member
            .peer_queue_permit(2 * PEERS_BYTES_MAX)
            .expect("an empty queue admits any message");
        assert!(member.peer_queue_permit(1).is_none());
        assert!(member.peer_queue_permit(0).is_some(), "heartbeats are always admitted");
        drop(huge);
        let permits: Vec<PeerQueuePermit> =
            (0..9).filter_map(|_| member.peer_queue_permit(PEERS_BYTES_MAX / 4)).collect();
        assert_eq!((permits.len(), member.queue_stats().peers_bytes), (4, PEERS_BYTES_MAX));
        drop(permits);
        assert_eq!(member.queue_stats().peers_bytes, 0);
    }
}
