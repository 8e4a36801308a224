//! Requests of clients on their way to the consensus thread.
//!
//! All network threads put them into one queue, which the consensus thread empties at once. It is
//! woken only when it sleeps: that costs a system call, and a thread that is busy looks by itself.
//!
//! Invariants:
//! - What waits is bounded in number and in bytes, and urgent requests have places of their own.
//! - What peers say has a channel of its own, so that a flood of requests cannot cost the leader
//!   its heartbeats.
//! - Linearizable reads that are taken together share one confirmation of leadership. It begins
//!   after they were taken, so after each of them arrived.
//! - No waiter is called or dropped while the queue is locked: it may ask something else.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quoin_node::raft::NodeId;
use quoin_node::{Failure, LeaseCall, LeaseTime, Urgency};
use quoin_store::Applied;

use crate::admission::{Demand, Ticket};
use crate::inputs::{INPUTS_MAX, Input};
use crate::responses::{Readers, Waiter};

/// Requests that may wait, unless they are urgent.
pub(crate) const REQUESTS_MAX: usize = INPUTS_MAX / 2;
/// Bytes of the proposals among them.
pub(crate) const REQUESTS_BYTES_MAX: usize = 64 << 20;
/// Linearizable reads that may wait for a confirmation, wherever they are.
const READS_MAX: usize = 256 * 1024;

/// A request that is no linearizable read.
#[derive(Debug)]
pub(crate) enum Request {
    /// An entry to replicate, under its request ID.
    Propose { id: u64, data: Bytes, urgency: Urgency, demand: Demand, waiter: Waiter<Applied> },
    /// A change of members, under its request ID, and the learner that it promotes, if any.
    ChangeMembers { id: u64, data: Bytes, promotes: Option<NodeId>, waiter: Waiter<Applied> },
    /// A question about a lease.
    Lease(LeaseCall, Waiter<Option<LeaseTime>>),
    /// A question for all leases.
    ListLeases(Waiter<std::sync::Arc<[i64]>>),
}

impl Request {
    fn bytes(&self) -> usize {
        match self {
            Self::Propose { data, .. } | Self::ChangeMembers { data, .. } => data.len(),
            Self::Lease(..) | Self::ListLeases(_) => 0,
        }
    }

    /// Whether it may take the places that are kept. Leases would end without their renewals, and
    /// one costs next to nothing.
    fn urgency(&self) -> Urgency {
        match self {
            Self::Propose { urgency, .. } => *urgency,
            Self::ChangeMembers { .. } | Self::Lease(..) => Urgency::Urgent,
            Self::ListLeases(_) => Urgency::Usual,
        }
    }

    fn refuse(self, failure: Failure) {
        match self {
            Self::Propose { waiter, .. } | Self::ChangeMembers { waiter, .. } => {
                waiter.call(Err(failure));
            }
            Self::Lease(_, waiter) => waiter.call(Err(failure)),
            Self::ListLeases(waiter) => waiter.call(Err(failure)),
        }
    }
}

impl From<Request> for Input {
    fn from(request: Request) -> Self {
        match request {
            Request::Propose { id, data, urgency, waiter, .. } => {
                Self::Propose { id, data, urgency, waiter }
            }
            Request::ChangeMembers { id, data, promotes, waiter } => {
                Self::ChangeMembers { id, data, promotes, waiter }
            }
            Request::Lease(call, waiter) => Self::Lease(call, waiter),
            Request::ListLeases(waiter) => Self::ListLeases(waiter),
        }
    }
}

/// The queue. All threads write to its lock, so nothing that they only read shares its cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Requests(Mutex<Queue>);

#[derive(Debug)]
struct Queue {
    waiting: Taken,
    bytes: usize,
    /// Linearizable reads that were taken and are not answered.
    reads_taken: usize,
    /// The consensus thread sleeps, or is about to.
    is_asleep: bool,
    is_closed: bool,
}

impl Default for Queue {
    fn default() -> Self {
        // Nobody has looked yet.
        let (waiting, is_asleep) = (Taken::default(), true);
        Self { waiting, bytes: 0, reads_taken: 0, is_asleep, is_closed: false }
    }
}

/// What the consensus thread takes at once.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    pub(crate) requests: Vec<Request>,
    pub(crate) reads: Vec<Waiter<()>>,
    /// Of the writes whose answers were delivered.
    pub(crate) tickets: Vec<Ticket>,
    /// Set by the consensus thread before it takes: writes wait, so it must be woken for tickets.
    pub(crate) wants_tickets: bool,
}

impl Taken {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.reads.is_empty()
    }

    /// Returns the reads as one.
    pub(crate) fn take_readers(&mut self) -> Option<Readers> {
        let reads = std::mem::take(&mut self.reads);
        (!reads.is_empty()).then_some(Readers(reads))
    }
}

impl Requests {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        // A list of requests is whole whatever its last user did.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a request, or refuses it. Returns true if the consensus thread must be woken.
    pub(crate) fn push(&self, request: Request) -> bool {
        let (bytes, urgency) = (request.bytes(), request.urgency());
        let mut queue = self.lock();
        let is_full = queue.waiting.requests.len() >= urgency.limit(REQUESTS_MAX)
            || queue.bytes >= urgency.limit(REQUESTS_BYTES_MAX);
        if let Some(failure) = queue.refusal(is_full) {
            drop(queue);
            request.refuse(failure);
            return false;
        }
        queue.bytes += bytes;
        queue.waiting.requests.push(request);
        queue.wakes()
    }

    /// The same for a linearizable read.
    pub(crate) fn push_read(&self, waiter: Waiter<()>) -> bool {
        let mut queue = self.lock();
        let is_full = queue.waiting.reads.len() + queue.reads_taken >= READS_MAX;
        if let Some(failure) = queue.refusal(is_full) {
            drop(queue);
            waiter.call(Err(failure));
            return false;
        }
        queue.waiting.reads.push(waiter);
        queue.wakes()
    }

    /// Gives tickets back. Returns true if the consensus thread must be woken.
    pub(crate) fn push_tickets(&self, tickets: &[Ticket]) -> bool {
        let mut queue = self.lock();
        queue.waiting.tickets.extend_from_slice(tickets);
        queue.waiting.wants_tickets && queue.wakes()
    }

    /// Takes all that waits into `taken`, which is empty. With `sleeps` the caller sleeps if that
    /// is nothing, and is woken for the next request.
    pub(crate) fn take(&self, taken: &mut Taken, sleeps: bool) {
        let mut queue = self.lock();
        std::mem::swap(&mut queue.waiting, taken);
        queue.bytes = 0;
        queue.reads_taken += taken.reads.len();
        queue.is_asleep = sleeps && taken.is_empty();
    }

    /// Notes that so many of the reads that were taken have an answer.
    pub(crate) fn reads_answered(&self, count: usize) {
        let mut queue = self.lock();
        queue.reads_taken = queue.reads_taken.saturating_sub(count);
    }

    /// Refuses everything from now on, and what waits.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.is_closed = true;
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        // Each waiter is told by being dropped.
        drop(waiting);
    }

    /// Returns how many requests wait, and bytes of the proposals among them.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let queue = self.lock();
        (queue.waiting.requests.len() + queue.waiting.reads.len(), queue.bytes)
    }
}

impl Queue {
    fn refusal(&self, is_full: bool) -> Option<Failure> {
        match (self.is_closed, is_full) {
            (true, _) => Some(Failure::Stopped),
            (false, true) => Some(Failure::Overloaded),
            (false, false) => None,
        }
    }

    /// Whether the one who has just added something must wake the consensus thread.
    fn wakes(&mut self) -> bool {
        std::mem::take(&mut self.is_asleep)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn proposal(bytes: usize) -> (Request, Receiver<Failure>) {
        let (sender, receiver) = channel();
        let waiter = Waiter::new(move |answer: Result<Applied, Failure>| {
            sender.send(answer.unwrap_err()).ok();
        });
        let (data, urgency) = (Bytes::from(vec![0; bytes]), Urgency::Usual);
        (Request::Propose { id: 1, data, urgency, demand: Demand::default(), waiter }, receiver)
    }

    #[test]
    fn the_consensus_thread_is_woken_once_and_only_when_it_sleeps() {
        let (requests, mut taken) = (Requests::default(), Taken::default());
        assert!(requests.push(proposal(1).0), "nobody has looked yet");
        assert!(!requests.push(proposal(1).0));
        requests.take(&mut taken, true);
        assert_eq!(taken.requests.len(), 2);
        assert!(!requests.push_read(Waiter::new(|_| ())), "it found something, so it is awake");
        taken.requests.clear();
        requests.take(&mut taken, true);
        assert_eq!(taken.take_readers().map(|readers| readers.0.len()), Some(1));
        requests.take(&mut taken, false);
        assert!(!requests.push(proposal(1).0), "it has other things to do");
        requests.take(&mut taken, true);
        taken.requests.clear();
        requests.take(&mut taken, true);
        assert!(requests.push(proposal(1).0));
    }

    #[test]
    fn tickets_wake_it_only_while_writes_wait_for_them() {
        for wants_tickets in [false, true] {
            let requests = Requests::default();
            requests.take(&mut Taken { wants_tickets, ..Taken::default() }, true);
            assert_eq!(requests.push_tickets(&[Ticket::default()]), wants_tickets);
        }
    }

    #[test]
    fn requests_are_bounded_in_number_and_in_bytes() {
        let requests = Requests::default();
        let half = REQUESTS_BYTES_MAX / 2;
        let answers = [half, half, 1].map(|bytes| {
            let (request, answer) = proposal(bytes);
            requests.push(request);
            answer
        });
        assert_eq!(answers[2].try_recv(), Ok(Failure::Overloaded));
        assert_eq!(requests.waiting(), (2, REQUESTS_BYTES_MAX));
        requests.take(&mut Taken::default(), false);
        for _ in 0..REQUESTS_MAX {
            requests.push(Request::ListLeases(Waiter::new(|_| ())));
        }
        let (request, answer) = proposal(1);
        requests.push(request);
        assert_eq!(answer.try_recv(), Ok(Failure::Overloaded));
    }

    /// Clients that wrote more than a member could take had the renewals of leases refused, and the
    /// compaction that would have made room.
    #[test]
    fn urgent_requests_have_places_when_all_others_are_taken() {
        let requests = Requests::default();
        let (large, _answer) = proposal(REQUESTS_BYTES_MAX);
        requests.push(large);
        let refused = Arc::new(Mutex::new(0));
        let renew = || {
            let refused = Arc::clone(&refused);
            let waiter = Waiter::new(move |answer: Result<Option<LeaseTime>, Failure>| {
                *refused.lock().unwrap() += usize::from(answer == Err(Failure::Overloaded));
            });
            requests.push(Request::Lease(LeaseCall::Renew(7), waiter));
        };
        renew();
        let (mut compaction, answer) = proposal(10);
        if let Request::Propose { urgency, .. } = &mut compaction {
            *urgency = Urgency::Urgent;
        }
        requests.push(compaction);
        assert_eq!((*refused.lock().unwrap(), requests.waiting().0), (0, 3));
        assert!(answer.try_recv().is_err(), "it waits");
        // They are bounded, too.
        (0..2 * REQUESTS_MAX).for_each(|_| renew());
        assert_eq!(requests.waiting().0, REQUESTS_MAX + REQUESTS_MAX / 8);
    }

    /// A read that nobody can confirm waits until its deadline, and clients go on asking.
    #[test]
    fn reads_are_bounded_until_they_are_answered() {
        let requests = Requests::default();
        let refused = Arc::new(Mutex::new(0));
        let ask = |count: usize| {
            for _ in 0..count {
                let refused = Arc::clone(&refused);
                requests.push_read(Waiter::new(move |answer| {
                    *refused.lock().unwrap() += usize::from(answer == Err(Failure::Overloaded));
                }));
            }
        };
        ask(READS_MAX);
        let mut taken = Taken::default();
        requests.take(&mut taken, false);
        ask(3);
        assert_eq!(*refused.lock().unwrap(), 3);
        requests.reads_answered(READS_MAX);
        ask(3);
        assert_eq!(*refused.lock().unwrap(), 3);
    }

    #[test]
    fn a_closed_queue_refuses_what_waits_and_what_comes() {
        let requests = Requests::default();
        let (request, before) = proposal(1);
        requests.push(request);
        requests.close();
        let (request, after) = proposal(1);
        requests.push(request);
        assert_eq!(
            (before.try_recv(), after.try_recv()),
            (Ok(Failure::Stopped), Ok(Failure::Stopped))
        );
    }
}
