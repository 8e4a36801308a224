//! Coordination between members outside of Raft: membership, versions, leader forwarding and
//! consistency checks.
//!
//! [`Peers`] connects the consensus thread (`quoin-runtime`) to the peer transport (`quoin-peer`).
//! In reading order:
//!
//! - `peers`: outgoing and incoming Raft messages.
//! - `snapshot_sender` and `snapshot_receiver`: the two sides of a snapshot transfer.
//! - `unknown_senders`: messages from senders that are not in the local membership.
//! - `peer_http`: the HTTP client for other nodes' peer ports, with the check of their identity.
//! - [`PeerView`] and `member_report`: the reports of the other members, and the task that polls.
//! - `peer_versions`: the log entries that the members' versions allow.
//! - [`publish`]: publishing member attributes and the cluster version.
//! - [`LeaseRouter`]: forwarding lease requests to the leader.
//! - [`MemberChanges`]: adding, updating, promoting and removing members.
//! - [`join`]: joining an existing cluster.
//! - [`startup`]: the survey of a start that depends on the other members.
//! - [`autopilot`]: founding a cluster and managing its members without an operator.
//! - [`witness`]: the client of the cluster's witness.
//! - `quorum`: checks that a membership change preserves quorum.
//! - `promotion`: forwarding learner promotion to the leader.
//! - `member_list`: the member list as JSON.
//! - [`MemberStates`]: the state of every member, collected without a quorum.
//! - [`HealthMonitor`] and `evidence`: the health model on a member.
//! - [`CorruptionChecker`] and `hash_kv`: etcd's corruption checks.
//! - [`StateMonitor`]: quoin's continuous comparison of histories and states.
//! - [`introductions`]: dialing peers ahead of the local log.
//! - [`standing`] and `strangers`: which side serves when two have one cluster ID.
//! - [`downgrade`]: cluster downgrade.
//! - [`rebuild`]: deciding when a corrupted member can safely be rebuilt.
//! - [`waiting`]: the responses of a member that waits for others at startup.
//! - [`wall_clock`]: the current Unix time.

mod assessment;
pub mod autopilot;
mod changes;
mod corruption;
pub mod downgrade;
mod evidence;
mod hash_kv;
pub mod introductions;
pub mod join;
mod lease;
mod member_list;
mod member_report;
mod member_states;
mod peer_http;
mod peer_versions;
mod peer_view;
mod peers;
mod promotion;
pub mod publish;
mod quorum;
pub mod rebuild;
mod send_rate;
mod snapshot_receiver;
mod snapshot_sender;
pub mod standing;
pub mod startup;
mod state_check;
mod strangers;
mod unknown_senders;
pub mod waiting;
pub mod wall_clock;
pub mod witness;

pub use assessment::{HealthMonitor, assess_reports};
pub use changes::MemberChanges;
pub use corruption::CorruptionChecker;
pub use evidence::EvidenceSources;
pub use lease::LeaseRouter;
pub use member_list::read_members;
pub use member_report::MemberReport;
pub use member_states::{BackupProgress, MemberStates};
pub use peer_versions::{V2Rejection, storage_version, versions};
pub use peer_view::PeerView;
pub use peers::Peers;
pub use quoin_autopilot::SeatRole;
pub use send_rate::SendRate;
pub use state_check::StateMonitor;
