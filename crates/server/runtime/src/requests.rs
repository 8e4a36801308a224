//! The queue of client requests from the network threads to the consensus thread.
//!
//! All network threads push into one queue, which the consensus thread drains in a single swap.
//!
//! Invariants:
//! - The queue is bounded in count and in bytes, with capacity reserved for urgent requests.
//! - Peer messages use a separate channel, so a flood of requests cannot delay the leader's
//!   heartbeats.
//! - Linearizable reads that are drained together share one read index request. It starts after the
//!   drain, and therefore after each of those reads arrived.
//! - No waiter is called or dropped under the lock, because its callback may push another request.

use bytes::Bytes;
use parking_lot::Mutex;
use quoin_node::{LeaseCall, LeaseTime, RequestFailure, Urgency};
use quoin_raft::NodeId;
use quoin_store::{Applied, Store};

use crate::admission::{AdmissionTicket, WriteDemand};
use crate::inputs::{INPUTS_MAX, Input};
use crate::responses::{ReadWaiters, Waiter};

/// Maximum number of queued non-urgent requests.
pub(crate) const REQUESTS_MAX: usize = INPUTS_MAX / 2;
/// The size of queued proposals at which non-urgent requests are rejected.
pub(crate) const REQUESTS_BYTES_MAX: usize = 64 << 20;
/// Maximum number of unconfirmed linearizable reads, whether queued or already in the node.
const READS_MAX: usize = 256 * 1024;

/// A client request other than a linearizable read.
#[derive(Debug)]
pub(crate) enum QueuedRequest {
    /// Proposes an entry under its request ID.
    Propose {
        id: u64,
        data: Bytes,
        urgency: Urgency,
        demand: WriteDemand,
        /// Receives the result once the entry is applied.
        waiter: Waiter<Applied>,
    },
    /// Proposes a membership change. `promotes` is the learner that it promotes, if any.
    ChangeMembers { id: u64, data: Bytes, promotes: Option<NodeId>, waiter: Waiter<Applied> },
    /// A lease renewal or TTL query.
    Lease(LeaseCall, Waiter<Option<LeaseTime>>),
    /// Lists all leases.
    ListLeases(Waiter<std::sync::Arc<[i64]>>),
}

impl QueuedRequest {
    fn bytes(&self) -> usize {
        match self {
            Self::Propose { data, .. } | Self::ChangeMembers { data, .. } => data.len(),
            Self::Lease(..) | Self::ListLeases(_) => 0,
        }
    }

    /// Returns whether the request may use the reserved capacity. Lease calls may, because they are
    /// cheap and leases would expire without their renewals.
    fn urgency(&self) -> Urgency {
        match self {
            Self::Propose { urgency, .. } => *urgency,
            Self::ChangeMembers { .. } | Self::Lease(..) => Urgency::Urgent,
            Self::ListLeases(_) => Urgency::Normal,
        }
    }

    /// Returns false if the node may read stored values or scan all leases for this request.
    ///
    /// Such a request can be slow, so a network thread must leave it to the consensus thread.
    fn is_light(&self) -> bool {
        match self {
            Self::Propose { data, .. } => !Store::checks_values(data),
            Self::Lease(..) => true,
            Self::ChangeMembers { .. } | Self::ListLeases(_) => false,
        }
    }

    fn reject(self, failure: RequestFailure) {
        match self {
            Self::Propose { waiter, .. } | Self::ChangeMembers { waiter, .. } => {
                waiter.call(Err(failure));
            }
            Self::Lease(_, waiter) => waiter.call(Err(failure)),
            Self::ListLeases(waiter) => waiter.call(Err(failure)),
        }
    }
}

impl From<QueuedRequest> for Input {
    fn from(request: QueuedRequest) -> Self {
        match request {
            QueuedRequest::Propose { id, data, urgency, waiter, .. } => {
                Self::Propose { id, data, urgency, waiter }
            }
            QueuedRequest::ChangeMembers { id, data, promotes, waiter } => {
                Self::ChangeMembers { id, data, promotes, waiter }
            }
            QueuedRequest::Lease(call, waiter) => Self::Lease(call, waiter),
            QueuedRequest::ListLeases(waiter) => Self::ListLeases(waiter),
        }
    }
}

/// The request queue. Aligned to a cache line because every thread writes to its lock, which would
/// otherwise cause false sharing with read-mostly fields.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct ClientRequestQueue(Mutex<RequestQueueState>);

#[derive(Debug, Default)]
struct RequestQueueState {
    waiting: RequestBatch,
    bytes: usize,
    /// Number of linearizable reads that were drained and have not completed.
    reads_in_flight: usize,
    is_closed: bool,
}

/// The contents of the queue, which the consensus thread drains as one batch.
#[derive(Debug, Default)]
pub(crate) struct RequestBatch {
    pub(crate) requests: Vec<QueuedRequest>,
    pub(crate) reads: Vec<Waiter<()>>,
    /// The admission tickets of writes whose responses have been delivered.
    pub(crate) tickets: Vec<AdmissionTicket>,
    /// Whether returned tickets must wake the consensus thread because writes are waiting for
    /// admission. The thread sets this on the empty batch that it swaps into the queue.
    pub(crate) wants_tickets: bool,
}

impl RequestBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.reads.is_empty()
    }

    /// Returns whether these requests are few and cheap enough for a network thread to pass them to
    /// the node itself, instead of waking the consensus thread.
    pub(crate) fn is_light(&self, count_max: usize) -> bool {
        self.requests.len() + self.reads.len() <= count_max
            && self.requests.iter().all(QueuedRequest::is_light)
    }

    /// Removes the reads and groups them to share one read index request.
    pub(crate) fn take_readers(&mut self) -> Option<ReadWaiters> {
        let reads = std::mem::take(&mut self.reads);
        if reads.is_empty() { None } else { Some(ReadWaiters(reads)) }
    }
}

impl ClientRequestQueue {
    /// Queues a request, or fails it if the queue is full or closed.
    pub(crate) fn push(&self, request: QueuedRequest) {
        let bytes = request.bytes();
        let urgency = request.urgency();

        let mut queue = self.0.lock();
        let is_full = queue.waiting.requests.len() >= urgency.limit(REQUESTS_MAX)
            || queue.bytes >= urgency.limit(REQUESTS_BYTES_MAX);
        if let Some(failure) = queue.rejection(is_full) {
            drop(queue);
            request.reject(failure);
            return;
        }

        queue.bytes += bytes;
        queue.waiting.requests.push(request);
    }

    /// Queues or fails a linearizable read.
    pub(crate) fn push_read(&self, waiter: Waiter<()>) {
        let mut queue = self.0.lock();
        let is_full = queue.waiting.reads.len() + queue.reads_in_flight >= READS_MAX;
        if let Some(failure) = queue.rejection(is_full) {
            drop(queue);
            waiter.call(Err(failure));
            return;
        }

        queue.waiting.reads.push(waiter);
    }

    /// Hands back the admission capacity of writes whose responses were delivered. Returns true if
    /// other writes wait for it, so that the caller must wake the consensus thread.
    pub(crate) fn push_tickets(&self, tickets: &[AdmissionTicket]) -> bool {
        let mut queue = self.0.lock();
        queue.waiting.tickets.extend_from_slice(tickets);
        queue.waiting.wants_tickets
    }

    /// Swaps the queue's contents into `batch`, which must be empty.
    pub(crate) fn take(&self, batch: &mut RequestBatch) {
        let mut queue = self.0.lock();
        std::mem::swap(&mut queue.waiting, batch);
        queue.bytes = 0;
        queue.reads_in_flight += batch.reads.len();
        debug_assert!(queue.reads_in_flight <= READS_MAX, "unconfirmed reads are bounded");
    }

    /// Records that `count` drained reads have completed, freeing their capacity.
    pub(crate) fn reads_completed(&self, count: usize) {
        let mut queue = self.0.lock();
        queue.reads_in_flight = queue.reads_in_flight.saturating_sub(count);
    }

    /// Closes the queue. Queued and future requests fail with `RequestFailure::Stopped`.
    pub(crate) fn close(&self) {
        let mut queue = self.0.lock();
        queue.is_closed = true;
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        // Dropping a waiter calls it with `RequestFailure::Stopped`, so do that outside the lock.
        drop(waiting);
    }

    /// Returns the number of queued requests and the total size of the queued proposals.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let queue = self.0.lock();
        (queue.waiting.requests.len() + queue.waiting.reads.len(), queue.bytes)
    }
}

impl RequestQueueState {
    fn rejection(&self, is_full: bool) -> Option<RequestFailure> {
        if self.is_closed {
            Some(RequestFailure::Stopped)
        } else if is_full {
            Some(RequestFailure::Overloaded)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn proposal(bytes: usize) -> (QueuedRequest, Receiver<RequestFailure>) {
        let (sender, receiver) = channel();
        let waiter = Waiter::new(move |response: Result<Applied, RequestFailure>| {
            sender.send(response.unwrap_err()).ok();
        });
        let (data, urgency) = (Bytes::from(vec![0; bytes]), Urgency::Normal);
        (
            QueuedRequest::Propose { id: 1, data, urgency, demand: WriteDemand::default(), waiter },
            receiver,
        )
    }

    #[test]
    fn only_few_requests_that_read_no_values_are_light() {
        use prost::Message as _;
        use quoin_api::etcdserverpb::compare::CompareTarget;
        use quoin_api::etcdserverpb::{Compare, InternalRaftRequest, TxnRequest};

        let comparing = |target: CompareTarget| {
            let compare = vec![Compare { target: target.into(), ..Compare::default() }];
            let txn = Some(TxnRequest { compare, ..TxnRequest::default() });
            let mut request = proposal(0).0;
            if let QueuedRequest::Propose { data, .. } = &mut request {
                *data = InternalRaftRequest { txn, ..Default::default() }.encode_to_vec().into();
            }
            request
        };
        let is_light = |requests| RequestBatch { requests, ..RequestBatch::default() }.is_light(1);

        assert!(is_light(vec![comparing(CompareTarget::Mod)]));
        assert!(!is_light(vec![comparing(CompareTarget::Mod), comparing(CompareTarget::Mod)]));
        assert!(!is_light(vec![comparing(CompareTarget::Value)]));
        assert!(!is_light(vec![QueuedRequest::ListLeases(Waiter::new(|_| ()))]));
    }

    #[test]
    fn tickets_wake_the_thread_only_while_writes_are_queued() {
        for wants_tickets in [false, true] {
            let requests = ClientRequestQueue::default();
            requests.take(&mut RequestBatch { wants_tickets, ..RequestBatch::default() });
            assert_eq!(requests.push_tickets(&[AdmissionTicket::default()]), wants_tickets);
        }
    }

    #[test]
    fn queue_is_bounded_in_count_and_bytes() {
        let requests = ClientRequestQueue::default();
        let half = REQUESTS_BYTES_MAX / 2;
        let responses = [half, half, 1].map(|bytes| {
            let (request, response) = proposal(bytes);
            requests.push(request);
            response
        });
        assert_eq!(responses[2].try_recv(), Ok(RequestFailure::Overloaded));
        assert_eq!(requests.waiting(), (2, REQUESTS_BYTES_MAX));
        requests.take(&mut RequestBatch::default());
        for _ in 0..REQUESTS_MAX {
            requests.push(QueuedRequest::ListLeases(Waiter::new(|_| ())));
        }
        let (request, response) = proposal(1);
        requests.push(request);
        assert_eq!(response.try_recv(), Ok(RequestFailure::Overloaded));
    }

    /// A write flood must not cause lease renewals or a space-freeing compaction to be rejected.
    #[test]
    fn urgent_requests_use_reserved_capacity() {
        let requests = ClientRequestQueue::default();
        let (large, _response) = proposal(REQUESTS_BYTES_MAX);
        requests.push(large);
        let rejected = Arc::new(Mutex::new(0));
        let renew = || {
            let rejected = Arc::clone(&rejected);
            let waiter = Waiter::new(move |response: Result<Option<LeaseTime>, RequestFailure>| {
                *rejected.lock() += usize::from(response == Err(RequestFailure::Overloaded));
            });
            requests.push(QueuedRequest::Lease(LeaseCall::Renew(7), waiter));
        };
        renew();
        let (mut compaction, response) = proposal(10);
        if let QueuedRequest::Propose { urgency, .. } = &mut compaction {
            *urgency = Urgency::Urgent;
        }
        requests.push(compaction);
        assert_eq!((*rejected.lock(), requests.waiting().0), (0, 3));
        assert!(response.try_recv().is_err(), "the compaction is queued");
        // Urgent requests are bounded too.
        (0..2 * REQUESTS_MAX).for_each(|_| renew());
        assert_eq!(requests.waiting().0, REQUESTS_MAX + REQUESTS_MAX / 8);
    }

    /// Reads that cannot be confirmed wait until their deadline, while clients keep sending more.
    #[test]
    fn reads_count_against_the_limit_until_they_complete() {
        let requests = ClientRequestQueue::default();
        let rejected = Arc::new(Mutex::new(0));
        let ask = |count: usize| {
            for _ in 0..count {
                let rejected = Arc::clone(&rejected);
                requests.push_read(Waiter::new(move |response| {
                    *rejected.lock() += usize::from(response == Err(RequestFailure::Overloaded));
                }));
            }
        };
        ask(READS_MAX);
        let mut batch = RequestBatch::default();
        requests.take(&mut batch);
        ask(3);
        assert_eq!(*rejected.lock(), 3);
        requests.reads_completed(READS_MAX);
        ask(3);
        assert_eq!(*rejected.lock(), 3);
    }

    #[test]
    fn closed_queue_fails_queued_and_new_requests() {
        let requests = ClientRequestQueue::default();
        let (request, before) = proposal(1);
        requests.push(request);
        requests.close();
        let (request, after) = proposal(1);
        requests.push(request);
        assert_eq!(
            (before.try_recv(), after.try_recv()),
            (Ok(RequestFailure::Stopped), Ok(RequestFailure::Stopped))
        );
    }
}
