//! A node on threads: one for consensus and apply, one for the log, short-lived ones for background
//! files; and the member as the tasks of the network see it.
//!
//! ```text
//! network tasks --inputs--> consensus thread --log work--> log thread
//!        ^                     |   ^                          |
//!        +---answers, views----+   +----durable up to n-------+
//! ```
//!
//! Group commit needs no timer: while the log thread syncs, the consensus thread collects the
//! next batch, and everything that queued up shares the next sync.
//!
//! Invariants:
//! - The order of log work is the order of turns, and what a turn says after its sync is said
//!   after a sync that covers it.
//! - The log thread never waits for the consensus thread, so they cannot wait for each other.
//! - A failed write or sync of the log ends the process before anything more is said.
//!
//! In reading order: [`Member`] (propose, confirm a read, look at the view), `proposal` (a request
//! as an entry), `requests` (the way to the consensus thread), `responses` (the way back), `inputs`
//! (what else that thread hears), `consensus_thread`, `log_thread`, `peer_network` (the way to
//! other members), `view_notifier` (how network threads learn of a new view), `hashes` (what
//! compactions leave behind), `hash_turns` (hashes that are asked for), `background` (the pace of
//! other jobs), `state_points` (by which members are compared), `damage` (what is found in files
//! that were sound), `member_log_lines` and `raft_log_lines` (what the log says of it all),
//! `admission` (whose write is next under overload), [`audit`] (the outcome of an entry in the
//! audit log).
//!
//! Not here: what a request means, and who asks: gRPC, HTTP, peers.

mod admission;
pub mod audit;
mod background;
mod consensus_thread;
mod damage;
mod hash_turns;
mod hashes;
mod inputs;
mod log_thread;
mod member;
mod member_log_lines;
mod node_metrics;
mod peer_network;
mod proposal;
mod raft_log_lines;
mod requests;
mod responses;
mod state_points;
mod view_notifier;

pub use consensus_thread::{Parts, Threads, start};
pub use damage::{Damage, begin_again};
pub use hashes::{Hashes, store_bytes};
pub use inputs::{INPUTS_MAX, Input, PeerQueuePermit, Queued};
pub use member::{Limits, Member, Waiting};
pub use peer_network::PeerNetwork;
pub use proposal::{Outcome, Proposal};
pub use responses::{Readers, ResponseQueue, Waiter, Waiters, error_of};
pub use state_points::StatePoints;
pub use view_notifier::{ViewNotifier, ViewNotifiers};
