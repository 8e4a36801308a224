//! The state of simulated clients and their pending requests.

use crate::member::SimWaiter;
use crate::queue::Time;
use crate::workload::{ClientKnowledge, ClientRequest};

/// A client with at most one request in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimClient {
    pub(super) waits_for: Option<u64>,
    pub(super) knowledge: ClientKnowledge,
    /// The member that the client currently uses. It picks a new one after a failure.
    pub(super) member: usize,
}

/// A request that may still receive a response.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    /// The client that sent the request, or `None` for the simulator's own requests.
    pub(super) client: Option<usize>,
    pub(super) member: usize,
    pub(super) operation: ClientRequest,
    pub(super) waiter: SimWaiter,
    /// The request ID of a write, assigned when it reaches its member.
    pub(super) id: u64,
    /// The member's tick count when the request arrived.
    pub(super) arrival_tick: u64,
    /// The time at which the request reached the member.
    pub(super) arrived_at: Time,
}
