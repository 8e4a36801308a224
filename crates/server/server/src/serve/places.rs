//! How many clients may be connected, how many calls they may have under way, and how much of the
//! answers they may leave untaken.
//!
//! Invariants:
//! - A connection has a place from when it is accepted until it has ended.
//! - File descriptors are left for files and peers, as in etcd.
//! - A call has a place from its beginning until it is over. A client that opens more and more
//!   calls takes no place that others need for their first ones.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_metrics::Metrics;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Connections of clients at once, if there are as many file descriptors.
const CONNECTIONS_MAX: usize = 1 << 16;
/// File descriptors that are left for everything else.
const RESERVED_FILES: usize = 150;
/// The store keeps its segments open. One descriptor is reserved for so many bytes of the quota.
const BYTES_PER_FILE: u64 = 32 << 20;
/// Descriptors that stay free even if the store holds more than were reserved for it.
const SPARE_FILES: usize = 32;
/// Calls under way on all connections together. Most of them wait: a stream of watches takes 3 kB
/// then, and one that renews leases up to 14 kB.
const CALLS_MAX: u64 = 1 << 17;
/// Places among them that only connections with few calls may take.
const CALLS_RESERVED: u64 = CALLS_MAX / 4;
/// How many calls are few.
const FEW_CALLS: usize = 100;
/// Bytes of answers that the client of one connection may ask for and not take. One that reads
/// 1,000 values of 250 kB at once keeps below it.
pub(super) const UNTAKEN_MAX: usize = 256 << 20;
/// The same for all connections. If there are more, each may have only few.
const ALL_UNTAKEN_MAX: usize = 2 * UNTAKEN_MAX;
/// How many bytes are few.
const FEW_UNTAKEN: usize = 1 << 20;
/// The time between two log lines about connections, or calls, that were refused.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The places for connections.
#[derive(Clone, Debug)]
pub(super) struct Places {
    free: Arc<Semaphore>,
    /// The limit of open files.
    files: usize,
    metrics: Arc<Metrics>,
    refusals: Arc<Refusals>,
}

/// The places for calls.
#[derive(Debug)]
pub(super) struct CallPlaces {
    max: u64,
    reserved: u64,
    metrics: Arc<Metrics>,
    refusals: Refusals,
    /// Bytes of answers that no client has taken yet.
    untaken: AtomicUsize,
}

/// The answers that the client of one connection has not taken.
#[derive(Debug)]
pub(super) struct Untaken {
    places: Arc<CallPlaces>,
    bytes: usize,
}

/// When a refusal was last logged.
#[derive(Debug, Default)]
struct Refusals(Mutex<Option<Instant>>);

/// The place of one connection, which is free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    _permit: OwnedSemaphorePermit,
    metrics: Arc<Metrics>,
}

impl Places {
    /// As many places as the limit of file descriptors allows.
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

    /// Takes a place for the connection with this descriptor, if one is free.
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
                    log::warn!("refused client connections: too many are open",
                        "max-connections" => client_port.connections_max.load(Ordering::Relaxed));
                }
                None
            }
        }
    }
}

/// Returns how many descriptors remain for clients. The store's share is at most a quarter, because
/// a quota may be far above the data, or off.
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

    /// Takes a place for a call, if one is free for a connection that has so many calls. It is
    /// given back with [`CallPlaces::leave`].
    pub(super) fn enter(&self, on_connection: usize) -> bool {
        let client_port = &self.metrics.client_port;
        let reserved = if on_connection <= FEW_CALLS { 0 } else { self.reserved };
        if client_port.calls.fetch_add(1, Ordering::Relaxed) < self.max - reserved {
            return true;
        }
        self.leave();
        client_port.calls_refused.add(1);
        if self.refusals.is_log_due() {
            log::warn!("refused calls of clients: too many are under way",
                "max-calls" => self.max, "calls-on-connection" => on_connection);
        }
        false
    }

    /// Gives a place back.
    pub(super) fn leave(&self) {
        self.metrics.client_port.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Untaken {
    pub(super) fn new(places: &Arc<CallPlaces>) -> Self {
        Self { places: Arc::clone(places), bytes: 0 }
    }

    /// Says how many bytes there are now. Returns how many there may be.
    pub(super) fn count(&mut self, bytes: usize) -> usize {
        let all = &self.places.untaken;
        if bytes != self.bytes {
            // The sum wraps around when there are fewer, as it must.
            all.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
        // What others have left is not this client's to take.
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
    /// Whether the present refusal is to be logged: there may be thousands in a second.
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

    /// Clients could open connections until no file descriptor was left, and nothing counted them.
    #[test]
    fn one_connection_too_many_is_refused_and_counted() {
        let metrics = Arc::new(Metrics::new(false));
        let places = Places::with(2, &metrics);
        let first = places.take(3).expect("a free place");
        let second = places.take(3).expect("a free place");
        assert!(places.take(3).is_none() && places.take(3).is_none());
        assert_eq!(metrics.client_port.connections_refused.load(), 2);
        assert_eq!(metrics.client_port.connections.load(Ordering::Relaxed), 2);
        drop(first);
        let third = places.take(3).expect("the place of one that ended");
        drop((second, third));
        assert_eq!(metrics.client_port.connections.load(Ordering::Relaxed), 0);
    }

    /// Every connection could have calls under way up to its own bound, and nothing bounded all of
    /// them: two clients that opened streams without end took gigabytes.
    #[test]
    fn a_client_with_very_many_calls_leaves_places_for_others() {
        let metrics = Arc::new(Metrics::new(false));
        let places = CallPlaces::with(1000, 250, &metrics);
        let taken = (1..=2000).filter(|on_connection| places.enter(*on_connection)).count();
        assert_eq!(taken, 750);
        let taken = (1..=2000).filter(|_| places.enter(1)).count();
        assert_eq!(taken, 250, "the reserved places are for those who have few");
        assert_eq!(metrics.client_port.calls_refused.load(), 1250 + 1750);
        (0..1000).for_each(|_| places.leave());
        assert_eq!(metrics.client_port.calls.load(Ordering::Relaxed), 0);
        assert!(places.enter(FEW_CALLS + 1));
    }

    /// A client could leave a quarter of a gigabyte untaken on each of its connections.
    #[test]
    fn clients_that_take_nothing_share_one_bound() {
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
