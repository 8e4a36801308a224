//! Connects this member to the peer transport, and sends requests to other peer ports.
//!
//! `peers` carries Raft's messages, and `peer_http` all other requests. The rest handle nodes that
//! the local membership does not list.

pub(crate) mod introductions;
pub(crate) mod peer_http;
pub(crate) mod peers;
pub(crate) mod strangers;
pub(crate) mod unknown_senders;
