//! Constants and the lists that all parts of a checkpoint are made of; the tables are in the module
//! above.

use bytes::{BufMut, BytesMut};

pub(super) const MAGIC: &[u8; 8] = b"QUOINCKP";
/// The version of a whole state. All of these are odd.
pub(super) const WHOLE: u32 = 7;
/// The version of an index, which is one more.
pub(super) const INDEX: u32 = 8;
/// The first version with a v2 store. Earlier ones are still read.
pub(super) const V2_SINCE: u32 = 3;
/// The first version with users and roles.
pub(super) const AUTH_SINCE: u32 = 5;
/// The first version with deferred learners.
pub(super) const DEFERRED_SINCE: u32 = 7;
/// The longest payload of a block.
pub(super) const BLOCK_BYTES: usize = 64 * 1024;
/// The length and the checksum before a payload.
pub(super) const BLOCK_HEAD_BYTES: usize = 8;

/// What precedes a lease, a record or a key, and what ends the sequence.
pub(super) const END: u8 = 0;
pub(super) const PUT: u8 = 1;
pub(super) const DELETE: u8 = 2;
pub(super) const LEASE: u8 = 1;
pub(super) const ROW: u8 = 1;

pub(super) fn put_list<T>(out: &mut BytesMut, list: &[T], mut put: impl FnMut(&mut BytesMut, &T)) {
    out.put_u32_le(u32::try_from(list.len()).expect("lists of the cluster are short"));
    list.iter().for_each(|element| put(out, element));
}

pub(super) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("a record is smaller than a message"));
    out.put_slice(bytes);
}
