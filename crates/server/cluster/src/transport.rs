//! Connects this member to the peer transport, and sends requests to other peer ports.

pub(crate) mod introductions;
pub(crate) mod peer_http;
pub(crate) mod peers;
pub(crate) mod strangers;
pub(crate) mod unknown_senders;
