//! The prefix of a gRPC message: a one-byte compression flag and a four-byte big-endian length.

/// The size of the flag and length that precede each message.
pub const PREFIX_BYTES: usize = 5;
/// The flag of a compressed message, and the highest valid flag value.
pub(super) const COMPRESSED: u8 = 1;

/// Returns the total length, including the prefix, of the message at the start of `data`. Returns
/// `None` if the prefix is incomplete.
pub fn message_bytes(data: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *data.first_chunk::<PREFIX_BYTES>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()?.checked_add(PREFIX_BYTES)
}
