//! A raw HTTP/1.1 client that sends exactly the bytes that the test specifies and preserves the
//! order and case of response headers. It has no TLS, redirects or retries.
//!
//! Every test that parses an HTTP response uses this module.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tungstenite::WebSocket;
use tungstenite::protocol::Role;

/// Timeout for one response. etcd's own request timeout is 7 s.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response's status line and headers.
const MAX_HEAD_BYTES: usize = 1 << 16;
const MAX_HEADERS: usize = 64;
/// Size of the read buffer.
const READ_BYTES: usize = 1 << 16;

/// An HTTP request, sent without validation or normalization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The method, which need not be valid.
    pub method: String,
    /// The path and query, already percent-encoded.
    pub target: String,
    /// Headers other than `Content-Length`. A default `Host` is added if missing.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Request {
    /// Creates a request with no headers and no body.
    pub fn new(method: &str, target: &str) -> Self {
        let (method, target) = (method.to_owned(), target.to_owned());
        Self { method, target, headers: Vec::new(), body: Vec::new() }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the body and its `Content-Type`.
    #[must_use]
    pub fn body(mut self, content_type: &str, body: &str) -> Self {
        self.body = body.as_bytes().to_owned();
        self.header("Content-Type", content_type)
    }

    /// Sets a URL-encoded form as the body.
    #[must_use]
    pub fn form(self, form: &str) -> Self {
        self.body("application/x-www-form-urlencoded", form)
    }

    fn bytes(&self) -> Vec<u8> {
        let mut head = format!("{} {} HTTP/1.1\r\n", self.method, self.target);
        if self.headers.iter().all(|(name, _)| name != "Host") {
            head.push_str("Host: etcd.test\r\n");
        }
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if !self.body.is_empty() || matches!(self.method.as_str(), "PUT" | "POST") {
            head.push_str(&format!("Content-Length: {}\r\n", self.body.len()));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        bytes.extend_from_slice(&self.body);
        bytes
    }
}

/// How a response delimits its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// By a `Content-Length` header.
    Length(usize),
    /// By chunked transfer encoding.
    Chunked,
    /// By closing the connection.
    Close,
    /// The response has no body.
    Empty,
}

/// The status line and headers of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The status code.
    pub status: u16,
    /// The reason phrase.
    pub reason: String,
    /// All headers, in the order received.
    pub headers: Vec<(String, String)>,
    /// How the body is delimited.
    pub framing: Framing,
}

impl Head {
    /// Returns the first line of the response.
    pub fn status_line(&self) -> String {
        format!("HTTP/1.1 {} {}", self.status, self.reason)
    }

    /// Returns the value of the first header called `name`, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    /// Returns a header's value, parsed as an integer.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.header(name)?.parse().ok()
    }
}

/// A complete HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// Status and headers.
    pub head: Head,
    /// The body, with any chunked encoding removed.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the body as text, replacing invalid UTF-8.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Sends a GET request for `path` on a new connection.
///
/// # Panics
/// If no valid response arrives.
pub fn get(url: &str, path: &str) -> Response {
    let mut connection = Connection::new(url);
    let request =
        Request::new("GET", path).header("Host", &connection.address).header("Connection", "close");
    connection.send(&request).unwrap_or_else(|error| panic!("{url}{path}: {error}"))
}

/// Opens a WebSocket with the sample key from RFC 6455, and checks the server's handshake. The
/// caller sets the `Connection` header.
///
/// # Panics
/// If the server does not upgrade the connection.
pub fn websocket(url: &str, request: Request) -> WebSocket<TcpStream> {
    let request = request
        .header("Upgrade", "websocket")
        .header("Sec-WebSocket-Version", "13")
        .header("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==");
    let mut connection = Connection::new(url);
    let head = connection.open(&request, Instant::now() + RESPONSE_TIMEOUT);
    let head = head.unwrap_or_else(|error| panic!("{}: {error}", request.target));

    assert_eq!(head.status_line(), "HTTP/1.1 101 Switching Protocols", "{head:?}");
    let accept = ("Sec-WebSocket-Accept".to_owned(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=".to_owned());
    assert!(head.headers.contains(&accept), "{head:?}");

    let stream = connection.stream.expect("an upgraded connection stays open");
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).expect("the timeout is nonzero");
    WebSocket::from_partially_read(stream, connection.buffer, Role::Client, None)
}

/// A connection to one server. It connects on the first request and reconnects after a close.
#[derive(Debug)]
pub struct Connection {
    address: String,
    stream: Option<TcpStream>,
    /// Bytes received but not yet parsed.
    buffer: Vec<u8>,
}

impl Connection {
    /// Creates a lazy connection to `url`, e.g. `http://127.0.0.1:2379`.
    pub fn new(url: &str) -> Self {
        let address = url.trim_start_matches("http://").to_owned();
        Self { address, stream: None, buffer: Vec::new() }
    }

    /// Sends a request and reads the complete response.
    ///
    /// # Errors
    /// If no valid HTTP response arrives within [`RESPONSE_TIMEOUT`].
    pub fn send(&mut self, request: &Request) -> Result<Response, String> {
        self.send_within(request, RESPONSE_TIMEOUT)
    }

    /// Like `send`, but with a custom timeout.
    ///
    /// # Errors
    /// See [`Connection::send`].
    pub fn send_within(&mut self, request: &Request, time: Duration) -> Result<Response, String> {
        let deadline = Instant::now() + time;
        let head = self.open(request, deadline)?;
        let outcome = self.read_body(&head, deadline);
        let closes = head.header("Connection").is_some_and(|value| value == "close");
        if closes || head.framing == Framing::Close || outcome.is_err() {
            self.close();
        }
        Ok(Response { head, body: outcome? })
    }

    /// Sends a request and reads only the status line and headers, since the body may arrive much
    /// later.
    ///
    /// # Errors
    /// See [`Connection::send`].
    pub fn open(&mut self, request: &Request, deadline: Instant) -> Result<Head, String> {
        if let Err(error) = self.write(request) {
            self.close();
            return Err(format!("sending: {error}"));
        }
        let head = self.read_head(request, deadline);
        if head.is_err() {
            self.close();
        }
        head
    }

    /// Reads the body that follows `head`.
    ///
    /// # Errors
    /// If the connection closes before the body is complete, or the deadline passes.
    pub fn read_body(&mut self, head: &Head, deadline: Instant) -> Result<Vec<u8>, String> {
        match head.framing {
            Framing::Empty => Ok(Vec::new()),
            Framing::Length(length) => {
                while self.buffer.len() < length {
                    self.read_more(deadline)?;
                }
                Ok(self.buffer.drain(..length).collect())
            }
            Framing::Chunked => {
                let mut body = Vec::new();
                while !self.take_chunks(&mut body)? {
                    self.read_more(deadline)?;
                }
                Ok(body)
            }
            Framing::Close => {
                while self.read_some(deadline)? > 0 {}
                Ok(std::mem::take(&mut self.buffer))
            }
        }
    }

    /// Appends all complete buffered chunks to `body`. Returns true once the final chunk is
    /// consumed.
    ///
    /// # Errors
    /// If the chunked encoding is malformed.
    pub fn take_chunks(&mut self, body: &mut Vec<u8>) -> Result<bool, String> {
        loop {
            let parsed =
                httparse::parse_chunk_size(&self.buffer).map_err(|error| error.to_string())?;
            let httparse::Status::Complete((data, size)) = parsed else { return Ok(false) };
            let size = usize::try_from(size).map_err(|error| error.to_string())?;

            if size == 0 {
                // Trailers may follow the final chunk.
                let mut trailers = [httparse::EMPTY_HEADER; MAX_HEADERS];
                let parsed = httparse::parse_headers(&self.buffer[data..], &mut trailers)
                    .map_err(|error| format!("{error} in the trailers"))?;
                let httparse::Status::Complete((length, _)) = parsed else { return Ok(false) };
                self.buffer.drain(..data + length);
                return Ok(true);
            }

            if self.buffer.len() < data + size + 2 {
                return Ok(false);
            }
            if &self.buffer[data + size..data + size + 2] != b"\r\n" {
                return Err("missing CRLF after a chunk".to_owned());
            }
            body.extend_from_slice(&self.buffer[data..data + size]);
            self.buffer.drain(..data + size + 2);
        }
    }

    /// Buffers all available bytes without blocking. Returns false if the connection is closed.
    ///
    /// # Errors
    /// If the read fails.
    pub fn poll(&mut self) -> Result<bool, String> {
        let Some(stream) = self.stream.as_mut() else { return Ok(false) };
        stream.set_nonblocking(true).map_err(|error| error.to_string())?;
        let mut bytes = vec![0; READ_BYTES];
        let outcome = loop {
            match stream.read(&mut bytes) {
                Ok(0) => break Ok(false),
                Ok(count) => self.buffer.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(true),
                Err(error) => break Err(error.to_string()),
            }
        };
        stream.set_nonblocking(false).map_err(|error| error.to_string())?;
        outcome
    }

    /// Closes the connection. The next request reconnects.
    pub fn close(&mut self) {
        self.stream = None;
        self.buffer.clear();
    }

    fn write(&mut self, request: &Request) -> std::io::Result<()> {
        let stream = match self.stream.as_mut() {
            Some(stream) => stream,
            None => {
                let stream = TcpStream::connect(&self.address)?;
                stream.set_nodelay(true)?;
                self.stream.insert(stream)
            }
        };
        stream.write_all(&request.bytes())
    }

    fn read_head(&mut self, request: &Request, deadline: Instant) -> Result<Head, String> {
        loop {
            let Some((head, length)) = parse_head(&self.buffer, request.method == "HEAD")? else {
                if self.buffer.len() > MAX_HEAD_BYTES {
                    return Err("the response head is too large".to_owned());
                }
                self.read_more(deadline)?;
                continue;
            };
            self.buffer.drain(..length);
            // Skip `100 Continue`; the final response follows.
            if head.status != 100 {
                return Ok(head);
            }
        }
    }

    fn read_more(&mut self, deadline: Instant) -> Result<(), String> {
        if self.read_some(deadline)? == 0 {
            return Err("the server closed the connection mid-response".to_owned());
        }
        Ok(())
    }

    fn read_some(&mut self, deadline: Instant) -> Result<usize, String> {
        let stream = self.stream.as_mut().ok_or("the connection is closed")?;
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err("timed out waiting for the response".to_owned());
        }
        stream.set_read_timeout(Some(left)).map_err(|error| error.to_string())?;
        let mut bytes = vec![0; READ_BYTES];
        let count = stream.read(&mut bytes).map_err(|error| format!("reading: {error}"))?;
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }
}

/// Returns the head at the start of `bytes` and its length, or `None` if it is incomplete.
fn parse_head(bytes: &[u8], bodiless: bool) -> Result<Option<(Head, usize)>, String> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let bad = |what: &str| format!("{what} in the response head: {:?}", text(bytes));

    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Response::new(&mut headers);
    let progress = parsed.parse(bytes).map_err(|error| bad(&error.to_string()))?;
    let httparse::Status::Complete(head_bytes) = progress else { return Ok(None) };
    if parsed.version != Some(1) {
        return Err(bad("no HTTP/1.1"));
    }

    let mut head = Head {
        status: parsed.code.ok_or_else(|| bad("no status"))?,
        reason: parsed.reason.unwrap_or_default().to_owned(),
        headers: parsed.headers.iter().map(|it| (it.name.to_owned(), text(it.value))).collect(),
        framing: Framing::Close,
    };
    if bodiless || matches!(head.status, 100 | 204 | 304) {
        head.framing = Framing::Empty;
    } else if head.header("Transfer-Encoding") == Some("chunked") {
        head.framing = Framing::Chunked;
    } else if let Some(length) = head.number("Content-Length") {
        head.framing = Framing::Length(usize::try_from(length).map_err(|_| bad("bad length"))?);
    }
    Ok(Some((head, head_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_head_preserves_headers() {
        let bytes = b"HTTP/1.1 201 Created\r\nX-Etcd-Index: 4\r\nContent-Length: 2\r\n\r\nok";
        assert_eq!(parse_head(&bytes[..30], false), Ok(None));
        let (head, length) = parse_head(bytes, false).unwrap().unwrap();
        assert_eq!(&bytes[length..], b"ok");
        assert_eq!((head.status, head.reason.as_str()), (201, "Created"));
        assert_eq!(head.headers[0], ("X-Etcd-Index".to_owned(), "4".to_owned()));
        assert_eq!((head.number("x-etcd-index"), head.framing), (Some(4), Framing::Length(2)));
        assert!(parse_head(b"HTTP/1.0 200 OK\r\n\r\n", false).is_err());
    }

    #[test]
    fn take_chunks_consumes_only_complete_chunks() {
        let mut connection = Connection::new("http://127.0.0.1:1");
        let mut body = Vec::new();
        connection.buffer = b"3\r\nabc\r\n2\r\nd".to_vec();
        assert_eq!(connection.take_chunks(&mut body), Ok(false));
        assert_eq!(body, b"abc");
        connection.buffer.extend_from_slice(b"e\r\n0\r\n\r\n");
        assert_eq!(connection.take_chunks(&mut body), Ok(true));
        assert_eq!((body.as_slice(), connection.buffer.len()), (&b"abcde"[..], 0));
    }
}
