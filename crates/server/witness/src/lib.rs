//! The witness's storage: small opaque records, addressed by name and updated by compare-and-swap.
//! This crate knows nothing of Raft.
//!
//! [`Store`] is the client. It keeps records in S3 or in an `etcd witness` server, which
//! [`run`] starts.
//!
//! Invariants:
//! - A record is reported as missing only if the store confirms that it does not exist.
//! - A write is sent at most once. After an error or a cancellation, it may still take effect.
//! - Different contents of a record have different versions. Equal contents may share a version.
//!
//! Where to look:
//! - `client` and `server` are the two sides of `protocol`.

mod client;
mod error;
mod protocol;
mod server;
#[cfg(test)]
mod tests;
mod url;

pub use client::{Store, Version};
pub use error::Error;
pub use protocol::VALUE_BYTES_MAX;
pub use server::{ROOT, run};
pub use url::check_url;
