//! The state machine of an HTTP/2 client connection. The caller passes in received bytes and writes
//! the output.
//!
//! Like other gRPC clients, the connection waits for the server's SETTINGS before sending requests.
//! A request that fits the flow control windows is sent immediately. Others are queued and sent as
//! the windows open.
//!
//! Invariants:
//! - Every started call completes exactly once, unless the caller drops the connection.
//! - Inbound data is bounded by the receive windows, and at most one frame is buffered unparsed.

use std::collections::VecDeque;
use std::mem;

use quoin_http_codec::ProtocolError;
use quoin_http_codec::frame::{
    self, ACK, DEFAULT_MAX_FRAME, DEFAULT_WINDOW, END_HEADERS, END_STREAM, FrameHeader, FrameType,
    HEADER_LEN, MAX_31_BIT,
};

use super::headers::{RequestHeaders, ResponseHeaders};
use super::streams::Streams;

/// Connection-level receive window, in bytes.
const CONNECTION_WINDOW: u32 = 1 << 28;
/// Per-stream receive window, in bytes.
const STREAM_WINDOW: u32 = 1 << 22;
/// Maximum size of a response header block.
const MAX_HEADER_BLOCK: usize = 1 << 20;
/// Length of the gRPC message prefix: a compression flag and the message length.
pub const MESSAGE_PREFIX: usize = 5;

/// HTTP/2 SETTINGS identifiers.
const HEADER_TABLE_SIZE: u16 = 1;
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
/// The HTTP/2 `CANCEL` error code.
const CANCEL: u32 = 8;

/// The final status of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallStatus {
    /// The call returned a message and status OK.
    Ok,
    /// The call failed with this gRPC status code.
    Status(u32),
    /// The call failed with this HTTP status code.
    Http(u16),
    /// The server reset the stream with this HTTP/2 error code.
    Reset(u32),
    /// The response had no gRPC status, or had status OK but no message.
    Incomplete,
    /// The connection closed, or the server refused the stream before processing it.
    Lost,
}

/// A completed call.
#[derive(Clone, Debug)]
pub struct CompletedCall {
    /// The HTTP/2 stream ID, or zero for HTTP/1.
    pub stream: u32,
    /// The call's final status.
    pub outcome: CallStatus,
    /// Time from the start of the call to its completion.
    pub latency_ns: u64,
    /// Size of the response message, including its prefix.
    pub bytes: u64,
    /// The response message with its prefix. Empty unless the connection keeps bodies.
    pub body: Vec<u8>,
}

/// The server's SETTINGS.
#[derive(Clone, Copy, Debug)]
struct PeerSettings {
    header_table: u32,
    max_streams: u32,
    initial_window: u32,
    max_frame: u32,
}

/// A request whose remaining bytes are blocked by flow control.
#[derive(Debug)]
struct BlockedRequest {
    stream: u32,
    message: Vec<u8>,
    sent: usize,
    window: i64,
}

/// A header block that continues in the next frame.
#[derive(Debug)]
struct OpenBlock {
    stream: u32,
    ends_stream: bool,
    block: Vec<u8>,
}

/// The client side of an HTTP/2 connection whose calls all use one gRPC method.
#[derive(Debug)]
pub struct Http2ClientConnection {
    authority: String,
    path: String,
    /// The auth token, or empty for anonymous requests.
    token: String,
    keep_bodies: bool,
    /// `None` until the server's SETTINGS arrive.
    request: Option<RequestHeaders>,
    response: ResponseHeaders,
    peer: PeerSettings,
    streams: Streams,
    blocked: VecDeque<BlockedRequest>,
    open_block: Option<OpenBlock>,
    /// Remaining connection-level send window, in bytes.
    send_window: i64,
    /// Received bytes not yet credited to the server with a WINDOW_UPDATE.
    uncredited_bytes: u32,
    going_away: bool,
    /// Buffered bytes of an incomplete frame.
    partial: Vec<u8>,
    output: Vec<u8>,
    sent: usize,
}

impl Http2ClientConnection {
    /// Creates a connection and queues the client preface. If `keep_bodies` is set, completed calls
    /// include the response message.
    pub fn new(authority: &str, path: &str, keep_bodies: bool) -> Self {
        let mut output = frame::PREFACE.to_vec();
        frame::write_settings(
            &mut output,
            &[(ENABLE_PUSH, 0), (INITIAL_WINDOW_SIZE, STREAM_WINDOW)],
        );
        frame::write_window_update(&mut output, 0, CONNECTION_WINDOW - DEFAULT_WINDOW);

        Self {
            authority: authority.to_owned(),
            path: path.to_owned(),
            token: String::new(),
            keep_bodies,
            request: None,
            response: ResponseHeaders::default(),
            peer: PeerSettings {
                header_table: 4096,
                max_streams: u32::MAX,
                initial_window: DEFAULT_WINDOW,
                max_frame: DEFAULT_MAX_FRAME,
            },
            streams: Streams::default(),
            blocked: VecDeque::new(),
            open_block: None,
            send_window: i64::from(DEFAULT_WINDOW),
            uncredited_bytes: 0,
            going_away: false,
            partial: Vec::new(),
            output,
            sent: 0,
        }
    }

    /// Sends `token` with every request, unless it is empty.
    #[must_use]
    pub fn with_token(mut self, token: &str) -> Self {
        token.clone_into(&mut self.token);
        self
    }

    /// Returns whether the server's SETTINGS have arrived.
    pub fn is_ready(&self) -> bool {
        self.request.is_some()
    }

    /// Returns whether a new call can start.
    pub fn can_start(&self) -> bool {
        self.is_ready()
            && !self.going_away
            && self.streams.open() < self.peer.max_streams as usize
            && self.streams.next_id().is_some()
    }

    /// Returns the stream ID of the next call, or `None` if the IDs are exhausted.
    pub fn next_stream(&self) -> Option<u32> {
        self.streams.next_id()
    }

    /// Returns the number of calls in flight.
    pub fn open_streams(&self) -> usize {
        self.streams.open()
    }

    /// Returns whether the connection has permanently stopped accepting calls.
    pub fn is_finished(&self) -> bool {
        self.going_away || self.streams.next_id().is_none()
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

    /// Starts a call. `message` must include the gRPC prefix, and the caller must check
    /// [`Self::can_start`] first.
    pub fn start(&mut self, message: &[u8], now_ns: u64) {
        let request = self.request.as_mut().expect("calls start only after SETTINGS arrive");
        let stream = self.streams.next_id().expect("calls start only while stream IDs remain");
        request.write_next(&mut self.output, |out, block| {
            frame::write_frame(out, FrameType::Headers, END_HEADERS, stream, block);
        });
        self.streams.push(now_ns);

        let length = message.len();
        let window = self.send_window.min(i64::from(self.peer.initial_window));
        let fits = length <= self.peer.max_frame as usize
            && i64::try_from(length).is_ok_and(|length| length <= window);
        if fits && self.blocked.is_empty() {
            self.send_window -= length as i64;
            frame::write_frame(&mut self.output, FrameType::Data, END_STREAM, stream, message);
        } else {
            let window = i64::from(self.peer.initial_window);
            self.blocked.push_back(BlockedRequest {
                stream,
                message: message.to_vec(),
                sent: 0,
                window,
            });
            self.pump();
        }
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

    /// Like `receive`, but also passes the payload of each DATA frame to `on_payload`.
    pub fn receive_with(
        &mut self,
        bytes: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
        on_payload: &mut impl FnMut(&[u8]),
    ) -> Result<(), ProtocolError> {
        // Copy only a frame that spans reads. All other frames are parsed in place.
        let mut bytes = bytes;
        while !self.partial.is_empty() && !bytes.is_empty() {
            let mut frame = mem::take(&mut self.partial);
            let payload = FrameHeader::parse(&frame).map_or(0, |header| header.length as usize);
            let (missing, rest) =
                bytes.split_at(bytes.len().min(HEADER_LEN + payload - frame.len()));
            frame.extend_from_slice(missing);
            let used = self.parse(&frame, now_ns, completions, on_payload)?;
            frame.drain(..used);
            (self.partial, bytes) = (frame, rest);
        }
        let used = self.parse(bytes, now_ns, completions, on_payload)?;
        self.partial.extend_from_slice(&bytes[used..]);
        Ok(())
    }

    /// Fails all in-flight calls after the connection is lost.
    pub fn abandon(&mut self, now_ns: u64, completions: &mut Vec<CompletedCall>) {
        self.going_away = true;
        for stream in self.streams.open_above(0) {
            self.finish(stream, Some(CallStatus::Lost), now_ns, completions);
        }
    }

    /// Handles the complete frames at the start of `input` and returns the number of bytes
    /// consumed.
    fn parse(
        &mut self,
        input: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
        on_payload: &mut impl FnMut(&[u8]),
    ) -> Result<usize, ProtocolError> {
        let mut rest = input;
        while let Some(header) = FrameHeader::parse(rest) {
            if header.length > DEFAULT_MAX_FRAME {
                return Err(ProtocolError("frame exceeds the maximum size"));
            }
            let end = HEADER_LEN + header.length as usize;
            let Some((bytes, after)) = rest.split_at_checked(end) else { break };
            let payload = &bytes[HEADER_LEN..];
            self.handle(header, payload, now_ns, completions)?;
            if header.kind == FrameType::Data {
                on_payload(frame::content(&header, payload)?);
            }
            rest = after;
        }
        Ok(input.len() - rest.len())
    }

    fn handle(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) -> Result<(), ProtocolError> {
        if self.open_block.is_some() && header.kind != FrameType::Continuation {
            return Err(ProtocolError("header block interrupted by another frame"));
        }

        match header.kind {
            FrameType::Data => self.on_data(header, payload, now_ns, completions)?,
            FrameType::Headers => {
                let (stream, ends_stream) = (header.stream, header.has(END_STREAM));
                let block = frame::content(&header, payload)?;
                if header.has(END_HEADERS) {
                    self.on_block(stream, ends_stream, block, now_ns, completions)?;
                } else {
                    let block = block.to_vec();
                    self.open_block = Some(OpenBlock { stream, ends_stream, block });
                }
            }
            FrameType::Continuation => {
                self.on_continuation(header, payload, now_ns, completions)?
            }
            FrameType::ResetStream => {
                let code = frame::number(payload)?;
                self.finish(header.stream, Some(CallStatus::Reset(code)), now_ns, completions);
            }
            FrameType::Settings => self.on_settings(header, payload)?,
            FrameType::PushPromise => {
                return Err(ProtocolError("PUSH_PROMISE while push is disabled"));
            }
            FrameType::Ping if header.has(ACK) => {}
            FrameType::Ping => {
                frame::write_frame(&mut self.output, FrameType::Ping, ACK, 0, payload)
            }
            FrameType::GoAway => {
                let last = payload.first_chunk().ok_or(ProtocolError("GOAWAY too short"))?;
                self.going_away = true;
                for stream in self.streams.open_above(u32::from_be_bytes(*last) & MAX_31_BIT) {
                    self.finish(stream, Some(CallStatus::Lost), now_ns, completions);
                }
            }
            FrameType::WindowUpdate => {
                self.on_window_update(header.stream, frame::number(payload)?)?
            }
            FrameType::Priority | FrameType::Unknown(_) => {}
        }
        Ok(())
    }

    fn on_continuation(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) -> Result<(), ProtocolError> {
        let open = self.open_block.take().filter(|open| open.stream == header.stream);
        let mut open = open.ok_or(ProtocolError("CONTINUATION without an open header block"))?;

        open.block.extend_from_slice(payload);
        if open.block.len() > MAX_HEADER_BLOCK {
            return Err(ProtocolError("header block is too long"));
        }

        if header.has(END_HEADERS) {
            self.on_block(open.stream, open.ends_stream, &open.block, now_ns, completions)?;
        } else {
            self.open_block = Some(open);
        }
        Ok(())
    }

    fn on_data(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) -> Result<(), ProtocolError> {
        let content = frame::content(&header, payload)?;

        // Padding also counts against the flow control windows.
        self.uncredited_bytes += header.length;
        if self.uncredited_bytes >= CONNECTION_WINDOW / 2 {
            let increment = mem::take(&mut self.uncredited_bytes);
            frame::write_window_update(&mut self.output, 0, increment);
        }

        let Some(stream) = self.streams.find(header.stream) else { return Ok(()) };
        stream.received += content.len() as u64;
        if self.keep_bodies {
            stream.body.extend_from_slice(content);
        }
        if header.has(END_STREAM) {
            self.finish(header.stream, None, now_ns, completions);
            return Ok(());
        }

        stream.uncredited_bytes += header.length;
        if stream.uncredited_bytes >= STREAM_WINDOW / 2 {
            let increment = mem::take(&mut stream.uncredited_bytes);
            frame::write_window_update(&mut self.output, header.stream, increment);
        }
        Ok(())
    }

    fn on_block(
        &mut self,
        stream: u32,
        ends_stream: bool,
        block: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) -> Result<(), ProtocolError> {
        let headers = self.response.read(block)?;
        if let Some(stream) = self.streams.find(stream) {
            stream.status = headers.grpc_status.or(stream.status);
        }
        if ends_stream {
            self.finish(stream, None, now_ns, completions);
        }
        Ok(())
    }

    fn on_settings(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), ProtocolError> {
        if header.has(ACK) {
            return Ok(());
        }

        for (identifier, value) in frame::settings(payload)? {
            match identifier {
                HEADER_TABLE_SIZE => self.peer.header_table = value,
                MAX_CONCURRENT_STREAMS => self.peer.max_streams = value,
                INITIAL_WINDOW_SIZE if value > MAX_31_BIT => {
                    return Err(ProtocolError("initial window size is too large"));
                }
                INITIAL_WINDOW_SIZE => {
                    let change = i64::from(value) - i64::from(self.peer.initial_window);
                    self.blocked.iter_mut().for_each(|blocked| blocked.window += change);
                    self.peer.initial_window = value;
                }
                MAX_FRAME_SIZE if value < DEFAULT_MAX_FRAME => {
                    return Err(ProtocolError("maximum frame size is too small"));
                }
                MAX_FRAME_SIZE => self.peer.max_frame = value,
                _ => {}
            }
        }

        frame::write_frame(&mut self.output, FrameType::Settings, ACK, 0, &[]);
        if self.request.is_none() {
            let table = self.peer.header_table;
            self.request =
                Some(RequestHeaders::new(&self.authority, &self.path, &self.token, table));
        }
        self.pump();
        Ok(())
    }

    fn on_window_update(&mut self, stream: u32, increment: u32) -> Result<(), ProtocolError> {
        let increment = i64::from(increment & MAX_31_BIT);
        if stream == 0 {
            self.send_window += increment;
            if self.send_window > i64::from(MAX_31_BIT) {
                return Err(ProtocolError("flow control window overflows"));
            }
        } else if let Some(blocked) = self.blocked.iter_mut().find(|b| b.stream == stream) {
            blocked.window += increment;
        } else {
            return Ok(());
        }
        self.pump();
        Ok(())
    }

    /// Sends as much of each blocked request as the windows allow, oldest first.
    fn pump(&mut self) {
        let max_frame = i64::from(self.peer.max_frame);
        for blocked in &mut self.blocked {
            loop {
                let rest = &blocked.message[blocked.sent..];
                let allowed = self.send_window.min(blocked.window).min(max_frame);
                let count = rest.len().min(usize::try_from(allowed).unwrap_or(0));
                if count == 0 {
                    break;
                }
                let flags = if count == rest.len() { END_STREAM } else { 0 };
                let (kind, stream) = (FrameType::Data, blocked.stream);
                frame::write_frame(&mut self.output, kind, flags, stream, &rest[..count]);
                blocked.sent += count;
                blocked.window -= count as i64;
                self.send_window -= count as i64;
            }
        }
        self.blocked.retain(|blocked| blocked.sent < blocked.message.len());
    }

    /// Completes a call. If `outcome` is `None`, derives it from the received gRPC status.
    fn finish(
        &mut self,
        id: u32,
        outcome: Option<CallStatus>,
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) {
        let Some(stream) = self.streams.close(id) else { return };
        let unsent = self.blocked.len();
        self.blocked.retain(|blocked| blocked.stream != id);
        if self.blocked.len() < unsent && outcome.is_none() {
            let code = CANCEL.to_be_bytes();
            frame::write_frame(&mut self.output, FrameType::ResetStream, 0, id, &code);
        }
        let outcome = outcome.unwrap_or(match stream.status {
            Some(0) if stream.received >= MESSAGE_PREFIX as u64 => CallStatus::Ok,
            Some(0) | None => CallStatus::Incomplete,
            Some(status) => CallStatus::Status(status),
        });
        completions.push(CompletedCall {
            stream: id,
            outcome,
            latency_ns: now_ns.saturating_sub(stream.started_ns),
            bytes: stream.received,
            body: stream.body,
        });
    }
}

#[cfg(test)]
mod peer_tests;
#[cfg(test)]
mod tests;
