//! quoin's own types of peer messages, in the `type` field of a [`raftpb::Message`].
//!
//! A member sends them only to a peer that has announced support. etcd and older quoin releases
//! ignore or reject these types, so a message that reaches one by mistake has no effect.

use crate::raftpb;

/// A `MsgProp` that only the leader of the message's term may append.
pub const FENCED_PROPOSAL: i32 = 100;
/// A read replica's position in `commit`, and the follower that feeds it in `index`.
pub const SUBSCRIBE: i32 = 101;
/// Committed entries for a read replica, with the fields of a `MsgApp`.
pub const FEED: i32 = 102;

/// The context of a vote response whose sender has no entry from an elected leader. Any peer may
/// get it, because etcd does not read that field.
pub const BLANK_VOTER: &[u8] = b"Blank";

/// Returns the name of `kind` if it is one of these types.
#[must_use]
pub fn name(kind: i32) -> Option<&'static str> {
    match kind {
        FENCED_PROPOSAL => Some("MsgFencedProp"),
        SUBSCRIBE => Some("MsgSubscribe"),
        FEED => Some("MsgFeed"),
        _ => None,
    }
}

/// Returns true if `message` forwards proposals, fenced or not.
#[must_use]
pub fn is_proposal(message: &raftpb::Message) -> bool {
    [FENCED_PROPOSAL, raftpb::MessageType::MsgProp.into()].contains(&message.r#type)
}
