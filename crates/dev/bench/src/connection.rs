//! A benchmark connection that uses HTTP/1.1 or HTTP/2, depending on the workload.

use crate::http1;
use crate::http2::connection::{self as http2, CompletedCall};
use crate::workload::RequestMode;
use quoin_http_codec::ProtocolError;

/// The I/O-free state of a client connection.
#[derive(Debug)]
pub(crate) enum LoadConnection {
    /// For the v2 API.
    Http1(http1::Http1ClientConnection),
    /// For gRPC.
    Http2(Box<http2::Http2ClientConnection>),
}

impl LoadConnection {
    /// Creates a connection for `mode`. gRPC requests carry `token` unless it is empty.
    pub(crate) fn new(mode: RequestMode, authority: &str, token: &str) -> Self {
        if mode.is_v2() {
            return Self::Http1(http1::Http1ClientConnection::default());
        }
        let connection = http2::Http2ClientConnection::new(authority, mode.path(), false);
        Self::Http2(Box::new(connection.with_token(token)))
    }

    /// Returns whether the protocol handshake has completed.
    pub(crate) fn is_ready(&self) -> bool {
        match self {
            Self::Http1(_) => true,
            Self::Http2(connection) => connection.is_ready(),
        }
    }

    /// Returns whether a new call can start.
    pub(crate) fn can_start(&self) -> bool {
        match self {
            Self::Http1(connection) => connection.can_start(),
            Self::Http2(connection) => connection.can_start(),
        }
    }

    /// Returns the number of calls in flight.
    pub(crate) fn open_streams(&self) -> usize {
        match self {
            Self::Http1(connection) => connection.open_calls(),
            Self::Http2(connection) => connection.open_streams(),
        }
    }

    /// Returns whether the connection has permanently stopped accepting calls.
    pub(crate) fn is_finished(&self) -> bool {
        match self {
            Self::Http1(connection) => connection.is_finished(),
            Self::Http2(connection) => connection.is_finished(),
        }
    }

    /// Returns the bytes waiting to be written to the socket.
    pub(crate) fn output(&self) -> &[u8] {
        match self {
            Self::Http1(connection) => connection.output(),
            Self::Http2(connection) => connection.output(),
        }
    }

    /// Marks the first `count` bytes of the output as written.
    pub(crate) fn advance_output(&mut self, count: usize) {
        match self {
            Self::Http1(connection) => connection.advance_output(count),
            Self::Http2(connection) => connection.advance_output(count),
        }
    }

    /// Starts a call with a request encoded by the workload's template.
    pub(crate) fn start(&mut self, request: &[u8], now_ns: u64) {
        match self {
            Self::Http1(connection) => connection.start(request, now_ns),
            Self::Http2(connection) => connection.start(request, now_ns),
        }
    }

    /// Processes bytes read from the socket and appends completed calls to `completions`.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        now_ns: u64,
        completions: &mut Vec<CompletedCall>,
    ) -> Result<(), ProtocolError> {
        match self {
            Self::Http1(connection) => connection.receive(bytes, now_ns, completions),
            Self::Http2(connection) => connection.receive(bytes, now_ns, completions),
        }
    }

    /// Fails all in-flight calls after the connection is lost.
    pub(crate) fn abandon(&mut self, now_ns: u64, completions: &mut Vec<CompletedCall>) {
        match self {
            Self::Http1(connection) => connection.abandon(now_ns, completions),
            Self::Http2(connection) => connection.abandon(now_ns, completions),
        }
    }
}
