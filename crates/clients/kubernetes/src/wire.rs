//! Reads and writes protobuf fields in the wire format.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// One field occurrence in an encoded message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct WireField<'a> {
    pub(crate) number: u32,
    pub(crate) value: WireValue<'a>,
    /// The whole encoded field, including its key.
    pub(crate) bytes: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WireValue<'a> {
    Int(u64),
    Bytes(&'a [u8]),
    /// A fixed-width number, which no Kubernetes message uses.
    Fixed,
}

impl<'a> WireValue<'a> {
    pub(crate) fn bytes(self) -> Result<&'a [u8], String> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Int(_) | Self::Fixed => Err("expected a length-delimited field".to_owned()),
        }
    }

    pub(crate) fn int(self) -> Result<i64, String> {
        match self {
            Self::Int(value) => Ok(value.cast_signed()),
            Self::Bytes(_) | Self::Fixed => Err("expected a varint field".to_owned()),
        }
    }
}

/// Splits an encoded message into its fields.
pub(crate) fn fields(message: &[u8]) -> Result<Vec<WireField<'_>>, String> {
    let mut rest = message;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let begin = rest;
        let (number, wire_type) = decode_key(&mut rest).map_err(|error| error.to_string())?;

        let value = match wire_type {
            WireType::Varint => WireValue::Int(varint(&mut rest)?),
            WireType::LengthDelimited => {
                let length = usize::try_from(varint(&mut rest)?).unwrap_or(usize::MAX);
                WireValue::Bytes(take(&mut rest, length)?)
            }
            WireType::ThirtyTwoBit => take(&mut rest, 4).map(|_| WireValue::Fixed)?,
            WireType::SixtyFourBit => take(&mut rest, 8).map(|_| WireValue::Fixed)?,
            WireType::StartGroup | WireType::EndGroup => {
                return Err("protobuf groups are not supported".to_owned());
            }
        };

        fields.push(WireField { number, value, bytes: &begin[..begin.len() - rest.len()] });
    }
    Ok(fields)
}

fn varint(rest: &mut &[u8]) -> Result<u64, String> {
    decode_varint(rest).map_err(|error| error.to_string())
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], String> {
    let (taken, after) = rest.split_at_checked(length).ok_or("the message is truncated")?;
    *rest = after;
    Ok(taken)
}

/// Appends a varint field.
pub(crate) fn put_int(message: &mut Vec<u8>, number: u32, value: i64) {
    encode_key(number, WireType::Varint, message);
    encode_varint(value.cast_unsigned(), message);
}

/// Appends a length-delimited field.
pub(crate) fn put_bytes(message: &mut Vec<u8>, number: u32, value: &[u8]) {
    encode_key(number, WireType::LengthDelimited, message);
    encode_varint(value.len() as u64, message);
    message.extend(value);
}
