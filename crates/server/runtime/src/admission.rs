//! Admission control: decides which write is proposed next under overload.
//!
//! The Raft log is FIFO, so every entry delays all later writes. Only a window of total cost is
//! admitted. Other writes wait here in one queue per connection, and the queues are served by
//! deficit round robin. A flooding connection therefore waits behind its own writes.
//!
//! A disk with slow syncs takes as long for one window as for several, so queued large writes get
//! at least one window per tick. On a disk with little bandwidth, more would delay every write. No
//! more is therefore in flight than has completed in the last two epochs.
//!
//! Writes also wait here while checkpoints fall behind ([`WriteDelay`]). Large ones do so first,
//! and small writes of other connections pass them.
//!
//! Invariants:
//! - Urgent requests, lease renewals and reads bypass admission.
//! - The writes of one connection stay in order.
//! - A write that is rejected here was never proposed.
//!
//! See `quoin_response_budget` for large reads and `limits` for operator-defined limits.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::RequestOp;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_node::{MemoryBudget, WriteDelay};

#[cfg(test)]
mod tests;

/// Total cost allowed in flight: enough for full batches, but applied within a few milliseconds.
const WINDOW: u64 = 2048;
/// The number of entry bytes that cost as much as one operation. A full window then holds 4 MiB,
/// which a disk writes in about 10 ms.
const BYTES_PER_UNIT: usize = 2 << 10;
/// The most windows in flight, if commits are slow. They must fit in the eighth of the backlog that
/// lies between delaying large writes and delaying all.
const WINDOWS_MAX: u64 = 4;
/// Under a memory limit, that eighth is this fraction of the limit.
const WINDOWS_MEMORY_DIVISOR: usize = 64;
/// Writes of at least this many bytes are large.
const BULK_BYTES_MIN: usize = 4 << 10;
/// The cost that a connection may spend per round.
const QUANTUM: u32 = 16;
/// A write occupies the window for at most two epochs. A write that was lost on its way to the
/// leader completes only when it times out, and must not block other writes for that long.
const EPOCH: Duration = Duration::from_secs(1);
/// Maximum number of queued writes; `WAITING_BYTES_MAX` limits their size. Connections with few
/// queued writes may exceed both limits by an eighth.
const WAITING_MAX: usize = 64 << 10;
const WAITING_BYTES_MAX: usize = 256 << 20;
/// A connection whose queued cost is below this may use the reserved eighth.
const LIGHT_FLOW_COST: u64 = 128;
/// Their small writes ignore the memory limit while fewer writes than this are queued.
const SMALL_WAITING_MAX: usize = 2048;
/// How long a write may stay queued before it is rejected, if no write has completed for as long.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The same while writes complete, or wait for a checkpoint that will free the whole backlog.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Identifies the connection whose queue a write joins. Writes without a remote address share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FlowId(u64);

/// The connection that sent a write, and the write's operation count.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteDemand {
    flow: FlowId,
    operations: u32,
}

/// A write's share of the window, held until its network thread has delivered the response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AdmissionTicket {
    epoch: u32,
    cost: u32,
}

/// The result of offering a write for admission.
#[derive(Debug)]
pub(crate) enum AdmissionDecision<W> {
    Admitted(W, AdmissionTicket),
    Queued,
    Rejected(W),
}

/// The admission window and the per-connection queues. Owned by the consensus thread.
#[derive(Debug)]
pub(crate) struct AdmissionController<W> {
    window: AdmissionWindow,
    /// The queue of each connection. Empty queues are removed.
    queues: HashMap<FlowId, FlowQueue<W>>,
    /// The keys of `queues` in round-robin order; the front is served next.
    schedule: VecDeque<FlowId>,
    pub(crate) waiting: usize,
    pub(crate) waiting_bytes: usize,
    waiting_bytes_max: usize,
    /// The last tick at which a write completed, or writes were delayed.
    busy_at: Option<Instant>,
    /// The time of the last tick.
    now: Instant,
}

#[derive(Debug)]
struct AdmissionWindow {
    epoch: u32,
    epoch_started_at: Instant,
    /// The cost in flight from this epoch; `previous` holds that from the epoch before.
    current: u64,
    previous: u64,
    /// The cost that has completed in this epoch, and in the one before.
    completed: u64,
    previously_completed: u64,
    /// The cost that has entered since the last tick without using `extra`.
    entered: u64,
    /// The cost that may enter a full window until the next tick.
    extra: u64,
    /// The cost in flight at which `extra` does not apply.
    extended_max: u64,
    delay: WriteDelay,
}

#[derive(Debug)]
struct FlowQueue<W> {
    writes: VecDeque<QueuedWrite<W>>,
    cost: u64,
    deficit: u32,
}

#[derive(Debug)]
struct QueuedWrite<W> {
    write: W,
    cost: u32,
    bytes: usize,
    since: Instant,
}

impl WriteDemand {
    /// Returns the fair queue and the operation count of a KV request from the client at `remote`.
    pub(crate) fn of(request: &Request, remote: Option<SocketAddr>) -> Self {
        // A hash collision is harmless: the two connections just share a queue.
        let flow = remote.map_or(0, |remote| {
            let host = match remote.ip() {
                IpAddr::V4(ip) => u64::from(ip.to_bits()),
                IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64 ^ ip.to_bits() as u64,
            };
            host.rotate_left(16) ^ u64::from(remote.port())
        });
        Self { flow: FlowId(flow), operations: operations(request) }
    }

    /// Returns how much of the window of in-flight writes this one takes, if its entry has `bytes`
    /// bytes.
    fn cost(self, bytes: usize) -> u32 {
        let cost = u64::from(self.operations.max(1)) + (bytes / BYTES_PER_UNIT) as u64;
        // Cap the cost at the window size.
        cost.min(WINDOW) as u32
    }
}

/// Counts a request's operations. A transaction counts as its longer branch or its number of
/// compares, whichever is greater.
fn operations(request: &Request) -> u32 {
    let Request::RequestTxn(txn) = request else { return 1 };
    let branch = |branch: &[RequestOp]| {
        let requests = branch.iter().filter_map(|operation| operation.request.as_ref());
        requests.map(operations).fold(0, u32::saturating_add)
    };
    let compares = u32::try_from(txn.compare.len()).unwrap_or(u32::MAX);
    branch(&txn.success).max(branch(&txn.failure)).max(compares).max(1)
}

impl<W> AdmissionController<W> {
    pub(crate) fn new(now: Instant) -> Self {
        let window = AdmissionWindow {
            epoch: 0,
            epoch_started_at: now,
            current: 0,
            previous: 0,
            completed: 0,
            previously_completed: 0,
            entered: 0,
            extra: 0,
            extended_max: WINDOWS_MAX * WINDOW,
            delay: WriteDelay::None,
        };
        Self {
            window,
            queues: HashMap::new(),
            schedule: VecDeque::new(),
            waiting: 0,
            waiting_bytes: 0,
            waiting_bytes_max: WAITING_BYTES_MAX,
            busy_at: None,
            now,
        }
    }

    /// Admits, queues or rejects a write whose entry is `bytes` long.
    pub(crate) fn offer(
        &mut self,
        write: W,
        demand: WriteDemand,
        bytes: usize,
    ) -> AdmissionDecision<W> {
        self.debug_assert_queues();

        let cost = demand.cost(bytes);
        if self.schedule.is_empty() && self.window.is_open() && !self.window.defers(bytes) {
            return AdmissionDecision::Admitted(write, self.window.enter(cost));
        }

        // Connections with little queued may exceed the limits, so a flood cannot lock them out.
        let is_light =
            self.queues.get(&demand.flow).is_none_or(|queue| queue.cost < LIGHT_FLOW_COST);
        let bound = |max: usize| if is_light { max + max / 8 } else { max };
        // Their small writes take little memory, and a flood may have taken all that is free.
        let is_small = is_light && bytes < BULK_BYTES_MIN && self.waiting < SMALL_WAITING_MAX;
        let bytes_max = if is_small { WAITING_BYTES_MAX } else { self.waiting_bytes_max };
        if self.waiting >= bound(WAITING_MAX) || self.waiting_bytes >= bound(bytes_max) {
            return AdmissionDecision::Rejected(write);
        }

        let queue = self.queues.entry(demand.flow).or_insert_with(|| {
            self.schedule.push_back(demand.flow);
            FlowQueue { writes: VecDeque::new(), cost: 0, deficit: QUANTUM }
        });
        queue.writes.push_back(QueuedWrite { write, cost, bytes, since: self.now });
        queue.cost += u64::from(cost);
        self.waiting += 1;
        self.waiting_bytes += bytes;
        AdmissionDecision::Queued
    }

    /// Admits the next queued write in round-robin order, if the window has capacity.
    pub(crate) fn admit_next(&mut self) -> Option<(W, AdmissionTicket)> {
        self.debug_assert_queues();

        // Each round increases every deficit, so a write is found within `WINDOW / QUANTUM` rounds.
        let mut deferred = 0;
        while self.window.is_open() && deferred < self.schedule.len() {
            let flow = *self.schedule.front()?;
            let queue = self.queues.get_mut(&flow).expect("every scheduled flow has a queue");
            if queue.writes.front().is_some_and(|next| self.window.defers(next.bytes)) {
                deferred += 1;
                self.schedule.rotate_left(1);
                continue;
            }

            deferred = 0;
            let deficit = queue.deficit;
            let Some(next) = queue.pop_if(|next| next.cost <= deficit) else {
                queue.deficit += QUANTUM;
                self.schedule.rotate_left(1);
                continue;
            };

            queue.deficit -= next.cost;
            if queue.writes.is_empty() {
                self.queues.remove(&flow);
                self.schedule.pop_front();
            }
            self.waiting -= 1;
            self.waiting_bytes -= next.bytes;
            return Some((next.write, self.window.enter(next.cost)));
        }
        None
    }

    /// Fits the queues into the memory that is free while the process uses `used_bytes`.
    pub(crate) fn fit(&mut self, memory: MemoryBudget, used_bytes: usize) {
        let other_bytes = used_bytes.saturating_sub(self.waiting_bytes);
        self.waiting_bytes_max = memory.queued_writes_bytes(other_bytes).min(WAITING_BYTES_MAX);

        let share_bytes = memory.limit_bytes().unwrap_or(usize::MAX) / WINDOWS_MEMORY_DIVISOR;
        self.window.extended_max =
            (WINDOWS_MAX * WINDOW).min((share_bytes / BYTES_PER_UNIT) as u64);
    }

    /// Sets the writes that must wait for a checkpoint.
    pub(crate) fn set_delay(&mut self, delay: WriteDelay) {
        self.window.delay = delay;
    }

    /// Returns the delay that queued writes are subject to, if there are any.
    pub(crate) fn queued_delay(&self) -> WriteDelay {
        if self.waiting > 0 { self.window.delay } else { WriteDelay::None }
    }

    /// Releases the share of a write that has its response.
    pub(crate) fn release(&mut self, ticket: AdmissionTicket) {
        let cost = self.cancel(ticket);
        if cost > 0 {
            self.window.completed += cost;
            self.busy_at = Some(self.now);
        }
    }

    /// Frees a write's share of the window and returns it, or returns 0 if its epoch has expired.
    ///
    /// Shares expire after two epochs, so that lost writes do not block others until they time out.
    pub(crate) fn cancel(&mut self, ticket: AdmissionTicket) -> u64 {
        let age_epochs = self.window.epoch.wrapping_sub(ticket.epoch);
        let in_flight = match age_epochs {
            0 => &mut self.window.current,
            1 => &mut self.window.previous,
            _ => return 0,
        };

        let cost = u64::from(ticket.cost);
        debug_assert!(cost <= *in_flight, "a ticket is released at most once");
        *in_flight -= cost;
        cost
    }

    /// Advances the clock and the epoch. Removes and returns the writes that have been queued too
    /// long.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<W> {
        self.now = now;
        let window = &mut self.window;
        if now - window.epoch_started_at >= EPOCH {
            window.epoch = window.epoch.wrapping_add(1);
            window.epoch_started_at = now;
            window.previous = std::mem::take(&mut window.current);
            window.previously_completed = std::mem::take(&mut window.completed);
        }

        // Small writes are limited by the CPU rather than the disk, so more would only queue there.
        let has_large_writes = self.waiting_bytes > self.waiting * BULK_BYTES_MIN;
        let entered = std::mem::take(&mut window.entered);
        window.extra = if has_large_writes { WINDOW.saturating_sub(entered) } else { 0 };

        if window.delay != WriteDelay::None {
            self.busy_at = Some(now);
        }
        let is_busy = self.busy_at.is_some_and(|at| now - at < WAIT_MAX);
        let wait_max = if is_busy { BUSY_WAIT_MAX } else { WAIT_MAX };

        let mut expired = Vec::new();
        self.queues.retain(|_, queue| {
            while let Some(oldest) = queue.pop_if(|oldest| now - oldest.since >= wait_max) {
                self.waiting_bytes -= oldest.bytes;
                expired.push(oldest.write);
            }
            !queue.writes.is_empty()
        });
        self.schedule.retain(|flow| self.queues.contains_key(flow));
        self.waiting -= expired.len();
        expired
    }

    /// Returns all queued writes.
    pub(crate) fn into_waiting(self) -> impl Iterator<Item = W> {
        self.queues.into_values().flat_map(|queue| queue.writes).map(|waiting| waiting.write)
    }

    fn debug_assert_queues(&self) {
        debug_assert_eq!(self.schedule.len(), self.queues.len(), "each queue is scheduled once");
        debug_assert!(self.queues.len() <= self.waiting, "empty queues are removed");
        debug_assert!(
            self.waiting == 0 || !self.schedule.is_empty(),
            "every waiting write is scheduled, so that no later write of its connection passes it"
        );
    }
}

impl AdmissionWindow {
    /// Returns true if the cost of the writes in flight, from this epoch and the last, allows
    /// another.
    fn is_open(&self) -> bool {
        let in_flight = self.current + self.previous;
        let extended = self.extended_max.min(self.completed + self.previously_completed);
        in_flight < WINDOW || (self.extra > 0 && in_flight < extended)
    }

    /// Returns true if a write of `bytes` bytes must wait for a checkpoint.
    fn defers(&self, bytes: usize) -> bool {
        match self.delay {
            WriteDelay::None => false,
            WriteDelay::Large => bytes >= BULK_BYTES_MIN,
            WriteDelay::All => true,
        }
    }

    /// Counts a write as in flight, and returns the ticket that releases its `cost`.
    fn enter(&mut self, cost: u32) -> AdmissionTicket {
        debug_assert!(self.is_open(), "a write is admitted only while the window has capacity");

        if self.current + self.previous < WINDOW {
            self.entered += u64::from(cost);
        } else {
            self.extra = self.extra.saturating_sub(u64::from(cost));
        }
        self.current += u64::from(cost);
        AdmissionTicket { epoch: self.epoch, cost }
    }
}

impl<W> FlowQueue<W> {
    fn pop_if(&mut self, is_due: impl FnOnce(&QueuedWrite<W>) -> bool) -> Option<QueuedWrite<W>> {
        let first = self.writes.front()?;
        if !is_due(first) {
            return None;
        }

        self.cost -= u64::from(first.cost);
        self.writes.pop_front()
    }
}
