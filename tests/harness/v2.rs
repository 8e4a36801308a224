//! Differential testing of the v2 API.
//!
//! Each request is sent to two servers in lockstep, and the status, headers and body must match.
//!
//! - [`json`] parses JSON while preserving member order and escapes.
//! - [`generate`] produces requests deterministically from a seed and the earlier responses.
//! - [`compare`] defines the tolerated differences: dates, remaining TTLs, and the order of
//!   unsorted listings.
//! - [`watches`] keeps the same watches open on both servers.
//! - [`expiry`] lets keys expire and waits until they are gone from both servers.
//! - [`server_pair`] runs two servers with identical IDs.

pub mod auth;
pub mod compare;
pub mod expiry;
pub mod generate;
pub mod json;
pub mod keys;
pub mod server_pair;
pub mod watches;
