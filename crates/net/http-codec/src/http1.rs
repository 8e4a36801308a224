//! HTTP/1 as a value: the head of a request, the bytes of its body, the head of a response.
//!
//! What is refused, and with which words, follows Go's `net/http` and the multiplexer that etcd has
//! before it, because clients see both.
//!
//! Invariants:
//! - A head and the lines between chunks are bounded by the caller's buffer and by the constants
//!   here.
//! - A request never has two lengths: chunks win over `Content-Length`, and two different lengths
//!   are refused.
//!
//! Not here: sockets, time limits, what a request means.

mod body;
mod response;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, Version};

pub use body::{BodyDecoder, BodyError};
pub use response::{CONTINUE, ResponseBody, ResponseHead};

/// Bytes that the head of a request may have, as in Go: a mebibyte and a buffer.
pub const HEAD_BYTES_MAX: usize = (1 << 20) + 4096;

/// What a request says before its body.
#[derive(Debug)]
pub struct RequestHead {
    /// The method.
    pub method: Method,
    /// What the request is for.
    pub target: Uri,
    /// [`Version::HTTP_10`], or [`Version::HTTP_11`] for everything later.
    pub version: Version,
    /// The header fields.
    pub headers: HeaderMap,
    /// How the body is read.
    pub body: BodyDecoder,
    /// Whether the client wants to send another request on this connection.
    pub keeps_alive: bool,
    /// What must be said before the client sends the body.
    pub expectation: Expectation,
}

/// What the field `Expect` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// Nothing.
    None,
    /// The body comes after [`CONTINUE`].
    Continue,
    /// Something that no server knows.
    Unknown,
}

/// Why the head of a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The first line is not one of HTTP/1. The connection ends without a response.
    NotHttp1,
    /// A rule is broken; the reason is empty where Go does not say it.
    Malformed(&'static str),
    /// The body is encoded in a way that is not known.
    UnknownEncoding,
    /// The head is longer than [`HEAD_BYTES_MAX`].
    TooLarge,
}

/// The refusal of a head that is not HTTP.
pub const MALFORMED: Refusal = Refusal::Malformed("");

impl Refusal {
    /// Returns the whole response. The connection ends after it.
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

/// Returns the length of the head at the front of `input`, with the empty line that ends it. The
/// first `searched` bytes were looked at before, so a head that arrives byte by byte costs no more
/// than another.
pub fn head_length(input: &[u8], searched: usize) -> Option<usize> {
    // The end may have begun in what was looked at: a line feed, and a carriage return behind it.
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
    /// Reads a head with the empty line that ends it.
    ///
    /// # Errors
    /// If it breaks a rule. Of several the one is named that Go finds first.
    pub fn parse(head: &Bytes) -> Result<Self, Refusal> {
        let mut lines = Lines { head, at: 0 };
        let first = lines.next().ok_or(Refusal::NotHttp1)?;
        let (method, target, version) = request_line(&head[first.0..first.1])?;
        let method = Method::from_bytes(method).map_err(|_| MALFORMED)?;
        let target = target_of(&method, head.slice_ref(target))?;
        let (headers, broken) = fields(lines)?;
        let body = body_of(&headers, version)?;
        check_host(&headers, version)?;
        if let Some(reason) = broken {
            return Err(Refusal::Malformed(reason));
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

/// The lines of a head, as ranges without their ends. The empty line is the end.
struct Lines<'a> {
    head: &'a Bytes,
    at: usize,
}

impl Iterator for Lines<'_> {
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

/// Splits `GET /path HTTP/1.1`.
fn request_line(line: &[u8]) -> Result<(&[u8], &[u8], Version), Refusal> {
    let mut parts = line.splitn(3, |byte| *byte == b' ');
    let (Some(method), Some(target), Some(protocol)) = (parts.next(), parts.next(), parts.next())
    else {
        return Err(Refusal::NotHttp1);
    };
    let version = match protocol.strip_prefix(b"HTTP/1.") {
        Some(b"0") => Version::HTTP_10,
        Some([b'1'..=b'9']) => Version::HTTP_11,
        _ => return Err(Refusal::NotHttp1),
    };
    Ok((method, target, version))
}

fn target_of(method: &Method, target: Bytes) -> Result<Uri, Refusal> {
    // A name without a path, which `Uri` would take for a host, is meant only by CONNECT.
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

/// Reads the fields. Beside them comes what is wrong with one, if nothing worse is found.
fn fields(lines: Lines<'_>) -> Result<(HeaderMap, Option<&'static str>), Refusal> {
    /// Fields that most clients send.
    const USUAL: usize = 8;
    let head = lines.head;
    let mut headers = HeaderMap::with_capacity(USUAL);
    let mut broken = None;
    let mut lines = lines.peekable();
    while let Some((begin, end)) = lines.next() {
        let line = &head[begin..end];
        let colon = memchr::memchr(b':', line).ok_or(MALFORMED)?;
        if line.starts_with(b" ") || line.starts_with(b"\t") {
            return Err(MALFORMED);
        }
        let mut value = head.slice_ref(line[colon + 1..].trim_ascii());
        // A line that begins with a blank goes on with the one before.
        let is_more = |(begin, _): &(usize, usize)| matches!(head[*begin], b' ' | b'\t');
        while let Some((begin, end)) = lines.next_if(is_more) {
            value = [&value[..], b" ", head[begin..end].trim_ascii()].concat().into();
        }
        let name = HeaderName::from_bytes(&line[..colon]);
        match (name, HeaderValue::from_maybe_shared(value)) {
            (Ok(name), Ok(value)) => {
                headers.try_append(name, value).map_err(|_| Refusal::TooLarge)?;
            }
            (Err(_), _) => broken = broken.or(Some("invalid header name")),
            (_, Err(_)) => broken = broken.or(Some("invalid header value")),
        }
    }
    Ok((headers, broken))
}

fn body_of(headers: &HeaderMap, version: Version) -> Result<BodyDecoder, Refusal> {
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter().map(HeaderValue::as_bytes);
    let length = lengths.next();
    // Two readers that believe different lengths see different requests.
    if lengths.any(|other| Some(other) != length) {
        return Err(MALFORMED);
    }
    let mut encodings = headers.get_all(TRANSFER_ENCODING).iter();
    // Version 1.0 does not have the field, so it means nothing there.
    if let Some(encoding) = encodings.next().filter(|_| version == Version::HTTP_11) {
        let is_chunked = encoding.as_bytes().eq_ignore_ascii_case(b"chunked");
        let is_known = is_chunked && encodings.next().is_none();
        return if is_known { Ok(BodyDecoder::chunked()) } else { Err(Refusal::UnknownEncoding) };
    }
    let Some(length) = length else { return Ok(BodyDecoder::counted(0)) };
    // `parse` takes a sign, which the standard does not.
    let digits = std::str::from_utf8(length).ok().filter(|_| length.iter().all(u8::is_ascii_digit));
    let length = digits.and_then(|digits| digits.parse::<i64>().ok()).ok_or(MALFORMED)?;
    Ok(BodyDecoder::counted(length.cast_unsigned()))
}

fn check_host(headers: &HeaderMap, version: Version) -> Result<(), Refusal> {
    let mut hosts = headers.get_all(HOST).iter();
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(MALFORMED);
    }
    match host {
        None if version == Version::HTTP_11 => {
            Err(Refusal::Malformed("missing required Host header"))
        }
        Some(host) if !host.as_bytes().iter().all(|byte| is_of_host(*byte)) => {
            Err(Refusal::Malformed("malformed Host header"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether a byte may stand in a host with its port.
fn is_of_host(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(&byte)
}

#[cfg(test)]
mod tests;
