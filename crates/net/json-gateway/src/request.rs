//! Converts JSON requests to protobuf, such as `{"key":"Zm9v","limit":"5"}` to an encoded
//! `RangeRequest`.
//!
//! Fields may use their `.proto` name or camel case. Numbers may be quoted, and enum values may be
//! names or numbers. `null` means absent. Unknown fields and unknown enum names are ignored.

use bytes::BytesMut;
use prost::encoding::{WireType, encode_key, encode_varint};
use quoin_gocompat::{JsonEnd, JsonScanner};
use thiserror::Error;

use crate::bytes_field::decode_base64;
use crate::json::{JsonToken, JsonTokens, is_in_word};
use crate::schema::{FieldSchema, Kind, MessageSchema};
use crate::{DEPTH_MAX, GatewayMethod, PREFIX_BYTES};

/// Maximum JSON nesting depth, as in Go.
const JSON_DEPTH_MAX: usize = 10_000;

/// An invalid JSON request. The message matches Go's `encoding/json` or `protojson`.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct InvalidJsonRequest(String);

/// Incrementally parses a sequence of JSON requests from input that arrives in chunks.
#[derive(Debug)]
pub struct RequestReader {
    method: &'static GatewayMethod,
    scanner: JsonScanner,
    /// Buffered input that has not yet been returned as a request.
    text: BytesMut,
    /// Number of bytes of `text` that the scanner has consumed.
    scanned: usize,
}

impl RequestReader {
    /// Creates a reader for the requests of `method`.
    pub fn new(method: &'static GatewayMethod) -> Self {
        let scanner = JsonScanner::new(JSON_DEPTH_MAX);
        Self { method, scanner, text: BytesMut::new(), scanned: 0 }
    }

    /// Appends a chunk of input.
    pub fn push(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
    }

    /// Returns the number of buffered bytes that have not yet been returned as a request.
    pub fn buffered_bytes(&self) -> usize {
        self.text.len()
    }

    /// Returns the next request as a length-prefixed gRPC message, or `None` if more input is
    /// needed.
    ///
    /// # Errors
    /// Fails if the request is invalid. The rest of the input cannot be read after an error.
    pub fn next_request(&mut self) -> Result<Option<Vec<u8>>, InvalidJsonRequest> {
        let length = self.scanner.scan(&self.text[self.scanned..]).map_err(InvalidJsonRequest)?;
        match length {
            Some(length) => self.take(self.scanned + length).map(Some),
            None => {
                // Discard whitespace between requests so that it does not count as a partial
                // request.
                if self.scanner.end() == JsonEnd::Empty {
                    self.text.clear();
                }
                self.scanned = self.text.len();
                Ok(None)
            }
        }
    }

    /// Returns the final request, if any, at the end of the input. Only a bare number needs the end
    /// of the input to be complete.
    ///
    /// # Errors
    /// Fails if the remaining input is truncated or invalid.
    pub fn last_request(&mut self) -> Result<Option<Vec<u8>>, InvalidJsonRequest> {
        match self.scanner.end() {
            JsonEnd::Empty => Ok(None),
            JsonEnd::Complete => self.take(self.text.len()).map(Some),
            JsonEnd::Truncated => Err(InvalidJsonRequest("unexpected EOF".to_owned())),
        }
    }

    /// Removes the first `length` buffered bytes and encodes them as a gRPC message.
    fn take(&mut self, length: usize) -> Result<Vec<u8>, InvalidJsonRequest> {
        let value = self.text.split_to(length);
        self.scanner = JsonScanner::new(JSON_DEPTH_MAX);
        self.scanned = 0;
        let mut out = vec![0; PREFIX_BYTES];
        let mut tokens = JsonTokens::new(&value);
        write_message(&mut tokens, self.method.request, &mut out, 1).map_err(InvalidJsonRequest)?;
        let length = u32::try_from(out.len() - PREFIX_BYTES)
            .map_err(|_| InvalidJsonRequest("the message is too long".to_owned()))?;
        out[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(out)
    }
}

/// Converts the JSON of one of `method`'s responses back to protobuf. Ignores unknown fields.
///
/// # Errors
/// Fails if `json` is not such a response.
pub fn read_response(method: &GatewayMethod, json: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    write_message(&mut JsonTokens::new(json), method.response, &mut out, 1)?;
    Ok(out)
}

/// Encodes the next JSON value as `message` and appends it to `out`.
fn write_message(
    tokens: &mut JsonTokens<'_>,
    message: &MessageSchema,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err("proto: exceeded max recursion depth".to_owned());
    }
    let first = tokens.next()?;
    if first.raw != "{" {
        return Err(tokens.unexpected(&first));
    }

    let mut seen = Vec::new();
    let mut seen_oneofs = Vec::new();
    loop {
        let name = tokens.next()?;
        let Some(text) = &name.text else { return Ok(()) };

        let is_named = |field: &&FieldSchema| field.json_name == text || field.name == text;
        let Some(field) = message.fields.iter().find(is_named) else {
            tokens.skip_value()?;
            continue;
        };

        if seen.contains(&field.number) {
            return Err(tokens.error(&name, &format!("duplicate field {}", name.raw)));
        }
        seen.push(field.number);

        let value = tokens.next()?;
        if value.raw == "null" {
            continue;
        }
        if field.is_list {
            write_list(tokens, &value, field, out, depth)?;
            continue;
        }

        if let Some(oneof) = field.oneof {
            if seen_oneofs.contains(&oneof) {
                let raw = name.raw;
                let text = format!("error parsing {raw}, oneof {oneof} is already set");
                return Err(tokens.error(&name, &text));
            }
            seen_oneofs.push(oneof);
        }
        write_value(tokens, value, field, out, depth)?;
    }
}

fn write_list(
    tokens: &mut JsonTokens<'_>,
    first: &JsonToken<'_>,
    field: &FieldSchema,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), String> {
    if first.raw != "[" {
        return Err(tokens.unexpected(first));
    }
    loop {
        let value = tokens.next()?;
        if matches!(value.raw, "]" | "") {
            return Ok(());
        }
        write_value(tokens, value, field, out, depth)?;
    }
}

/// Encodes one field value, with its protobuf key, and appends it to `out`.
fn write_value(
    tokens: &mut JsonTokens<'_>,
    value: JsonToken<'_>,
    field: &FieldSchema,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), String> {
    if let Kind::Message(message) = field.kind {
        tokens.put_back(&value);
        return write_nested(tokens, message, field, out, depth);
    }

    match scalar(&value, field) {
        Some(RequestScalar::Number(number)) => {
            encode_key(field.number, WireType::Varint, out);
            encode_varint(number, out);
        }
        Some(RequestScalar::Bytes(bytes)) => {
            encode_key(field.number, WireType::LengthDelimited, out);
            encode_varint(bytes.len() as u64, out);
            out.extend_from_slice(&bytes);
        }
        Some(RequestScalar::UnknownEnumName) => {}
        None => {
            let (kind, name) = (kind_name(&field.kind), field.json_name);
            let text = format!("invalid value for {kind} field {name}: {}", value.raw);
            return Err(tokens.error(&value, &text));
        }
    }
    Ok(())
}

/// Writes the next JSON object as a length-delimited `field` of a message at `depth`.
fn write_nested(
    tokens: &mut JsonTokens<'_>,
    message: &MessageSchema,
    field: &FieldSchema,
    out: &mut Vec<u8>,
    depth: usize,
) -> Result<(), String> {
    encode_key(field.number, WireType::LengthDelimited, out);
    let start = out.len();
    write_message(tokens, message, out, depth + 1)?;

    // Inserting the length shifts the message body, which is usually short.
    let mut length = Vec::new();
    encode_varint((out.len() - start) as u64, &mut length);
    out.splice(start..start, length);
    Ok(())
}

/// A non-message field value in its wire representation.
enum RequestScalar {
    Number(u64),
    Bytes(Vec<u8>),
    /// An unknown enum name, which is ignored.
    UnknownEnumName,
}

fn scalar(value: &JsonToken<'_>, field: &FieldSchema) -> Option<RequestScalar> {
    let text = value.text.as_deref();
    let number = || {
        let raw = match text {
            Some(text) => number_in_text(text)?,
            None => value.raw,
        };
        integer(raw)
    };
    // Protobuf sign-extends negative numbers to 64 bits, even for an enum.
    let signed = |number: i64| RequestScalar::Number(number.cast_unsigned());

    match field.kind {
        Kind::Bool => match value.raw {
            "true" => Some(RequestScalar::Number(1)),
            "false" => Some(RequestScalar::Number(0)),
            _ => None,
        },
        Kind::Int64 => i64::try_from(number()?).ok().map(signed),
        Kind::Uint32 => {
            u32::try_from(number()?).ok().map(|number| RequestScalar::Number(number.into()))
        }
        Kind::Uint64 => u64::try_from(number()?).ok().map(RequestScalar::Number),
        Kind::Enum(values) => match text {
            Some(name) => match values.iter().find(|(known, _)| *known == name) {
                Some(&(_, number)) => Some(signed(number.into())),
                None => Some(RequestScalar::UnknownEnumName),
            },
            None => i32::try_from(integer(value.raw)?).ok().map(|number| signed(number.into())),
        },
        Kind::String => text.map(|text| RequestScalar::Bytes(text.as_bytes().to_vec())),
        Kind::Bytes => decode_base64(text?).map(RequestScalar::Bytes),
        Kind::Message(_) => None,
    }
}

/// Returns the number at the start of a quoted value. Returns `None` if a letter or digit follows
/// the number, or if `text` has leading or trailing whitespace.
fn number_in_text(text: &str) -> Option<&str> {
    if text.trim() != text {
        return None;
    }
    let mut scanner = JsonScanner::new(0);
    let length = match scanner.scan(text.as_bytes()).ok()? {
        Some(length) => length,
        None if scanner.end() == JsonEnd::Complete => text.len(),
        None => return None,
    };
    let (number, rest) = text.split_at(length);
    let is_whole = !rest.bytes().next().is_some_and(is_in_word);
    is_whole.then_some(number)
}

/// Parses a JSON number in any notation as an integer: `10e-1` is 1. Returns `None` if the number
/// is not integral.
fn integer(number: &str) -> Option<i128> {
    /// Number of decimal digits in `u64::MAX`.
    const DIGITS_MAX: usize = 20;

    let (is_negative, number) = match number.strip_prefix('-') {
        Some(number) => (true, number),
        None => (false, number),
    };
    if !number.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }

    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    if whole.is_empty() && fraction.is_empty() {
        return Some(0);
    }

    let exponent = exponent.parse::<i32>().ok()?;
    let shift = usize::try_from(exponent.unsigned_abs()).ok()?;
    let digits = if exponent < 0 {
        let (digits, zeros) = whole.split_at_checked(whole.len().checked_sub(shift)?)?;
        let is_integer = fraction.is_empty() && zeros.bytes().all(|digit| digit == b'0');
        is_integer.then(|| digits.to_owned())?
    } else {
        let zeros = shift.checked_sub(fraction.len())?;
        if whole.len() + shift > DIGITS_MAX {
            return None;
        }
        format!("{whole}{fraction}{}", "0".repeat(zeros))
    };

    let value = digits.parse::<i128>().ok()?;
    Some(if is_negative { -value } else { value })
}

/// Returns the `.proto` name of a field type, for error messages.
fn kind_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::Int64 => "int64",
        Kind::Uint32 => "uint32",
        Kind::Uint64 => "uint64",
        Kind::Enum(_) => "enum",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Message(_) => "message",
    }
}
