//! The server side of an HTTP/2 connection, as a state machine without I/O. It consumes received
//! bytes and the application's responses, and produces the bytes to send. The caller passes the
//! current time.
//!
//! Invariants:
//! - Every reported request finishes with exactly one of: its response, a reset by the server, or
//!   an [`Http2Event::Reset`].
//! - Request data that the application has not consumed is bounded by the connection window.
//! - Buffered output is bounded by [`Http2Limits::output_bytes`], plus one frame, plus the replies
//!   to the frames of one read.
//! - Response data blocked on flow control is bounded by [`Http2Limits::waiting_bytes`], not
//!   counting buffers that many streams share.
//! - No frame is sent after a connection error.

mod control;
mod receive;
mod send;
mod unary;
mod uploads;

use std::collections::VecDeque;
use std::sync::Arc;

use http::HeaderMap;

use crate::bounds::{FrameBudgets, Http2Limits};
use crate::error::{ConnectionError, Http2ErrorCode};
use crate::frame::{self, ACK, DEFAULT_MAX_FRAME, DEFAULT_WINDOW, FrameType};
use crate::head::Http2Head;
use crate::hpack::{Decoder, Encoder};
use crate::keep_alive::{KeepAliveAction, KeepAliveState, KeepAliveTimes};
use crate::output::OutputBuffer;
use crate::streams::{InactiveState, StreamTable};
use unary::EncodedEnvelope;
pub use unary::ResponseEnvelope;

/// SETTINGS identifiers (RFC 9113, section 6.5.2).
pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;
/// Payload of the server's keepalive PINGs. The value is arbitrary.
const PING: [u8; 8] = *b"are you?";

/// An event caused by client input. Byte slices borrow from the input buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum Http2Event<'a> {
    /// The client started a request.
    Request {
        /// The stream ID, which is used to respond.
        stream: u32,
        /// The request headers.
        head: Arc<Http2Head>,
        /// Whether the request has no body.
        is_end: bool,
    },
    /// A chunk of a request body. It counts against the flow control windows until the application
    /// releases it.
    Data {
        /// The stream ID.
        stream: u32,
        /// The chunk. The final chunk may be empty.
        bytes: &'a [u8],
        /// Whether this is the final chunk of the body.
        is_end: bool,
    },
    /// The stream was reset before its response completed, so no response is needed.
    Reset {
        /// The stream ID.
        stream: u32,
        /// The RST_STREAM error code, sent by either side.
        code: u32,
    },
}

/// Progress of the HTTP/2 connection handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HandshakeState {
    /// Waiting for the client preface.
    Preface,
    /// Waiting for the client's first SETTINGS frame.
    Settings,
    Done,
}

/// The client's SETTINGS values.
#[derive(Clone, Copy, Debug)]
struct ClientSettings {
    initial_window: u32,
    max_frame: u32,
}

/// A partial header block that awaits CONTINUATION frames.
#[derive(Debug)]
struct PartialHeaderBlock {
    stream: u32,
    ends_stream: bool,
    depends_on_itself: bool,
    block: Vec<u8>,
    /// Number of frames received for this block so far.
    frames: usize,
}

/// A cached encoding of a response header block.
#[derive(Debug)]
struct CachedHeaderBlock {
    /// Generation of the HPACK table that the block was encoded against.
    generation: u64,
    status: Option<u16>,
    fields: HeaderMap,
    block: Vec<u8>,
}

/// The server side of an HTTP/2 connection.
#[derive(Debug)]
pub struct Http2ServerConnection {
    limits: Http2Limits,
    handshake: HandshakeState,
    decoder: Decoder,
    /// Cache of decoded request header blocks. Holds only blocks that were decoded against the
    /// current HPACK table and did not modify it.
    head_cache: Vec<(Vec<u8>, Arc<Http2Head>)>,
    encoder: Encoder,
    block_cache: Vec<CachedHeaderBlock>,
    envelope: Option<EncodedEnvelope>,
    peer: ClientSettings,
    streams: StreamTable,
    partial_block: Option<PartialHeaderBlock>,
    /// Connection-level send window.
    send_window: i64,
    /// Connection-level receive window.
    receive_window: u32,
    /// Bytes that the application has consumed but that no WINDOW_UPDATE has returned yet.
    unreturned: u32,
    /// Whether `uploads` has narrowed the receive window of the streams.
    is_narrowed: bool,
    /// The bytes that have arrived since `uploads` last counted the streams.
    unchecked_upload_bytes: u64,
    /// Round-robin queue of streams with data to send. May contain closed streams.
    send_queue: VecDeque<u32>,
    /// Backpressured streams whose queued data has been written. They now wait only for space in
    /// the output buffer.
    drained: VecDeque<u32>,
    /// Like `drained`, for the streams that found the buffer full before they could send. They come
    /// first, or a large response would take all the space each time.
    passed_over: VecDeque<u32>,
    output: OutputBuffer,
    /// Response bytes that are queued on streams and not yet in the output buffer.
    waiting_bytes: usize,
    budgets: FrameBudgets,
    keep_alive: KeepAliveState,
    /// Time at which the current partial preface, frame or header block started to arrive.
    partial_since_ms: Option<u64>,
    /// The highest stream ID that is still served. Set once graceful shutdown starts.
    last_stream: Option<u32>,
    /// Whether the connection has failed, so that no more frames are added to the output.
    is_closed: bool,
}

impl Http2ServerConnection {
    /// Creates a connection, with the server's SETTINGS frame already in the output buffer.
    pub fn new(limits: Http2Limits, times: KeepAliveTimes, now_ms: u64) -> Self {
        let mut output = OutputBuffer::default();
        let header_list = u32::try_from(limits.header_list_bytes).unwrap_or(u32::MAX);
        let mut settings =
            vec![(INITIAL_WINDOW_SIZE, limits.stream_window), (MAX_HEADER_LIST_SIZE, header_list)];
        // As in etcd, do not advertise the setting if streams are unlimited.
        if limits.streams_max < u32::MAX {
            settings.push((MAX_CONCURRENT_STREAMS, limits.streams_max));
        }
        frame::write_settings(output.buffer(), &settings);

        // SETTINGS cannot change the connection window, so enlarge it with WINDOW_UPDATE.
        let more = limits.connection_window.saturating_sub(DEFAULT_WINDOW);
        if more > 0 {
            frame::write_window_update(output.buffer(), 0, more);
        }

        Self {
            limits,
            handshake: HandshakeState::Preface,
            decoder: Decoder::default(),
            head_cache: Vec::new(),
            encoder: Encoder::default(),
            block_cache: Vec::new(),
            envelope: None,
            peer: ClientSettings { initial_window: DEFAULT_WINDOW, max_frame: DEFAULT_MAX_FRAME },
            streams: StreamTable::default(),
            partial_block: None,
            send_window: i64::from(DEFAULT_WINDOW),
            receive_window: limits.connection_window.max(DEFAULT_WINDOW),
            unreturned: 0,
            is_narrowed: false,
            unchecked_upload_bytes: 0,
            send_queue: VecDeque::new(),
            drained: VecDeque::new(),
            passed_over: VecDeque::new(),
            output,
            waiting_bytes: 0,
            budgets: FrameBudgets::default(),
            keep_alive: KeepAliveState::new(times, now_ms),
            partial_since_ms: Some(now_ms),
            last_stream: None,
            is_closed: false,
        }
    }

    /// Returns whether the client's preface and first SETTINGS frame have been received.
    pub fn is_open(&self) -> bool {
        self.handshake == HandshakeState::Done
    }

    /// Returns whether the connection is finished, so the caller should flush the output and close
    /// the socket.
    pub fn is_closed(&self) -> bool {
        self.is_closed || (self.last_stream.is_some() && self.streams.count() == 0)
    }

    /// Returns whether `stream` is open and no part of its response has been sent.
    pub fn awaits_response(&mut self, stream: u32) -> bool {
        self.streams.get(stream).is_some_and(|stream| !stream.has_head)
    }

    /// Returns the number of open streams.
    pub fn open_streams(&self) -> usize {
        self.streams.count()
    }

    /// Returns the bytes to write to the socket.
    pub fn output(&self) -> &OutputBuffer {
        &self.output
    }

    /// Returns the number of response bytes queued behind flow control or a full output buffer.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Sets the limit on queued response bytes. Data that is already queued is kept.
    pub fn set_waiting_max(&mut self, bytes: usize) {
        self.limits.waiting_bytes = bytes;
    }

    /// Returns whether the output buffer is full. The caller should stop reading until it drains.
    pub fn is_output_full(&self) -> bool {
        self.output.len() >= self.limits.output_bytes
    }

    /// Marks the first `count` bytes of the output as written, and refills the buffer from the
    /// streams' queued data.
    pub fn advance_output(&mut self, count: usize) {
        self.output.advance(count);
        self.pump();
    }

    /// Starts a graceful shutdown: sends GOAWAY and accepts no new streams. Open streams are still
    /// served.
    pub fn shut_down(&mut self) {
        if self.last_stream.is_none() && !self.is_closed {
            self.last_stream = Some(self.streams.highest());
            self.write_go_away(Http2ErrorCode::NoError, b"");
        }
    }

    /// Returns the latest time at which [`Self::tick`] must be called.
    pub fn deadline_ms(&self) -> Option<u64> {
        let rest = self.partial_deadline_ms();
        rest.into_iter().chain(self.keep_alive.deadline_ms()).min()
    }

    fn partial_deadline_ms(&self) -> Option<u64> {
        Some(self.partial_since_ms?.saturating_add(self.limits.partial_input_timeout_ms))
    }

    /// Runs expired timers, which may send a keepalive PING.
    ///
    /// # Errors
    /// Fails if the keepalive times out or the client stalls in the middle of a preface, frame or
    /// header block. No further frames are sent.
    pub fn tick(&mut self, now_ms: u64) -> Result<(), ConnectionError> {
        if self.partial_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            self.is_closed = true;
            let reason = "timed out waiting for the rest of a preface, frame or header block";
            return Err(ConnectionError::new(Http2ErrorCode::NoError, reason));
        }
        match self.keep_alive.due(now_ms) {
            KeepAliveAction::Nothing => Ok(()),
            KeepAliveAction::SendPing => {
                frame::write_frame(self.output.buffer(), FrameType::Ping, 0, 0, &PING);
                Ok(())
            }
            KeepAliveAction::TimedOut => {
                self.is_closed = true;
                Err(ConnectionError::new(Http2ErrorCode::NoError, "keepalive ping timed out"))
            }
        }
    }

    /// Sends GOAWAY for `error` as the final frame, and returns `error`.
    fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        self.write_go_away(error.code, error.reason.as_bytes());
        self.is_closed = true;
        error
    }

    fn write_go_away(&mut self, code: Http2ErrorCode, reason: &[u8]) {
        let mut payload = Vec::with_capacity(8 + reason.len());
        // Clients retry every stream above this ID, so it must cover all dispatched streams. A
        // second GOAWAY must not raise it.
        let last_stream = self.last_stream.unwrap_or(self.streams.highest());
        payload.extend_from_slice(&last_stream.to_be_bytes());
        payload.extend_from_slice(&code.number().to_be_bytes());
        payload.extend_from_slice(reason);
        frame::write_frame(self.output.buffer(), FrameType::GoAway, 0, 0, &payload);
    }

    /// Closes a stream and returns its unconsumed request bytes to the connection window.
    fn drop_stream(&mut self, id: u32, past: InactiveState) {
        if let Some(stream) = self.streams.close(id, past) {
            self.waiting_bytes -= stream.waiting_bytes();
            self.return_connection_window(stream.held);
        }
    }

    fn return_connection_window(&mut self, bytes: u32) {
        self.unreturned += bytes;
        if self.unreturned >= self.limits.connection_window / 2 {
            let increment = std::mem::take(&mut self.unreturned);
            self.receive_window += increment;
            frame::write_window_update(self.output.buffer(), 0, increment);
        }
    }

    fn acknowledge_settings(&mut self) {
        frame::write_frame(self.output.buffer(), FrameType::Settings, ACK, 0, &[]);
    }
}

#[cfg(test)]
mod tests;
