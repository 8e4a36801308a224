//! What the members report about themselves, and the health model that follows from it.

pub(crate) mod assessment;
pub(crate) mod evidence;
pub(crate) mod member_report;
pub(crate) mod member_states;
pub(crate) mod peer_view;
