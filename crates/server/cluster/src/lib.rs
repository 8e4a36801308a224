//! Coordination between members outside of Raft: membership, versions, leader forwarding and
//! consistency checks.
//!
//! [`Peers`] connects the consensus thread (`quoin-runtime`) to the peer transport (`quoin-peer`).
//! In reading order:
//!
//! - `transport`: Raft messages, and requests to other peer ports.
//! - `survey`: the one loop that asks the other nodes, and follows the verdict on their responses.
//! - `snapshot`: sending and receiving a snapshot.
//! - `health`: the members' reports ([`PeerView`], [`MemberStates`]) and the [`HealthMonitor`].
//! - `version`: the entries that the members' versions allow, [`publish`] and [`downgrade`].
//! - [`LeaseRouter`]: forwarding lease requests to the leader.
//! - [`ClientLists`]: collecting the members' client connections.
//! - `membership`: [`MemberChanges`], their quorum checks, and [`join`].
//! - [`startup`] and [`waiting`]: a start that depends on the other members.
//! - `integrity`: etcd's [`CorruptionChecker`], quoin's [`StateMonitor`], and rebuilds.
//! - [`autopilot`] and [`witness`]: the optional features of those names.
//! - [`ClusterTasks`]: the background tasks of all these modules.

pub mod autopilot;
mod background;
mod client_lists;
mod health;
mod integrity;
mod lease;
mod membership;
mod snapshot;
pub mod startup;
mod survey;
mod transport;
mod version;
pub mod waiting;
pub mod wall_clock;
pub mod witness;

pub use background::ClusterTasks;
pub use client_lists::{ClientListError, ClientLists, LocalClients};
pub use health::assessment::{HealthMonitor, assess_reports};
pub use health::evidence::EvidenceSources;
pub use health::member_report::MemberReport;
pub use health::member_states::{BackupProgress, MemberStates};
pub use health::peer_view::PeerView;
pub use integrity::corruption::{CorruptionChecker, InitialCheckError};
pub use integrity::state_check::StateMonitor;
pub use lease::LeaseRouter;
pub use membership::changes::MemberChanges;
pub use membership::join;
pub use membership::member_list::read_members;
pub use quoin_autopilot::SeatRole;
pub use snapshot::send_rate::SendRate;
pub use transport::peers::Peers;
pub use version::downgrade;
pub use version::peer_versions::{V2Rejection, storage_version, versions};
pub use version::publish;
