//! Clients and what they wait for.

use crate::queue::Time;
use crate::workload::{Ask, Knowledge};

/// A client with at most one request at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    pub(super) waits_for: Option<u64>,
    pub(super) knowledge: Knowledge,
    /// The member that it asks, until that fails it.
    pub(super) member: usize,
}

/// A request that may still be answered.
#[derive(Debug)]
pub(crate) struct Request {
    /// None for the probes of the end.
    pub(super) client: Option<usize>,
    pub(super) member: usize,
    pub(super) ask: Ask,
    /// The request ID of a write that reached its member.
    pub(super) id: u64,
    /// The ticks of the member when it was asked.
    pub(super) asked_at: u64,
    /// When the member was asked.
    pub(super) asked: Time,
}
