//! Sends responses: frames them, applies flow control, and schedules streams round-robin.

use bytes::Bytes;
use http::HeaderMap;

use super::{CachedHeaderBlock, Http2ServerConnection};
use crate::error::Http2ErrorCode;
use crate::frame::{self, DEFAULT_MAX_FRAME, END_HEADERS, END_STREAM, FrameHeader, FrameType};
use crate::streams::{InactiveState, ResponseEnd};

/// Capacity of the cache of encoded header blocks. Most responses share the same headers and
/// success trailers.
const CACHED_BLOCKS_MAX: usize = 8;
/// Number of stale entries allowed in the send queue, beyond one per open stream, before it is
/// compacted.
const STALE_QUEUE_ENTRIES_MAX: usize = 64;

impl Http2ServerConnection {
    /// Sends the response headers. Repeated calls are ignored. If `is_end` is set, the response has
    /// no body.
    pub fn send_head(&mut self, id: u32, status: u16, headers: &HeaderMap, is_end: bool) {
        let Some(stream) = self.streams.get(id) else { return };
        if stream.has_head {
            return;
        }
        stream.has_head = true;
        self.write_block(id, Some(status), headers, is_end);
        if is_end {
            self.finish(id);
        }
    }

    /// Marks the stream's data as shared with other streams, so that queuing it does not count
    /// against the memory limit. Call before sending any data.
    pub fn set_shared(&mut self, id: u32) {
        if let Some(stream) = self.streams.get(id) {
            stream.is_shared = true;
        }
    }

    /// Sends a chunk of the response body, or queues it until the flow control windows and the
    /// output buffer allow. Returns false if the stream is closed and the caller should stop
    /// sending.
    pub fn send_data(&mut self, id: u32, bytes: Bytes) -> bool {
        let Some(stream) = self.streams.get(id) else { return false };
        if bytes.is_empty() || stream.tail.is_some() || stream.is_head_only {
            return true;
        }
        if !stream.is_shared {
            self.waiting_bytes += bytes.len();
        }
        stream.has_had_turn = true;
        stream.waiting.push_back(bytes);
        self.schedule(id);
        self.pump();
        let is_waiting = self.streams.get(id).is_some_and(|stream| stream.waiting_bytes() > 0);
        if is_waiting && self.waiting_bytes > self.limits.waiting_bytes {
            // The client keeps requesting data without reading it.
            self.reset(id, Http2ErrorCode::EnhanceYourCalm);
            return false;
        }
        true
    }

    /// Completes a response after its queued data, with optional trailers.
    pub fn send_end(&mut self, id: u32, trailers: Option<&HeaderMap>) {
        let is_output_full = self.is_output_full();
        let Some(stream) = self.streams.get(id) else { return };
        if stream.tail.is_some() {
            return;
        }
        if let Some(fields) = trailers
            && stream.waiting.is_empty()
            && !is_output_full
        {
            // No data is queued, so write the trailers directly and avoid cloning them.
            self.write_block(id, None, fields, true);
            self.finish(id);
            return;
        }
        stream.tail = Some(trailers.cloned().map_or(ResponseEnd::Empty, ResponseEnd::Trailers));
        self.schedule(id);
        self.pump();
    }

    /// Aborts a stream by sending RST_STREAM with `code`.
    pub fn reset(&mut self, id: u32, code: Http2ErrorCode) {
        let number = code.number().to_be_bytes();
        frame::write_frame(self.output.buffer(), FrameType::ResetStream, 0, id, &number);
        self.drop_stream(id, InactiveState::Reset);
    }

    /// Returns whether the stream can accept more data without backpressure. If not,
    /// [`Self::next_writable`] returns the stream once it can.
    pub fn is_writable(&mut self, id: u32) -> bool {
        let is_output_full = self.is_output_full();
        let Some(stream) = self.streams.get(id) else { return false };
        let is_drained = stream.waiting.is_empty();
        if is_drained && !is_output_full {
            return true;
        }
        if !std::mem::replace(&mut stream.is_backpressured, true) && is_drained {
            let queue = if stream.has_had_turn { &mut self.drained } else { &mut self.passed_over };
            queue.push_back(id);
        }
        false
    }

    /// Returns the next backpressured stream that can accept data again. Each stream is returned
    /// once, so polling is cheap even if thousands of others are blocked on flow control.
    pub fn next_writable(&mut self) -> Option<u32> {
        while !self.is_output_full() {
            let id = self.passed_over.pop_front().or_else(|| self.drained.pop_front())?;
            if let Some(stream) = self.streams.get(id)
                && stream.waiting.is_empty()
                && std::mem::take(&mut stream.is_backpressured)
            {
                stream.has_had_turn = false;
                return Some(id);
            }
        }
        None
    }

    /// Releases `bytes` of request data that the application has consumed, which reopens the flow
    /// control windows.
    pub fn release(&mut self, id: u32, bytes: u32) {
        // Closing a stream already released its data.
        let Some(stream) = self.streams.get(id) else { return };
        let bytes = bytes.min(stream.held);
        stream.held -= bytes;
        stream.unreturned += bytes;
        // A complete request needs no further stream window.
        if !stream.is_request_complete && stream.unreturned >= self.limits.stream_window / 2 {
            let increment = std::mem::take(&mut stream.unreturned);
            stream.receive_window += increment;
            frame::write_window_update(self.output.buffer(), id, increment);
        }
        self.return_connection_window(bytes);
    }

    pub(super) fn schedule(&mut self, id: u32) {
        if let Some(stream) = self.streams.get(id)
            && !stream.is_scheduled
            && (stream.tail.is_some() || !stream.waiting.is_empty())
        {
            stream.is_scheduled = true;
            self.send_queue.push_back(id);
            // While the connection window is empty the queue never advances, so a client could grow
            // it without bound by opening and resetting streams.
            if self.send_queue.len() > 2 * self.streams.count() + STALE_QUEUE_ENTRIES_MAX {
                self.send_queue.retain(|id| self.streams.contains(*id));
            }
        }
    }

    /// Moves queued data to the output buffer, one frame per stream in round-robin order, until
    /// nothing more can be sent.
    pub(super) fn pump(&mut self) {
        while !self.is_output_full() {
            let Some(id) = self.send_queue.pop_front() else { break };
            let Some(stream) = self.streams.get(id) else { continue };
            stream.is_scheduled = false;
            let Some(first) = stream.waiting.front_mut() else {
                self.write_tail(id);
                continue;
            };

            let window = stream.send_window.min(self.send_window).max(0);
            let window = usize::try_from(window).unwrap_or(usize::MAX);
            let count = first.len().min(window).min(self.peer.max_frame as usize);
            if count == 0 {
                // A stream blocked on its own window leaves the queue until that window grows. If
                // the connection window is empty, all streams keep their positions.
                if self.send_window <= 0 {
                    stream.is_scheduled = true;
                    self.send_queue.push_front(id);
                    break;
                }
                continue;
            }

            let part = first.split_to(count);
            if first.is_empty() {
                stream.waiting.pop_front();
                if stream.is_backpressured && stream.waiting.is_empty() {
                    self.drained.push_back(id);
                }
            }

            let length = u32::try_from(count).expect("a frame length fits in u32");
            stream.send_window -= i64::from(length);
            self.send_window -= i64::from(length);
            if !stream.is_shared {
                self.waiting_bytes -= count;
            }

            let is_last =
                stream.waiting.is_empty() && matches!(stream.tail, Some(ResponseEnd::Empty));
            let flags = if is_last { END_STREAM } else { 0 };
            FrameHeader { length, kind: FrameType::Data, flags, stream: id }
                .write(self.output.buffer());
            self.output.push_payload(part);
            self.keep_alive.on_response();

            if is_last {
                self.finish(id);
            } else {
                self.schedule(id);
            }
        }
    }

    fn write_tail(&mut self, id: u32) {
        let Some(stream) = self.streams.get(id) else { return };
        match stream.tail.take() {
            None => return,
            Some(ResponseEnd::Empty) => {
                frame::write_frame(self.output.buffer(), FrameType::Data, END_STREAM, id, &[]);
            }
            Some(ResponseEnd::Trailers(fields)) => self.write_block(id, None, &fields, true),
        }
        self.finish(id);
    }

    /// Closes a stream whose response is complete.
    pub(super) fn finish(&mut self, id: u32) {
        let Some(stream) = self.streams.get(id) else { return };
        if stream.is_request_complete {
            self.drop_stream(id, InactiveState::Closed);
        } else {
            // RST_STREAM with NO_ERROR asks the client to stop sending the rest of its request.
            self.reset(id, Http2ErrorCode::NoError);
        }
    }

    /// Encodes a header block, or takes it from the cache, and writes it as HEADERS and
    /// CONTINUATION frames.
    fn write_block(&mut self, id: u32, status: Option<u16>, fields: &HeaderMap, is_end: bool) {
        self.keep_alive.on_response();

        let generation = self.encoder.generation();
        let cached = self.block_cache.iter().find(|cached| {
            cached.generation == generation && cached.status == status && cached.fields == *fields
        });
        let flags = if is_end { END_STREAM } else { 0 };
        if let Some(cached) = cached {
            write_block_frames(self.output.buffer(), id, flags, &cached.block);
            return;
        }

        let mut block = Vec::new();
        let digits = status.map(|status| status.to_string());
        let status_field = digits.iter().map(|digits| (&b":status"[..], digits.as_bytes()));
        let others = fields.iter().map(|(name, value)| (name.as_ref(), value.as_bytes()));
        self.encoder.encode(&mut block, status_field.chain(others));
        write_block_frames(self.output.buffer(), id, flags, &block);

        // A block that modified the HPACK table cannot be replayed, so do not cache it.
        if self.encoder.generation() == generation {
            if self.block_cache.len() == CACHED_BLOCKS_MAX {
                self.block_cache.remove(0);
            }
            self.block_cache.push(CachedHeaderBlock {
                generation,
                status,
                fields: fields.clone(),
                block,
            });
        }
    }
}

pub(super) fn write_block_frames(out: &mut Vec<u8>, id: u32, flags: u8, block: &[u8]) {
    let largest = DEFAULT_MAX_FRAME as usize;
    let ends = |rest: &[u8]| if rest.is_empty() { END_HEADERS } else { 0 };
    let (part, mut rest) = block.split_at(block.len().min(largest));
    frame::write_frame(out, FrameType::Headers, flags | ends(rest), id, part);
    while !rest.is_empty() {
        let (part, after) = rest.split_at(rest.len().min(largest));
        rest = after;
        frame::write_frame(out, FrameType::Continuation, ends(rest), id, part);
    }
}
