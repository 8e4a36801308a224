//! One member as a value: consensus, state machine and recovery, without network or clock.
//!
//! A [`Node`] takes inputs (a proposal, a read, a message from a peer, a tick, the news that the
//! log is durable) and answers each [`Node::turn`] with everything that has to happen outside:
//! messages to send, log work to make durable, answers for waiting clients, a new view to publish.
//! The [`driver`] makes it happen, in the order that safety rests on. The server gives it threads,
//! sockets and a clock; the simulator gives it a seed.
//!
//! In reading order: [`driver`] (how inputs and turns are carried out), [`Node`] (its inputs, then
//! the two halves of a turn in `node::consensus` and `node::apply`), [`Turn`] (what it asks for),
//! `writes`, `reads`, `node::leases` and `node::members` (who waits for what), [`MemberChange`] (a
//! change of members as an entry), `lessor` (when leases end), `leadership` and `senders` (who
//! leads, who is heard), `received_snapshots` (states of a leader), `checkpoints` (when one is
//! due), `upkeep` (what the store does beside), `retention` (what followers may still need),
//! [`log_work`] (what must be durable before what is said),
//! [`recover`] (from a data-dir to a node), [`export`] (from a data-dir to one for etcd),
//! [`request_id`], [`wire`] (raft messages as raftpb).
//!
//! Not here: tokio, gRPC, TLS, the wall clock, the format of any file.

#![warn(clippy::wildcard_enum_match_arm)]

mod apply;
mod backfill;
mod by_id;
mod checkpoints;
mod consensus;
mod data_dir;
pub mod driver;
pub mod etcd_db;
pub mod export;
mod forwarded;
mod leadership;
mod leases;
mod lessor;
pub mod log_work;
mod member_change;
mod members;
mod node;
mod options;
mod reads;
mod received_snapshots;
pub mod recover;
pub mod request_id;
mod retention;
pub mod salvage;
mod senders;
mod turn;
mod upkeep;
mod waiters;
pub mod wire;
mod writes;

/// The consensus crate, for those who carry its messages.
pub use quoin_raft as raft;
/// The log crate, for those who give it a thread.
pub use quoin_wal as wal;

pub use checkpoints::Backlog;
pub use data_dir::DataDir;
pub use driver::{Environment, Input};
pub use leases::LeaseCall;
pub use lessor::LeaseTime;
pub use log_work::LogWork;
pub use member_change::MemberChange;
pub use node::Node;
pub use options::Options;
pub use recover::{RecoverError, Recovered};
pub use request_id::RequestIds;
pub use turn::{Answer, Clients, Counts, Event, Failure, Fatal, Status, Turn};
pub use writes::Urgency;

#[cfg(test)]
mod tests;
