//! The write-ahead log (WAL): a member's durable Raft log, in etcd's format.
//!
//! A log is a directory of segments named `<sequence>-<first index>.wal`, with 16 hexadecimal
//! digits each. A segment is a sequence of frames followed by zeros. etcd and its tools can read
//! quoin's logs, and vice versa.
//!
//! A frame has this layout, with little-endian integers:
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 8 | bits 0-55: record length; if padded, bit 63 is set and bits 56-58: padding length |
//! | 8 | length | the record |
//! | 8 + length | 0-7 | zero padding to the next multiple of 8 |
//!
//! A zero length word marks the end of the segment. A record is a protobuf message:
//!
//! | field | type | content |
//! |---|---|---|
//! | 1 | varint | the kind |
//! | 2 | varint | running CRC-32C of all payloads in all segments, including this one |
//! | 3 | bytes | the payload; absent in a checksum record |
//!
//! | kind | payload | position |
//! |---|---|---|
//! | 1 metadata | 1: node ID, 2: cluster ID | second in each segment |
//! | 2 entry | `raftpb.Entry`, see [`encode_entry`] | |
//! | 3 state | 1: term, 2: vote, 3: commit index | after the metadata, and on every change |
//! | 4 checksum | none; field 2 is the running checksum | first in each segment |
//! | 5 snapshot | 1: index, 2: term, 3: {1: voters, 2: learners} | after a snapshot is durable |
//!
//! After a restore, the snapshot record also has field 15, a digest of the restored state.
//!
//! Invariants:
//!
//! - Records survive any crash once [`Wal::sync`] has returned, and a log can be opened after any
//!   crash. `scan.rs` explains how torn writes are distinguished from corruption.
//! - A segment gets its final name only after its header and all earlier segments are durable.
//! - A sync succeeds only while the last segment has a name. A deleted one is written again, and a
//!   deleted temporary file only delays a rotation.
//! - The last segment contains only zeros after its last record.
//! - Checking a log leaves its entries on disk. [`LoggedEntries`] reads them in batches.
//! - A failed sync is never retried. A write is retried only if the disk was full.
//!
//! The directory also contains `synced`, which records how far the log is known to be durable
//! (`mark.rs`). It helps to distinguish corruption from a torn write. etcd ignores the file, and
//! deleting it is safe.
//!
//! This crate starts no threads. The caller runs [`SpareJob`] and [`ReleasedSegments`] in the
//! background.
//!
//! Where to look:
//! - `wal` appends and rotates, `logged` replays a long log in bounded memory, and [`Tailer`]
//!   follows a live one.
//! - `position` ties a checkpoint to its log, and `salvage` reads a corrupt one.

use quoin_raft::NodeId;

mod corrupt_log;
mod create;
mod entry;
mod error;
mod frame;
mod logged;
mod mark;
mod open;
mod position;
mod reader;
mod record;
mod replay;
mod salvage;
mod scan;
mod sealed;
mod segment;
mod span;
mod spare;
mod tailer;
#[cfg(test)]
mod tests;
mod tolerant;
mod wal;
mod wire;

pub use corrupt_log::{CorruptLogSummary, metadata, summarize_corrupt_log};
pub use entry::{decode_entry, encode_entry};
pub use error::WalError;
pub use logged::LoggedEntries;
pub use open::{LogReader, read, snapshots};
pub use position::{DurablePosition, Passage, WalPosition, continues, synced_position};
pub use replay::{Repair, Replay};
pub use salvage::{SalvagedLog, salvage};
pub use sealed::{sealed_segments, visit_payloads};
pub use span::EntrySpan;
pub use spare::{Spare, SpareJob};
pub use tailer::{TailError, TailedEntry, Tailer};
pub use wal::{LogSpace, ReleasedSegments, Wal};
pub use wire::DecodeError;

/// The identity of a log's owner. Every segment repeats it, so that foreign segments are detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalMetadata {
    /// The member ID.
    pub node: NodeId,
    /// The cluster ID.
    pub cluster: u64,
}

/// Segment size and preallocation settings of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The size, in bytes, at which the log rotates to a new segment.
    pub segment_bytes: u64,
    /// The step, in bytes, by which a segment is zero-filled if it was not preallocated.
    pub fill_bytes: u64,
}

impl Default for WalOptions {
    /// Uses etcd's segment size of 64 MB, and zero-fills 1 MiB at a time.
    fn default() -> Self {
        Self { segment_bytes: 64_000_000, fill_bytes: 1024 * 1024 }
    }
}
