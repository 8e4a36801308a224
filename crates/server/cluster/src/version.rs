//! The versions of the members and of the cluster.
//!
//! `peer_versions` decides which entries all members can apply. `publish` raises the cluster
//! version, and `downgrade` lowers it.

pub mod downgrade;
pub(crate) mod peer_versions;
pub mod publish;
