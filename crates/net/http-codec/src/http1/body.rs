//! The body of a request: so many bytes, or chunks that each begin with their length.

use std::fmt;

/// Bytes of a line between chunks.
const LINE_BYTES_MAX: usize = 4096;
/// Bytes of all lines behind the last chunk.
const TRAILER_BYTES_MAX: usize = 64 << 10;

/// Reads a body out of what arrives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyDecoder(Expected);

/// What comes next.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Expected {
    /// So many bytes, and then the end.
    Counted(u64),
    /// The line with the length of a chunk.
    Length,
    /// So many bytes of a chunk.
    Chunk(u64),
    /// The end of the line behind a chunk.
    ChunkEnd,
    /// Lines behind the last chunk, which had so many bytes until now.
    Trailer(usize),
    /// Nothing.
    End,
}

/// What is wrong with a body, in Go's words: clients of the v2 API see them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BodyError(pub &'static str);

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for BodyError {}

impl BodyDecoder {
    /// A body of this length.
    pub fn counted(length: u64) -> Self {
        Self(if length == 0 { Expected::End } else { Expected::Counted(length) })
    }

    /// A body of chunks.
    pub fn chunked() -> Self {
        Self(Expected::Length)
    }

    /// Whether the body is complete.
    pub fn is_end(&self) -> bool {
        self.0 == Expected::End
    }

    /// Appends to `body` what `input` has of it. Returns how many bytes of `input` were used; the
    /// rest is given again with more behind it, or belongs to the next request.
    ///
    /// # Errors
    /// If the chunks are malformed. The connection is useless then.
    pub fn decode(&mut self, input: &[u8], body: &mut Vec<u8>) -> Result<usize, BodyError> {
        let mut used = 0;
        while !self.is_end() {
            let rest = &input[used..];
            let Some((length, next)) = self.step(rest, body)? else { break };
            used += length;
            self.0 = next;
        }
        Ok(used)
    }

    /// Reads one part; nothing if it has not arrived.
    fn step(
        &self,
        rest: &[u8],
        body: &mut Vec<u8>,
    ) -> Result<Option<(usize, Expected)>, BodyError> {
        if rest.is_empty() {
            return Ok(None);
        }
        let mut take = |left: u64| {
            let length = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
            body.extend_from_slice(&rest[..length]);
            (length, left - length as u64)
        };
        Ok(match self.0 {
            Expected::End => None,
            Expected::Counted(left) => Some(match take(left) {
                (length, 0) => (length, Expected::End),
                (length, left) => (length, Expected::Counted(left)),
            }),
            Expected::Chunk(left) => Some(match take(left) {
                (length, 0) => (length, Expected::ChunkEnd),
                (length, left) => (length, Expected::Chunk(left)),
            }),
            Expected::ChunkEnd => match rest {
                [b'\r', b'\n', ..] => Some((2, Expected::Length)),
                [b'\r'] => None,
                _ => return Err(BodyError("malformed chunked encoding")),
            },
            Expected::Length => match line(rest)? {
                Some(line) => Some((line.len() + 1, chunk(line)?)),
                None => None,
            },
            Expected::Trailer(bytes) => match line(rest)? {
                Some(line @ (b"" | b"\r")) => Some((line.len() + 1, Expected::End)),
                // What it says is used by nothing.
                Some(line) if bytes + line.len() < TRAILER_BYTES_MAX => {
                    Some((line.len() + 1, Expected::Trailer(bytes + line.len() + 1)))
                }
                Some(_) => return Err(BodyError("suspiciously long trailer after chunked body")),
                None => None,
            },
        })
    }
}

/// Returns the first line without its line feed, if it is whole.
fn line(rest: &[u8]) -> Result<Option<&[u8]>, BodyError> {
    match memchr::memchr(b'\n', rest) {
        Some(length) if length < LINE_BYTES_MAX => Ok(Some(&rest[..length])),
        None if rest.len() < LINE_BYTES_MAX => Ok(None),
        Some(_) | None => Err(BodyError("header line too long")),
    }
}

/// Reads the line before a chunk: its length in hexadecimal, perhaps with something behind it.
fn chunk(line: &[u8]) -> Result<Expected, BodyError> {
    /// Hexadecimal digits of a length of 64 bits.
    const DIGITS_MAX: usize = 16;
    let digits = line.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii_end();
    let mut length = 0;
    for (at, digit) in digits.iter().enumerate() {
        let value = char::from(*digit).to_digit(16);
        let value = value.ok_or(BodyError("invalid byte in chunk length"))?;
        if at == DIGITS_MAX {
            return Err(BodyError("http chunk length too large"));
        }
        length = length << 4 | u64::from(value);
    }
    match length {
        _ if digits.is_empty() => Err(BodyError("empty hex number for chunk length")),
        0 => Ok(Expected::Trailer(0)),
        length => Ok(Expected::Chunk(length)),
    }
}
