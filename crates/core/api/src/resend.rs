//! Decides whether a transport may send a peer message again after its connection failed.
//!
//! Raft tolerates duplicates of its own messages, but a leader appends every proposal that it
//! receives. Only the member that owns a proposal can prove that a delivered copy never commits.
//!
//! The peer transport and the simulator share this rule. The module is internal to quoin.

use crate::peer_extensions::is_proposal;
use crate::raftpb::Message;

/// The sender's knowledge about a request that got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// No byte of the request was written to the connection.
    NotSent,
    /// The peer may have received the request.
    Unknown,
}

/// Returns whether `message` may be sent again after a request that got no response.
#[must_use]
pub fn may_resend(message: &Message, delivery: Delivery) -> bool {
    match delivery {
        Delivery::NotSent => true,
        Delivery::Unknown => !is_proposal(message),
    }
}
