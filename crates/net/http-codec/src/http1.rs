//! HTTP/1 without I/O: parses request heads and bodies, and serializes response heads.
//!
//! Validation and error messages match Go's `net/http` and the connection multiplexer that etcd
//! puts in front of it, because clients observe both.
//!
//! Invariants:
//! - The size of a request head and of chunk framing lines is bounded by the caller's buffer and by
//!   the constants in this module.
//! - A request's length is unambiguous: chunked encoding overrides `Content-Length`, and
//!   conflicting lengths are rejected.
//!
//! The caller handles sockets and timeouts.

mod body;
mod response;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, Version};

pub use body::{BodyDecoder, BodyError};
pub use response::{BodyFraming, CONTINUE, ResponseHead};

/// Maximum size of a request head. As in Go, 1 MiB plus one read buffer.
pub const HEAD_BYTES_MAX: usize = (1 << 20) + 4096;

/// The request line and headers of an HTTP/1 request.
#[derive(Debug)]
pub struct RequestHead {
    /// The request method.
    pub method: Method,
    /// The request target.
    pub target: Uri,
    /// [`Version::HTTP_10`], or [`Version::HTTP_11`] for any later 1.x version.
    pub version: Version,
    /// The request headers.
    pub headers: HeaderMap,
    /// The decoder for the request body.
    pub body: BodyDecoder,
    /// Whether the client wants to reuse the connection for another request.
    pub keeps_alive: bool,
    /// The interim response that the client expects before it sends the body.
    pub expectation: Expectation,
}

/// The value of a request's `Expect` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// The header is absent or empty.
    None,
    /// The client sends the body after it receives [`CONTINUE`].
    Continue,
    /// An unsupported expectation.
    Unknown,
}

/// The reason why a request head is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadError {
    /// The request line is not HTTP/1. The connection closes without a response.
    NotHttp1,
    /// The head is malformed. The reason is empty in the cases where Go reports none.
    Malformed(&'static str),
    /// The `Transfer-Encoding` is not supported.
    UnknownEncoding,
    /// The head is longer than [`HEAD_BYTES_MAX`].
    TooLarge,
}

/// A malformed head, rejected with a plain `400 Bad Request`.
pub const MALFORMED: HeadError = HeadError::Malformed("");

impl HeadError {
    /// Returns the complete error response. The caller closes the connection after sending it.
    pub fn response(self) -> Vec<u8> {
        const HEADERS: &str =
            "Content-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n";
        let (status, text) = match self {
            Self::NotHttp1 => return Vec::new(),
            Self::Malformed("") => ("400 Bad Request".to_owned(), None),
            Self::Malformed(reason) => (format!("400 Bad Request: {reason}"), None),
            Self::UnknownEncoding => {
                ("501 Not Implemented".to_owned(), Some("Unsupported transfer encoding"))
            }
            Self::TooLarge => ("431 Request Header Fields Too Large".to_owned(), None),
        };
        let text = text.unwrap_or(&status);
        format!("HTTP/1.1 {status}\r\n{HEADERS}{text}").into_bytes()
    }
}

/// Returns the length of the request head at the front of `input`, including the terminating empty
/// line, or `None` if it is incomplete. Skips the first `searched` bytes, which an earlier call
/// scanned, so a head that arrives byte by byte is still scanned in linear time.
pub fn head_length(input: &[u8], searched: usize) -> Option<usize> {
    // Back up two bytes: the terminator may have started with an LF and a CR that were already
    // scanned.
    let mut from = searched.saturating_sub(2);
    while let Some(line_feed) = memchr::memchr(b'\n', input.get(from..)?) {
        from += line_feed + 1;
        match input.get(from..)? {
            [b'\n', ..] => return Some(from + 1),
            [b'\r', b'\n', ..] => return Some(from + 2),
            _ => {}
        }
    }
    None
}

impl RequestHead {
    /// Parses a complete request head, including the terminating empty line.
    ///
    /// # Errors
    /// Fails if the head is invalid. If it has several errors, returns the one that Go reports.
    pub fn parse(head: &Bytes) -> Result<Self, HeadError> {
        let mut lines = HeadLines { head, at: 0 };
        let first = lines.next().ok_or(HeadError::NotHttp1)?;
        let (method, target, version) = request_line(&head[first.0..first.1])?;
        let method = Method::from_bytes(method).map_err(|_| MALFORMED)?;
        let target = target_of(&method, head.slice_ref(target))?;

        let (headers, field_error) = fields(lines)?;
        let body = body_of(&headers, version)?;
        check_host(&headers, version)?;
        if let Some(reason) = field_error {
            return Err(HeadError::Malformed(reason));
        }

        let has = |token: &str| {
            let values = headers.get_all(CONNECTION).into_iter();
            let mut tokens = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
            tokens.any(|it| it.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
        };
        let keeps_alive = !has("close") && (version == Version::HTTP_11 || has("keep-alive"));

        let expectation = match headers.get(EXPECT).map(HeaderValue::as_bytes) {
            None | Some(b"") => Expectation::None,
            Some(value) if value.eq_ignore_ascii_case(b"100-continue") => Expectation::Continue,
            Some(_) => Expectation::Unknown,
        };
        Ok(Self { method, target, version, headers, body, keeps_alive, expectation })
    }
}

/// Iterates over the lines of a head as byte ranges, excluding line terminators. Stops at the empty
/// line.
struct HeadLines<'a> {
    head: &'a Bytes,
    at: usize,
}

impl Iterator for HeadLines<'_> {
    type Item = (usize, usize);

    fn next(&mut self) -> Option<(usize, usize)> {
        let begin = self.at;
        let length = memchr::memchr(b'\n', self.head.get(begin..)?)?;
        self.at = begin + length + 1;
        let line = &self.head[begin..begin + length];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        (!line.is_empty()).then_some((begin, begin + line.len()))
    }
}

/// Splits a request line such as `GET /path HTTP/1.1` into method, target and version.
fn request_line(line: &[u8]) -> Result<(&[u8], &[u8], Version), HeadError> {
    let mut parts = line.splitn(3, |byte| *byte == b' ');
    let (Some(method), Some(target), Some(protocol)) = (parts.next(), parts.next(), parts.next())
    else {
        return Err(HeadError::NotHttp1);
    };
    let version = match protocol.strip_prefix(b"HTTP/1.") {
        Some(b"0") => Version::HTTP_10,
        Some([b'1'..=b'9']) => Version::HTTP_11,
        _ => return Err(HeadError::NotHttp1),
    };
    Ok((method, target, version))
}

fn target_of(method: &Method, target: Bytes) -> Result<Uri, HeadError> {
    // `Uri` would parse a bare name as a host, which is valid only for CONNECT.
    let is_rooted = target.starts_with(b"/") || target == "*";
    let is_absolute = target.windows(3).any(|part| part == b"://");
    if !is_rooted && !is_absolute && method != Method::CONNECT {
        return Err(MALFORMED);
    }
    let path = target.split(|byte| *byte == b'?').next().unwrap_or_default();
    let is_escape = |rest: &[u8]| rest.len() >= 2 && rest[..2].iter().all(u8::is_ascii_hexdigit);
    if !path.split(|byte| *byte == b'%').skip(1).all(is_escape) {
        return Err(MALFORMED);
    }
    Uri::from_maybe_shared(crate::target::escape(target)).map_err(|_| MALFORMED)
}

/// Parses the header lines. An invalid name or value is returned alongside the headers, because Go
/// reports other errors first.
fn fields(lines: HeadLines<'_>) -> Result<(HeaderMap, Option<&'static str>), HeadError> {
    /// Initial capacity, enough for the headers of most clients.
    const INITIAL_CAPACITY: usize = 8;

    let head = lines.head;
    let mut headers = HeaderMap::with_capacity(INITIAL_CAPACITY);
    let mut field_error = None;
    let mut lines = lines.peekable();

    while let Some((begin, end)) = lines.next() {
        let line = &head[begin..end];
        let colon = memchr::memchr(b':', line).ok_or(MALFORMED)?;
        if line.starts_with(b" ") || line.starts_with(b"\t") {
            return Err(MALFORMED);
        }

        let mut value = head.slice_ref(line[colon + 1..].trim_ascii());
        // Obsolete line folding: a line that starts with whitespace continues the previous value.
        let is_more = |(begin, _): &(usize, usize)| matches!(head[*begin], b' ' | b'\t');
        if lines.peek().is_some_and(is_more) {
            // Append to one buffer: copying the value for each line would take quadratic time.
            let mut unfolded = value.to_vec();
            while let Some((begin, end)) = lines.next_if(is_more) {
                unfolded.push(b' ');
                unfolded.extend_from_slice(head[begin..end].trim_ascii());
            }
            value = unfolded.into();
        }

        let name = HeaderName::from_bytes(&line[..colon]);
        match (name, HeaderValue::from_maybe_shared(value)) {
            (Ok(name), Ok(value)) => {
                headers.try_append(name, value).map_err(|_| HeadError::TooLarge)?;
            }
            (Err(_), _) => field_error = field_error.or(Some("invalid header name")),
            (_, Err(_)) => field_error = field_error.or(Some("invalid header value")),
        }
    }
    Ok((headers, field_error))
}

fn body_of(headers: &HeaderMap, version: Version) -> Result<BodyDecoder, HeadError> {
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter().map(HeaderValue::as_bytes);
    let length = lengths.next();
    // Conflicting lengths enable request smuggling.
    if lengths.any(|other| Some(other) != length) {
        return Err(MALFORMED);
    }
    let mut encodings = headers.get_all(TRANSFER_ENCODING).iter();
    // HTTP/1.0 has no `Transfer-Encoding`, so the header is ignored there.
    if let Some(encoding) = encodings.next().filter(|_| version == Version::HTTP_11) {
        let is_chunked = encoding.as_bytes().eq_ignore_ascii_case(b"chunked");
        let is_known = is_chunked && encodings.next().is_none();
        return if is_known { Ok(BodyDecoder::chunked()) } else { Err(HeadError::UnknownEncoding) };
    }
    let Some(length) = length else { return Ok(BodyDecoder::fixed_length(0)) };
    // `parse` accepts a leading sign, which the RFC does not allow.
    let digits = std::str::from_utf8(length).ok().filter(|_| length.iter().all(u8::is_ascii_digit));
    let length = digits.and_then(|digits| digits.parse::<i64>().ok()).ok_or(MALFORMED)?;
    Ok(BodyDecoder::fixed_length(length.cast_unsigned()))
}

fn check_host(headers: &HeaderMap, version: Version) -> Result<(), HeadError> {
    let mut hosts = headers.get_all(HOST).iter();
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(MALFORMED);
    }
    match host {
        None if version == Version::HTTP_11 => {
            Err(HeadError::Malformed("missing required Host header"))
        }
        Some(host) if !host.as_bytes().iter().all(|byte| is_host_byte(*byte)) => {
            Err(HeadError::Malformed("malformed Host header"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns whether `byte` is valid in a `Host` header.
fn is_host_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(&byte)
}

#[cfg(test)]
mod tests;
