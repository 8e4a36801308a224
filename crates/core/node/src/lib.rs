//! A cluster member without network or clock: consensus, state machine and recovery.
//!
//! A [`Node`] accepts inputs: proposals, reads, peer messages, ticks and notice of WAL syncs. Each
//! call to [`Node::turn`] returns the resulting effects: messages to send, WAL writes, client
//! responses and a new view to publish. The [`driver`] executes those effects in the order that
//! safety requires. The server supplies threads, sockets and a clock. The simulator supplies a
//! seed.
//!
//! Suggested reading order:
//! - [`driver`]: how inputs and turns are executed.
//! - [`Node`]: the inputs, and the two phases of a turn in `consensus` and `apply`.
//! - [`Turn`]: the effects of a turn.
//! - `writes`, `reads`, `leases`, `members`: pending client requests.
//! - `attempts`: proposing a write again after its leader failed.
//! - `contact`: whether the member is in touch with its cluster.
//! - `lessor`: lease expiry.
//! - `leadership`, `senders`: the current leader, and which peers' messages are accepted.
//! - [`life`], [`survey`]: what a member asks the other nodes, and what it does about the
//!   responses.
//! - [`agreement`]: whether the members have the same history and state, and who is right if not.
//! - [`standing`]: which side serves when two have one cluster ID.
//! - `received_snapshots`: snapshots from the leader.
//! - `checkpoints`, `housekeeping`: checkpoint scheduling and background work in the store.
//! - `backlog`: which writes wait for a checkpoint.
//! - `retention`: log entries kept in memory for followers.
//! - [`service`]: whether a member serves, votes and leads.
//! - `withdrawal`: when its disk keeps it from serving.
//! - `erasure`: the checkpoints of a defragmentation.
//! - `disk_pace`: whether its disk has stalled.
//! - `write_stall`: when it completes no write.
//! - `disk_state`, `unwritten`: a disk that is full, or nearly so.
//! - `unsynced`, `apply_lag`: the applied state, while it is ahead of a slow disk.
//! - [`log_work`]: WAL writes, and the messages that must wait for their sync.
//! - [`startup`]: each step of a start that depends on the other members.
//! - [`founding`]: whether a blank node founds a cluster, joins one or is rebuilt.
//! - [`recover`]: building a node from a data directory.
//! - `replay`, `older_entries`: applying a long log at startup.
//! - [`request_id`], [`wire`]: request IDs, and the raftpb encoding of messages.
//!
//! Where to look:
//! - `memory`: the sizes that follow from a memory limit.

#![warn(clippy::wildcard_enum_match_arm)]

pub mod agreement;
mod apply;
mod apply_lag;
mod attempts;
mod backfill;
mod backlog;
mod by_id;
mod checkpoints;
mod consensus;
mod contact;
mod disk_pace;
mod disk_state;
pub mod driver;
mod erasure;
mod forwarded;
pub mod founding;
mod housekeeping;
mod leadership;
mod leases;
mod lessor;
pub mod life;
pub mod log_work;
mod members;
mod memory;
mod node;
mod older_entries;
mod options;
mod reads;
mod received_snapshots;
pub mod recover;
mod replay;
pub mod request_id;
mod retention;
mod senders;
pub mod service;
mod snapshot_to_send;
pub mod standing;
pub mod startup;
pub mod survey;
mod turn;
mod unsynced;
mod unwritten;
mod waiters;
pub mod wire;
mod withdrawal;
mod write_stall;
mod writes;

pub use backlog::{Backlog, WriteDelay};
pub use contact::Contact;
pub use driver::{Environment, NodeInput};
pub use leadership::LeaderLink;
pub use leases::LeaseCall;
pub use lessor::LeaseTime;
pub use log_work::{FinishedErasure, LogWork, PINNED_SEGMENTS, WORK_PER_SYNC_MAX};
pub use memory::MemoryBudget;
pub use node::Node;
pub use options::NodeOptions;
pub use recover::Recovered;
pub use replay::RESTORED_BYTES_MAX;
pub use request_id::RequestIds;
pub use snapshot_to_send::SnapshotToSend;
pub use turn::{
    ClientWaiters, Completion, DiskPace, NodeEvent, NodeFatal, NodeStatus, RequestFailure,
    RetiredRecord, Turn, TurnCounts,
};
pub use writes::{PROPOSALS_BYTES_MAX, Urgency};

#[cfg(test)]
mod tests;
