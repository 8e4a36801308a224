//! What members have to do with each other beside consensus: who they are, what they run, who
//! leads.
//!
//! It joins the consensus thread (`quoin-runtime`) to the peers (`quoin-peer`): [`Peers`] is what
//! the one sends to and what the other delivers to. In reading order: `peers` (that),
//! `unknown_senders` (senders that are no members as far as this one knows), [`PeerVersions`] (what
//! the other members run), [`publish`] (what a member says about itself), [`Leases`] (questions for
//! the leader), [`MemberChanges`] (members that come, change and go), [`join`] (how this one
//! comes), `quorum` (whether the cluster survives that), `promotion` (what only the leader can do),
//! `listed` (members as JSON), [`Comparison`] (whether all have the same data), `hash_kv` (their
//! hashes), [`states`] (the same all the time and at no cost), [`downgrade`] (an older version for
//! the cluster), [`rebuild`] (whether the others can do without this member), [`ask`] (short
//! questions over HTTP).
//!
//! Not here: the protocol between peers, what a message means, and clients.

pub mod ask;
mod changes;
mod corruption;
pub mod downgrade;
mod hash_kv;
pub mod join;
mod lease;
mod listed;
mod peer_versions;
mod peers;
mod promotion;
pub mod publish;
mod quorum;
pub mod rebuild;
mod send_rate;
pub mod states;
mod unknown_senders;

pub use changes::MemberChanges;
pub use corruption::Comparison;
pub use lease::Leases;
pub use listed::read_members;
pub use peer_versions::{PeerVersions, Refusal, storage_version, versions};
pub use peers::Peers;
pub use send_rate::SendRate;
