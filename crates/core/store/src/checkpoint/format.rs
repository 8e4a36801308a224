//! Constants and encoding helpers of the checkpoint format, which the parent module documents.

use std::path::{Path, PathBuf};

use bytes::{BufMut, BytesMut};

pub(super) const MAGIC: &[u8; 8] = b"QUOINCKP";
/// Current version of the whole-state form. Whole-state versions are odd.
pub(super) const WHOLE_STATE_VERSION: u32 = 7;
/// Current version of the index form. Index versions are even.
pub(super) const INDEX_VERSION: u32 = 10;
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
/// The first format version that includes a witness. A cluster without one writes the earlier
/// versions, which older releases can read.
pub(super) const WITNESS_SINCE: u32 = 11;
/// Maximum payload size of a block.
pub(super) const BLOCK_BYTES: usize = 64 * 1024;
/// Size of a block header: the payload length and the checksum.
pub(super) const BLOCK_HEAD_BYTES: usize = 8;

/// Tags that terminate a sequence or precede a record, a lease or a key row.
pub(super) const END: u8 = 0;
pub(super) const PUT: u8 = 1;
pub(super) const DELETE: u8 = 2;
pub(super) const LEASE: u8 = 1;
pub(super) const ROW: u8 = 1;

pub(super) fn put_list<T>(out: &mut BytesMut, list: &[T], mut put: impl FnMut(&mut BytesMut, &T)) {
    out.put_u32_le(u32::try_from(list.len()).expect("a list length fits in u32"));
    list.iter().for_each(|element| put(out, element));
}

pub(super) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("a field length fits in u32"));
    out.put_slice(bytes);
}

/// Returns the path of key file `number` in `dir`.
pub(super) fn key_file_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("keys-{number:016x}"))
}
