//! Admission of writes by cost: which of them consensus gets next when there are too many.
//!
//! The log is first in, first out, so whatever is in it delays every later write. Only a window of
//! work is let in. The rest waits here, in a queue for each connection, and the queues take turns
//! by cost (deficit round robin). A connection that floods thus waits behind its own writes.
//!
//! Invariants:
//! - Urgent requests, renewals and reads do not come through here.
//! - The writes of one connection keep their order.
//! - A write that is refused here was never proposed.
//!
//! Not here: large reads (`large`), and limits that an operator sets (`limits`).

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::RequestOp;
use quoin_api::etcdserverpb::request_op::Request;

#[cfg(test)]
mod tests;

/// The cost that may be in flight: enough for full batches, and applied in some milliseconds.
const WINDOW: u64 = 2048;
/// Bytes of an entry that cost as much as one operation.
const BYTES_PER_UNIT: usize = 8 << 10;
/// The cost that a connection may send in its turn.
const QUANTUM: u32 = 16;
/// A write takes up the window for one or two such periods at most. One that was lost on its way to
/// the leader is not answered until it times out, and must not hold the others up for so long.
const EPOCH: Duration = Duration::from_secs(1);
/// Writes that may wait, and their bytes. Another eighth is kept for connections with few.
const WAITING_MAX: usize = 64 << 10;
const WAITING_BYTES_MAX: usize = 256 << 20;
/// The waiting cost of a connection that counts as few writes.
const FEW: u64 = 128;
/// How long a write may wait.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Whose turn a write waits for. All writes without an address share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Flow(u64);

/// Who sends a write, and how much work it is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    flow: Flow,
    operations: u32,
}

/// The part of the window that a write takes until its network thread has taken the answer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ticket {
    epoch: u32,
    cost: u32,
}

/// What becomes of a write that arrives.
#[derive(Debug)]
pub(crate) enum Verdict<W> {
    Admitted(W, Ticket),
    Queued,
    Refused(W),
}

/// The window and the queues. Only the consensus thread uses them.
#[derive(Debug)]
pub(crate) struct Admission<W> {
    window: Window,
    /// None of them is empty.
    queues: HashMap<Flow, Queue<W>>,
    /// The keys of `queues`; it is the turn of the first.
    turns: VecDeque<Flow>,
    pub(crate) waiting: usize,
    pub(crate) waiting_bytes: usize,
    /// The time of the last tick.
    now: Instant,
}

#[derive(Debug)]
struct Window {
    epoch: u32,
    epoch_began: Instant,
    /// The cost in flight from this epoch, and from the one before.
    current: u64,
    previous: u64,
}

#[derive(Debug)]
struct Queue<W> {
    writes: VecDeque<Waiting<W>>,
    cost: u64,
    deficit: u32,
}

#[derive(Debug)]
struct Waiting<W> {
    write: W,
    cost: u32,
    bytes: usize,
    since: Instant,
}

impl Demand {
    /// The demand of a request on keys from a client at this address.
    pub(crate) fn of(request: &Request, remote: Option<SocketAddr>) -> Self {
        // Connections whose numbers collide only share their turns.
        let flow = remote.map_or(0, |remote| {
            let host = match remote.ip() {
                IpAddr::V4(ip) => u64::from(ip.to_bits()),
                IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64 ^ ip.to_bits() as u64,
            };
            host.rotate_left(16) ^ u64::from(remote.port())
        });
        Self { flow: Flow(flow), operations: operations(request) }
    }

    fn cost(self, bytes: usize) -> u32 {
        let cost = u64::from(self.operations.max(1)) + (bytes / BYTES_PER_UNIT) as u64;
        // No write can do more than fill the window.
        cost.min(WINDOW) as u32
    }
}

/// A transaction counts as its longer branch, or as its comparisons if there are more of them.
fn operations(request: &Request) -> u32 {
    let Request::RequestTxn(txn) = request else { return 1 };
    let branch = |branch: &[RequestOp]| {
        let requests = branch.iter().filter_map(|operation| operation.request.as_ref());
        requests.map(operations).fold(0, u32::saturating_add)
    };
    let compares = u32::try_from(txn.compare.len()).unwrap_or(u32::MAX);
    branch(&txn.success).max(branch(&txn.failure)).max(compares).max(1)
}

impl<W> Admission<W> {
    pub(crate) fn new(now: Instant) -> Self {
        let window = Window { epoch: 0, epoch_began: now, current: 0, previous: 0 };
        let (queues, turns) = Default::default();
        Self { window, queues, turns, waiting: 0, waiting_bytes: 0, now }
    }

    /// Takes a write whose entry has this many bytes.
    pub(crate) fn offer(&mut self, write: W, demand: Demand, bytes: usize) -> Verdict<W> {
        let cost = demand.cost(bytes);
        if self.turns.is_empty() && self.window.is_open() {
            return Verdict::Admitted(write, self.window.enter(cost));
        }
        let has_few = self.queues.get(&demand.flow).is_none_or(|queue| queue.cost < FEW);
        let bound = |max: usize| if has_few { max + max / 8 } else { max };
        if self.waiting >= bound(WAITING_MAX) || self.waiting_bytes >= bound(WAITING_BYTES_MAX) {
            return Verdict::Refused(write);
        }
        let queue = self.queues.entry(demand.flow).or_insert_with(|| {
            self.turns.push_back(demand.flow);
            Queue { writes: VecDeque::new(), cost: 0, deficit: QUANTUM }
        });
        queue.writes.push_back(Waiting { write, cost, bytes, since: self.now });
        queue.cost += u64::from(cost);
        self.waiting += 1;
        self.waiting_bytes += bytes;
        Verdict::Queued
    }

    /// Returns the write whose turn it is, if the window has room.
    pub(crate) fn admit_next(&mut self) -> Option<(W, Ticket)> {
        // Each round adds to every deficit, so it ends within `WINDOW / QUANTUM` rounds.
        while self.window.is_open() {
            let flow = *self.turns.front()?;
            let queue = self.queues.get_mut(&flow).expect("each turn has a queue");
            let deficit = queue.deficit;
            let Some(next) = queue.pop_if(|next| next.cost <= deficit) else {
                queue.deficit += QUANTUM;
                self.turns.rotate_left(1);
                continue;
            };
            queue.deficit -= next.cost;
            if queue.writes.is_empty() {
                self.queues.remove(&flow);
                self.turns.pop_front();
            }
            self.waiting -= 1;
            self.waiting_bytes -= next.bytes;
            return Some((next.write, self.window.enter(next.cost)));
        }
        None
    }

    /// Frees the part of the window that a write took.
    pub(crate) fn answered(&mut self, ticket: Ticket) {
        match self.window.epoch.wrapping_sub(ticket.epoch) {
            0 => self.window.current -= u64::from(ticket.cost),
            1 => self.window.previous -= u64::from(ticket.cost),
            _ => {}
        }
    }

    /// Lets time pass. Returns the writes that have waited too long.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<W> {
        self.now = now;
        let Window { epoch, epoch_began, current, .. } = self.window;
        if now - epoch_began >= EPOCH {
            let epoch = epoch.wrapping_add(1);
            self.window = Window { epoch, epoch_began: now, current: 0, previous: current };
        }
        let mut expired = Vec::new();
        self.queues.retain(|_, queue| {
            while let Some(oldest) = queue.pop_if(|oldest| now - oldest.since >= WAIT_MAX) {
                self.waiting_bytes -= oldest.bytes;
                expired.push(oldest.write);
            }
            !queue.writes.is_empty()
        });
        self.turns.retain(|flow| self.queues.contains_key(flow));
        self.waiting -= expired.len();
        expired
    }

    /// Returns all writes that wait.
    pub(crate) fn into_waiting(self) -> impl Iterator<Item = W> {
        self.queues.into_values().flat_map(|queue| queue.writes).map(|waiting| waiting.write)
    }
}

impl Window {
    fn is_open(&self) -> bool {
        self.current + self.previous < WINDOW
    }

    fn enter(&mut self, cost: u32) -> Ticket {
        self.current += u64::from(cost);
        Ticket { epoch: self.epoch, cost }
    }
}

impl<W> Queue<W> {
    fn pop_if(&mut self, is_due: impl FnOnce(&Waiting<W>) -> bool) -> Option<Waiting<W>> {
        self.cost -= u64::from(self.writes.front().filter(|first| is_due(first))?.cost);
        self.writes.pop_front()
    }
}
