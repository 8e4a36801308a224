//! Converts protobuf responses to JSON. Uses `.proto` field names, quotes 64-bit numbers, encodes
//! bytes in base64 and omits default values.
//!
//! A response can be hundreds of MiB, so it is converted as its bytes arrive, without decoding it
//! into a message first.
//!
//! Invariant: at most one incomplete field, with its key, is buffered.

use std::io::Write as _;

use bytes::{Buf as _, Bytes, BytesMut};
use quoin_api::varint;
use quoin_gocompat::json_string;
use thiserror::Error;

use crate::bytes_field::write_base64;
use crate::schema::{FieldSchema, Kind, MessageSchema};
use crate::{DEPTH_MAX, GatewayMethod, PREFIX_BYTES, Streaming};

/// The input is not a valid response of the method.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("malformed response")]
pub struct MalformedResponse;

/// Incrementally converts length-prefixed gRPC responses to JSON. Each response of a stream is
/// written on its own line as `{"result":...}`.
#[derive(Debug)]
pub struct ResponseWriter {
    message: &'static MessageSchema,
    is_stream: bool,
    /// Input that has not been converted yet.
    input: BytesMut,
    /// The stack of open messages, outermost first.
    levels: Vec<OpenMessage>,
}

/// A message whose JSON object is still open.
#[derive(Debug)]
struct OpenMessage {
    message: &'static MessageSchema,
    /// Bytes of the message that remain to be converted.
    left: usize,
    has_fields: bool,
    /// The number of the repeated field whose JSON array is open.
    list: Option<u32>,
}

/// A protobuf field key and the size of the value after it.
#[derive(Clone, Copy, Debug)]
struct FieldKey {
    field: u32,
    /// Size of the key plus the length prefix, if any.
    bytes: usize,
    value_bytes: usize,
    has_length: bool,
}

impl ResponseWriter {
    /// Creates a writer for the responses of `method`.
    pub fn new(method: &GatewayMethod) -> Self {
        Self {
            message: method.response,
            is_stream: method.streaming() != Streaming::Unary,
            input: BytesMut::new(),
            levels: Vec::new(),
        }
    }

    /// Consumes the next chunk of gRPC bytes and appends the resulting JSON to `out`.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid response.
    pub fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), MalformedResponse> {
        self.input.extend_from_slice(bytes);
        while self.step(out)? {}
        Ok(())
    }

    /// Returns whether all input has been converted and no response is incomplete.
    pub fn is_complete(&self) -> bool {
        self.levels.is_empty() && self.input.is_empty()
    }

    /// Converts one scalar field, or opens or closes one message. Returns false if more input is
    /// needed.
    fn step(&mut self, out: &mut Vec<u8>) -> Result<bool, MalformedResponse> {
        let depth = self.levels.len();
        let Some(level) = self.levels.last_mut() else { return Ok(self.begin(out)) };
        if level.left == 0 {
            self.end_message(out);
            return Ok(true);
        }

        let available = &self.input[..self.input.len().min(level.left)];
        let Some(key) = FieldKey::read(available)? else {
            let is_truncated = available.len() == level.left;
            return if is_truncated { Err(MalformedResponse) } else { Ok(false) };
        };
        let bytes = key.bytes.checked_add(key.value_bytes).ok_or(MalformedResponse)?;
        let left = level.left.checked_sub(bytes).ok_or(MalformedResponse)?;

        let field = level.message.fields.iter().find(|field| field.number == key.field);
        if let Some(field) = field
            && let Kind::Message(message) = field.kind
        {
            if !key.has_length || depth >= DEPTH_MAX {
                return Err(MalformedResponse);
            }
            level.left = left;
            level.begin_value(field, out);
            self.input.advance(key.bytes);
            self.begin_message(message, key.value_bytes, out);
            return Ok(true);
        }

        if self.input.len() < bytes {
            return Ok(false);
        }
        level.left = left;
        let value = self.input.split_to(bytes).freeze().slice(key.bytes..);

        if let Some(field) = field
            && field.is_packed()
            && key.has_length
        {
            level.write_packed(field, &value, out)?;
            return Ok(true);
        }

        let value = if key.has_length {
            ResponseScalar::Bytes(value)
        } else {
            ResponseScalar::number(&value)?
        };
        // Skips default values and unknown fields, which a newer release may send.
        if let Some(field) = field.filter(|field| !value.is_default_of(field)) {
            level.begin_value(field, out);
            value.write(&field.kind, out)?;
        }
        Ok(true)
    }

    /// Starts a response. Returns false if its gRPC prefix has not fully arrived.
    fn begin(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(&[_, length @ ..]) = self.input.first_chunk::<PREFIX_BYTES>() else {
            return false;
        };
        self.input.advance(PREFIX_BYTES);
        if self.is_stream {
            out.extend_from_slice(b"{\"result\":");
        }
        self.begin_message(self.message, u32::from_be_bytes(length) as usize, out);
        true
    }

    fn begin_message(&mut self, message: &'static MessageSchema, left: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        self.levels.push(OpenMessage { message, left, has_fields: false, list: None });
    }

    fn end_message(&mut self, out: &mut Vec<u8>) {
        if self.levels.pop().is_some_and(|level| level.list.is_some()) {
            out.push(b']');
        }
        out.push(b'}');
        if self.levels.is_empty() && self.is_stream {
            out.extend_from_slice(b"}\n");
        }
    }
}

impl OpenMessage {
    /// Writes the numbers of a packed repeated field.
    fn write_packed(
        &mut self,
        field: &FieldSchema,
        mut packed: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), MalformedResponse> {
        while !packed.is_empty() {
            let (number, length) = read_varint(packed)?.ok_or(MalformedResponse)?;
            packed = &packed[length..];
            self.begin_value(field, out);
            ResponseScalar::Number(number).write(&field.kind, out)?;
        }
        Ok(())
    }

    /// Writes the punctuation and field name before a value. Omits the name if the field's array is
    /// already open.
    fn begin_value(&mut self, field: &FieldSchema, out: &mut Vec<u8>) {
        let continues = self.list == Some(field.number);
        if !continues && self.list.take().is_some() {
            out.push(b']');
        }
        if self.has_fields {
            out.push(b',');
        }
        self.has_fields = true;
        if !continues {
            out.push(b'"');
            out.extend_from_slice(field.name.as_bytes());
            out.extend_from_slice(b"\":");
            if field.is_list {
                out.push(b'[');
                self.list = Some(field.number);
            }
        }
    }
}

impl FieldKey {
    /// Parses a field key. Returns `None` if more input is needed.
    fn read(bytes: &[u8]) -> Result<Option<Self>, MalformedResponse> {
        let Some((key, key_bytes)) = read_varint(bytes)? else { return Ok(None) };
        let field = u32::try_from(key >> 3).map_err(|_| MalformedResponse)?;

        let rest = &bytes[key_bytes..];
        let (length_bytes, value_bytes, has_length) = match key & 7 {
            0 => match read_varint(rest)? {
                Some((_, value_bytes)) => (0, value_bytes, false),
                None => return Ok(None),
            },
            1 => (0, 8, false),
            2 => match read_varint(rest)? {
                Some((length, length_bytes)) => {
                    let length = usize::try_from(length).map_err(|_| MalformedResponse)?;
                    (length_bytes, length, true)
                }
                None => return Ok(None),
            },
            5 => (0, 4, false),
            _ => return Err(MalformedResponse),
        };

        Ok(Some(Self { field, bytes: key_bytes + length_bytes, value_bytes, has_length }))
    }
}

/// Parses a varint and returns its value and length, or `None` if more input is needed.
fn read_varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, MalformedResponse> {
    /// Maximum length of a 64-bit varint.
    const BYTES_MAX: usize = 10;
    let mut length = 0;
    let number = varint::read(|| {
        length += 1;
        // Bits beyond the 64th are ignored.
        let mask = if length == BYTES_MAX { 0x81 } else { 0xff };
        bytes.get(length - 1).map(|byte| byte & mask).ok_or(())
    });
    let Ok(number) = number else { return Ok(None) };
    Ok(Some((number.ok_or(MalformedResponse)?, length)))
}

/// A non-message field value.
enum ResponseScalar {
    Number(u64),
    Bytes(Bytes),
}

impl ResponseScalar {
    /// Parses a varint value. Fixed-width numbers are not supported; no response contains them.
    fn number(bytes: &[u8]) -> Result<Self, MalformedResponse> {
        Ok(Self::Number(read_varint(bytes)?.map_or(0, |(number, _)| number)))
    }

    /// Returns whether this is the default value of `field`, which the JSON omits.
    fn is_default_of(&self, field: &FieldSchema) -> bool {
        let is_zero = match self {
            Self::Number(number) => *number == 0,
            Self::Bytes(bytes) => bytes.is_empty(),
        };
        is_zero && !field.is_list && field.oneof.is_none()
    }

    fn write(&self, kind: &Kind, out: &mut Vec<u8>) -> Result<(), MalformedResponse> {
        let written = match (self, kind) {
            (Self::Number(number), Kind::Bool) => write!(out, "{}", *number != 0),
            // 64-bit integers are quoted because many JSON parsers keep only 53 bits.
            (Self::Number(number), Kind::Uint32) => write!(out, "{}", *number as u32),
            (Self::Number(number), Kind::Int64) => write!(out, "\"{}\"", number.cast_signed()),
            (Self::Number(number), Kind::Uint64) => write!(out, "\"{number}\""),
            (Self::Number(number), Kind::Enum(values)) => {
                let number = *number as i32;
                match values.iter().find(|(_, known)| *known == number) {
                    Some((name, _)) => write!(out, "\"{name}\""),
                    None => write!(out, "{number}"),
                }
            }
            (Self::Bytes(bytes), Kind::String) => out.write_all(json_string(bytes).as_bytes()),
            (Self::Bytes(bytes), Kind::Bytes) => {
                write_base64(bytes, out);
                Ok(())
            }
            _ => return Err(MalformedResponse),
        };

        written.expect("writing to a Vec cannot fail");
        Ok(())
    }
}
