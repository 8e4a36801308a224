//! Delays client requests until the member is ready.
//!
//! etcd accepts no connections before it has joined a quorum. A quoin member without a leader
//! accepts them but serves only status requests and the console's files, because its data may be
//! stale or corrupt until the startup checks have run. It also withholds the HTTP/2 SETTINGS frame
//! that gRPC clients wait for.

use std::sync::atomic::{AtomicBool, Ordering};

use http::HeaderMap;
use http::header::USER_AGENT;
use quoin_api::rpc::Rpc;
use tokio::sync::Notify;

/// The HTTP paths that report a member's status without reading keys.
const STATUS_PATHS: [&str; 4] = ["/health", "/metrics", "/metrics/recent", "/version"];

/// A one-shot latch that opens when the member is ready.
#[derive(Debug, Default)]
pub struct ReadinessGate {
    is_open: AtomicBool,
    opened: Notify,
}

impl ReadinessGate {
    /// Marks the member as ready for good, and releases the client requests that wait for it.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Release);
        self.opened.notify_waiters();
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    pub(super) async fn wait(&self) {
        // Create the future before checking the flag, so that no notification is missed.
        let opened = self.opened.notified();
        if !self.is_open() {
            opened.await;
        }
    }
}

/// Returns true for a path that a leaderless member serves before it is ready.
pub(super) fn is_status(path: &str) -> bool {
    STATUS_PATHS.contains(&path)
        || path.starts_with("/livez")
        || Rpc::from_path(path).is_some_and(Rpc::is_served_early)
        || Rpc::ALL.iter().any(|rpc| rpc.is_served_early() && rpc.http_routes().contains(&path))
}

/// Returns true if an HTTP request must fail at once instead of waiting for a leader.
///
/// A browser opens only six connections to a host, so a few waiting requests would block the
/// console's status requests.
pub(super) fn fails_without_leader(headers: &HeaderMap) -> bool {
    headers.get("grpc-metadata-hasleader").is_some_and(|value| value == "true")
        || headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}
