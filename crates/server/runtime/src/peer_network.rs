//! The interface from the runtime to the peer transport.

use quoin_api::history::HistoryClaim;
use quoin_node::{LeaderLink, RetiredRecord, SnapshotToSend};
use quoin_raft::{Message, NodeId, WitnessRequest};

/// Sends Raft messages to peers and receives notifications of leader and membership changes.
pub trait PeerNetwork: Send + Sync + 'static {
    /// Sends messages to peers without blocking.
    fn send(&self, messages: Vec<Message>);
    /// Sends a snapshot to a peer, and reports completion with
    /// [`Input::SnapshotSent`](quoin_node::NodeInput::SnapshotSent).
    fn send_snapshot(&self, snapshot: SnapshotToSend);
    /// Sends a request to the witness without blocking, and reports any outcome with
    /// [`Input::Witness`](quoin_node::NodeInput::Witness).
    fn ask_witness(&self, request: WitnessRequest);
    /// Retires a witness's obsolete record in the background.
    fn retire_witness(&self, record: RetiredRecord);
    /// Returns the state of the connection to the remote `leader`.
    fn leader_link(&self, leader: NodeId) -> LeaderLink;
    /// Returns whether the transport has recently received anything from `peer`.
    fn is_connected(&self, peer: NodeId) -> bool;
    /// Called when the leader changes. `leader` is `NodeId::NONE` if there is none.
    fn leader_changed(&self, leader: NodeId);
    /// Called when the history changes, before any message of the new one is sent.
    fn history_changed(&self, claim: HistoryClaim);
    /// Called when the membership in the published view has changed.
    fn members_changed(&self);
    /// Called when this member has been removed from the cluster.
    fn removed(&self);
    /// Called for a message from a node that Raft does not know. If another member lists that node,
    /// the transport replies with
    /// [`Input::SenderConfirmed`](quoin_node::NodeInput::SenderConfirmed).
    fn unknown_sender(&self, sender: NodeId);
    /// Called when `count` received snapshots have been installed or rejected, and their files
    /// moved into place or removed.
    fn snapshots_settled(&self, count: usize);
}
