//! Long-lived gRPC connections to one method, driven by one thread without blocking.

use std::io::{self, BufReader, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Poll, Token};
use prost::Message;

use crate::access::{BenchSocket, ClientSecurity};
use crate::http2::connection::{CallStatus, CompletedCall, Http2ClientConnection, MESSAGE_PREFIX};
use crate::{Error, load};

/// Timeout for the server's SETTINGS.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Poll timeout of callers that have no schedule to keep.
pub(crate) const IDLE_WAIT: Duration = Duration::from_millis(20);
const READ_BYTES: usize = 1 << 18;
/// Maximum reads per exchange, so that one busy connection cannot starve the others.
const MAX_READS: usize = 256;

/// The members that clients connect to.
#[derive(Clone, Debug)]
pub(crate) struct ClientTarget {
    pub(crate) endpoints: Vec<SocketAddr>,
    pub(crate) access: ClientSecurity,
}

/// Connections that are assigned to the members round-robin. Losing one is an error.
pub(crate) struct ChannelSet {
    path: &'static str,
    channels: Vec<GrpcChannel>,
    poll: Poll,
    events: Events,
    buffer: Vec<u8>,
    /// Whether an exchange stopped before it had drained its socket.
    has_unread: bool,
}

struct GrpcChannel {
    socket: BenchSocket<BufferedStream>,
    connection: Http2ClientConnection,
}

impl ChannelSet {
    /// Opens `count` connections. Completed calls include their response if `keep_bodies` is set.
    pub(crate) fn open(
        target: &ClientTarget,
        path: &'static str,
        count: usize,
        keep_bodies: bool,
    ) -> Result<Self, Error> {
        let poll = Poll::new().map_err(|cause| Error::io("epoll", cause))?;
        let mut channels = Vec::with_capacity(count);
        for (index, endpoint) in target.endpoints.iter().cycle().take(count).enumerate() {
            let socket = load::open(&poll, Token(index), *endpoint, &target.access)
                .map_err(|cause| Error::io(endpoint.to_string(), cause))?;
            let socket =
                socket.map(|raw| BufferedStream(BufReader::with_capacity(READ_BYTES, raw)));
            let connection = Http2ClientConnection::new(&endpoint.to_string(), path, keep_bodies);
            channels.push(GrpcChannel { socket, connection });
        }

        let events = Events::with_capacity(64);
        let buffer = vec![0; READ_BYTES];
        let mut set = Self { path, channels, poll, events, buffer, has_unread: false };

        let deadline = Instant::now() + OPEN_TIMEOUT;
        for index in 0..count {
            while !set.can_start(index) {
                if Instant::now() > deadline {
                    return Err(Error::io(path, ErrorKind::TimedOut.into()));
                }
                set.wait(IDLE_WAIT)?;
                set.receive(index, &mut Vec::new(), &mut |_| {})?;
            }
        }
        Ok(set)
    }

    /// Returns whether a new call can start on connection `index`.
    pub(crate) fn can_start(&self, index: usize) -> bool {
        self.channels[index].connection.can_start()
    }

    /// Queues a call on connection `index` and returns its stream ID.
    pub(crate) fn start(&mut self, index: usize, request: &impl Message) -> u32 {
        let length = request.encoded_len();
        let mut message = Vec::with_capacity(MESSAGE_PREFIX + length);
        message.push(0);
        message.extend_from_slice(&(length as u32).to_be_bytes());
        request.encode(&mut message).expect("a vector grows as needed");
        let connection = &mut self.channels[index].connection;
        let stream = connection.next_stream().expect("the caller checked `can_start`");
        connection.start(&message, 0);
        stream
    }

    /// Sends the queued output, then waits until a socket is ready or `timeout` has passed.
    pub(crate) fn wait(&mut self, timeout: Duration) -> Result<(), Error> {
        for channel in &mut self.channels {
            unless_blocked(channel.flush()).map_err(|cause| Error::io(self.path, cause))?;
        }
        let timeout = if std::mem::take(&mut self.has_unread) { Duration::ZERO } else { timeout };
        let polled = self.poll.poll(&mut self.events, Some(timeout));
        unless_blocked(polled).map_err(|cause| Error::io("epoll", cause))
    }

    /// Reads what connection `index` has received. Callers read all connections after each wait,
    /// because TLS can buffer input without a readiness event.
    pub(crate) fn receive(
        &mut self,
        index: usize,
        completions: &mut Vec<CompletedCall>,
        on_payload: &mut impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        let GrpcChannel { socket, connection } = &mut self.channels[index];
        let mut read = || {
            for _ in 0..MAX_READS {
                let count = socket.read(&mut self.buffer)?;
                if count == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                let bytes = &self.buffer[..count];
                let received = connection.receive_with(bytes, 0, completions, on_payload);
                received.map_err(io::Error::other)?;
            }
            self.has_unread = true;
            Ok(())
        };
        unless_blocked(read()).map_err(|cause| Error::io(self.path, cause))
    }

    /// Calls the method on the first connection, which must be idle, and waits for the result.
    pub(crate) fn call(
        &mut self,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<CompletedCall, Error> {
        if !self.can_start(0) {
            return Err(Error::io(self.path, ErrorKind::ConnectionAborted.into()));
        }
        self.start(0, request);
        let (deadline, mut completions) = (Instant::now() + timeout, Vec::new());
        while Instant::now() < deadline {
            self.wait(IDLE_WAIT)?;
            self.receive(0, &mut completions, &mut |_| {})?;
            if let Some(completion) = completions.pop() {
                return Ok(completion);
            }
        }
        Err(Error::io(self.path, ErrorKind::TimedOut.into()))
    }
}

/// Decodes the response of a call without copying keys and values.
pub(crate) fn response<R: Message + Default>(call: CompletedCall) -> Result<R, CallStatus> {
    if call.outcome != CallStatus::Ok {
        return Err(call.outcome);
    }
    let message = bytes::Bytes::from(call.body).slice(MESSAGE_PREFIX..);
    R::decode(message).map_err(|_| CallStatus::Incomplete)
}

impl GrpcChannel {
    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()?;
        while !self.connection.output().is_empty() {
            match self.socket.write(self.connection.output())? {
                0 => return Err(ErrorKind::WriteZero.into()),
                count => self.connection.advance_output(count),
            }
        }
        Ok(())
    }
}

fn unless_blocked(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::Interrupted => Ok(()),
        _ => Err(error),
    })
}

/// A socket with a read buffer. Without one, rustls makes a system call for every few kilobytes.
struct BufferedStream(BufReader<TcpStream>);

impl Read for BufferedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for BufferedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.get_mut().write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
