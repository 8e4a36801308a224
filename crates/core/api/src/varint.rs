//! Protobuf varints: seven bits per byte, least significant first, with the high bit set on every
//! byte except the last.
//!
//! These functions run for every record and event. Unlike prost's, they work on any source or
//! sink of bytes, and leave the handling of invalid input to the caller.

use bytes::BufMut;

/// Decodes a varint from the bytes that `next` returns, or `None` if it overflows 64 bits.
///
/// Accepts encodings that are longer than necessary.
///
/// # Errors
/// Returns the first error of `next`.
pub fn read<E>(mut next: impl FnMut() -> Result<u8, E>) -> Result<Option<u64>, E> {
    let first = next()?;
    if first < 0x80 {
        return Ok(Some(first.into()));
    }
    let mut number = u64::from(first & 0x7f);
    for shift in (1..9).map(|index| 7 * index) {
        let byte = next()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(Some(number));
        }
    }
    // Nine bytes hold 63 bits, so the tenth may hold only one.
    let last = next()?;
    Ok((last <= 1).then_some(number | u64::from(last) << 63))
}

/// Decodes the varint at `at` and advances past it. Returns `None` if it is truncated or overflows.
pub fn read_at(bytes: &[u8], at: &mut usize) -> Option<u64> {
    read(|| bytes.get(*at).copied().inspect(|_| *at += 1).ok_or(())).ok().flatten()
}

/// Passes each byte of the shortest encoding of `number` to `push`.
pub fn write(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number as u8 | 0x80);
        number >>= 7;
    }
    push(number as u8);
}

/// Appends the shortest encoding of `number`.
pub fn put_varint(out: &mut impl BufMut, number: u64) {
    write(number, |byte| out.put_u8(byte));
}
