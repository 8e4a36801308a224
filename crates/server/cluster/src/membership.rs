//! Changes of the membership, and joining a cluster.
//!
//! `changes` proposes a change after the checks of `quorum`, and `promotion` forwards one to the
//! leader.

pub(crate) mod changes;
pub mod join;
pub(crate) mod member_list;
pub(crate) mod promotion;
pub(crate) mod quorum;
