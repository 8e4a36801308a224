//! Messages into JSON: names as in the protocol file, 64-bit numbers as strings, bytes in base64,
//! and nothing of what has its default.
//!
//! A response may have hundreds of MiB, so it is written as its bytes come, without a copy of what
//! it says in between.
//!
//! Invariant: what is held is less than one value and its key.

use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Buf as _, Bytes, BytesMut};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quoin_api::varint;
use quoin_gocompat::json_string;
use thiserror::Error;

use crate::{DEPTH_MAX, Method, PREFIX_BYTES, Streaming};

/// Bytes that are no response of their call.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("malformed response")]
pub struct MalformedResponse;

/// Writes the responses of a call, which are messages of gRPC behind their prefixes. Those of a
/// stream stand on lines of their own, as `{"result":...}`.
#[derive(Debug)]
pub struct ResponseWriter {
    message: MessageDescriptor,
    is_stream: bool,
    /// What has arrived and is not written.
    input: BytesMut,
    /// The messages around the present place, the outermost first.
    levels: Vec<Level>,
}

/// A message of which the beginning is written.
#[derive(Debug)]
struct Level {
    message: MessageDescriptor,
    /// Bytes of it that are not written.
    left: usize,
    has_fields: bool,
    /// The field whose list is open.
    list: Option<u32>,
}

/// A key, and what follows it.
#[derive(Clone, Copy, Debug)]
struct Key {
    field: u32,
    /// Bytes of the key, and of the length behind it.
    bytes: usize,
    /// Bytes of the value.
    value_bytes: usize,
    has_length: bool,
}

impl ResponseWriter {
    /// A writer for the responses of a call.
    pub fn new(method: &Method) -> Self {
        Self {
            message: method.response.clone(),
            is_stream: method.streaming() != Streaming::Unary,
            input: BytesMut::new(),
            levels: Vec::new(),
        }
    }

    /// Takes the next bytes of the call, and appends what they say.
    ///
    /// # Errors
    /// If they are no response.
    pub fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), MalformedResponse> {
        self.input.extend_from_slice(bytes);
        while self.step(out)? {}
        Ok(())
    }

    /// Whether all that has come was written.
    pub fn is_whole(&self) -> bool {
        self.levels.is_empty() && self.input.is_empty()
    }

    /// Goes on by a message or a value. Returns false if it has not come as a whole.
    fn step(&mut self, out: &mut Vec<u8>) -> Result<bool, MalformedResponse> {
        let depth = self.levels.len();
        let Some(level) = self.levels.last_mut() else { return Ok(self.begin(out)) };
        if level.left == 0 {
            self.end_message(out);
            return Ok(true);
        }
        let here = &self.input[..self.input.len().min(level.left)];
        let Some(key) = Key::read(here)? else {
            let is_cut = here.len() == level.left;
            return if is_cut { Err(MalformedResponse) } else { Ok(false) };
        };
        let bytes = key.bytes.checked_add(key.value_bytes).ok_or(MalformedResponse)?;
        let left = level.left.checked_sub(bytes).ok_or(MalformedResponse)?;
        let field = level.message.get_field(key.field);
        if let Some(field) = &field
            && let Kind::Message(message) = field.kind()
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
        let value = if key.has_length { Scalar::Bytes(value) } else { Scalar::number(&value)? };
        // A field of a later release is passed over.
        if let Some(field) = field.filter(|field| !value.is_default_of(field)) {
            level.begin_value(&field, out);
            value.write(&field.kind(), out)?;
        }
        Ok(true)
    }

    /// Begins a response, if its prefix is here.
    fn begin(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(&[_, length @ ..]) = self.input.first_chunk::<PREFIX_BYTES>() else {
            return false;
        };
        self.input.advance(PREFIX_BYTES);
        if self.is_stream {
            out.extend_from_slice(b"{\"result\":");
        }
        self.begin_message(self.message.clone(), u32::from_be_bytes(length) as usize, out);
        true
    }

    fn begin_message(&mut self, message: MessageDescriptor, left: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        self.levels.push(Level { message, left, has_fields: false, list: None });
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

impl Level {
    /// Writes what stands before a value: the name of its field, unless its list is open.
    fn begin_value(&mut self, field: &FieldDescriptor, out: &mut Vec<u8>) {
        let continues = self.list == Some(field.number());
        if !continues && self.list.take().is_some() {
            out.push(b']');
        }
        if self.has_fields {
            out.push(b',');
        }
        self.has_fields = true;
        if !continues {
            out.push(b'"');
            out.extend_from_slice(field.name().as_bytes());
            out.extend_from_slice(b"\":");
            if field.is_list() {
                out.push(b'[');
                self.list = Some(field.number());
            }
        }
    }
}

impl Key {
    /// Reads a key. Nothing if more bytes must come.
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

/// Returns a number and how many bytes it takes. Nothing if more bytes must come.
fn read_varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, MalformedResponse> {
    /// Bytes that 64 bits take.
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

/// A value that is no message.
enum Scalar {
    Number(u64),
    Bytes(Bytes),
}

impl Scalar {
    /// Reads a number. Those of a fixed length, which no response has, are as good as zero.
    fn number(bytes: &[u8]) -> Result<Self, MalformedResponse> {
        Ok(Self::Number(read_varint(bytes)?.map_or(0, |(number, _)| number)))
    }

    /// Whether the field is as good as missing.
    fn is_default_of(&self, field: &FieldDescriptor) -> bool {
        let is_zero = match self {
            Self::Number(number) => *number == 0,
            Self::Bytes(bytes) => bytes.is_empty(),
        };
        is_zero && !field.is_list() && !field.supports_presence()
    }

    fn write(&self, kind: &Kind, out: &mut Vec<u8>) -> Result<(), MalformedResponse> {
        let written = match (self, kind) {
            (Self::Number(number), Kind::Bool) => write!(out, "{}", *number != 0),
            // 32 bits are a number in JSON, 64 bits are not: many readers keep 53 of them.
            (Self::Number(number), Kind::Int32) => write!(out, "{}", *number as i32),
            (Self::Number(number), Kind::Uint32) => write!(out, "{}", *number as u32),
            (Self::Number(number), Kind::Int64) => write!(out, "\"{}\"", number.cast_signed()),
            (Self::Number(number), Kind::Uint64) => write!(out, "\"{number}\""),
            (Self::Number(number), Kind::Enum(values)) => {
                let number = *number as i32;
                match values.get_value(number) {
                    Some(value) => write!(out, "\"{}\"", value.name()),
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
        written.expect("a vector takes everything");
        Ok(())
    }
}

fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = BASE64_STANDARD.encode_slice(bytes, &mut out[start..]);
    out.truncate(start + written.expect("there is room for four letters for three bytes"));
    out.push(b'"');
}
