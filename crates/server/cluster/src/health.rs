//! The members' reports about themselves, and the health model that follows from them.
//!
//! `peer_view` holds each peer's `member_report`. `member_states` serves them to clients, and
//! `assessment` applies the model to them and to the local `evidence`.

pub(crate) mod assessment;
pub(crate) mod evidence;
pub(crate) mod member_report;
pub(crate) mod member_states;
pub(crate) mod peer_view;
