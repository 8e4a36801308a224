//! All limits and timeouts of the peer transport.
//!
//! Values that a peer can observe match etcd. The others keep a faulty or hostile peer from
//! exhausting this member's resources.

use std::time::Duration;

/// Capacity of a stream's queue, in messages. On overflow, the message is dropped and the peer is
/// reported unreachable.
pub const STREAM_QUEUE: usize = 4096;
/// Capacity of a stream's queue, in bytes. An empty queue accepts one message of any size.
pub const STREAM_BYTES: usize = 256 << 20;
/// Capacity of a peer's pipeline queue, in messages. On overflow, the message is dropped and the
/// peer is reported unreachable.
pub const PIPELINE_QUEUE: usize = 64;
/// Maximum number of concurrent pipeline POSTs to one peer.
pub const PIPELINE_WORKERS: usize = 4;
/// Size at which a batch of encoded messages is handed to the connection as one body frame.
pub const BATCH_BYTES: usize = 256 * 1024;

/// Maximum size of one message or entries frame, on a stream or in a POST.
pub const MESSAGE_BYTES: u64 = 512 * 1024 * 1024;
/// Maximum size of a `MsgProp`: the 64 MiB of proposals that can be pending, plus their encoding
/// overhead.
pub const PROPOSAL_MESSAGE_BYTES: u64 = 128 * 1024 * 1024;
/// Maximum size of a message without entries or a snapshot, which holds only integers and a
/// context.
pub const SHORT_MESSAGE_BYTES: u64 = 64 * 1024;
/// Maximum size of a POSTed message from an unknown sender. The local membership may be stale, so a
/// normal-sized append is passed on to Raft, which decides whether to accept it.
pub const UNKNOWN_SENDER_MESSAGE_BYTES: u64 = 2 * 1024 * 1024;
/// Maximum size of the message that precedes a database snapshot. It contains the entire v2 store.
pub const SNAPSHOT_MESSAGE_BYTES: u64 = 512 * 1024 * 1024;
/// Maximum number of entries in a message. A message of etcd's default size, 1 MiB, holds far
/// fewer.
pub const MESSAGE_ENTRIES: u64 = 1 << 20;
/// Messages above this size are scanned before decoding, so that many empty entries cannot expand
/// to much more memory than was received.
pub const COUNTED_MESSAGE_BYTES: usize = 1024 * 1024;
/// Maximum size of a response body that is read from a peer.
pub const RESPONSE_BYTES: usize = 64 * 1024;

/// Maximum size of a forwarded lease request.
pub const LEASE_REQUEST_BYTES: usize = 64 * 1024;
/// Maximum size of a lease response, which may list all keys of the lease.
pub const LEASE_RESPONSE_BYTES: usize = 100 * 1024 * 1024;
/// Maximum number of concurrent lease requests to one peer. Each uses its own connection.
pub const LEASE_CALLS: usize = 64;
/// Timeout of one forwarded lease request. The caller then retries, since the leader may have
/// failed.
pub const LEASE_CALL_DEADLINE: Duration = Duration::from_secs(2);

/// Time without progress after which a read or write on a peer connection fails.
pub const IO_DEADLINE: Duration = Duration::from_secs(5);
/// Interval between link heartbeats on an idle stream.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5_000 / 3);
/// Minimum interval between attempts to dial the same stream.
pub const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum pause after a peer has rejected a stream.
pub const REJECTION_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval between probes of a peer. Shorter than the idle timeout of a connection.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// The round-trip time that a failed probe counts as. It exceeds every election timeout.
pub const FAILED_PROBE: Duration = Duration::from_hours(1);
/// Timeout of a pipeline POST, from dialing to the response.
pub const POST_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time without upload progress while waiting for the peer to store a snapshot and respond.
pub const SNAPSHOT_RESPONSE_DEADLINE: Duration = Duration::from_mins(5);
/// Timeout for receiving request headers, which also limits how long an idle connection stays open.
pub const HEADER_DEADLINE: Duration = Duration::from_secs(30);

/// Maximum number of concurrent connections on a peer listener. Further ones are closed
/// immediately.
pub const CONNECTIONS: usize = 1024;
/// Maximum number of unknown senders whose URLs are recorded so that Raft can respond to them.
pub const REMOTES: usize = 32;
/// Maximum number of snapshots received concurrently.
pub const SNAPSHOTS_RECEIVED: usize = 2;
/// Maximum number of snapshots sent concurrently to one peer.
pub const SNAPSHOTS_SENT: usize = 1;

/// Minimum interval between warnings about dropped messages, per peer.
pub const DROP_LOG_INTERVAL: Duration = Duration::from_secs(1);
