//! Blocking unary gRPC calls, used to query servers before and after a load run.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use prost::Message;

use crate::Error;
use crate::access::ClientSecurity;
use crate::http2::connection::{CallStatus, CompletedCall, Http2ClientConnection, MESSAGE_PREFIX};

/// Calls the gRPC method at `path` and returns its response, or fails after `timeout`.
pub fn call<R: Message + Default>(
    endpoint: SocketAddr,
    path: &str,
    request: &impl Message,
    timeout: Duration,
) -> Result<R, Error> {
    call_with(&ClientSecurity::default(), endpoint, path, request, timeout)
}

/// Like `call`, but with TLS and credentials from `access`.
pub(crate) fn call_with<R: Message + Default>(
    access: &ClientSecurity,
    endpoint: SocketAddr,
    path: &str,
    request: &impl Message,
    timeout: Duration,
) -> Result<R, Error> {
    let completion = exchange(access, endpoint, path, request, Instant::now() + timeout)
        .map_err(|cause| Error::io(format!("{endpoint}{path}"), cause))?;
    if completion.outcome != CallStatus::Ok {
        return Err(Error::Server(format!("{endpoint}{path}: {:?}", completion.outcome)));
    }
    let message = completion.body.get(MESSAGE_PREFIX..).unwrap_or_default();
    R::decode(message).map_err(|error| Error::Server(format!("{endpoint}{path}: {error}")))
}

fn exchange(
    access: &ClientSecurity,
    endpoint: SocketAddr,
    path: &str,
    request: &impl Message,
    deadline: Instant,
) -> std::io::Result<CompletedCall> {
    let left = || {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(std::io::ErrorKind::TimedOut) } else { Ok(left) }
    };

    let socket = TcpStream::connect_timeout(&endpoint, left()?)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(left()?))?;
    let mut socket = access.open(socket)?;
    let mut connection = Http2ClientConnection::new(&endpoint.to_string(), path, true);
    let message = frame_message(request)?;

    let mut buffer = vec![0; 1 << 16];
    let mut completions = Vec::new();
    let mut is_started = false;
    loop {
        socket.get_mut().set_write_timeout(Some(left()?))?;
        socket.write_all(connection.output())?;
        connection.advance_output(connection.output().len());

        socket.get_mut().set_read_timeout(Some(left()?))?;
        let count = socket.read(&mut buffer)?;
        if count == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let received = connection.receive(&buffer[..count], 0, &mut completions);
        received.map_err(std::io::Error::other)?;

        if let Some(completion) = completions.pop() {
            return Ok(completion);
        }
        if !is_started && connection.can_start() {
            connection.start(&message, 0);
            is_started = true;
        }
    }
}

/// Encodes `request` after its gRPC length prefix.
fn frame_message(request: &impl Message) -> std::io::Result<Vec<u8>> {
    let mut message = vec![0; MESSAGE_PREFIX];
    request.encode(&mut message).map_err(std::io::Error::other)?;
    let length = u32::try_from(message.len() - MESSAGE_PREFIX).map_err(std::io::Error::other)?;
    message[1..MESSAGE_PREFIX].copy_from_slice(&length.to_be_bytes());
    Ok(message)
}
