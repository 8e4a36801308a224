//! What stands before each message of gRPC: a flag and the length.

/// The flag and the length before each message.
pub const PREFIX_BYTES: usize = 5;
/// The highest flag: the message is compressed.
pub(super) const COMPRESSED: u8 = 1;

/// Returns the bytes of the message that begins here, with its prefix, once the prefix is here.
pub fn message_bytes(data: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *data.first_chunk::<PREFIX_BYTES>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()?.checked_add(PREFIX_BYTES)
}
