//! Checks that the members have the same data, and the rebuild of one that does not.
//!
//! `state_check` is quoin's continuous check, and `corruption` and `hash_kv` are etcd's.

pub(crate) mod corruption;
pub(crate) mod hash_kv;
pub(crate) mod rebuild;
pub(crate) mod state_check;
