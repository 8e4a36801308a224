//! A blocking HTTP/1.1 client on one keep-alive connection, for callers that need response bodies.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::Error;
use crate::access::{BenchSocket, ClientSecurity};
use crate::http1::Http1ClientConnection;
use crate::http2::connection::CallStatus;

pub(crate) const JSON: &str = "application/json";
/// Timeout for connecting and for each read or write.
const TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 1 << 16;

/// A client that connects on demand, and so recovers from a failed call.
pub(crate) struct RestClient {
    endpoint: SocketAddr,
    access: ClientSecurity,
    socket: Option<BenchSocket<TcpStream>>,
    connection: Http1ClientConnection,
    buffer: Vec<u8>,
}

/// Encodes a request whose body and response have `media_type`.
pub(crate) fn request(method: &str, path: &str, media_type: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nAccept: {media_type}\r\n\
         Content-Type: {media_type}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

impl RestClient {
    pub(crate) fn new(endpoint: SocketAddr, access: &ClientSecurity) -> Self {
        Self {
            endpoint,
            access: access.for_http1(),
            socket: None,
            connection: Http1ClientConnection::default(),
            buffer: vec![0; READ_BYTES],
        }
    }

    /// Sends a request and returns the response body. A status other than 2xx is an error.
    pub(crate) fn call(&mut self, request: &[u8]) -> Result<Vec<u8>, Error> {
        let (status, body) = self.exchange(request)?;
        if status == CallStatus::Ok {
            return Ok(body);
        }
        Err(Error::Server(format!("{}: {status:?}: {}", self.endpoint, body.escape_ascii())))
    }

    /// Sends a request and returns the response's status and body.
    pub(crate) fn exchange(&mut self, request: &[u8]) -> Result<(CallStatus, Vec<u8>), Error> {
        self.send(request)?;
        let mut body = Vec::new();
        loop {
            if let Some(status) = self.receive(&mut body)? {
                return Ok((status, body));
            }
        }
    }

    /// Sends a request, on a new connection if the previous response is incomplete.
    pub(crate) fn send(&mut self, request: &[u8]) -> Result<(), Error> {
        self.write(request).map_err(|cause| Error::io(self.endpoint.to_string(), cause))
    }

    /// Appends the next part of the response to `body`. Returns the status once it is complete.
    pub(crate) fn receive(&mut self, body: &mut Vec<u8>) -> Result<Option<CallStatus>, Error> {
        self.read(body).map_err(|cause| Error::io(self.endpoint.to_string(), cause))
    }

    fn write(&mut self, request: &[u8]) -> io::Result<()> {
        let mut socket = match self.socket.take() {
            Some(socket) if self.connection.can_start() => socket,
            Some(_) | None => self.connect()?,
        };
        socket.write_all(request)?;
        socket.flush()?;
        self.socket = Some(socket);

        // The request bypasses the connection's output buffer, which saves a copy.
        self.connection = Http1ClientConnection::default();
        self.connection.start(&[], 0);
        Ok(())
    }

    fn connect(&self) -> io::Result<BenchSocket<TcpStream>> {
        let socket = TcpStream::connect_timeout(&self.endpoint, TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        self.access.open(socket)
    }

    fn read(&mut self, body: &mut Vec<u8>) -> io::Result<Option<CallStatus>> {
        let socket = self.socket.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let count = socket.read(&mut self.buffer)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let mut completions = Vec::new();
        let mut keep = |bytes: &[u8]| body.extend_from_slice(bytes);
        let bytes = &self.buffer[..count];
        let received = self.connection.receive_with(bytes, 0, &mut completions, &mut keep);
        received.map_err(io::Error::other)?;
        Ok(completions.pop().map(|call| call.outcome))
    }
}
