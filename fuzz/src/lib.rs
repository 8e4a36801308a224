//! Fuzz targets for every decoder of untrusted bytes, and for apply.
//!
//! A target is a function of a byte slice. It panics if the code under test panics, or if a
//! property documented on the target is violated. A fuzzer cannot guess checksums, so the first
//! input byte often selects whether the target fixes them up before decoding.
//!
//! In reading order: `input` (splitting the input), `files` (in-memory files), one module per
//! target or pair of targets, `sample` (a small store that uses most features), [`seeds`] (the seed
//! corpus). The binaries in `fuzz_targets` connect the targets to libFuzzer.

mod backup;
mod bolt;
mod certificate;
mod checkpoint;
mod entries;
mod files;
mod gateway;
mod http2;
mod input;
mod kubernetes;
mod log;
mod peer;
mod requests;
mod sample;
pub mod seeds;
mod segment;
mod state;
#[cfg(test)]
mod tests;
mod text;
mod token;
mod v2;
mod v2_request;

pub use backup::backup;
pub use bolt::{bolt_open, database};
pub use certificate::certificate;
pub use checkpoint::checkpoint;
pub use entries::apply;
pub use gateway::gateway;
pub use http2::http2;
pub use kubernetes::kubernetes;
pub use log::wal_replay;
pub use peer::peer_codec;
pub use requests::txn_check;
pub use segment::segment;
pub use text::text;
pub use token::token;
pub use v2::v2_store;
pub use v2_request::v2_request;

/// A fuzz target's name and function.
pub type Target = (&'static str, fn(&[u8]));

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    ("apply", apply),
    ("backup", backup),
    ("bolt_open", bolt_open),
    ("certificate", certificate),
    ("checkpoint", checkpoint),
    ("database", database),
    ("gateway", gateway),
    ("http2", http2),
    ("kubernetes", kubernetes),
    ("peer_codec", peer_codec),
    ("segment", segment),
    ("text", text),
    ("token", token),
    ("txn_check", txn_check),
    ("v2_request", v2_request),
    ("v2_store", v2_store),
    ("wal_replay", wal_replay),
];
