//! The peer transport, which exchanges Raft messages with the other members.
//!
//! The protocol is etcd's rafthttp: HTTP/1.1 with two long-lived streaming responses per direction.
//! The *receiver* dials: each member opens a message stream and a msgapp stream to read from its
//! peer, and writes to the two streams that the peer opened. A message is sent as a POST if no
//! stream is attached; a database snapshot always is.
//!
//! In reading order, where each module depends only on earlier ones:
//! 1. [`limits`] (all bounds), [`codec`] (wire format), `urls`, `queue`, `io` (idle timeouts),
//!    `headers` and `history` (identity and version checks), `backoff` (pauses between dials);
//! 2. `lease` and `snapshot` (requests other than Raft messages), `inbound` (callbacks to the
//!    member);
//! 3. `dialer` (sockets and TLS), `shared` (state common to all tasks), `link` (per-peer status),
//!    `dial` (HTTP requests);
//! 4. `writer` and `reader` (the two sides of a stream), `pipeline` (messages by POST),
//!    `snapshot::sender`, `lease::client`, `probe`;
//! 5. `routes` (one peer), `transport` (all peers);
//! 6. `response`, `lease::server`, `handler` and `listen` (the server side), `early` (a placeholder
//!    server during startup).
//!
//! Invariants:
//! - Sending never blocks: a full queue drops the message and reports the peer unreachable.
//! - Snapshots and large messages are accepted only from members.
//! - Only a member that is known to be removed gets 403 or 410, because those make it shut down.
//!
//! The caller interprets messages, tracks membership and stores snapshots.

mod backoff;
pub mod codec;
mod dial;
mod dialer;
mod early;
mod handler;
mod headers;
mod history;
mod inbound;
mod io;
mod lease;
pub mod limits;
mod link;
mod listen;
mod pipeline;
mod probe;
mod queue;
mod reader;
mod response;
mod routes;
mod shared;
mod snapshot;
#[cfg(test)]
mod tests;
mod traffic;
mod transport;
mod urls;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use quoin_log::{self as log, LogRecord};

pub use dialer::{ConnectError, Dialer};
pub use early::{StartupHandler, serve_starting};
pub use headers::{CLUSTER_ID, IdentityError, QUOIN_VERSION, SERVER_FROM, sender_url};
pub use history::{HISTORY_MISMATCH, HISTORY_PATH, HistoryGate, claimed_history};
pub use inbound::{BoxFuture, Inbound, MessageRejected};
pub use lease::{LeaseCallError, LeaseRejection, LeaseRequest};
pub use listen::{PeerListener, serve};
pub use queue::entry_bytes;
pub use response::{plain_text, wrong_method};
pub use snapshot::{SnapshotBody, SnapshotForm, SnapshotOffer, SnapshotSource};
pub use traffic::{FollowerStats, PeerReport};
pub use transport::Transport;
pub use urls::UrlError;

/// A callback that receives the transport's log records.
pub type LogSink = Arc<dyn Fn(&LogRecord) + Send + Sync>;

/// Configuration of the peer transport.
#[derive(Clone)]
pub struct TransportOptions {
    /// The local member ID.
    pub node_id: u64,
    /// The cluster ID. Requests with a different ID are rejected.
    pub cluster_id: u64,
    /// The server version that this member reports, as `x.y.z`.
    pub version: String,
    /// The oldest cluster version that this member supports, as `x.y.z`.
    pub min_cluster_version: String,
    /// This member's advertised peer URLs.
    pub local_peer_urls: Vec<String>,
    /// The dialer for connections to peers.
    pub dialer: Dialer,
    /// Whether a sender's certificate must be valid for a host in its peer URLs.
    pub verifies_sender: bool,
    /// The election timeout. The dial timeout is one second longer.
    pub election_timeout: Duration,
    /// Capacity of each stream's queue, in messages.
    pub stream_queue: usize,
    /// Capacity of each stream's queue, in bytes of entries. A pipeline queue gets half of it.
    /// See [`Transport::set_stream_bytes`] to change it later.
    pub stream_bytes: usize,
    /// Capacity of each peer's pipeline (POST) queue, in messages.
    pub pipeline_queue: usize,
    /// Destination of log records.
    pub log: LogSink,
}

impl TransportOptions {
    /// Returns options with etcd's defaults, for a member that reports `version`.
    pub fn new(node_id: u64, cluster_id: u64, version: &str) -> Self {
        Self {
            node_id,
            cluster_id,
            version: version.to_owned(),
            min_cluster_version: "3.0.0".to_owned(),
            local_peer_urls: Vec::new(),
            dialer: Dialer::default(),
            verifies_sender: false,
            election_timeout: Duration::from_secs(1),
            stream_queue: limits::STREAM_QUEUE,
            stream_bytes: limits::STREAM_BYTES,
            pipeline_queue: limits::PIPELINE_QUEUE,
            log: Arc::new(log::write),
        }
    }
}

/// Formats an ID as it appears in paths, headers and logs: hex without padding.
fn id_text(id: u64) -> String {
    format!("{id:x}")
}

/// Parses a hex ID.
fn parse_id(text: &str) -> Option<u64> {
    // `from_str_radix` accepts a leading sign, which Go does not.
    if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}
