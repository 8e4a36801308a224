//! Chooses a backend server for each connection and tracks which servers are unreachable.
//!
//! Invariants:
//! - An unreachable server is tried again after the retry delay, or when no other is reachable.
//! - Each connection attempt times out after [`CONNECT_TIMEOUT`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quoin_log as log;
use quoin_socket::{ProxyMode, dial};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Timeout of one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection waits for an inactive server. Its client may have another gateway to try.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// The retry delay used when `--retry-delay` is zero, as in etcd.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_mins(5);

/// A server's address, with its SRV priority and weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackendEndpoint {
    /// `host:port`.
    pub(crate) address: String,
    /// Lower values are preferred. Higher ones are used only when all preferred servers have
    /// failed.
    pub(crate) priority: u16,
    /// The relative share of connections within a priority. If all weights are zero, selection is
    /// round robin.
    pub(crate) weight: u16,
}

/// The backend servers and their health.
#[derive(Debug)]
pub(crate) struct BackendPool {
    all: Vec<Arc<BackendServer>>,
    round_robin: AtomicUsize,
    retry_delay: Duration,
}

#[derive(Debug)]
struct BackendServer {
    endpoint: BackendEndpoint,
    is_active: AtomicBool,
}

impl BackendPool {
    /// Creates the pool with all servers active. Failed servers are retried every `retry_delay`.
    pub(crate) fn new(endpoints: Vec<BackendEndpoint>, retry_delay: Duration) -> Self {
        let new = |endpoint| Arc::new(BackendServer { endpoint, is_active: AtomicBool::new(true) });
        let retry_delay = if retry_delay.is_zero() { DEFAULT_RETRY_DELAY } else { retry_delay };
        let all = endpoints.into_iter().map(new).collect();
        Self { all, round_robin: AtomicUsize::new(0), retry_delay }
    }

    /// Connects to the next active server, and fails over to others. Returns `None` if none is
    /// reachable.
    pub(crate) async fn connect(&self) -> Option<TcpStream> {
        if let Some(stream) = self.connect_active().await {
            return Some(stream);
        }

        // A rolling restart can deactivate every server within one retry delay.
        timeout(FALLBACK_TIMEOUT, activate_any(self.all.clone())).await.ok().flatten()
    }

    async fn connect_active(&self) -> Option<TcpStream> {
        // Each failure deactivates a server, so one attempt per server is enough.
        for _ in &self.all {
            let server = self.choose()?;
            match connect(&server.endpoint.address).await {
                Ok(stream) => return Some(stream),
                Err(reason) => {
                    // When many connections fail at once, only the first logs it.
                    if server.is_active.swap(false, Ordering::Relaxed) {
                        log::warn!("deactivated endpoint", "address" => &server.endpoint.address,
                            "interval" => self.retry_delay, "error" => reason);
                    }
                }
            }
        }
        None
    }

    /// Chooses an active server by priority and weight.
    fn choose(&self) -> Option<&BackendServer> {
        let active = self.all.iter().filter(|server| server.is_active());
        let mut active: Vec<&BackendServer> = active.map(|server| &**server).collect();
        let first = active.iter().map(|server| server.endpoint.priority).min()?;
        active.retain(|server| server.endpoint.priority == first);
        if active.iter().all(|server| server.endpoint.weight == 0) {
            let round_robin = self.round_robin.fetch_add(1, Ordering::Relaxed);
            return active.get(round_robin % active.len()).copied();
        }
        let all_shares: u64 = active.iter().map(|server| server.share()).sum();
        let mut left = fastrand::u64(0..all_shares);
        active.into_iter().find(|server| {
            let is_chosen = left < server.share();
            left = left.saturating_sub(server.share());
            is_chosen
        })
    }

    /// Periodically retries the inactive servers. Never returns.
    pub(crate) async fn retry_failed(&self) {
        loop {
            sleep(self.retry_delay).await;
            let mut attempts = JoinSet::new();
            for server in self.all.iter().filter(|server| !server.is_active()) {
                attempts.spawn(Arc::clone(server).retry(self.retry_delay));
            }
            while attempts.join_next().await.is_some() {}
        }
    }

    #[cfg(test)]
    pub(crate) fn active(&self) -> Vec<&str> {
        let active = self.all.iter().filter(|server| server.is_active());
        active.map(|server| server.endpoint.address.as_str()).collect()
    }
}

impl BackendServer {
    fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Returns the server's effective weight. A zero weight gets a very small share, as the SRV
    /// specification requires.
    fn share(&self) -> u64 {
        (u64::from(self.endpoint.weight) * 100).max(1)
    }

    /// Connects to an inactive server, and activates it if that succeeds.
    async fn activate(&self) -> Result<TcpStream, String> {
        let stream = connect(&self.endpoint.address).await?;
        if !self.is_active.swap(true, Ordering::Relaxed) {
            log::info!("activated", "address" => &self.endpoint.address);
        }
        Ok(stream)
    }

    async fn retry(self: Arc<Self>, retry_delay: Duration) {
        if let Err(reason) = self.activate().await {
            log::warn!("failed to activate endpoint (stay inactive for another interval)",
                "address" => &self.endpoint.address, "interval" => retry_delay, "error" => reason);
        }
    }
}

/// Tries all `servers` at once, and returns the first connection.
async fn activate_any(servers: Vec<Arc<BackendServer>>) -> Option<TcpStream> {
    let mut attempts = JoinSet::new();
    for server in servers {
        attempts.spawn(async move { server.activate().await });
    }

    while let Some(attempt) = attempts.join_next().await {
        if let Ok(Ok(stream)) = attempt {
            return Some(stream);
        }
    }
    None
}

/// Connects to `host:port`.
///
/// # Errors
/// Returns the dial error, worded as in Go.
pub(crate) async fn connect(address: &str) -> Result<TcpStream, String> {
    let Ok(connected) = timeout(CONNECT_TIMEOUT, dial(address, ProxyMode::Direct, None)).await
    else {
        return Err(format!("dial tcp {address}: i/o timeout"));
    };
    connected.map_err(|error| error.to_string())
}
