//! Changes of the membership, and joining a cluster.

pub(crate) mod changes;
pub mod join;
pub(crate) mod member_list;
pub(crate) mod promotion;
pub(crate) mod quorum;
