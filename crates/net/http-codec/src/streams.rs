//! The streams of one connection: their states, flow control windows and queued data.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use http::HeaderMap;

/// Number of recently closed streams whose final state is retained.
const CLOSED_HISTORY_MAX: usize = 128;

/// The way a response is terminated after its body.
#[derive(Debug)]
pub(crate) enum ResponseEnd {
    /// No trailers: the last DATA frame carries END_STREAM.
    Empty,
    /// Trailers. They are encoded only when sent, because HPACK blocks must be encoded in wire
    /// order.
    Trailers(HeaderMap),
}

/// The state of an open stream.
#[derive(Debug)]
pub(crate) struct StreamState {
    /// Stream-level send window. Negative if the client reduced its initial window size.
    pub(crate) send_window: i64,
    /// Stream-level receive window.
    pub(crate) receive_window: u32,
    /// Received bytes that the application has not released yet.
    pub(crate) held: u32,
    /// Bytes that the application has released but that no WINDOW_UPDATE has returned yet.
    pub(crate) unreturned: u32,
    /// The bytes of the request that have arrived.
    pub(crate) received_bytes: u64,
    /// Whether the stream has got back the window that `uploads` takes from all streams.
    pub(crate) is_widened: bool,
    /// Whether its response may take any time, so that no upload must wait for it.
    pub(crate) may_block: bool,
    /// Body bytes still expected, if the request has a `content-length`.
    pub(crate) remaining_length: Option<u64>,
    /// Whether the client has sent END_STREAM.
    pub(crate) is_request_complete: bool,
    /// Whether this is a HEAD request, for which any response body is discarded (RFC 9110, section
    /// 9.3.2).
    pub(crate) is_head_only: bool,
    /// Whether the response headers have been sent.
    pub(crate) has_head: bool,
    /// Response data queued behind flow control or a full output buffer.
    pub(crate) waiting: VecDeque<Bytes>,
    /// Whether the queued data is shared with other streams, and so exempt from the memory limit.
    pub(crate) is_shared: bool,
    /// The response's termination, to be sent after the queued data.
    pub(crate) tail: Option<ResponseEnd>,
    /// Whether the stream is in the connection's send queue.
    pub(crate) is_scheduled: bool,
    /// Whether the application is waiting to be notified that it can send more data.
    pub(crate) is_backpressured: bool,
    /// Whether the application has sent data since that notification last came.
    pub(crate) has_had_turn: bool,
}

impl StreamState {
    pub(crate) fn new(
        send_window: i64,
        receive_window: u32,
        remaining_length: Option<u64>,
    ) -> Self {
        Self {
            send_window,
            receive_window,
            held: 0,
            unreturned: 0,
            received_bytes: 0,
            is_widened: false,
            may_block: false,
            remaining_length,
            is_request_complete: false,
            is_head_only: false,
            has_head: false,
            waiting: VecDeque::new(),
            is_shared: false,
            tail: None,
            is_scheduled: false,
            is_backpressured: false,
            has_had_turn: false,
        }
    }

    /// Returns the number of queued bytes that count against the memory limit.
    pub(crate) fn waiting_bytes(&self) -> usize {
        if self.is_shared { 0 } else { self.waiting.iter().map(Bytes::len).sum() }
    }
}

/// The state of a stream that is not open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InactiveState {
    /// The stream was never opened.
    Idle,
    /// The stream completed, or the client reset it.
    Closed,
    /// The server reset the stream, so client frames for it may still be in flight.
    Reset,
    /// The client skipped this ID, or the stream closed too long ago to be remembered.
    Forgotten,
}

/// The open and recently closed streams of a connection.
#[derive(Debug, Default)]
pub(crate) struct StreamTable {
    /// Boxed, because `BTreeMap` moves its values on insert and remove.
    open: BTreeMap<u32, Box<StreamState>>,
    /// The highest stream ID that the client has used.
    highest: u32,
    closed: VecDeque<(u32, InactiveState)>,
}

impl StreamTable {
    pub(crate) fn highest(&self) -> u32 {
        self.highest
    }

    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn get(&mut self, id: u32) -> Option<&mut StreamState> {
        self.open.get_mut(&id).map(|stream| &mut **stream)
    }

    pub(crate) fn contains(&self, id: u32) -> bool {
        self.open.contains_key(&id)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut StreamState)> {
        self.open.iter_mut().map(|(id, stream)| (*id, &mut **stream))
    }

    /// Opens a stream. `id` must be higher than all previous IDs.
    pub(crate) fn open(&mut self, id: u32, stream: StreamState) {
        self.highest = id;
        self.open.insert(id, Box::new(stream));
    }

    /// Records a stream that was rejected without being opened.
    pub(crate) fn refuse(&mut self, id: u32) {
        self.highest = id;
        self.remember(id, InactiveState::Reset);
    }

    /// Removes an open stream and records `inactive_state` as its final state.
    pub(crate) fn close(
        &mut self,
        id: u32,
        inactive_state: InactiveState,
    ) -> Option<Box<StreamState>> {
        let stream = self.open.remove(&id)?;
        self.remember(id, inactive_state);
        Some(stream)
    }

    /// Returns the state of a stream that is not open.
    pub(crate) fn inactive_state(&self, id: u32) -> InactiveState {
        if id > self.highest {
            return InactiveState::Idle;
        }
        let known = self.closed.iter().rev().find(|(closed, _)| *closed == id);
        known.map_or(InactiveState::Forgotten, |(_, inactive_state)| *inactive_state)
    }

    fn remember(&mut self, id: u32, inactive_state: InactiveState) {
        if self.closed.len() == CLOSED_HISTORY_MAX {
            self.closed.pop_front();
        }
        self.closed.push_back((id, inactive_state));
    }
}
