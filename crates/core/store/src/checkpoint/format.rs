//! Constants and encoding helpers of the checkpoint format, which the parent module documents.

use std::path::{Path, PathBuf};

use bytes::{BufMut, BytesMut};
use quoin_vfs::Threshold;

pub(super) const MAGIC: &[u8; 8] = b"QUOINCKP";
/// The first format version with packed records and key files. There is no version 9.
pub(super) const KEY_FILES_SINCE: u32 = 10;
pub(super) const KEY_FILE_MAGIC: &[u8; 8] = b"QUOINKEY";
pub(super) const KEY_FILE_VERSION: u32 = 1;
/// The first format version that includes the v2 store. Earlier versions are still readable.
pub(super) const V2_SINCE: u32 = 3;
/// The first format version that includes users and roles.
pub(super) const AUTH_SINCE: u32 = 5;
/// The first format version that includes deferred learners.
pub(super) const DEFERRED_SINCE: u32 = 7;
/// The first format version that includes a witness.
pub(super) const WITNESS_SINCE: u32 = 11;
/// The first format version that includes the history.
pub(super) const HISTORY_SINCE: u32 = 13;
/// Maximum payload size of a block.
pub(super) const BLOCK_BYTES: usize = 64 * 1024;
/// The payload size at which a writer completes a block.
pub(super) const FULL_BLOCK_BYTES: Threshold =
    Threshold::new("store: checkpoint block", BLOCK_BYTES, 150);
/// Size of a block header: the payload length and the checksum.
pub(super) const BLOCK_HEAD_BYTES: usize = 8;

/// Tags that terminate a sequence or precede a record, a lease or a key row.
pub(super) const END: u8 = 0;
pub(super) const PUT: u8 = 1;
pub(super) const DELETE: u8 = 2;
pub(super) const LEASE: u8 = 1;
pub(super) const ROW: u8 = 1;

/// Whether a checkpoint contains its records or references them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckpointForm {
    WholeState,
    Index,
}

impl CheckpointForm {
    /// Returns the form that a format version has. Whole-state versions are odd.
    pub(super) fn of_version(version: u32) -> Self {
        if version.is_multiple_of(2) { Self::Index } else { Self::WholeState }
    }

    /// Returns the format version in which this form is written.
    pub(super) fn version(self) -> u32 {
        match self {
            Self::WholeState => 13,
            Self::Index => 14,
        }
    }
}

pub(super) fn put_list<T>(out: &mut BytesMut, list: &[T], mut put: impl FnMut(&mut BytesMut, &T)) {
    out.put_u32_le(u32::try_from(list.len()).expect("a list length fits in u32"));
    for element in list {
        put(out, element);
    }
}

pub(super) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("a field length fits in u32"));
    out.put_slice(bytes);
}

/// Returns the path of key file `number` in `dir`.
pub(super) fn key_file_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("keys-{number:016x}"))
}
