//! The driver: hands inputs to a node and carries out its turns, in the order that safety rests on.
//!
//! An [`Environment`] does what a turn asks for. The consensus thread of the server is one, with a
//! clock and a queue; the simulator is another one, with a seed. Both run this code, so the order
//! that is simulated is the order that is shipped.
//!
//! Invariants:
//! - What a turn says before it is durable promises nothing about the log. Votes and
//!   acknowledgements are in the work for the log, which says them after its sync.
//! - A view is published before a client is answered from it, and after what led to it is on its
//!   way to those who watch.
//! - Where a member cannot go on, nothing more is said or shown.
//!
//! Not here: when a turn is due, and how many are run at once.

use bytes::Bytes;
use quoin_raft::{Entry, Message, NodeId, Notice, SnapshotMeta, StepError};
use quoin_store::{Store, V2Changes, View, Written};

use crate::{
    Answer, Clients, Counts, Event, Fatal, LeaseCall, LogWork, Node, Status, Turn, Urgency,
};

/// What a member reacts to.
#[derive(Debug)]
pub enum Input<C: Clients> {
    /// Time has moved on by one tick.
    Tick,
    /// An encoded request to replicate, under its request ID.
    Propose {
        /// The request ID, which is also in `data`.
        id: u64,
        /// The request as it will stand in the log.
        data: Bytes,
        /// Whether it may take the places that are kept.
        urgency: Urgency,
        /// Who waits until it is applied.
        waiter: C::Write,
    },
    /// An encoded change of members to replicate, under its request ID; see
    /// [`Node::change_members`].
    ChangeMembers {
        /// The request ID, which is also in `data`.
        id: u64,
        /// The change as it will stand in the log.
        data: Bytes,
        /// The learner that it promotes, if it promotes one.
        promotes: Option<NodeId>,
        /// Who waits until it is applied.
        waiter: C::Write,
    },
    /// A linearizable read to confirm.
    Read(C::Read),
    /// A question about a lease.
    Lease(LeaseCall, C::Lease),
    /// A question for all leases.
    ListLeases(C::LeaseList),
    /// A message from a peer.
    Message(Message),
    /// The state that a leader sent, with the message that announced it; see
    /// [`Node::step_snapshot`].
    Snapshot(Message, Box<Store>),
    /// A member lists this sender.
    SenderConfirmed(NodeId),
    /// Messages to this peer are being lost.
    Unreachable(NodeId),
    /// Sending a snapshot to this peer has ended, well or not.
    SnapshotSent(NodeId, bool),
    /// Entries were read back from the log, or not.
    Backfilled(Option<Vec<Entry>>),
    /// A checkpoint was written, or not.
    Checkpointed(Option<Box<(SnapshotMeta, Written)>>),
    /// Leadership shall move to this member.
    TransferLeader(NodeId),
    /// The first election shall come as if so many ticks had passed.
    HastenElection(u32),
    /// This member shall campaign now.
    Campaign,
}

/// What is new to readers with one turn.
#[derive(Debug)]
pub struct Published {
    /// The states right before compactions, the oldest first, for those who follow all changes.
    pub passed: Vec<View>,
    /// The newest state.
    pub view: View,
    /// Whether the members in it may be others than before.
    pub members_changed: bool,
}

/// The world around one node. None of the calls waits for a disk, a peer or a client.
pub trait Environment {
    /// Who waits for answers.
    type Clients: Clients;
    /// Why a member stops in the middle of a turn. One that ends its process has no value for it.
    type End;

    /// Returns the node.
    fn node(&mut self) -> &mut Node<Self::Clients>;

    /// Returns the highest number of log work that is durable.
    fn durable(&mut self) -> u64;

    /// Returns true if messages to this peer have a way.
    fn is_reachable(&mut self, peer: NodeId) -> bool;

    /// A turn is about to be run.
    ///
    /// # Errors
    /// If the member stops here; so for all calls.
    fn begin_turn(&mut self) -> Result<(), Self::End>;

    /// A turn was run and is about to be carried out.
    fn end_turn(&mut self, counts: Counts, events: &[Event]);

    /// Tells an operator what consensus did. Nothing depends on it.
    fn note(&mut self, notices: &[Notice]);

    /// Sends messages to peers.
    ///
    /// # Errors
    /// As above.
    fn send(&mut self, messages: Vec<Message>) -> Result<(), Self::End>;

    /// Hands work to the log, which does it in this order; see [`LogWork`].
    ///
    /// # Errors
    /// As above.
    fn write_log(&mut self, work: LogWork) -> Result<(), Self::End>;

    /// Tells those who watch the store of the v2 API what changed in it.
    ///
    /// # Errors
    /// As above.
    fn publish_v2(&mut self, changes: V2Changes) -> Result<(), Self::End>;

    /// Shows a new state to readers and watchers.
    ///
    /// # Errors
    /// As above.
    fn publish(&mut self, published: Published) -> Result<(), Self::End>;

    /// Shows what the node knows of its cluster.
    fn publish_status(&mut self, status: Status);

    /// Reacts to an event, for example by work in the background.
    ///
    /// # Errors
    /// As above.
    fn handle(&mut self, event: Event) -> Result<(), Self::End>;

    /// Gives clients their answers.
    ///
    /// # Errors
    /// As above.
    fn answer(&mut self, answers: Vec<Answer<Self::Clients>>) -> Result<(), Self::End>;

    /// Asks the members about a sender that consensus does not know. If one lists it, the answer is
    /// [`Input::SenderConfirmed`].
    fn ask_about(&mut self, sender: NodeId);

    /// A message was refused, which the member survives.
    fn refused(&mut self, error: StepError);

    /// Ends this member, which must say nothing more.
    fn fail(&mut self, fatal: Fatal) -> Self::End;
}

/// Hands an input to the node. What comes of it is in the next turn.
///
/// # Errors
/// If the member stops here.
pub fn react<E: Environment>(environment: &mut E, input: Input<E::Clients>) -> Result<(), E::End> {
    match take(environment.node(), input) {
        Ok(()) => {}
        Err(StepError::UnknownSender(sender)) => environment.ask_about(sender),
        // Whatever this member said from now on could contradict what it has promised.
        Err(error) if error.is_fatal() => return Err(environment.fail(Fatal::Log(error))),
        Err(error) => environment.refused(error),
    }
    Ok(())
}

fn take<C: Clients>(node: &mut Node<C>, input: Input<C>) -> Result<(), StepError> {
    match input {
        Input::Tick => node.tick(),
        Input::Propose { id, data, urgency, waiter } => node.propose(id, data, urgency, waiter),
        Input::ChangeMembers { id, data, promotes, waiter } => {
            node.change_members(id, data, promotes, waiter);
        }
        Input::Read(waiter) => node.read(waiter),
        Input::Lease(call, waiter) => node.lease(call, waiter),
        Input::ListLeases(waiter) => node.list_leases(waiter),
        Input::Message(message) => return node.step(message),
        Input::Snapshot(message, store) => return node.step_snapshot(message, *store),
        Input::SenderConfirmed(sender) => node.confirm_sender(sender),
        Input::Unreachable(peer) => node.report_unreachable(peer),
        Input::SnapshotSent(peer, ok) => node.report_snapshot(peer, ok),
        Input::Backfilled(entries) => node.backfilled(entries),
        Input::Checkpointed(written) => node.checkpointed(written.map(|written| *written)),
        Input::TransferLeader(to) => node.transfer_leader(to),
        Input::HastenElection(ticks) => node.hasten_election(ticks),
        Input::Campaign => node.campaign(),
    }
    Ok(())
}

/// Runs one turn and carries it out. Returns true if nothing moved: no further turn is needed until
/// there is new input.
///
/// # Errors
/// If the member stops here.
pub fn turn<E: Environment>(environment: &mut E) -> Result<bool, E::End> {
    // What became durable meanwhile counts from this turn on: the own copy of an entry, the own
    // vote.
    let durable = environment.durable();
    environment.node().persisted(durable);
    let leader = environment.node().raft().leader();
    let is_other = !leader.is_none() && leader != environment.node().options().id;
    if is_other {
        // A proposal that is sent to a dead leader is lost until its deadline, so it waits here
        // instead.
        let is_reachable = environment.is_reachable(leader);
        environment.node().set_leader_reachable(is_reachable);
    }
    environment.begin_turn()?;
    // Nothing has left this member until the turn is carried out.
    let mut turn = environment.node().turn();
    environment.end_turn(std::mem::take(&mut turn.counts), &turn.events);
    let idle = turn.idle;
    carry_out(environment, turn)?;
    Ok(idle)
}

fn carry_out<E: Environment>(environment: &mut E, turn: Turn<E::Clients>) -> Result<(), E::End> {
    environment.note(&turn.notices);
    // First, because followers write entries to their disks while this member writes them to its
    // own.
    if !turn.messages.is_empty() {
        environment.send(turn.messages)?;
    }
    if !turn.log.is_empty() {
        environment.write_log(turn.log)?;
    }
    // Before the view, because who knows the view may not miss what led to it.
    environment.publish_v2(turn.v2)?;
    if let Some(view) = turn.view {
        let members_changed = turn.events.iter().any(|event| matches!(event, Event::Members));
        environment.publish(Published { passed: turn.passed, view, members_changed })?;
    }
    environment.publish_status(turn.status);
    // Before the answers, because who is answered may look for what the events set going.
    for event in turn.events {
        environment.handle(event)?;
    }
    // Answers of entries before the one that failed are held back too: their clients ask another
    // member.
    if let Some(fatal) = turn.fatal {
        return Err(environment.fail(fatal));
    }
    environment.answer(turn.answers)
}
