//! Serializes HTTP/1 response heads in the format of Go's `net/http`.

use http::header::CONNECTION;
use http::{HeaderMap, HeaderName, StatusCode, Version};

/// The interim response to `Expect: 100-continue`.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The framing of a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFraming {
    /// No body, and no `Content-Length` header.
    None,
    /// A body with this `Content-Length`.
    FixedLength(u64),
    /// A body with chunked transfer encoding.
    Chunked,
    /// A body that is terminated by closing the connection.
    UntilClose,
}

/// The status line and headers of an HTTP/1 response.
#[derive(Clone, Copy, Debug)]
pub struct ResponseHead<'a> {
    /// The HTTP version of the request.
    pub version: Version,
    /// The status code.
    pub status: StatusCode,
    /// The response headers, excluding `Connection`, `Date` and the body framing headers, which are
    /// generated.
    pub headers: &'a HeaderMap,
    /// The value of the `Date` header.
    pub date: &'a str,
    /// The framing of the body.
    pub body: BodyFraming,
    /// Whether the connection stays open for another request.
    pub keeps_alive: bool,
}

impl ResponseHead<'_> {
    /// Appends the head to `out`, including the terminating empty line.
    pub fn write(&self, out: &mut Vec<u8>) {
        let is_10 = self.version == Version::HTTP_10;
        out.extend_from_slice(if is_10 { b"HTTP/1.0 " } else { b"HTTP/1.1 " });
        out.extend_from_slice(self.status.as_str().as_bytes());
        out.push(b' ');
        out.extend_from_slice(self.status.canonical_reason().unwrap_or_default().as_bytes());
        out.extend_from_slice(b"\r\n");

        for (name, value) in self.headers.iter().filter(|(name, _)| **name != CONNECTION) {
            push_title_case(out, name);
            out.extend_from_slice(b": ");
            out.extend_from_slice(value.as_bytes());
            out.extend_from_slice(b"\r\n");
        }

        out.extend_from_slice(b"Date: ");
        out.extend_from_slice(self.date.as_bytes());
        match self.body {
            BodyFraming::FixedLength(length) => {
                out.extend_from_slice(b"\r\nContent-Length: ");
                out.extend_from_slice(length.to_string().as_bytes());
            }
            BodyFraming::Chunked => out.extend_from_slice(b"\r\nTransfer-Encoding: chunked"),
            BodyFraming::None | BodyFraming::UntilClose => {}
        }

        // Send `Connection` only if it differs from the version's default.
        match (is_10, self.keeps_alive) {
            (true, true) => out.extend_from_slice(b"\r\nConnection: keep-alive"),
            (false, false) => out.extend_from_slice(b"\r\nConnection: close"),
            (true, false) | (false, true) => {}
        }
        out.extend_from_slice(b"\r\n\r\n");
    }
}

fn push_title_case(out: &mut Vec<u8>, name: &HeaderName) {
    let mut begins_word = true;
    for byte in name.as_str().bytes() {
        out.push(if begins_word { byte.to_ascii_uppercase() } else { byte });
        begins_word = byte == b'-';
    }
}
