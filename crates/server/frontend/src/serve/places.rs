//! Process-wide limits on client connections, in-flight RPCs and unsent response bytes.
//!
//! Invariants:
//! - A connection holds a permit from when it is accepted until it closes.
//! - Some file descriptors are reserved for files and peers, as in etcd.
//! - An RPC holds a slot until it completes. Some slots are reserved for connections with few RPCs,
//!   so that one client cannot starve the others.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_metrics::Metrics;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of client connections, if the file descriptor limit allows that many.
const CONNECTIONS_MAX: usize = 1 << 16;
/// The number of file descriptors reserved for uses other than clients and segments.
const RESERVED_FILES: usize = 150;
/// One file descriptor is reserved per this many bytes of quota, because the store keeps its
/// segments open.
const BYTES_PER_FILE: u64 = 32 << 20;
/// The number of descriptors kept free even if the store uses more than its reserved share.
const SPARE_FILES: usize = 32;
/// The maximum number of in-flight RPCs across all connections. Most are idle streams: a watch
/// stream takes 3 kB, and a lease keepalive stream up to 14 kB.
const CALLS_MAX: u64 = 1 << 17;
/// The number of RPC slots reserved for connections with at most `FEW_CALLS` RPCs.
const CALLS_RESERVED: u64 = CALLS_MAX / 4;
/// A connection with up to this many RPCs may use the reserved slots.
const FEW_CALLS: usize = 100;
/// The maximum unsent response bytes per connection. It allows for 1,000 concurrent reads of 250 kB
/// values.
pub(super) const UNTAKEN_MAX: usize = 256 << 20;
/// The budget for unsent response bytes across all connections. Once it is used up, each connection
/// is limited to `FEW_UNTAKEN`.
const ALL_UNTAKEN_MAX: usize = 2 * UNTAKEN_MAX;
/// The unsent response bytes that a connection is always allowed.
const FEW_UNTAKEN: usize = 1 << 20;
/// The minimum interval between warnings about rejected connections or RPCs.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Limits the number of client connections.
#[derive(Clone, Debug)]
pub(super) struct Places {
    free: Arc<Semaphore>,
    /// The process's file descriptor limit.
    files: usize,
    metrics: Arc<Metrics>,
    refusals: Arc<Refusals>,
}

/// Limits the in-flight RPCs and unsent response bytes across all connections.
#[derive(Debug)]
pub(super) struct CallPlaces {
    max: u64,
    reserved: u64,
    metrics: Arc<Metrics>,
    refusals: Refusals,
    /// The total unsent response bytes of all connections.
    untaken: AtomicUsize,
}

/// One connection's share of the budget for unsent response bytes, released on drop.
#[derive(Debug)]
pub(super) struct Untaken {
    places: Arc<CallPlaces>,
    bytes: usize,
}

/// Rate-limits warnings about rejections by storing the time of the last one.
#[derive(Debug, Default)]
struct Refusals(Mutex<Option<Instant>>);

/// One connection's permit, released on drop.
#[derive(Debug)]
pub(super) struct Place {
    _permit: OwnedSemaphorePermit,
    metrics: Arc<Metrics>,
}

impl Places {
    /// Derives the connection limit from the file descriptor limit and the storage quota.
    pub(super) fn new(metrics: &Arc<Metrics>, quota_bytes: i64) -> Self {
        let files = getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok());
        let files = files.unwrap_or(usize::MAX);
        Self { files, ..Self::with(connections_max(files, quota_bytes), metrics) }
    }

    fn with(count: usize, metrics: &Arc<Metrics>) -> Self {
        metrics.client_port.connections_max.store(count as u64, Ordering::Relaxed);
        let metrics = Arc::clone(metrics);
        let free = Arc::new(Semaphore::new(count));
        Self { free, files: usize::MAX, metrics, refusals: Arc::default() }
    }

    /// Acquires a permit for the connection with this file descriptor, or returns `None` at the
    /// limit.
    pub(super) fn take(&self, descriptor: RawFd) -> Option<Place> {
        let client_port = &self.metrics.client_port;
        // The kernel assigns the lowest free descriptor, so all lower ones are in use.
        let has_spare = usize::try_from(descriptor).is_ok_and(|it| it + SPARE_FILES < self.files);
        match Arc::clone(&self.free).try_acquire_owned().ok().filter(|_| has_spare) {
            Some(permit) => {
                client_port.connections.fetch_add(1, Ordering::Relaxed);
                Some(Place { _permit: permit, metrics: Arc::clone(&self.metrics) })
            }
            None => {
                client_port.connections_refused.add(1);
                if self.refusals.is_log_due() {
                    log::warn!("rejected client connections: too many are open",
                        "max-connections" => client_port.connections_max.load(Ordering::Relaxed));
                }
                None
            }
        }
    }
}

/// Returns the number of file descriptors available to clients. The store's share is capped at a
/// quarter, because the quota may be disabled or far above the actual data size.
fn connections_max(files: usize, quota_bytes: i64) -> usize {
    let shared = files.saturating_sub(RESERVED_FILES);
    let segments = u64::try_from(quota_bytes).map_or(u64::MAX, |bytes| bytes / BYTES_PER_FILE);
    let store = usize::try_from(segments).unwrap_or(usize::MAX).min(shared / 4);
    (shared - store).clamp(1, CONNECTIONS_MAX)
}

impl CallPlaces {
    pub(super) fn new(metrics: &Arc<Metrics>) -> Self {
        Self::with(CALLS_MAX, CALLS_RESERVED, metrics)
    }

    fn with(max: u64, reserved: u64, metrics: &Arc<Metrics>) -> Self {
        metrics.client_port.calls_max.store(max, Ordering::Relaxed);
        let (metrics, refusals) = (Arc::clone(metrics), Refusals::default());
        Self { max, reserved, metrics, refusals, untaken: AtomicUsize::new(0) }
    }

    /// Acquires a slot for an RPC on a connection that has `on_connection` open streams. Returns
    /// false at the limit. Release the slot with [`CallPlaces::leave`].
    pub(super) fn enter(&self, on_connection: usize) -> bool {
        let client_port = &self.metrics.client_port;
        let reserved = if on_connection <= FEW_CALLS { 0 } else { self.reserved };
        // The metric doubles as the counter. Increment first and undo on failure, so that
        // concurrent threads cannot exceed the limit.
        if client_port.calls.fetch_add(1, Ordering::Relaxed) < self.max - reserved {
            return true;
        }
        self.leave();
        client_port.calls_refused.add(1);
        if self.refusals.is_log_due() {
            log::warn!("rejected client RPCs: too many are in flight",
                "max-calls" => self.max, "calls-on-connection" => on_connection);
        }
        false
    }

    /// Releases an RPC slot.
    pub(super) fn leave(&self) {
        self.metrics.client_port.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Untaken {
    pub(super) fn new(places: &Arc<CallPlaces>) -> Self {
        Self { places: Arc::clone(places), bytes: 0 }
    }

    /// Updates this connection's unsent byte count, and returns its current limit.
    pub(super) fn count(&mut self, bytes: usize) -> usize {
        let all = &self.places.untaken;
        if bytes != self.bytes {
            // Wrapping arithmetic turns a decrease into a subtraction.
            all.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
        // This connection may use the part of the budget that the others have not used.
        let others = all.load(Ordering::Relaxed).saturating_sub(bytes);
        ALL_UNTAKEN_MAX.saturating_sub(others).clamp(FEW_UNTAKEN, UNTAKEN_MAX)
    }
}

impl Drop for Untaken {
    fn drop(&mut self) {
        self.count(0);
    }
}

impl Refusals {
    /// Returns whether to log this rejection. There can be thousands per second.
    fn is_log_due(&self) -> bool {
        let now = Instant::now();
        let mut logged_at = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged_at.is_none_or(|before| now - before >= LOG_PERIOD);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.metrics.client_port.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_the_store() {
        assert_eq!(connections_max(1024, 2 << 30), 1024 - 150 - 64);
        assert_eq!(connections_max(1024, -1), 656);
        assert_eq!(connections_max(151, 2 << 30), 1);
        assert_eq!(connections_max(usize::MAX, -1), CONNECTIONS_MAX);
        let places = Places { files: 1024, ..Places::with(9, &Arc::new(Metrics::new(false))) };
        assert!(places.take(991).is_some() && places.take(992).is_none());
    }

    /// Clients must not be able to exhaust the process's file descriptors.
    #[test]
    fn connection_over_the_limit_is_rejected_and_counted() {
        let metrics = Arc::new(Metrics::new(false));
        let places = Places::with(2, &metrics);
        let first = places.take(3).expect("a free permit");
        let second = places.take(3).expect("a free permit");
        assert!(places.take(3).is_none() && places.take(3).is_none());
        assert_eq!(metrics.client_port.connections_refused.load(), 2);
        assert_eq!(metrics.client_port.connections.load(Ordering::Relaxed), 2);
        drop(first);
        let third = places.take(3).expect("the released permit");
        drop((second, third));
        assert_eq!(metrics.client_port.connections.load(Ordering::Relaxed), 0);
    }

    /// A per-connection limit is not enough: two clients that keep opening streams could use
    /// gigabytes.
    #[test]
    fn busy_client_leaves_slots_for_others() {
        let metrics = Arc::new(Metrics::new(false));
        let places = CallPlaces::with(1000, 250, &metrics);
        let taken = (1..=2000).filter(|on_connection| places.enter(*on_connection)).count();
        assert_eq!(taken, 750);
        let taken = (1..=2000).filter(|_| places.enter(1)).count();
        assert_eq!(taken, 250, "connections with few RPCs get the reserved slots");
        assert_eq!(metrics.client_port.calls_refused.load(), 1250 + 1750);
        (0..1000).for_each(|_| places.leave());
        assert_eq!(metrics.client_port.calls.load(Ordering::Relaxed), 0);
        assert!(places.enter(FEW_CALLS + 1));
    }

    /// Without a shared budget, a client could leave 256 MiB unread on each of its connections.
    #[test]
    fn unsent_responses_share_one_budget() {
        let places = Arc::new(CallPlaces::new(&Arc::new(Metrics::new(false))));
        let [mut first, mut second, mut third] = [(); 3].map(|()| Untaken::new(&places));
        assert_eq!(first.count(UNTAKEN_MAX), UNTAKEN_MAX);
        assert_eq!(second.count(UNTAKEN_MAX), UNTAKEN_MAX);
        assert_eq!(third.count(1), FEW_UNTAKEN);
        assert_eq!(first.count(UNTAKEN_MAX - 1), UNTAKEN_MAX - 1);
        assert_eq!(third.count(2), FEW_UNTAKEN);
        drop(second);
        assert_eq!(third.count(2), UNTAKEN_MAX);
        drop((first, third));
        assert_eq!(places.untaken.load(Ordering::Relaxed), 0);
    }
}
