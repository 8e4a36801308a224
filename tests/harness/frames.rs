//! Raw HTTP/2 connections, for simulating misbehaving clients.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Type of a DATA frame.
pub const DATA: u8 = 0;
/// Type of a HEADERS frame.
pub const HEADERS: u8 = 1;
/// Type of a RST_STREAM frame.
pub const RST_STREAM: u8 = 3;
/// Type of a SETTINGS frame.
pub const SETTINGS: u8 = 4;
/// Type of a PING frame.
pub const PING: u8 = 6;
/// Type of a GOAWAY frame.
pub const GOAWAY: u8 = 7;
/// Type of a WINDOW_UPDATE frame.
pub const WINDOW_UPDATE: u8 = 8;
/// Flag that marks the end of a header block.
pub const END_HEADERS: u8 = 4;
/// Flag that marks the sender's last frame on a stream.
pub const END_STREAM: u8 = 1;
/// Flag that acknowledges a SETTINGS or PING frame.
pub const ACK: u8 = 1;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// The flow-control window that applies until the server changes it.
const DEFAULT_WINDOW_BYTES: i64 = 65_535;
/// Identifier of `SETTINGS_INITIAL_WINDOW_SIZE`.
const INITIAL_WINDOW: u16 = 4;
/// Maximum payload of the DATA frames that this client sends.
const PIECE_BYTES: usize = 16_000;
/// How long the client waits for flow-control credit before reporting `Sent::Stuck`.
const STUCK_AFTER: Duration = Duration::from_millis(300);

/// An HTTP/2 frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The frame type.
    pub kind: u8,
    /// The frame flags.
    pub flags: u8,
    /// The stream ID; 0 addresses the connection.
    pub stream: u32,
    /// The frame payload.
    pub payload: Vec<u8>,
}

impl Frame {
    /// Creates a frame with no flags set.
    pub fn new(kind: u8, stream: u32, payload: &[u8]) -> Self {
        Self { kind, flags: 0, stream, payload: payload.to_vec() }
    }

    /// Creates the HEADERS frame that starts a gRPC call, leaving the stream open.
    ///
    /// # Panics
    /// If the length of `path` does not fit in one HPACK byte.
    pub fn call(stream: u32, path: &str) -> Self {
        let text = |text: &str| {
            let length = u8::try_from(text.len()).ok().filter(|length| *length < 127);
            [&[length.expect("the string is shorter than 127 bytes")], text.as_bytes()].concat()
        };
        // HPACK (RFC 7541): indexed `:method: POST` and `:scheme: http`, then literal values with
        // indexed or literal names.
        let payload = [
            vec![0x83, 0x86, 0x04],
            text(path),
            vec![0x01],
            text("127.0.0.1"),
            vec![0x0f, 0x10],
            text("application/grpc"),
            vec![0x00],
            text("te"),
            text("trailers"),
        ];
        Self { kind: HEADERS, flags: END_HEADERS, stream, payload: payload.concat() }
    }

    /// Creates the DATA frame that carries the only message of a call.
    pub fn request(stream: u32, message: &[u8]) -> Self {
        Self { flags: END_STREAM, ..Self::new(DATA, stream, &framed(message)) }
    }

    /// Encodes the frame.
    ///
    /// # Panics
    /// If the payload is too large.
    pub fn bytes(&self) -> Vec<u8> {
        let length = u32::try_from(self.payload.len()).expect("a payload fits").to_be_bytes();
        let head = [&length[1..], &[self.kind, self.flags], &self.stream.to_be_bytes()].concat();
        [head, self.payload.clone()].concat()
    }
}

/// Adds gRPC's length prefix to a message.
pub fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("a short message").to_be_bytes();
    [&[0], &length[..], message].concat()
}

/// An HTTP/2 client connection that sends and receives individual frames.
#[derive(Debug)]
pub struct RawConnection {
    /// The socket.
    pub stream: TcpStream,
}

impl RawConnection {
    /// Connects and sends only the preface and an empty SETTINGS frame.
    ///
    /// # Panics
    /// If the connection fails.
    pub fn open(url: &str) -> Self {
        let mut connection = Self::silent(url);
        connection.stream.write_all(PREFACE).expect("the write fits in the socket buffer");
        connection
            .send(&Frame::new(SETTINGS, 0, &[]))
            .expect("the write fits in the socket buffer");
        connection
    }

    /// Connects without sending anything.
    ///
    /// # Panics
    /// If the connection fails.
    pub fn silent(url: &str) -> Self {
        let host = url.strip_prefix("http://").expect("an http:// URL");
        let stream = TcpStream::connect(host).unwrap_or_else(|error| panic!("{host}: {error}"));
        stream.set_nodelay(true).expect("TCP_NODELAY is supported");
        Self { stream }
    }

    /// Sends a frame.
    ///
    /// # Errors
    /// If the connection is closed or the write times out.
    pub fn send(&mut self, frame: &Frame) -> io::Result<()> {
        self.stream.write_all(&frame.bytes())
    }

    /// Reads the next frame. Returns `None` if the server closed the connection.
    ///
    /// # Errors
    /// If the read times out or the connection fails.
    pub fn next(&mut self, within: Duration) -> io::Result<Option<Frame>> {
        self.stream.set_read_timeout(Some(within))?;
        let mut head = [0; FRAME_HEAD_BYTES];
        match self.stream.read_exact(&mut head) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let length = u32::from_be_bytes([0, high, middle, low]);
        let mut payload = vec![0; length as usize];
        self.stream.read_exact(&mut payload)?;
        Ok(Some(Frame { kind, flags, stream: u32::from_be_bytes(stream), payload }))
    }
}

/// A client that starts RPCs, sends as much of each partial message as flow control allows, and
/// ignores the responses.
#[derive(Debug)]
pub struct UnfinishedCalls {
    connection: RawConnection,
    windows: Arc<Mutex<Windows>>,
    calls: u32,
}

/// The send windows granted by the server, and the connection's status.
#[derive(Debug, Default)]
struct Windows {
    connection: i64,
    initial: i64,
    /// Send window of each open stream.
    streams: BTreeMap<u32, i64>,
    refused: usize,
    is_over: bool,
}

/// The result of sending a partial message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// All bytes were written to the socket.
    Whole,
    /// The server responded to the RPC or reset its stream.
    Refused,
    /// The server granted no more flow-control credit in time.
    Stuck,
    /// The connection is closed.
    Closed,
}

impl UnfinishedCalls {
    /// Connects and exchanges SETTINGS with the server.
    ///
    /// # Panics
    /// If the connection fails.
    pub fn open(url: &str) -> Self {
        let connection = RawConnection::open(url);
        let mut reader = RawConnection { stream: connection.stream.try_clone().expect("a socket") };
        let windows = Arc::new(Mutex::new(Windows {
            connection: DEFAULT_WINDOW_BYTES,
            initial: DEFAULT_WINDOW_BYTES,
            ..Windows::default()
        }));
        let shared = Arc::clone(&windows);
        std::thread::spawn(move || {
            while let Ok(Some(frame)) = reader.next(Duration::from_mins(10)) {
                shared.lock().expect("the mutex is not poisoned").take(&frame);
            }
            shared.lock().expect("the mutex is not poisoned").is_over = true;
        });
        let mut calls = Self { connection, windows, calls: 0 };
        // Wait for the server's SETTINGS, which take effect once the client acknowledges them.
        while calls.windows.lock().expect("the mutex is not poisoned").initial
            == DEFAULT_WINDOW_BYTES
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        calls.connection.send(&Frame { flags: ACK, ..Frame::new(SETTINGS, 0, &[]) }).ok();
        calls
    }

    /// Starts an RPC by sending only its headers. Returns the stream ID.
    ///
    /// # Errors
    /// If the connection is closed.
    ///
    /// # Panics
    /// If the reader thread panicked.
    pub fn send_headers_only(&mut self, path: &str) -> io::Result<u32> {
        let stream = self.calls * 2 + 1;
        self.calls += 1;
        let mut windows = self.windows.lock().expect("the mutex is not poisoned");
        let initial = windows.initial;
        windows.streams.insert(stream, initial);
        drop(windows);
        self.connection.send(&Frame::call(stream, path)).map(|()| stream)
    }

    /// Starts an RPC that announces a message of `message_bytes` bytes but sends only `part`.
    pub fn send_partial(&mut self, path: &str, message_bytes: u32, part: &[u8]) -> Sent {
        let Ok(stream) = self.send_headers_only(path) else { return Sent::Closed };
        let prefix = [&[0][..], &message_bytes.to_be_bytes()].concat();
        for piece in std::iter::once(prefix.as_slice()).chain(part.chunks(PIECE_BYTES)) {
            match self.send_piece(stream, piece) {
                Sent::Whole => {}
                other => return other,
            }
        }
        Sent::Whole
    }

    /// Returns the number of RPCs that the server responded to or reset.
    ///
    /// # Panics
    /// If the reader thread panicked.
    pub fn refused(&self) -> usize {
        self.windows.lock().expect("the mutex is not poisoned").refused
    }

    fn send_piece(&mut self, stream: u32, piece: &[u8]) -> Sent {
        let wanted = i64::try_from(piece.len()).expect("a piece is small");
        let begun = Instant::now();
        loop {
            let mut windows = self.windows.lock().expect("the mutex is not poisoned");
            if windows.is_over {
                return Sent::Closed;
            }
            let room = windows.connection;
            let Some(window) = windows.streams.get_mut(&stream) else { return Sent::Refused };
            if *window >= wanted && room >= wanted {
                *window -= wanted;
                windows.connection -= wanted;
                break;
            }
            drop(windows);
            if begun.elapsed() > STUCK_AFTER {
                return Sent::Stuck;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let sent = self.connection.send(&Frame::new(DATA, stream, piece));
        if sent.is_ok() { Sent::Whole } else { Sent::Closed }
    }
}

impl Drop for UnfinishedCalls {
    fn drop(&mut self) {
        // The reader thread holds a clone of the socket, so shut it down explicitly. It may already
        // be closed.
        self.connection.stream.shutdown(Shutdown::Both).ok();
    }
}

impl Windows {
    fn take(&mut self, frame: &Frame) {
        match frame.kind {
            HEADERS | RST_STREAM => {
                self.refused += usize::from(self.streams.remove(&frame.stream).is_some());
            }
            SETTINGS => {
                for [high, low, value @ ..] in frame.payload.as_chunks::<6>().0 {
                    let value = u32::from_be_bytes(*value);
                    if u16::from_be_bytes([*high, *low]) == INITIAL_WINDOW {
                        // This client does not let itself be slowed down.
                        let more = (i64::from(value) - self.initial).max(0);
                        self.initial += more;
                        self.streams.values_mut().for_each(|window| *window += more);
                    }
                }
            }
            WINDOW_UPDATE => {
                let more = frame.payload.first_chunk::<4>();
                let more = more.map_or(0, |it| i64::from(u32::from_be_bytes(*it)));
                match self.streams.get_mut(&frame.stream) {
                    Some(window) => *window += more,
                    None if frame.stream == 0 => self.connection += more,
                    None => {}
                }
            }
            _ => {}
        }
    }
}
