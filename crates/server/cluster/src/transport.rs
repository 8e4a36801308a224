//! Connects this member to the peer transport, and sends requests to other peer ports.
//!
//! `peers` carries Raft's messages, and `peer_http` all other requests.

pub(crate) mod peer_http;
pub(crate) mod peers;
