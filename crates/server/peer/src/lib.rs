//! The peer transport: how this member and the others exchange Raft messages.
//!
//! The protocol is etcd's: HTTP/1.1 with two endless responses per direction. The member that
//! wants to *receive* dials, so each end opens a message stream and a msgapp stream to the other,
//! and writes into the streams that the other opened. A message without a stream travels as a
//! POST, a database snapshot always does.
//!
//! In reading order, where a module uses only what stands before it:
//! 1. [`limits`] (every bound), [`codec`] (frames as plain bytes), `urls`, `queue`, `io`
//!    (connections with deadlines), `headers` (who may talk to whom);
//! 2. `lease` and `snapshot` (what travels beside messages), `inbound` (calls to the member);
//! 3. `dialer` (connections), `shared` (what every task knows), `link` (what is known of a peer),
//!    `dial` (requests to it);
//! 4. `writer` and `reader` (the two ends of a stream), `pipeline` (messages by POST),
//!    `snapshot::sender`, `lease::client`, `probe`;
//! 5. `routes` (one peer), `transport` (all peers);
//! 6. `answer`, `lease::server`, `handler` and `listen` (the server side), `early` (what stands in
//!    for it until then).
//!
//! Invariants:
//! - Sending never blocks: a full queue drops the message and reports the peer unreachable.
//! - No state is taken in, nor a long message, from a sender that is no member.
//! - Only a member that was certainly removed is answered 403 or 410, because it stops then.
//!
//! Not here: what a message means, who is a member, where a snapshot is stored.

mod answer;
pub mod codec;
mod dial;
mod dialer;
mod early;
mod handler;
mod headers;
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
mod routes;
mod shared;
mod snapshot;
#[cfg(test)]
mod tests;
mod traffic;
mod transport;
mod urls;
mod writer;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quoin_log::{self as log, Record};

pub use answer::{plain_text, wrong_method};
pub use dialer::{ConnectError, Dialer};
pub use early::answer_early;
pub use headers::{CLUSTER_ID, IdentityError, QUOIN_VERSION, SERVER_FROM};
pub use inbound::{BoxFuture, Inbound, Rejected};
pub use lease::{LeaseCallError, LeaseQuestion, LeaseRefusal};
pub use listen::{Listener, serve};
pub use queue::entry_bytes;
pub use snapshot::{SnapshotBody, SnapshotSource};
pub use traffic::{FollowerStats, PeerReport};
pub use transport::Transport;
pub use urls::UrlError;

/// Where a log line goes.
pub type LogSink = Arc<dyn Fn(&Record) + Send + Sync>;

/// What the transport is told once.
#[derive(Clone)]
pub struct Options {
    /// The ID of this member.
    pub node_id: u64,
    /// The ID of the cluster; requests with another one are refused.
    pub cluster_id: u64,
    /// The version that this member announces, `x.y.z`.
    pub version: String,
    /// The oldest cluster version that this member can work in, `x.y.z`.
    pub min_cluster_version: String,
    /// The URLs under which other members reach this one.
    pub local_peer_urls: Vec<String>,
    /// How other members are connected to.
    pub dialer: Dialer,
    /// Whether a sender must show a certificate for a host of its peer URLs.
    pub verifies_sender: bool,
    /// The election timeout; dialing a peer may take one second more.
    pub election_timeout: Duration,
    /// Messages that may wait for one stream.
    pub stream_queue: usize,
    /// Bytes of entries that may wait for one stream.
    pub stream_bytes: usize,
    /// Messages that may wait for the POST workers of one peer.
    pub pipeline_queue: usize,
    /// Where log lines go.
    pub log: LogSink,
}

impl Options {
    /// Returns etcd's settings for a member that announces `version`.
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

/// The text of an ID in paths, headers and log lines: hexadecimal without padding.
fn id_text(id: u64) -> String {
    format!("{id:x}")
}

/// Reads the text of an ID.
fn parse_id(text: &str) -> Option<u64> {
    // The standard library would also take a sign, and Go does not.
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if digits { u64::from_str_radix(text, 16).ok() } else { None }
}

/// Takes a lock. What our locks guard is replaced whole, so a panic elsewhere does not spoil it.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
