//! Decodes HTTP/1 request bodies, with either a fixed length or chunked encoding.

use std::fmt;

/// Maximum length of a chunk size line or trailer line.
const LINE_BYTES_MAX: usize = 4096;
/// Maximum total size of the trailers.
const TRAILER_BYTES_MAX: usize = 64 << 10;

/// Incremental decoder for a request body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyDecoder(BodyState);

/// The decoder's state: the input that it expects next.
#[derive(Clone, Debug, PartialEq, Eq)]
enum BodyState {
    /// The remaining bytes of a fixed-length body.
    FixedLength(u64),
    /// A chunk size line.
    Length,
    /// The remaining bytes of the current chunk.
    Chunk(u64),
    /// The CRLF after a chunk.
    ChunkEnd,
    /// Trailer lines. Holds the number of trailer bytes read so far.
    Trailer(usize),
    /// The body is complete.
    End,
}

/// A body decoding error. The messages are Go's, because v2 API clients see them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BodyError(pub &'static str);

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for BodyError {}

impl BodyDecoder {
    /// Creates a decoder for a body of `length` bytes.
    pub fn fixed_length(length: u64) -> Self {
        Self(if length == 0 { BodyState::End } else { BodyState::FixedLength(length) })
    }

    /// Creates a decoder for a chunked body.
    pub fn chunked() -> Self {
        Self(BodyState::Length)
    }

    /// Returns whether the body is complete.
    pub fn is_end(&self) -> bool {
        self.0 == BodyState::End
    }

    /// Decodes body bytes from `input` and appends them to `body`. Returns the number of input
    /// bytes consumed. The caller must pass the remainder again with more input, unless the body is
    /// complete and it belongs to the next request.
    ///
    /// # Errors
    /// Fails if the chunked encoding is malformed. The connection must then be closed.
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

    /// Decodes one element. Returns the bytes consumed and the next state, or `None` if more input
    /// is needed.
    fn step(
        &self,
        rest: &[u8],
        body: &mut Vec<u8>,
    ) -> Result<Option<(usize, BodyState)>, BodyError> {
        if rest.is_empty() {
            return Ok(None);
        }

        let mut take = |left: u64| {
            let length = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
            body.extend_from_slice(&rest[..length]);
            (length, left - length as u64)
        };

        Ok(match self.0 {
            BodyState::End => None,
            BodyState::FixedLength(left) => Some(match take(left) {
                (length, 0) => (length, BodyState::End),
                (length, left) => (length, BodyState::FixedLength(left)),
            }),
            BodyState::Chunk(left) => Some(match take(left) {
                (length, 0) => (length, BodyState::ChunkEnd),
                (length, left) => (length, BodyState::Chunk(left)),
            }),
            BodyState::ChunkEnd => match rest {
                [b'\r', b'\n', ..] => Some((2, BodyState::Length)),
                [b'\r'] => None,
                _ => return Err(BodyError("malformed chunked encoding")),
            },
            BodyState::Length => match line(rest)? {
                Some(line) => Some((line.len() + 1, chunk(line)?)),
                None => None,
            },
            BodyState::Trailer(bytes) => match line(rest)? {
                Some(line @ (b"" | b"\r")) => Some((line.len() + 1, BodyState::End)),
                // Trailers are discarded.
                Some(line) if bytes + line.len() < TRAILER_BYTES_MAX => {
                    Some((line.len() + 1, BodyState::Trailer(bytes + line.len() + 1)))
                }
                Some(_) => return Err(BodyError("suspiciously long trailer after chunked body")),
                None => None,
            },
        })
    }
}

/// Returns the first line without its LF, or `None` if the line is incomplete.
fn line(rest: &[u8]) -> Result<Option<&[u8]>, BodyError> {
    match memchr::memchr(b'\n', rest) {
        Some(length) if length < LINE_BYTES_MAX => Ok(Some(&rest[..length])),
        None if rest.len() < LINE_BYTES_MAX => Ok(None),
        Some(_) | None => Err(BodyError("header line too long")),
    }
}

/// Parses a chunk size line: a hex length, optionally followed by extensions.
fn chunk(line: &[u8]) -> Result<BodyState, BodyError> {
    /// Number of hex digits in a 64-bit length.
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
        0 => Ok(BodyState::Trailer(0)),
        length => Ok(BodyState::Chunk(length)),
    }
}
