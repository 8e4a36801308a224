//! The versions of the members and of the cluster.

pub mod downgrade;
pub(crate) mod peer_versions;
pub mod publish;
