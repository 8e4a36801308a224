//! `etcd witness`: an HTTP server that stores the records of many clusters.
//!
//! In reading order: `command` (flags and startup), `listen` (connections), `handler` (requests),
//! `files` (durable storage), `format` (one record's file).
//!
//! One thread does all the work, including file I/O. A request checks its condition and writes
//! without yielding, so it is atomic, and no other request or signal can observe a write that is
//! not durable yet. Writes are rare: a cluster writes only when it loses or regains a member.

mod command;
pub(crate) mod files;
pub(crate) mod format;
mod handler;
pub(crate) mod listen;

pub use command::{ROOT, run};
