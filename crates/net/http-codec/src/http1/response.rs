//! The head of a response, as Go's `net/http` writes it.

use http::header::CONNECTION;
use http::{HeaderMap, HeaderName, StatusCode, Version};

/// What a client that expects it gets before it sends a body.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// How a client finds the end of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseBody {
    /// There is no body, and its length is not told either.
    None,
    /// It has so many bytes.
    Counted(u64),
    /// It comes in chunks.
    Chunked,
    /// It ends with the connection.
    UntilClose,
}

/// What a response says before its body.
#[derive(Clone, Copy, Debug)]
pub struct ResponseHead<'a> {
    /// The version of the request.
    pub version: Version,
    /// The status.
    pub status: StatusCode,
    /// The fields, but for those about the connection, the body and the time.
    pub headers: &'a HeaderMap,
    /// The time, as the field `Date` has it.
    pub date: &'a str,
    /// How the body ends.
    pub body: ResponseBody,
    /// Whether another request may follow.
    pub keeps_alive: bool,
}

impl ResponseHead<'_> {
    /// Appends the head, with the empty line that ends it.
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
            ResponseBody::Counted(length) => {
                out.extend_from_slice(b"\r\nContent-Length: ");
                out.extend_from_slice(length.to_string().as_bytes());
            }
            ResponseBody::Chunked => out.extend_from_slice(b"\r\nTransfer-Encoding: chunked"),
            ResponseBody::None | ResponseBody::UntilClose => {}
        }
        // Each version is told only what it would not expect.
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
