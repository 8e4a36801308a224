//! A minimal protobuf codec for WAL records. It is written without a library because records are on
//! the hot path, and the framing has already bounded the size of the input.

use quoin_api::varint;

/// A malformed protobuf message in the WAL or in an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub(crate) &'static str);

/// A decoded protobuf field value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WalFieldValue<'a> {
    Number(u64),
    /// A 32-bit or 64-bit fixed-width value. No known message has one, but newer versions may.
    Fixed,
    Bytes(&'a [u8]),
}

impl<'a> WalFieldValue<'a> {
    pub(crate) fn number(self) -> Result<u64, DecodeError> {
        match self {
            Self::Number(number) => Ok(number),
            Self::Fixed | Self::Bytes(_) => Err(DecodeError("a field has the wrong type")),
        }
    }

    pub(crate) fn bytes(self) -> Result<&'a [u8], DecodeError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Fixed | Self::Number(_) => Err(DecodeError("a field has the wrong type")),
        }
    }
}

/// Iterates over the fields of a protobuf message in wire order.
pub(crate) struct WireFields<'a> {
    rest: &'a [u8],
}

impl<'a> WireFields<'a> {
    pub(crate) fn new(message: &'a [u8]) -> Self {
        Self { rest: message }
    }

    /// Returns the next field's number and value.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, WalFieldValue<'a>)>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }

        let tag = take_varint(&mut self.rest)?;
        let value = match tag & 7 {
            0 => WalFieldValue::Number(take_varint(&mut self.rest)?),
            1 => self.take(8).map(|_| WalFieldValue::Fixed)?,
            2 => {
                let len = take_varint(&mut self.rest)?;
                WalFieldValue::Bytes(self.take(len)?)
            }
            5 => self.take(4).map(|_| WalFieldValue::Fixed)?,
            // Wire types 3 and 4 are groups, which etcd does not use.
            _ => return Err(DecodeError("a field has an unknown type")),
        };

        match tag >> 3 {
            0 => Err(DecodeError("a field has the number 0")),
            field => Ok(Some((field, value))),
        }
    }

    fn take(&mut self, len: u64) -> Result<&'a [u8], DecodeError> {
        let len = usize::try_from(len).map_err(|_| TRUNCATED)?;
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(taken)
    }
}

const TRUNCATED: DecodeError = DecodeError("the message ends within a field");

/// Decodes a varint from the front of `bytes` and advances the slice.
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Result<u64, DecodeError> {
    let number = varint::read(|| bytes.split_off_first().copied().ok_or(TRUNCATED))?;
    number.ok_or(DecodeError("a number has more than 64 bits"))
}

pub(crate) fn put_varint(buffer: &mut Vec<u8>, number: u64) {
    varint::write(number, |byte| buffer.push(byte));
}

/// Returns how many bytes [`put_varint`] writes.
pub(crate) fn varint_len(number: u64) -> usize {
    // `| 1` makes zero take one byte.
    let bits = 64 - (number | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Writes a varint field with its tag.
pub(crate) fn put_field(buffer: &mut Vec<u8>, field: u8, number: u64) {
    buffer.push(field << 3);
    put_varint(buffer, number);
}

/// Writes the tag and length of a bytes field. The caller must append the `len` bytes.
pub(crate) fn put_bytes_head(buffer: &mut Vec<u8>, field: u8, len: usize) {
    buffer.push(field << 3 | 2);
    put_varint(buffer, len as u64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_at_every_length() {
        let edges = (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).chain([u64::MAX]);
        for number in edges {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, number);
            assert_eq!(bytes.len(), varint_len(number), "{number}");
            let mut rest = bytes.as_slice();
            assert_eq!(take_varint(&mut rest), Ok(number));
            assert!(rest.is_empty());
            take_varint(&mut &bytes[..bytes.len() - 1]).unwrap_err();
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let broken: [&[u8]; 7] = [
            &[0x08],
            &[0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02],
            &[0x12, 0x02, 0x00],
            &[0x12, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
            &[0x00, 0x00],
            &[0x0b],
            &[0x0d, 0, 0, 0],
        ];
        for bytes in broken {
            WireFields::new(bytes).next().unwrap_err();
        }
    }
}
