//! The two sides of a snapshot transfer.

pub(crate) mod receiver;
pub(crate) mod send_rate;
pub(crate) mod sender;
