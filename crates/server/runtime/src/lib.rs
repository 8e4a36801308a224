//! Runs a node on threads: one for consensus and apply, one for the WAL, and short-lived ones for
//! background I/O. Network tasks use the node through [`NodeHandle`].
//!
//! ```text
//! network tasks --inputs--> consensus thread --log work--> log thread
//!        ^                     |   ^                          |
//!        +---responses, views--+   +----durable up to n-------+
//! ```
//!
//! Group commit needs no timer: while the log thread syncs, the consensus thread collects the next
//! batch, and all queued work shares the next sync.
//!
//! Invariants:
//! - Log work is written in the order of the turns that produced it. Messages that depend on it are
//!   sent only after a sync that covers it.
//! - The log thread never blocks on the consensus thread, so the two cannot deadlock.
//! - A failed WAL write or sync halts the member (`halt`) before it sends anything more.
//!
//! In reading order:
//! - [`NodeHandle`] (propose, confirm reads, load the view) and `proposal` (encoding and metrics)
//! - `requests` and `inputs` (queues to the consensus thread), and `responses` (queues back)
//! - `presence` (clients that leave before their handlers end)
//! - `consensus_thread`, `admission` (fairness under overload) and `log_thread`
//! - `log_barrier` (files that wait for the log) and `database_barrier` (the reverse)
//! - `lending` (turns on other threads) and `polling` (timers of background tasks)
//! - `peer_network` (the transport interface) and `view_notifier` (wakeups for new views)
//! - `hashes` (compaction hashes), `hash_requests` (requested hashes), `state_points` (state
//!   hashes)
//! - `disk_jobs`, `reclaim` and `volume_flush` (work on files)
//! - `scrub` and `corruption` (corruption found at run time)
//! - `member_log_lines`, `raft_log_lines` and [`audit`] (logging)
//!
//! Where to look:

mod admission;
pub mod audit;
mod channel;
mod consensus_thread;
mod contact_cell;
mod corruption;
mod database_barrier;
mod defragmentation;
mod disk_jobs;
mod halt;
mod hash_requests;
mod hashes;
mod inputs;
mod lending;
mod log_barrier;
mod log_thread;
mod member;
mod member_log_lines;
mod node_metrics;
mod peer_messages;
mod peer_network;
mod polling;
mod presence;
mod proposal;
mod raft_log_lines;
mod reclaim;
mod requests;
mod responses;
mod scrub;
mod service_cell;
mod state_points;
mod view_notifier;
mod volume_flush;

pub use consensus_thread::{Dependencies, NodeThreads, start};
pub use contact_cell::ContactCell;
pub use corruption::{CorruptionState, FindingKind, restart_for_rebuild};
pub use database_barrier::DatabaseBarrier;
pub use defragmentation::{Defragmentations, Defragmented};
pub use disk_jobs::DiskSettings;
pub use halt::{Halted, before_restart, halt, restart_member};
pub use hashes::{CompactionHashes, store_bytes};
pub use inputs::{Input, InputReceiver, InputSender, PeerQueuePermit, QueuedInput, input_channel};
pub use log_barrier::LogBarrier;
pub use member::{NodeHandle, QueueStats, RequestLimits};
pub use peer_messages::ReceiveError;
pub use peer_network::PeerNetwork;
pub use polling::{Changes, Poller, next_period};
pub use presence::{ClientPresence, with_late_effect};
pub use proposal::{EncodedProposal, ProposalOutcome, Proposer};
pub use quoin_node::Contact;
pub use quoin_node::service::{Obstacle, Service};
pub use responses::{ReadWaiters, ResponseQueue, RuntimeWaiters, Waiter, error_of};
pub use state_points::StatePoints;
pub use view_notifier::{ViewNotifier, ViewNotifiers};
pub use volume_flush::VolumeFlusher;
