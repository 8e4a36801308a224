//! Keeps a snapshot that a local client saves from stalling the WAL.
//!
//! etcd's `etcdctl` syncs its file once, at the end. On the WAL's volume, the member's syncs then
//! wait for the whole file. Nothing is slow before that, so pacing by latency would be too late.
//! The member instead flushes the volume in small steps while it sends.
//!
//! Invariant: the snapshot never waits for a flush, because an operator needs it most when the disk
//! is slow or hung.

use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::log_barrier::LogBarrier;

/// A smaller snapshot does not justify flushing the files of other programs.
const FIRST_STEP_BYTES: u64 = 16 << 20;
const STEP_BYTES: u64 = 2 << 20;

/// Flushes the WAL's volume during one snapshot.
pub struct VolumeFlusher {
    log: Arc<LogBarrier>,
    /// The log work that was durable when the snapshot started.
    initial_durable: u64,
    flush: Arc<dyn Fn() + Send + Sync>,
    /// The bytes to send before the next flush.
    remaining_bytes: u64,
    /// The thread of the last flush.
    pending: Option<JoinHandle<()>>,
}

impl VolumeFlusher {
    /// Returns a flusher if `client` is on this machine. A Unix socket has no address.
    ///
    /// A local client may save a snapshot to the WAL's volume, where one large sync at its end
    /// would stall the WAL. The flusher writes that data out in steps.
    pub fn for_client(
        client: Option<SocketAddr>,
        wal_dir: PathBuf,
        log: &Arc<LogBarrier>,
    ) -> Option<Self> {
        if client.is_some_and(|client| !is_local(client)) {
            return None;
        }
        Some(Self::new(log, move || quoin_platform::flush_volume(&wal_dir)))
    }

    fn new(log: &Arc<LogBarrier>, flush: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            log: Arc::clone(log),
            initial_durable: log.durable(),
            flush: Arc::new(flush),
            remaining_bytes: FIRST_STEP_BYTES,
            pending: None,
        }
    }

    /// Records that `bytes` bytes of a snapshot were sent to a local client.
    ///
    /// While the WAL is in use, flushes its volume every `STEP_BYTES`, so that the client's final
    /// sync cannot stall it. Only one flush runs at a time.
    pub fn sent(&mut self, bytes: usize) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes as u64);
        let has_writers = self.log.durable() > self.initial_durable;
        if self.remaining_bytes > 0 || !has_writers {
            return;
        }

        if self.pending.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }

        // Shutdown would wait for the blocking pool. If no thread starts, the next step retries.
        self.remaining_bytes = STEP_BYTES;
        let flush = Arc::clone(&self.flush);
        self.pending = quoin_critical_task::spawn_thread("volume-flush", move || flush()).ok();
    }
}

/// Returns whether this host would send to `client` from the same address. No packet is sent. A
/// successful bind would prove nothing on a host with `ip_nonlocal_bind`.
fn is_local(client: SocketAddr) -> bool {
    let ip = client.ip().to_canonical();
    let source = || {
        let socket = UdpSocket::bind(if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect((ip, client.port()))?;
        socket.local_addr()
    };
    ip.is_loopback() || source().is_ok_and(|source| source.ip() == ip)
}

impl std::fmt::Debug for VolumeFlusher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VolumeFlusher").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_flush_is_started_once_and_does_not_stop_the_snapshot() {
        for has_writers in [false, true] {
            let log = Arc::new(LogBarrier::default());
            // Each flush hangs until the test receives it.
            let (sender, flushes) = std::sync::mpsc::sync_channel(0);
            let mut flusher = VolumeFlusher::new(&log, move || sender.send(()).unwrap());
            log.set_durable(u64::from(has_writers));

            for _ in 0..100 {
                flusher.sent(1 << 20);
            }
            drop(flusher);
            assert_eq!(flushes.iter().count(), usize::from(has_writers));
        }
    }
}
