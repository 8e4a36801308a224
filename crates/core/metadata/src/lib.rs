//! The replicated state outside the v3 key space.
//!
//! - [`membership`]: the members, the witness and the cluster version.
//! - [`v2`]: the store of the v2 API.
//! - [`cluster`]: applies entries to both, and keeps them consistent.
//!
//! Only `quoin-store` uses this crate, and it re-exports the types that other crates need.

pub mod cluster;
pub mod membership;
pub mod v2;
