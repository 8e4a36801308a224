//! Feeds inputs to a node and executes its turns in the order that safety requires.
//!
//! An [`Environment`] performs the I/O that a turn requests. The server's consensus thread and the
//! simulator both implement it and both run this driver, so the simulator tests the same ordering
//! that runs in production. The caller decides when to run a turn and how many to run.
//!
//! Invariants:
//! - Messages sent before the WAL sync make no claim about the log. Votes and acknowledgments
//!   travel with the log work and are sent after its sync.
//! - A view is published after the changes that led to it are queued for watchers, and before any
//!   client receives a response based on it.
//! - After a fatal error, the member sends and publishes nothing more.

use bytes::Bytes;
use quoin_datadir::budget::Pressure;
use quoin_raft::{Entry, Index, Message, NodeId, Notice, SnapshotMeta, StepError, WitnessResponse};
use quoin_store::{Store, V2Changes, View, WrittenCheckpoint};

use crate::life::SurveyFacts;
use crate::{
    ClientWaiters, Completion, LeaderLink, LeaseCall, LogWork, Node, NodeEvent, NodeFatal,
    NodeStatus, Turn, TurnCounts, Urgency,
};

/// An input to a node.
#[derive(Debug)]
pub enum NodeInput<C: ClientWaiters> {
    /// The logical clock advanced by one tick.
    Tick,
    /// A client request to replicate.
    Propose {
        /// The request ID, which is also encoded in `data`.
        id: u64,
        /// The encoded request, which becomes the entry payload.
        data: Bytes,
        /// Whether the request may use the capacity reserved for urgent writes.
        urgency: Urgency,
        /// The waiter to complete when the entry is applied.
        waiter: C::Write,
    },
    /// A membership change to replicate. See [`Node::change_members`].
    ChangeMembers {
        /// The request ID, which is also encoded in `data`.
        id: u64,
        /// The encoded change, which becomes the entry payload.
        data: Bytes,
        /// The learner being promoted, if the change is a promotion.
        promotes: Option<NodeId>,
        /// The waiter to complete when the entry is applied.
        waiter: C::Write,
    },
    /// A linearizable read to confirm.
    Read(C::Read),
    /// A lease renewal or TTL query.
    Lease(LeaseCall, C::Lease),
    /// A request to list all leases.
    ListLeases(C::LeaseList),
    /// A message from a peer.
    Message(Message),
    /// A snapshot message from the leader, with the store loaded from its data. See
    /// [`Node::step_snapshot`].
    Snapshot(Message, Box<Store>),
    /// Another member confirmed that this previously unknown sender belongs to the cluster.
    SenderConfirmed(NodeId),
    /// The transport cannot deliver messages to this peer.
    Unreachable(NodeId),
    /// The connection to this peer broke, and its address refuses a new one.
    PeerDown(NodeId),
    /// The outcome of a [`NodeEvent::Witness`].
    Witness(Box<WitnessResponse>),
    /// A snapshot transfer to this peer finished. The flag is true on success.
    SnapshotSent(NodeId, bool),
    /// A snapshot was not sent, because this peer could not be dialed.
    Undialable(NodeId),
    /// The entries read from the WAL for a lagging follower, or `None` if the read failed.
    Backfilled(Option<Vec<Entry>>),
    /// The checkpoint that was written, or `None` if the write failed.
    Checkpointed(Option<Box<WrittenCheckpoint>>),
    /// That checkpoint may be recorded in the WAL, which then releases the segments before it.
    RecordCheckpoint(Box<SnapshotMeta>),
    /// The last entry of a newly sealed WAL segment. Only affects when checkpoints start.
    LogSealed(Index),
    /// Whether store files are corrupt, so that salvage may need WAL segments that the member does
    /// not. See [`PINNED_SEGMENTS`](crate::PINNED_SEGMENTS).
    PinLog(bool),
    /// A file is corrupt. A new checkpoint replaces the index files with the index in memory.
    /// Startup then skips the WAL segments before the one with the checkpoint's last entry.
    RepairCheckpoint,
    /// See [`Node::seal_log`].
    SealLog,
    /// See [`Node::erase`].
    Erase(Index),
    /// The disk budget has taken a new sample.
    Space {
        /// How scarce space is.
        pressure: Pressure,
        /// The bytes that fit before the disk is full.
        headroom: u64,
    },
    /// A survey of the peers has shown these facts.
    Facts(SurveyFacts),
    /// Transfer leadership to this member.
    TransferLeader(NodeId),
    /// Advance the election timer by this many ticks, so that the first election starts sooner.
    AdvanceElectionTimer(u32),
    /// Start an election immediately.
    Campaign,
}

/// The state that one turn publishes to readers and watchers.
#[derive(Debug)]
pub struct PublishedView {
    /// The views from just before each compaction in this turn, oldest first. Watchers need them to
    /// see every change.
    pub pre_compaction_views: Vec<View>,
    /// The newest view.
    pub view: View,
    /// Whether the cluster membership may have changed.
    pub members_changed: bool,
}

/// The I/O that the driver performs on behalf of a node.
///
/// No method may block on a disk, a peer or a client. Returning `Err` stops the member in the
/// middle of a turn.
pub trait Environment {
    /// The waiter types that identify pending client requests.
    type Clients: ClientWaiters;
    /// The reason the member stopped in the middle of a turn. An environment that exits the process
    /// instead can use an uninhabited type.
    type StopReason;

    /// Returns the node.
    fn node(&mut self) -> &mut Node<Self::Clients>;

    /// Returns the sequence number of the latest log work that is durable.
    fn durable(&mut self) -> u64;

    /// Returns the state of the transport's connection to the remote `leader`.
    fn leader_link(&mut self, leader: NodeId) -> LeaderLink;

    /// Returns whether the transport has recently received anything from `peer`.
    fn is_connected(&mut self, _peer: NodeId) -> bool {
        true
    }

    /// Returns the function that decides whether the next turn has time for another entry.
    fn apply_budget(&mut self) -> impl FnMut() -> bool + use<Self> {
        || true
    }

    /// Called before the node computes a turn.
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn begin_turn(&mut self) -> Result<(), Self::StopReason>;

    /// Called after the node computes a turn and before the driver executes it.
    fn end_turn(&mut self, counts: TurnCounts, events: &[NodeEvent]);

    /// Logs Raft events for the operator. Correctness does not depend on this.
    fn log_notices(&mut self, notices: &[Notice]);

    /// Sends messages to peers.
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn send(&mut self, messages: Vec<Message>) -> Result<(), Self::StopReason>;

    /// Submits work to the WAL, which must process it in submission order. See [`LogWork`].
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn write_log(&mut self, work: LogWork) -> Result<(), Self::StopReason>;

    /// Delivers changes in the v2 store to v2 watchers.
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn publish_v2(&mut self, changes: V2Changes) -> Result<(), Self::StopReason>;

    /// Publishes a new view to readers and watchers.
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn publish(&mut self, published: PublishedView) -> Result<(), Self::StopReason>;

    /// Publishes the node's Raft status.
    fn publish_status(&mut self, status: NodeStatus);

    /// Handles an event, for example by starting background work.
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn handle(&mut self, event: NodeEvent) -> Result<(), Self::StopReason>;

    /// Delivers results to waiting clients.
    ///
    /// # Errors
    /// Returns an error to stop the member.
    fn complete(
        &mut self,
        completions: Vec<Completion<Self::Clients>>,
    ) -> Result<(), Self::StopReason>;

    /// Asks the known members whether the unknown `sender` belongs to the cluster. If a member
    /// lists it, the environment must deliver [`NodeInput::SenderConfirmed`].
    fn verify_sender(&mut self, sender: NodeId);

    /// Reports a nonfatal error for a peer message that the node rejected.
    fn message_rejected(&mut self, error: StepError);

    /// Stops the member after a fatal error. The member must send nothing afterward.
    fn fail(&mut self, fatal: NodeFatal) -> Self::StopReason;
}

/// Passes an input to the node. Its effects appear in the next turn.
///
/// # Errors
/// Returns an error if the input reveals a fatal inconsistency and the member must stop.
pub fn handle_input<E: Environment>(
    environment: &mut E,
    input: NodeInput<E::Clients>,
) -> Result<(), E::StopReason> {
    if matches!(input, NodeInput::Tick) {
        let mut voters = environment.node().raft().conf().voters.clone();
        voters.retain(|voter| environment.is_connected(*voter));
        environment.node().set_connected(&voters);
    }

    match dispatch(environment.node(), input) {
        Ok(()) => {}
        Err(StepError::UnknownSender(sender)) => environment.verify_sender(sender),
        // Any further message could contradict this member's earlier votes or acknowledgments.
        Err(error) if error.is_fatal() => return Err(environment.fail(NodeFatal::Log(error))),
        Err(error) => environment.message_rejected(error),
    }
    Ok(())
}

fn dispatch<C: ClientWaiters>(node: &mut Node<C>, input: NodeInput<C>) -> Result<(), StepError> {
    assert!(
        !node.is_reading_log()
            || matches!(input, NodeInput::Checkpointed(_) | NodeInput::RecordCheckpoint(_)),
        "a node gets no input before its store has caught up with Raft"
    );

    match input {
        NodeInput::Tick => node.tick(),
        NodeInput::Propose { id, data, urgency, waiter } => node.propose(id, data, urgency, waiter),
        NodeInput::ChangeMembers { id, data, promotes, waiter } => {
            node.change_members(id, data, promotes, waiter);
        }
        NodeInput::Read(waiter) => node.read(waiter),
        NodeInput::Lease(call, waiter) => node.lease(call, waiter),
        NodeInput::ListLeases(waiter) => node.list_leases(waiter),
        NodeInput::Message(message) => return node.step(message),
        NodeInput::Snapshot(message, store) => return node.step_snapshot(message, *store),
        NodeInput::SenderConfirmed(sender) => node.confirm_sender(sender),
        NodeInput::Unreachable(peer) => node.report_unreachable(peer),
        NodeInput::PeerDown(peer) => node.report_down(peer),
        NodeInput::Witness(response) => node.raft.step_witness(&response),
        NodeInput::SnapshotSent(peer, ok) => node.report_snapshot(peer, ok),
        NodeInput::Undialable(peer) => node.report_undialable(peer),
        NodeInput::Backfilled(entries) => node.backfilled(entries),
        NodeInput::Checkpointed(written) => node.install_checkpoint(written.map(|it| *it)),
        NodeInput::RecordCheckpoint(meta) => node.checkpoints.announce(*meta),
        NodeInput::LogSealed(index) => node.checkpoints.log_sealed(index),
        NodeInput::PinLog(pins) => node.pin_log(pins),
        NodeInput::RepairCheckpoint => node.repair_checkpoint(),
        NodeInput::SealLog => node.seal_log(),
        NodeInput::Erase(log_limit) => node.erase(log_limit),
        NodeInput::Space { pressure, headroom } => node.set_space(pressure, headroom),
        NodeInput::Facts(facts) => node.set_facts(facts),
        NodeInput::TransferLeader(to) => node.transfer_leader(to),
        NodeInput::AdvanceElectionTimer(ticks) => node.advance_election_timer(ticks),
        NodeInput::Campaign => node.campaign(),
    }
    Ok(())
}

/// Runs one turn and executes its effects. Returns true if the node is idle, in which case no
/// further turn is needed until new input arrives.
///
/// # Errors
/// Returns an error if the member stops during the turn.
pub fn turn<E: Environment>(environment: &mut E) -> Result<bool, E::StopReason> {
    // Report finished syncs first, so that this turn counts the member's own entries and vote.
    let durable = environment.durable();
    environment.node().persisted(durable);

    let leader = environment.node().raft().leader();
    let is_remote_leader = !leader.is_none() && leader != environment.node().options().id;
    if is_remote_leader {
        let link = environment.leader_link(leader);
        environment.node().set_leader_link(link);
    }

    environment.begin_turn()?;
    // Computing the turn has no external effects. They all happen in `execute`.
    let has_time = environment.apply_budget();
    let mut turn = environment.node().turn_while(has_time);
    environment.end_turn(std::mem::take(&mut turn.counts), &turn.events);

    let idle = turn.idle;
    execute(environment, turn)?;
    Ok(idle)
}

/// Performs the I/O of a computed turn, in the order that safety requires.
fn execute<E: Environment>(
    environment: &mut E,
    turn: Turn<E::Clients>,
) -> Result<(), E::StopReason> {
    environment.log_notices(&turn.notices);

    // Send first, so that followers write the entries in parallel with this member's WAL write.
    if !turn.messages.is_empty() {
        environment.send(turn.messages)?;
    }
    if !turn.log.is_empty() {
        environment.write_log(turn.log)?;
    }

    // Publish v2 changes before the view, so that a client that sees the view cannot miss them.
    environment.publish_v2(turn.v2)?;
    if let Some(view) = turn.view {
        let members_changed = turn.events.iter().any(|event| matches!(event, NodeEvent::Members));
        environment.publish(PublishedView {
            pre_compaction_views: turn.pre_compaction_views,
            view,
            members_changed,
        })?;
    }
    environment.publish_status(turn.status);

    // Handle events before responding, because a client may immediately check for their effects.
    for event in turn.events {
        environment.handle(event)?;
    }

    // A fatal error also suppresses the responses for earlier entries of this turn. Those clients
    // retry on another member.
    if let Some(fatal) = turn.fatal {
        return Err(environment.fail(fatal));
    }
    environment.complete(turn.completions)
}
