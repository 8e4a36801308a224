//! Connects the local member to the peer transport: sends and receives Raft messages and snapshots.
//!
//! See `peer` for the wire protocol and `node` for message handling.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use quoin_api::history::HistoryClaim;
use quoin_api::raftpb;
use quoin_datadir::DataDir;
use quoin_datadir::budget::{Budget, Writer};
use quoin_log as log;
use quoin_node::life::Departure;
use quoin_node::{LeaderLink, RetiredRecord, SnapshotToSend};
use quoin_peer::{
    BoxFuture, HISTORY_PATH, Inbound, LeaseRejection, LeaseRequest, MessageRejected, SnapshotBody,
    SnapshotOffer, Transport, entry_bytes, plain_text,
};
use quoin_raft::{Message, NodeId, WitnessRequest};
use quoin_runtime::{Input, NodeHandle, PeerNetwork, ReceiveError};
use quoin_store::Member;
use quoin_vfs::FileSystem;
use tokio::runtime::Handle;
use tokio::sync::{Notify, SetOnce};

use crate::autopilot::{self, Autopilot, PilotEffects};
use crate::client_lists::{self, ClientLists};
use crate::health::member_report;
use crate::health::member_states::MemberStates;
use crate::integrity::hash_kv;
use crate::integrity::state_check::StateMonitor;
use crate::lease;
use crate::membership::changes::MemberChanges;
use crate::membership::{member_list, promotion};
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::send_rate::SendRate;
use crate::snapshot::sender::{SnapshotSender, report_snapshot};
use crate::survey::rejected::RejectionQueue;
use crate::transport::peer_http::DOWNGRADE_PATH;
use crate::version::downgrade;
use crate::version::peer_versions::versions;

/// How long connections to a removed member stay open. A removed etcd keeps running for the same
/// time.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The maximum number of members to dial, and to accept, ahead of the local log. The consensus
/// thread has the same limit.
const INTRODUCED_MAX: usize = 32;

/// Adapter between the consensus thread and the peer transport, in both directions.
pub struct Peers {
    pub(crate) member: Arc<NodeHandle>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) dir: DataDir,
    /// Set once the transport exists. No message is sent before the consensus thread first runs.
    transport: Mutex<Option<Arc<Transport>>>,
    /// Serves forwarded learner promotions. Set together with `transport`.
    changes: Mutex<Option<MemberChanges>>,
    /// Serves probes. Set together with `transport`.
    autopilot: OnceLock<Arc<Autopilot>>,
    /// Serves requests for this member's state.
    states: OnceLock<Arc<MemberStates>>,
    /// Serves requests for this member's clients.
    clients: OnceLock<ClientLists>,
    /// Compares this member with the other nodes.
    pub monitor: Arc<StateMonitor>,
    snapshot_rate: SendRate,
    /// A random number that identifies this run of the member.
    run_id: u64,
    runtime: Handle,
    snapshots: Arc<SnapshotReceiver>,
    pub(crate) rejections: RejectionQueue,
    /// The senders that are accepted although the local membership lacks them.
    confirmed: Mutex<BTreeSet<u64>>,
    /// Members that a peer lists, and whose addition this member has yet to apply.
    introduced: Mutex<Vec<Member>>,
    /// Notified when this member has been removed from the cluster and must stop.
    pub removed: Arc<Notify>,
    /// Set when the survey has shown that this member must stop.
    pub departure: SetOnce<Departure>,
}

impl Peers {
    /// Creates the adapter for a member whose files `budget` covers. Messages are dropped until
    /// [`Self::connect`] is called.
    pub fn new(
        member: Arc<NodeHandle>,
        budget: Arc<Budget>,
        monitor: Arc<StateMonitor>,
        snapshot_rate: SendRate,
        runtime: Handle,
    ) -> Self {
        let removed = Arc::new(Notify::new());
        let store_writer = Arc::clone(&member.store_writer);
        let snapshots = Arc::new(SnapshotReceiver::new(Arc::clone(&budget), store_writer));

        Self {
            member,
            fs: budget.fs(Writer::Store),
            dir: budget.dir().clone(),
            budget,
            transport: Mutex::default(),
            changes: Mutex::default(),
            autopilot: OnceLock::new(),
            states: OnceLock::new(),
            clients: OnceLock::new(),
            monitor,
            snapshot_rate,
            run_id: RandomState::new().build_hasher().finish(),
            runtime,
            snapshots,
            rejections: RejectionQueue::default(),
            confirmed: Mutex::default(),
            introduced: Mutex::default(),
            removed,
            departure: SetOnce::new(),
        }
    }

    /// Attaches the transport and registers the current members as its peers. `changes` serves the
    /// learner promotions that peers forward, and `autopilot` their probes.
    pub fn connect(&self, transport: Arc<Transport>, changes: MemberChanges, autopilot: Autopilot) {
        *self.changes.lock() = Some(changes);
        self.autopilot.get_or_init(|| Arc::new(autopilot));
        *self.transport.lock() = Some(transport);
        self.members_changed();
    }

    /// Stops and detaches the transport. It refers to this adapter, so neither is freed before.
    pub fn disconnect(&self) {
        let changes = self.changes.lock().take();
        let transport = self.transport.lock().take();
        if let Some(transport) = transport {
            transport.stop();
        }
        drop(changes);
    }

    /// Reports this member's state from `states` to the peers that ask for it.
    pub fn serve_states(&self, states: Arc<MemberStates>) {
        self.states.get_or_init(|| states);
    }

    /// Lists this member's clients to the peers that ask for them.
    pub fn serve_clients(&self, clients: ClientLists) {
        self.clients.get_or_init(|| clients);
    }

    /// Runs the rounds of the autopilot, if [`Self::connect`] has been called.
    pub async fn run_autopilot(self: Arc<Self>) {
        if let (Some(autopilot), Some(transport)) = (self.autopilot.get(), self.transport()) {
            autopilot.run(&transport, &*self).await;
        }
    }

    /// Dials the `members` that a peer lists, and accepts their messages, ahead of the local log.
    pub(crate) fn introduce(&self, members: &[Member]) {
        for other in members {
            self.confirm(other.id);

            let mut introduced = self.introduced.lock();
            let is_new = introduced.iter().all(|known| known.id != other.id);
            if is_new && introduced.len() < INTRODUCED_MAX {
                log::info!("accepted a sender that a peer lists as a member",
                    "sender-id" => format!("{:x}", other.id));
                introduced.push(other.clone());
                drop(introduced);
                self.members_changed();
            }
        }
    }

    /// Returns whether `peer` is in the local membership, or was confirmed as a member elsewhere.
    pub(crate) fn knows(&self, peer: u64) -> bool {
        self.member.peek().membership().member(peer).is_some()
            || self.confirmed.lock().contains(&peer)
    }

    /// Makes Raft and the transport accept messages from `sender`, which the local membership
    /// lacks.
    fn confirm(&self, sender: u64) {
        // If the input queue is full, the sender's next message causes another lookup.
        let is_accepted = self.member.input(Input::SenderConfirmed(NodeId(sender))).is_ok();
        let mut confirmed = self.confirmed.lock();
        if is_accepted && confirmed.len() < INTRODUCED_MAX {
            confirmed.insert(sender);
        }
    }

    /// Returns the transport, or `None` before `connect` and after `disconnect`.
    fn transport(&self) -> Option<Arc<Transport>> {
        self.transport.lock().clone()
    }

    /// Returns the handler of membership changes, or `None` before `connect` and after
    /// `disconnect`.
    fn changes(&self) -> Option<MemberChanges> {
        self.changes.lock().clone()
    }
}

impl PilotEffects for Peers {
    /// Directs messages for member `id` to the `urls` at which a probe found it, and accepts its
    /// messages even if the local membership does not list it yet.
    fn route(&self, id: u64, urls: &[String]) {
        let Some(transport) = self.transport() else { return };
        let view = self.member.view();
        if view.membership().member(id).is_none() && !view.membership().is_removed(id) {
            // This member lags, and may know none of the members that could confirm the sender.
            self.confirm(id);
            transport.add_remote(id, urls).ok();
        }

        // The URLs are valid, because one of them has just responded.
        transport.update_peer(id, urls).ok();
    }

    /// Signals the server to stop, because a probe found that this member has been removed.
    fn stop_as_removed(&self) {
        self.removed.notify_one();
    }
}

impl PeerNetwork for Peers {
    fn send(&self, messages: Vec<Message>) {
        if let Some(transport) = self.transport() {
            transport.send(self.member.encode_messages(messages));
        }
    }

    /// Sends Raft's request to the [witness](quoin_raft::witness) without blocking. The response
    /// returns to the node as an input.
    fn ask_witness(&self, request: WitnessRequest) {
        if let Some(changes) = self.changes() {
            changes.witness().ask(request);
        }
    }

    /// Disposes of a witness record that a membership change has made obsolete, in the background.
    fn retire_witness(&self, record: RetiredRecord) {
        if let Some(changes) = self.changes() {
            changes.witness().retire(record, self.fs.as_ref(), &self.dir);
        }
    }

    fn send_snapshot(&self, snapshot: SnapshotToSend) {
        let Some(transport) = self.transport() else { return };
        let member = Arc::clone(&self.member);
        let runtime = self.runtime.clone();
        let rate = self.snapshot_rate;
        let run_id = self.run_id;
        SnapshotSender { member, transport, runtime, rate, run_id }.start(snapshot);
    }

    /// Returns the state of the connection to `leader`. `Extended` means a quoin that accepts
    /// proposals fenced to one term, and `Basic` a leader that speaks only etcd's protocol.
    fn leader_link(&self, leader: NodeId) -> LeaderLink {
        match self.transport().filter(|transport| transport.is_open(leader.0)) {
            Some(transport) if transport.has_extensions(leader.0) => LeaderLink::Extended,
            Some(_) => LeaderLink::Basic,
            None => LeaderLink::Down,
        }
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.transport().is_some_and(|transport| transport.active_since(peer.0).is_some())
    }

    fn leader_changed(&self, leader: NodeId) {
        if !leader.is_none() {
            self.member.metrics.consensus.leader_changes.add(1);
        }
        if leader.0 == self.member.id {
            self.member.metrics.appends.elected(self.member.id);
        }
    }

    /// Updates the history that this member states to its peers. The transport uses it to reject
    /// nodes whose data stems from another founding, restore or forced start.
    fn history_changed(&self, claim: HistoryClaim) {
        if let Some(transport) = self.transport() {
            transport.dialer().history().set(claim);
        }
    }

    /// Updates the transport's peers and their URLs to match the applied membership, and the
    /// members that were introduced ahead of it.
    fn members_changed(&self) {
        let Some(transport) = self.transport() else { return };
        // The lock also orders the calls from different threads.
        let mut introduced = self.introduced.lock();
        let view = self.member.view();
        let membership = view.membership();
        introduced.retain(|it| membership.member(it.id).is_none() && !membership.is_removed(it.id));

        let members = membership.members().chain(introduced.iter());
        let wanted: Vec<_> = members.filter(|other| other.id != self.member.id).collect();

        for id in transport.peers() {
            if !wanted.iter().any(|other| other.id == id) {
                // Delay the disconnect: the messages that inform the peer of its removal may still
                // be queued, and one of its clients may be waiting for the response.
                let transport = Arc::clone(&transport);
                self.runtime.spawn(async move {
                    tokio::time::sleep(REMOVAL_GRACE_PERIOD).await;
                    transport.remove_peer(id);
                });
            }
        }

        for other in wanted {
            let known = transport.add_peer(other.id, &other.peer_urls);
            let known = known.and_then(|()| transport.update_peer(other.id, &other.peer_urls));
            if let Err(error) = known {
                log::warn!("failed to add a peer", "peer-id" => format!("{:x}", other.id),
                    "error" => error.to_string());
            }
        }
    }

    /// Signals the server to stop, because this member has been removed from the cluster.
    fn removed(&self) {
        self.removed.notify_one();
    }

    /// Asks the peers in the background whether `sender`, which Raft does not know, is a member.
    fn unknown_sender(&self, sender: NodeId) {
        self.rejections.add_sender(sender.0);
    }

    /// Allows the next snapshot transfer, after `count` received ones were installed or rejected.
    fn snapshots_settled(&self, count: usize) {
        self.snapshots.settled(count);
    }
}

impl Inbound for Peers {
    fn message(&self, message: raftpb::Message) -> Result<(), MessageRejected> {
        let bytes = entry_bytes(&message);
        match self.member.receive_message(message, bytes) {
            Ok(()) => Ok(()),
            Err(ReceiveError::QueueFull) => Err(MessageRejected::QueueFull),
            Err(ReceiveError::Malformed(error)) => Err(MessageRejected::Failed(error.to_string())),
        }
    }

    fn snapshot(
        &self,
        header: raftpb::Message,
        body: SnapshotBody,
    ) -> BoxFuture<Result<(), String>> {
        let received = Arc::clone(&self.snapshots).receive(Arc::clone(&self.member), header, body);
        Box::pin(async move { received.await.map_err(|error| error.to_string()) })
    }

    /// Returns whether this member can receive a snapshot now, and where a transfer resumes.
    fn snapshot_offer(&self) -> SnapshotOffer {
        self.snapshots.offer()
    }

    fn unreachable(&self, peer: u64) {
        // Best effort: Raft also detects an unreachable peer by itself.
        self.member.input(Input::Unreachable(NodeId(peer))).ok();
    }

    /// Notifies Raft that `peer` refuses connections, so that an election can start early if it was
    /// the leader. Does nothing unless `peer` is a quoin.
    fn peer_down(&self, peer: u64) {
        // An etcd leader that is only cut off renews leases until it misses its quorum. An earlier
        // successor would expire them before their acknowledged TTL.
        if !self.transport().is_some_and(|transport| transport.has_extensions(peer)) {
            return;
        }
        // Best effort: the election timeout still applies.
        self.member.input(Input::PeerDown(NodeId(peer))).ok();
    }

    fn snapshot_status(&self, peer: u64, ok: bool) {
        report_snapshot(&self.runtime, Arc::clone(&self.member), peer, ok);
    }

    fn is_removed(&self, peer: u64) -> bool {
        self.member.is_removed(peer)
    }

    fn is_known(&self, peer: u64) -> bool {
        self.knows(peer)
    }

    /// Asks the known members in the background whether `peer` was added while this member lagged.
    fn unknown_sender(&self, peer: u64) {
        self.rejections.add_sender(peer);
    }

    fn round_trip(&self, peer: u64, time: Duration) {
        self.member.metrics.peers.round_trip(peer, time);
    }

    /// Stops this member because `peer` has rejected it as removed. With autopilot, only the
    /// response to a probe does that.
    fn removed_by(&self, peer: u64) {
        // Autopilot would set the data aside, which needs better evidence than a status code.
        if self.autopilot.get().is_some_and(|autopilot| autopilot.is_enabled) {
            return;
        }

        log::warn!("this member was removed from the cluster",
            "local-member-id" => format!("{:x}", self.member.id),
            "reported-by" => format!("{peer:x}"));
        self.removed.notify_one();
    }

    fn dialed_by_stranger(&self, url: &str) {
        self.rejections.add_node(url, true);
    }

    fn peer_has_other_history(&self, peer: u64) {
        let view = self.member.view();
        for url in view.membership().member(peer).iter().flat_map(|peer| &peer.peer_urls) {
            self.rejections.add_node(url, false);
        }
    }

    fn members(&self) -> String {
        member_list::write(self.member.view().membership().members())
    }

    /// Serves the peer paths that the transport does not handle. Returns `None` if the path is
    /// unknown, or if its handler is not attached yet.
    fn request(&self, request: Request<Incoming>) -> BoxFuture<Option<Response<String>>> {
        let changes = self.changes();
        let member = Arc::clone(&self.member);
        let pilot = self.autopilot.get().cloned();
        let states = self.states.get().cloned();
        let clients = self.clients.get().cloned();
        let monitor = Arc::clone(&self.monitor);

        Box::pin(async move {
            match request.uri().path() {
                autopilot::PATH => Some(pilot?.reply(request).await),
                client_lists::PATH => Some(match clients {
                    Some(clients) => clients.reply(request).await,
                    None => plain_text(StatusCode::SERVICE_UNAVAILABLE, "the member is starting"),
                }),
                DOWNGRADE_PATH => Some(downgrade::reply(&member, request.method()).await),
                hash_kv::PATH => Some(hash_kv::reply(&member, request).await),
                member_report::PATH => Some(states?.reply(request.method())),
                HISTORY_PATH => Some(monitor.reply(request.uri(), request.method())),
                _ => promotion::reply(changes, member.cluster_id, request).await,
            }
        })
    }

    fn lease(
        &self,
        request: LeaseRequest,
    ) -> BoxFuture<Result<Option<LeaseTimeToLiveResponse>, LeaseRejection>> {
        let member = Arc::clone(&self.member);
        Box::pin(async move { lease::handle_forwarded(&member, request).await })
    }

    fn versions(&self) -> String {
        versions(&self.member)
    }
}
