//! A minimal HTTP/1.1 client for load generation, with one request in flight on a keep-alive
//! connection. Like [`crate::http2`], it performs no I/O: the caller passes in received bytes and
//! writes the output.
//!
//! Invariants:
//! - Every started call completes exactly once, unless the caller drops the connection.
//! - Bodies are counted but not stored. A response head is limited to [`MAX_HEAD`] bytes.
//!
//! Bodies delimited by connection close are unsupported, since keep-alive servers never send them.

use crate::http2::connection::{CallStatus, CompletedCall};
use quoin_http_codec::ProtocolError;

/// Maximum length of a response head or a chunk size line.
const MAX_HEAD: usize = 1 << 16;
const HEAD_END: &[u8] = b"\r\n\r\n";
const LINE_END: &[u8] = b"\r\n";

/// The part of the response that the parser expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseParseState {
    Head,
    /// This many remaining body bytes.
    Body(u64),
    /// A chunk size line.
    Chunk,
    /// This many remaining bytes of a chunk, including its CRLF.
    ChunkBytes(u64),
    /// Trailer lines, terminated by an empty line.
    Trailer,
}

impl ResponseParseState {
    /// Returns the number of body bytes before the next framing.
    fn body_bytes(self) -> u64 {
        match self {
            Self::Body(left) => left,
            Self::ChunkBytes(left) => left.saturating_sub(LINE_END.len() as u64),
            Self::Head | Self::Chunk | Self::Trailer => 0,
        }
    }
}

/// The call in flight.
#[derive(Clone, Copy, Debug)]
struct Http1Call {
    started_ns: u64,
    status: u16,
    bytes: u64,
}

/// The client side of an HTTP/1.1 connection.
#[derive(Debug)]
pub struct Http1ClientConnection {
    call: Option<Http1Call>,
    expected: ResponseParseState,
    /// Whether the server closes the connection after this response.
    closes: bool,
    /// Buffered bytes of an incomplete head or line.
    partial: Vec<u8>,
    output: Vec<u8>,
    sent: usize,
}

impl Default for Http1ClientConnection {
    fn default() -> Self {
        Self {
            call: None,
            expected: ResponseParseState::Head,
            closes: false,
            partial: Vec::new(),
            output: Vec::new(),
            sent: 0,
        }
    }
}

impl Http1ClientConnection {
    /// Returns whether a new call can start.
    pub fn can_start(&self) -> bool {
        self.call.is_none() && !self.closes
    }

    /// Returns the number of calls in flight (zero or one).
    pub fn open_calls(&self) -> usize {
        usize::from(self.call.is_some())
    }

    /// Returns whether the current response's head has arrived but its body is incomplete.
    pub fn has_head(&self) -> bool {
        self.call.is_some() && self.expected != ResponseParseState::Head
    }

    /// Returns whether the connection has permanently stopped accepting calls.
    pub fn is_finished(&self) -> bool {
        self.closes
    }

    /// Returns the bytes waiting to be written to the socket.
    pub fn output(&self) -> &[u8] {
        &self.output[self.sent..]
    }

    /// Marks the first `count` bytes of the output as written.
    pub fn advance_output(&mut self, count: usize) {
        self.sent += count;
        if self.sent == self.output.len() {
            self.output.clear();
            self.sent = 0;
        }
    }

    /// Starts a call with a fully encoded request. The caller must check [`Self::can_start`] first.
    pub fn start(&mut self, request: &[u8], now_ns: u64) {
        self.output.extend_from_slice(request);
        self.call = Some(Http1Call { started_ns: now_ns, status: 0, bytes: 0 });
    }

    /// Processes bytes read from the socket and appends completed calls to `completions`.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) -> Result<(), ProtocolError> {
        self.receive_with(bytes, now_ns, completions, &mut |_| {})
    }

    /// Like [`Self::receive`], but also passes the response body to `on_body`, in parts.
    pub(crate) fn receive_with(
        &mut self,
        bytes: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
        on_body: &mut impl FnMut(&[u8]),
    ) -> Result<(), ProtocolError> {
        if self.partial.is_empty() {
            let used = self.parse(bytes, now_ns, completions, on_body)?;
            self.partial.extend_from_slice(&bytes[used..]);
        } else {
            let mut input = std::mem::take(&mut self.partial);
            input.extend_from_slice(bytes);
            let used = self.parse(&input, now_ns, completions, on_body)?;
            input.drain(..used);
            self.partial = input;
        }
        if self.partial.len() > MAX_HEAD {
            return Err(ProtocolError("response head is too long"));
        }
        Ok(())
    }

    /// Fails the in-flight call after the connection is lost.
    pub fn abandon(&mut self, now_ns: u64, completions: &mut Vec<CompletedCall>) {
        self.closes = true;
        if let Some(call) = self.call.take() {
            completions.push(completion(call, CallStatus::Lost, now_ns));
        }
    }

    /// Parses as much of `input` as possible and returns the number of bytes consumed.
    fn parse(
        &mut self,
        input: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
        on_body: &mut impl FnMut(&[u8]),
    ) -> Result<usize, ProtocolError> {
        let mut used = 0;
        while used < input.len() {
            let rest = &input[used..];
            let Some(call) = &mut self.call else {
                return Err(ProtocolError("response without a request"));
            };

            // `length` is the number of bytes consumed. `next` is `None` once the response is
            // complete.
            let (length, next) = match self.expected {
                ResponseParseState::Head => {
                    let Some(end) = find(rest, HEAD_END) else { return Ok(used) };
                    let head = Head::parse(&rest[..end])?;
                    self.closes |= head.closes;
                    call.status = head.status;
                    (end + HEAD_END.len(), head.body)
                }
                ResponseParseState::Body(left) => skip(rest, left, |left| match left {
                    0 => None,
                    left => Some(ResponseParseState::Body(left)),
                }),
                ResponseParseState::ChunkBytes(left) => skip(rest, left, |left| match left {
                    0 => Some(ResponseParseState::Chunk),
                    left => Some(ResponseParseState::ChunkBytes(left)),
                }),
                ResponseParseState::Chunk => {
                    let Some(end) = find(rest, LINE_END) else { return Ok(used) };
                    (end + LINE_END.len(), Some(chunk(&rest[..end])?))
                }
                ResponseParseState::Trailer => {
                    let Some(end) = find(rest, LINE_END) else { return Ok(used) };
                    (end + LINE_END.len(), (end > 0).then_some(ResponseParseState::Trailer))
                }
            };

            on_body(&rest[..self.expected.body_bytes().min(length as u64) as usize]);
            used += length;
            call.bytes += length as u64;

            match next {
                Some(next) => self.expected = next,
                None => {
                    let outcome = match call.status {
                        200..=299 => CallStatus::Ok,
                        status => CallStatus::Http(status),
                    };
                    completions.push(completion(*call, outcome, now_ns));
                    self.call = None;
                    self.expected = ResponseParseState::Head;
                }
            }
        }
        Ok(used)
    }
}

fn completion(call: Http1Call, outcome: CallStatus, now_ns: u64) -> CompletedCall {
    let latency_ns = now_ns.saturating_sub(call.started_ns);
    CompletedCall { stream: 0, outcome, latency_ns, bytes: call.bytes, body: Vec::new() }
}

/// Skips up to `left` bytes. Returns the number skipped and the next parser state.
fn skip(
    rest: &[u8],
    left: u64,
    then: impl FnOnce(u64) -> Option<ResponseParseState>,
) -> (usize, Option<ResponseParseState>) {
    let length = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
    (length, then(left - length as u64))
}

/// Parses a chunk size line: a hexadecimal length and optional extensions.
fn chunk(line: &[u8]) -> Result<ResponseParseState, ProtocolError> {
    let text = std::str::from_utf8(line).unwrap_or_default();
    let digits = text.split(';').next().unwrap_or_default().trim();
    let length =
        u64::from_str_radix(digits, 16).map_err(|_| ProtocolError("invalid chunk size"))?;
    match length {
        0 => Ok(ResponseParseState::Trailer),
        length => length
            .checked_add(LINE_END.len() as u64)
            .map(ResponseParseState::ChunkBytes)
            .ok_or(ProtocolError("chunk size overflows")),
    }
}

/// A parsed response head.
struct Head {
    status: u16,
    /// The parser state for the body, or `None` if there is no body.
    body: Option<ResponseParseState>,
    closes: bool,
}

impl Head {
    fn parse(head: &[u8]) -> Result<Self, ProtocolError> {
        let text =
            std::str::from_utf8(head).map_err(|_| ProtocolError("response head is not UTF-8"))?;
        let mut lines = text.split("\r\n");
        let status = lines.next().and_then(|line| line.strip_prefix("HTTP/1.1 "));
        let status = status.and_then(|line| line.get(..3)?.parse().ok());
        let status = status.ok_or(ProtocolError("invalid HTTP/1.1 status line"))?;

        let mut body = None;
        let mut has_framing = status == 204 || status == 304;
        let mut closes = false;
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            let value = value.trim();
            if name.eq_ignore_ascii_case("content-length") {
                let length: u64 =
                    value.parse().map_err(|_| ProtocolError("invalid Content-Length"))?;
                body = (length > 0).then_some(ResponseParseState::Body(length));
                has_framing = true;
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                body = value.eq_ignore_ascii_case("chunked").then_some(ResponseParseState::Chunk);
                has_framing = body.is_some();
            } else if name.eq_ignore_ascii_case("connection") {
                closes = value.eq_ignore_ascii_case("close");
            }
        }

        if !has_framing {
            return Err(ProtocolError("response body has no length"));
        }
        Ok(Self { status, body, closes })
    }
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &[u8] = b"HTTP/1.1 201 Created\r\nContent-Type: application/json\r\n\
        X-Etcd-Index: 4\r\nContent-Length: 5\r\n\r\n{...}";
    const CHUNKED: &[u8] = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n\
        3;x=y\r\nabc\r\nA\r\n0123456789\r\n0\r\nTrailer: 1\r\n\r\n";
    const MISSING: &[u8] = b"HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\n{}";
    const EMPTY: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";
    const LAST: &[u8] = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

    /// Starts a call and delivers `response` in fragments of `piece` bytes.
    fn exchange(
        connection: &mut Http1ClientConnection,
        response: &[u8],
        piece: usize,
    ) -> Vec<CompletedCall> {
        assert!(connection.can_start());
        connection.start(b"GET / HTTP/1.1\r\n\r\n", 10);
        assert!(!connection.can_start() && connection.open_calls() == 1);
        let length = connection.output().len();
        connection.advance_output(length);
        let mut completions = Vec::new();
        for bytes in response.chunks(piece) {
            assert!(completions.is_empty(), "the call completed early");
            connection.receive(bytes, 40, &mut completions).unwrap();
        }
        completions
    }

    #[test]
    fn body_excludes_the_chunk_framing() {
        let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
            2\r\nab\r\n1\r\nc\r\n0\r\n\r\n";
        for size in 1..=response.len() {
            let mut connection = Http1ClientConnection::default();
            connection.start(&[], 0);
            let mut body = Vec::new();
            let mut keep = |bytes: &[u8]| body.extend_from_slice(bytes);
            for part in response.chunks(size) {
                connection.receive_with(part, 0, &mut Vec::new(), &mut keep).unwrap();
            }
            assert_eq!(body, b"abc");
        }
    }

    #[test]
    fn responses_parse_at_any_fragment_size() {
        for piece in 1..CHUNKED.len() {
            let mut connection = Http1ClientConnection::default();
            for (response, outcome) in [
                (PLAIN, CallStatus::Ok),
                (CHUNKED, CallStatus::Ok),
                (MISSING, CallStatus::Http(404)),
                (EMPTY, CallStatus::Ok),
                (LAST, CallStatus::Ok),
            ] {
                let completions = exchange(&mut connection, response, piece);
                let [completion] = completions.as_slice() else {
                    panic!("{piece}: {completions:?}")
                };
                assert_eq!((completion.outcome, completion.latency_ns), (outcome, 30));
                assert_eq!(completion.bytes, response.len() as u64);
            }
            assert!(connection.is_finished() && !connection.can_start());
        }
    }

    #[test]
    fn long_poll_reports_head_before_body() {
        let mut connection = Http1ClientConnection::default();
        connection.start(b"GET / HTTP/1.1\r\n\r\n", 0);
        let (head, rest) = CHUNKED.split_at(47);
        let mut completions = Vec::new();
        assert!(!connection.has_head());
        connection.receive(head, 1, &mut completions).unwrap();
        assert!(connection.has_head() && completions.is_empty());
        connection.receive(rest, 2, &mut completions).unwrap();
        assert!(!connection.has_head() && completions.len() == 1);
    }

    #[test]
    fn malformed_responses_are_rejected() {
        for malformed in [
            &b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n"[..],
            b"HTTP/1.1 abc\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\nmore",
            &[b'x'; MAX_HEAD + 1],
        ] {
            let mut connection = Http1ClientConnection::default();
            connection.start(b"GET / HTTP/1.1\r\n\r\n", 0);
            let text = String::from_utf8_lossy(malformed);
            assert!(connection.receive(malformed, 1, &mut Vec::new()).is_err(), "{text}");
        }
    }

    #[test]
    fn interrupted_call_is_reported_lost_once() {
        let mut connection = Http1ClientConnection::default();
        connection.start(b"GET / HTTP/1.1\r\n\r\n", 5);
        let mut completions = Vec::new();
        connection.receive(&PLAIN[..20], 6, &mut completions).unwrap();
        connection.abandon(9, &mut completions);
        connection.abandon(9, &mut completions);
        let outcomes: Vec<CallStatus> =
            completions.iter().map(|completion| completion.outcome).collect();
        assert_eq!(outcomes, [CallStatus::Lost]);
    }
}
