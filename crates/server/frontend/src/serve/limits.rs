//! Process-wide limits on client connections, in-flight RPCs and unsent response bytes.
//!
//! Invariants:
//! - A connection holds a permit from when it is accepted until it closes.
//! - Some file descriptors are reserved for files and peers, as in etcd.
//! - An RPC holds a slot until it completes. Some slots are reserved for connections with few RPCs,
//!   so that one client cannot starve the others.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quoin_config::Config;
use quoin_log as log;
use quoin_metrics::Metrics;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of file descriptors reserved for uses other than clients and segments.
const RESERVED_FILES: usize = 150;
/// The descriptors of one event loop.
const FILES_PER_THREAD: usize = 4;
/// The number of event loops that [`RESERVED_FILES`] covers.
const RESERVED_THREADS: usize = 16;
/// One file descriptor is reserved per this many bytes of quota, because the store keeps its
/// segments open.
const BYTES_PER_FILE: u64 = 32 << 20;
/// The number of descriptors kept free even if the store uses more than its reserved share.
const SPARE_FILES: usize = 32;
/// One in this many RPC slots is reserved for connections with few RPCs.
const RESERVED_RPCS_DIVISOR: u64 = 4;
/// A connection with up to this many RPCs may use the reserved slots.
const LIGHT_CONNECTION_RPCS: usize = 100;
/// The maximum unsent response bytes per connection. It allows for 1,000 concurrent reads of 250 kB
/// values.
pub(super) const UNSENT_BYTES_MAX: usize = 256 << 20;
/// The budget for unsent response bytes across all connections. Once it is used up, each connection
/// is limited to `UNSENT_BYTES_MIN`.
const TOTAL_UNSENT_BYTES_MAX: usize = 2 * UNSENT_BYTES_MAX;
/// The unsent response bytes that a connection is always allowed.
const UNSENT_BYTES_MIN: usize = 1 << 20;
/// The minimum interval between warnings about rejected connections or RPCs.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Limits the number of client connections.
#[derive(Clone, Debug)]
pub(super) struct ConnectionLimiter {
    free: Arc<Semaphore>,
    /// The process's file descriptor limit.
    files: usize,
    metrics: Arc<Metrics>,
    rejections: Arc<RejectionLog>,
}

/// Limits the in-flight RPCs and unsent response bytes across all connections.
#[derive(Debug)]
pub(super) struct RpcLimiter {
    max: u64,
    reserved: u64,
    metrics: Arc<Metrics>,
    rejections: RejectionLog,
    /// The total unsent response bytes of all connections.
    unsent: AtomicUsize,
}

/// One connection's share of the budget for unsent response bytes, released on drop.
#[derive(Debug)]
pub(super) struct UnsentBytes {
    limiter: Arc<RpcLimiter>,
    bytes: usize,
}

/// Rate-limits warnings about rejections by storing the time of the last one.
#[derive(Debug, Default)]
struct RejectionLog(Mutex<Option<Instant>>);

/// One connection's permit, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    metrics: Arc<Metrics>,
}

impl ConnectionLimiter {
    /// Derives the connection limit from its flag, the file descriptor limit and the storage quota.
    pub(super) fn new(metrics: &Arc<Metrics>, config: &Config) -> Self {
        let files = getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok());
        let files = files.unwrap_or(usize::MAX);
        let count = connections_max(files, config.network_threads as usize, config.quota_bytes());
        let count = count.min(config.max_client_connections as usize);
        Self { files, ..Self::with(count, metrics) }
    }

    /// Creates a limiter for `count` connections that ignores the file descriptor limit.
    fn with(count: usize, metrics: &Arc<Metrics>) -> Self {
        metrics.client_port.connections_max.store(count as u64, Ordering::Relaxed);
        let metrics = Arc::clone(metrics);
        let free = Arc::new(Semaphore::new(count));
        Self { free, files: usize::MAX, metrics, rejections: Arc::default() }
    }

    /// Acquires a permit for the connection with this file descriptor, or returns `None` at the
    /// limit.
    pub(super) fn try_acquire(&self, descriptor: RawFd) -> Option<ConnectionPermit> {
        let client_port = &self.metrics.client_port;
        // The kernel assigns the lowest free descriptor, so all lower ones are in use.
        let has_spare = usize::try_from(descriptor).is_ok_and(|it| it + SPARE_FILES < self.files);
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned()
            && has_spare
        {
            client_port.connections.fetch_add(1, Ordering::Relaxed);
            return Some(ConnectionPermit { _permit: permit, metrics: Arc::clone(&self.metrics) });
        }

        client_port.connections_rejected.add(1);
        if self.rejections.is_log_due() {
            log::warn!("rejected client connections: too many are open",
                "max-connections" => client_port.connections_max.load(Ordering::Relaxed));
        }
        None
    }
}

/// Returns the number of file descriptors available to clients. The store's share is capped at a
/// quarter, because the quota may be disabled or far above the actual data size.
fn connections_max(files: usize, threads: usize, quota_bytes: i64) -> usize {
    let thread_files = FILES_PER_THREAD * threads.saturating_sub(RESERVED_THREADS);
    let shared = files.saturating_sub(RESERVED_FILES + thread_files);
    let segments = u64::try_from(quota_bytes).map_or(u64::MAX, |bytes| bytes / BYTES_PER_FILE);
    let store = usize::try_from(segments).unwrap_or(usize::MAX).min(shared / 4);
    (shared - store).max(1)
}

impl RpcLimiter {
    /// Creates the limiter for `--max-client-rpcs`, with a share reserved for connections that have
    /// few RPCs, so that one client cannot starve the others.
    ///
    /// Most RPCs are idle streams: a watch stream takes 3 kB, and a keepalive stream up to 14 kB.
    pub(super) fn new(metrics: &Arc<Metrics>, config: &Config) -> Self {
        let max = u64::from(config.max_client_rpcs);
        Self::with(max, max / RESERVED_RPCS_DIVISOR, metrics)
    }

    /// Creates a limiter with `max` slots, of which `reserved` are for connections with few RPCs.
    fn with(max: u64, reserved: u64, metrics: &Arc<Metrics>) -> Self {
        metrics.client_port.calls_max.store(max, Ordering::Relaxed);
        let metrics = Arc::clone(metrics);
        let rejections = RejectionLog::default();
        Self { max, reserved, metrics, rejections, unsent: AtomicUsize::new(0) }
    }

    /// Acquires a slot for an RPC on a connection that has `open_streams` open streams. Returns
    /// false at the limit. Release the slot with [`RpcLimiter::release`].
    pub(super) fn try_acquire(&self, open_streams: usize) -> bool {
        let client_port = &self.metrics.client_port;
        let reserved = if open_streams <= LIGHT_CONNECTION_RPCS { 0 } else { self.reserved };
        // The metric doubles as the counter. Increment first and undo on failure, so that
        // concurrent threads cannot exceed the limit.
        if client_port.calls.fetch_add(1, Ordering::Relaxed) < self.max - reserved {
            return true;
        }

        self.release();
        client_port.calls_rejected.add(1);
        if self.rejections.is_log_due() {
            log::warn!("rejected client RPCs: too many are in flight",
                "max-calls" => self.max, "calls-on-connection" => open_streams);
        }
        false
    }

    /// Releases an RPC slot.
    pub(super) fn release(&self) {
        self.metrics.client_port.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl UnsentBytes {
    pub(super) fn new(limiter: &Arc<RpcLimiter>) -> Self {
        Self { limiter: Arc::clone(limiter), bytes: 0 }
    }

    /// Updates this connection's unsent byte count, and returns its current limit.
    pub(super) fn count(&mut self, bytes: usize) -> usize {
        let all = &self.limiter.unsent;
        if bytes != self.bytes {
            // Wrapping arithmetic turns a decrease into a subtraction.
            all.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }

        // This connection may use the part of the budget that the others have not used.
        let others = all.load(Ordering::Relaxed).saturating_sub(bytes);
        TOTAL_UNSENT_BYTES_MAX.saturating_sub(others).clamp(UNSENT_BYTES_MIN, UNSENT_BYTES_MAX)
    }
}

impl Drop for UnsentBytes {
    /// Returns this connection's bytes to the shared budget for unsent responses.
    fn drop(&mut self) {
        self.count(0);
    }
}

impl RejectionLog {
    /// Returns whether to log this rejection. There can be thousands per second.
    fn is_log_due(&self) -> bool {
        let now = Instant::now();
        let mut logged_at = self.0.lock();
        let is_due = logged_at.is_none_or(|before| now - before >= LOG_PERIOD);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.metrics.client_port.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_the_store() {
        assert_eq!(connections_max(1024, 16, 2 << 30), 1024 - 150 - 64);
        assert_eq!(connections_max(1024, 18, 2 << 30), 1024 - 150 - 8 - 64);
        assert_eq!(connections_max(1024, 0, -1), 656);
        assert_eq!(connections_max(151, 0, 2 << 30), 1);
        let limiter = ConnectionLimiter {
            files: 1024,
            ..ConnectionLimiter::with(9, &Arc::new(Metrics::new(false)))
        };
        assert!(limiter.try_acquire(991).is_some() && limiter.try_acquire(992).is_none());
    }

    /// Clients must not be able to exhaust the process's file descriptors.
    #[test]
    fn connection_over_the_limit_is_rejected_and_counted() {
        let metrics = Arc::new(Metrics::new(false));
        let limiter = ConnectionLimiter::with(2, &metrics);
        let first = limiter.try_acquire(3).expect("a free permit");
        let second = limiter.try_acquire(3).expect("a free permit");
        assert!(limiter.try_acquire(3).is_none() && limiter.try_acquire(3).is_none());
        assert_eq!(metrics.client_port.connections_rejected.load(), 2);
        assert_eq!(metrics.client_port.connections.load(Ordering::Relaxed), 2);
        drop(first);
        let third = limiter.try_acquire(3).expect("the released permit");
        drop((second, third));
        assert_eq!(metrics.client_port.connections.load(Ordering::Relaxed), 0);
    }

    /// A per-connection limit is not enough: two clients that keep opening streams could use
    /// gigabytes.
    #[test]
    fn busy_client_leaves_slots_for_others() {
        let metrics = Arc::new(Metrics::new(false));
        let limiter = RpcLimiter::with(1000, 250, &metrics);
        let taken = (1..=2000).filter(|open_streams| limiter.try_acquire(*open_streams)).count();
        assert_eq!(taken, 750);
        let taken = (1..=2000).filter(|_| limiter.try_acquire(1)).count();
        assert_eq!(taken, 250, "connections with few RPCs get the reserved slots");
        assert_eq!(metrics.client_port.calls_rejected.load(), 1250 + 1750);
        (0..1000).for_each(|_| limiter.release());
        assert_eq!(metrics.client_port.calls.load(Ordering::Relaxed), 0);
        assert!(limiter.try_acquire(LIGHT_CONNECTION_RPCS + 1));
    }

    /// Without a shared budget, a client could leave 256 MiB unread on each of its connections.
    #[test]
    fn unsent_responses_share_one_budget() {
        let limiter = Arc::new(RpcLimiter::new(&Arc::new(Metrics::new(false)), &Config::default()));
        let [mut first, mut second, mut third] = [(); 3].map(|()| UnsentBytes::new(&limiter));
        assert_eq!(first.count(UNSENT_BYTES_MAX), UNSENT_BYTES_MAX);
        assert_eq!(second.count(UNSENT_BYTES_MAX), UNSENT_BYTES_MAX);
        assert_eq!(third.count(1), UNSENT_BYTES_MIN);
        assert_eq!(first.count(UNSENT_BYTES_MAX - 1), UNSENT_BYTES_MAX - 1);
        assert_eq!(third.count(2), UNSENT_BYTES_MIN);
        drop(second);
        assert_eq!(third.count(2), UNSENT_BYTES_MAX);
        drop((first, third));
        assert_eq!(limiter.unsent.load(Ordering::Relaxed), 0);
    }
}
