//! Parses and handles the frames received from the client.

use std::sync::Arc;

use http::Method;

use super::{HandshakeState, Http2Event, Http2ServerConnection, PartialHeaderBlock};
use crate::error::{ConnectionError, Http2ErrorCode};
use crate::frame::{
    self, ACK, DEFAULT_MAX_FRAME, END_HEADERS, END_STREAM, FrameHeader, FrameType, HEADER_LEN,
    MAX_31_BIT, PADDED, PREFACE, PRIORITY,
};
use crate::head::{Http2Head, check_trailers};
use crate::hpack::Field;
use crate::streams::{InactiveState, StreamState};

/// Capacity of the request header cache. A client typically repeats a few kinds of RPC.
const HEAD_CACHE_ENTRIES: usize = 16;
/// Maximum encoded size of a cached header block.
const CACHED_BLOCK_BYTES_MAX: usize = 512;
/// Maximum number of fields in a cached header block. The size limit is not enough, because one
/// byte can encode a whole field.
const CACHED_FIELDS_MAX: usize = 32;
/// Maximum number of frames per header block (CONTINUATION flood, CVE-2024-27316).
const BLOCK_FRAMES_MAX: usize = 32;

pub(super) type ReceiveResult<'a> = Result<Option<Http2Event<'a>>, ConnectionError>;

impl Http2ServerConnection {
    /// Consumes complete frames from the front of `input` until one produces an event. Returns
    /// `None` if no complete frame remains. The caller must pass the unconsumed bytes again,
    /// followed by any new input.
    ///
    /// # Errors
    /// Fails if the client violates the protocol. A GOAWAY with the reason is appended to the
    /// output, and the connection is finished.
    pub fn next<'a>(&mut self, input: &mut &'a [u8], now_ms: u64) -> ReceiveResult<'a> {
        if self.is_closed {
            return Ok(None);
        }
        if !input.is_empty() {
            self.keep_alive.on_input(now_ms);
        }
        let length = input.len();
        let received = self.next_frames(input, now_ms);
        let is_between_frames =
            self.handshake == HandshakeState::Done && self.partial_block.is_none();
        if input.len() < length && is_between_frames {
            // The partial input was completed. Any partial frame that follows gets a new deadline.
            self.partial_since_ms = None;
        }
        if let Ok(None) = received {
            let is_complete = input.is_empty() && is_between_frames;
            self.partial_since_ms = (!is_complete).then(|| self.partial_since_ms.unwrap_or(now_ms));
        }
        received.map_err(|error| self.fail(error))
    }

    fn next_frames<'a>(&mut self, input: &mut &'a [u8], now_ms: u64) -> ReceiveResult<'a> {
        if self.handshake == HandshakeState::Preface && !self.take_preface(input)? {
            return Ok(None);
        }
        while let Some(header) = FrameHeader::parse(input) {
            if header.length > DEFAULT_MAX_FRAME {
                return Err(ConnectionError::frame_size("frame exceeds MAX_FRAME_SIZE"));
            }
            let end = HEADER_LEN + header.length as usize;
            let Some((bytes, rest)) = input.split_at_checked(end) else { break };
            *input = rest;
            let event = self.handle(header, &bytes[HEADER_LEN..], now_ms)?;
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    /// Consumes the client preface. Returns false if it is still incomplete.
    fn take_preface(&mut self, input: &mut &[u8]) -> Result<bool, ConnectionError> {
        let length = input.len().min(PREFACE.len());
        if input[..length] != PREFACE[..length] {
            return Err(ConnectionError::protocol("invalid connection preface"));
        }
        let is_complete = length == PREFACE.len();
        if is_complete {
            *input = &input[length..];
            self.handshake = HandshakeState::Settings;
        }
        Ok(is_complete)
    }

    fn handle<'a>(
        &mut self,
        header: FrameHeader,
        payload: &'a [u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        if self.handshake == HandshakeState::Settings {
            if header.kind != FrameType::Settings || header.has(ACK) {
                return Err(ConnectionError::protocol("the first frame is not SETTINGS"));
            }
            self.handshake = HandshakeState::Done;
        }

        if let Some(open) = &self.partial_block
            && (header.kind != FrameType::Continuation || header.stream != open.stream)
        {
            return Err(ConnectionError::protocol("expected a CONTINUATION frame"));
        }

        match header.kind {
            FrameType::Data => self.on_data(header, payload, now_ms),
            FrameType::Headers => self.on_headers(header, payload, now_ms),
            FrameType::Continuation => self.on_continuation(header, payload, now_ms),
            FrameType::Priority => self.on_priority(header, payload, now_ms),
            FrameType::ResetStream => self.on_reset(header, payload, now_ms),
            FrameType::Settings => self.on_settings(header, payload, now_ms).map(|()| None),
            FrameType::PushPromise => Err(ConnectionError::protocol("PUSH_PROMISE from a client")),
            FrameType::Ping => self.on_ping(header, payload, now_ms).map(|()| None),
            FrameType::GoAway if header.stream != 0 => {
                Err(ConnectionError::protocol("GOAWAY on a stream"))
            }
            FrameType::WindowUpdate => self.on_window_update(header, payload, now_ms),
            // Ignore a client's GOAWAY: the client may keep opening streams until it closes the
            // connection.
            FrameType::GoAway | FrameType::Unknown(_) => {
                self.count_noop_frame(now_ms).map(|()| None)
            }
        }
    }

    /// Charges a no-op frame to its rate limit.
    pub(super) fn count_noop_frame(&mut self, now_ms: u64) -> Result<(), ConnectionError> {
        if self.budgets.noop_frames.take(now_ms) {
            return Ok(());
        }
        Err(enhance_your_calm("too many no-op frames"))
    }

    fn on_data<'a>(
        &mut self,
        header: FrameHeader,
        payload: &'a [u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        if header.stream == 0 {
            return Err(ConnectionError::protocol("DATA on stream 0"));
        }
        let content = frame::content(&header, payload)
            .map_err(|_| ConnectionError::protocol("padding longer than its frame"))?;

        // Padding counts against the flow control windows.
        let length = header.length;
        if length > self.receive_window {
            let reason = "DATA exceeds the connection window";
            return Err(ConnectionError::new(Http2ErrorCode::FlowControl, reason));
        }
        self.receive_window -= length;

        let is_end = header.has(END_STREAM);
        if content.is_empty() && !is_end {
            self.count_noop_frame(now_ms)?;
        }

        let Some(stream) = self.streams.get(header.stream) else {
            // The data is discarded, so return it to the window.
            self.return_connection_window(length);
            return match self.streams.inactive_state(header.stream) {
                InactiveState::Idle => Err(ConnectionError::protocol("DATA on an idle stream")),
                // A well-behaved client may still be sending on a stream that the server reset, so
                // this is not an error. A forgotten stream may have been reset, too.
                InactiveState::Reset | InactiveState::Forgotten => Ok(None),
                InactiveState::Closed => {
                    self.stream_error(header.stream, Http2ErrorCode::StreamClosed, now_ms)
                }
            };
        };

        let size = content.len() as u64;
        let is_too_long = stream.remaining_length.is_some_and(|missing| missing < size);
        let is_too_short = is_end && stream.remaining_length.is_some_and(|missing| missing > size);
        let fault = if stream.is_request_complete {
            Some(Http2ErrorCode::StreamClosed)
        } else if length > stream.receive_window {
            Some(Http2ErrorCode::FlowControl)
        } else if is_too_long || is_too_short {
            Some(Http2ErrorCode::Protocol)
        } else {
            None
        };
        if let Some(code) = fault {
            self.return_connection_window(length);
            return self.stream_error(header.stream, code, now_ms);
        }

        stream.receive_window -= length;
        stream.remaining_length = stream.remaining_length.map(|missing| missing - size);
        stream.is_request_complete = is_end;
        stream.held += length;
        stream.received_bytes += size;
        self.unchecked_upload_bytes += size;

        // Release the padding immediately, because the application never sees it.
        let padding = length - u32::try_from(content.len()).expect("a frame length fits in u32");
        if padding > 0 {
            self.release(header.stream, padding);
        }

        if content.is_empty() && !is_end {
            return Ok(None);
        }
        Ok(Some(Http2Event::Data { stream: header.stream, bytes: content, is_end }))
    }

    fn on_headers<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        let id = header.stream;
        if id.is_multiple_of(2) {
            return Err(ConnectionError::protocol("HEADERS with an even stream ID"));
        }

        let block = frame::content(&header, payload)
            .map_err(|_| ConnectionError::protocol("padding longer than its frame"))?;
        let depends_on_itself = header.has(PRIORITY) && {
            let priority = if header.has(PADDED) { &payload[1..] } else { payload };
            depends_on(priority) == Some(id)
        };

        let ends_stream = header.has(END_STREAM);
        let mut open = PartialHeaderBlock {
            stream: id,
            ends_stream,
            depends_on_itself,
            block: Vec::new(),
            frames: 1,
        };
        if header.has(END_HEADERS) {
            return self.on_block(&open, block, now_ms);
        }

        open.block.extend_from_slice(block);
        self.partial_block = Some(open);
        Ok(None)
    }

    fn on_continuation<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        let open = self.partial_block.take();
        let mut open = open.ok_or(ConnectionError::protocol("CONTINUATION without HEADERS"))?;
        open.frames += 1;
        let length = open.block.len() + payload.len();
        if length > self.limits.header_block_bytes || open.frames > BLOCK_FRAMES_MAX {
            return Err(enhance_your_calm("header block too large"));
        }
        open.block.extend_from_slice(payload);
        if header.has(END_HEADERS) {
            let block = std::mem::take(&mut open.block);
            return self.on_block(&open, &block, now_ms);
        }
        self.partial_block = Some(open);
        Ok(None)
    }

    /// Handles a complete header block: either request headers or trailers.
    fn on_block<'a>(
        &mut self,
        open: &PartialHeaderBlock,
        block: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        let id = open.stream;
        if id > self.streams.highest() {
            return self.on_request(open, block, now_ms);
        }

        // Decode even blocks that are discarded, to keep the HPACK table in sync.
        let fields = self.decode(block)?;
        let Some(stream) = self.streams.get(id) else {
            return match self.streams.inactive_state(id) {
                InactiveState::Reset => Ok(None),
                InactiveState::Closed => {
                    let reason = "HEADERS on a closed stream";
                    Err(ConnectionError::new(Http2ErrorCode::StreamClosed, reason))
                }
                InactiveState::Idle | InactiveState::Forgotten => {
                    Err(ConnectionError::protocol("stream ID is not increasing"))
                }
            };
        };

        if stream.is_request_complete {
            return self.stream_error(id, Http2ErrorCode::StreamClosed, now_ms);
        }
        let is_well_formed = open.ends_stream
            && stream.remaining_length.unwrap_or(0) == 0
            && fields.is_some_and(|fields| check_trailers(fields).is_ok());
        if !is_well_formed {
            return self.stream_error(id, Http2ErrorCode::Protocol, now_ms);
        }

        stream.is_request_complete = true;
        Ok(Some(Http2Event::Data { stream: id, bytes: &[], is_end: true }))
    }

    fn on_request<'a>(
        &mut self,
        open: &PartialHeaderBlock,
        block: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        let id = open.stream;
        let is_end = open.ends_stream;
        let cached = self.head_cache.iter().find(|(cached, _)| cached == block);
        let head = match cached {
            Some((_, head)) => Ok(Arc::clone(head)),
            None => self.read_head(block)?,
        };

        if self.last_stream.is_some() {
            // The GOAWAY already excluded this stream, so the client retries it elsewhere.
            self.streams.refuse(id);
            return Ok(None);
        }

        let misses_body =
            |head: &Http2Head| is_end && head.content_length.is_some_and(|length| length > 0);
        let refusal = match &head {
            _ if self.streams.count() >= self.limits.streams_max as usize => {
                Some(Http2ErrorCode::RefusedStream)
            }
            Err(code) => Some(*code),
            Ok(head) if open.depends_on_itself || misses_body(head) => {
                Some(Http2ErrorCode::Protocol)
            }
            Ok(_) => None,
        };
        let head = match (head, refusal) {
            (Ok(head), None) => head,
            (_, code) => {
                self.streams.refuse(id);
                return self.stream_error(id, code.unwrap_or(Http2ErrorCode::Protocol), now_ms);
            }
        };

        let send_window = i64::from(self.peer.initial_window);
        let stream = StreamState::new(send_window, self.limits.stream_window, head.content_length);
        let is_head_only = head.method == Method::HEAD;
        self.streams.open(id, StreamState { is_request_complete: is_end, is_head_only, ..stream });
        Ok(Some(Http2Event::Request { stream: id, head, is_end }))
    }

    /// Decodes request headers after a cache miss, and caches them if possible. The inner error is
    /// the code with which to reset the stream.
    fn read_head(
        &mut self,
        block: &[u8],
    ) -> Result<Result<Arc<Http2Head>, Http2ErrorCode>, ConnectionError> {
        let before = self.decoder.generation();
        let Some(fields) = self.decode(block)? else {
            return Ok(Err(Http2ErrorCode::EnhanceYourCalm));
        };
        let Ok(head) = Http2Head::parse(fields) else { return Ok(Err(Http2ErrorCode::Protocol)) };
        let head = Arc::new(head);
        // A block that modified the HPACK table would decode differently next time, so do not cache
        // it.
        if self.decoder.generation() == before
            && block.len() <= CACHED_BLOCK_BYTES_MAX
            && head.headers.len() <= CACHED_FIELDS_MAX
        {
            if self.head_cache.len() == HEAD_CACHE_ENTRIES {
                self.head_cache.remove(0);
            }
            self.head_cache.push((block.to_vec(), Arc::clone(&head)));
        }
        Ok(Ok(head))
    }

    /// Decodes a header block. Returns `None` if the decoded fields exceed the header list limit.
    fn decode(&mut self, block: &[u8]) -> Result<Option<Vec<Field>>, ConnectionError> {
        let before = self.decoder.generation();
        let fields = self.decoder.decode(block, self.limits.header_list_bytes);
        if self.decoder.generation() != before {
            self.head_cache.clear();
        }
        fields.map_err(|error| ConnectionError::new(Http2ErrorCode::Compression, error.0))
    }

    fn on_priority<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        if header.stream == 0 {
            return Err(ConnectionError::protocol("PRIORITY on stream 0"));
        }
        let code = if payload.len() != 5 {
            Http2ErrorCode::FrameSize
        } else if depends_on(payload) == Some(header.stream) {
            Http2ErrorCode::Protocol
        } else {
            // Stream priorities are deprecated, so ignore the frame.
            return self.count_noop_frame(now_ms).map(|()| None);
        };
        if self.streams.inactive_state(header.stream) == InactiveState::Idle {
            // An idle stream cannot be reset, so this is a connection error.
            return Err(ConnectionError::new(code, "invalid PRIORITY on an idle stream"));
        }
        self.stream_error(header.stream, code, now_ms)
    }

    fn on_reset<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        let code = frame::number(payload)
            .map_err(|_| ConnectionError::frame_size("RST_STREAM with an invalid length"))?;
        let id = header.stream;
        if id == 0 || self.streams.inactive_state(id) == InactiveState::Idle {
            return Err(ConnectionError::protocol("RST_STREAM on an idle stream"));
        }
        if !self.streams.contains(id) {
            return Ok(None);
        }
        if !self.budgets.client_resets.take(now_ms) {
            return Err(enhance_your_calm("too many streams reset by the client"));
        }
        self.drop_stream(id, InactiveState::Closed);
        Ok(Some(Http2Event::Reset { stream: id, code }))
    }

    /// Resets a stream because of a client error, and charges the reset to its rate limit.
    pub(super) fn stream_error<'a>(
        &mut self,
        id: u32,
        code: Http2ErrorCode,
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        if !self.budgets.server_resets.take(now_ms) {
            return Err(enhance_your_calm("too many stream errors"));
        }
        let was_open = self.streams.contains(id);
        self.reset(id, code);
        Ok(was_open.then(|| Http2Event::Reset { stream: id, code: code.number() }))
    }
}

pub(super) fn enhance_your_calm(reason: &'static str) -> ConnectionError {
    ConnectionError::new(Http2ErrorCode::EnhanceYourCalm, reason)
}

/// Returns the stream dependency in a priority field.
fn depends_on(priority: &[u8]) -> Option<u32> {
    priority.first_chunk().map(|bytes| u32::from_be_bytes(*bytes) & MAX_31_BIT)
}
