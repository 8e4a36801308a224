//! What the threads of a member want of the network between members.

use quoin_node::raft::{Message, NodeId};
use quoin_store::Checkpoint;

/// The way to the other members, and those who must learn what consensus decides about them.
pub trait PeerNetwork: Send + Sync + 'static {
    /// Sends messages to peers, without waiting.
    fn send(&self, messages: Vec<Message>);
    /// Sends the state to a peer and reports the end with
    /// [`Input::SnapshotSent`](quoin_node::Input::SnapshotSent).
    fn send_snapshot(&self, message: Message, checkpoint: Checkpoint);
    /// Returns true if messages to this peer have a way.
    fn is_reachable(&self, peer: NodeId) -> bool;
    /// Takes note of the leader, or none.
    fn leader_changed(&self, leader: NodeId);
    /// Takes note that the members in the published view changed.
    fn members_changed(&self);
    /// Takes note that this member was removed.
    fn removed(&self);
    /// Takes note of a sender that consensus does not know: if a member lists it, the answer is
    /// [`Input::SenderConfirmed`](quoin_node::Input::SenderConfirmed).
    fn unknown_sender(&self, sender: NodeId);
    /// Takes note that so many of the snapshots that arrived were installed or refused, and that
    /// their files are where they belong.
    fn snapshots_settled(&self, count: usize);
}
