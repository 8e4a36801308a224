//! HTTP/2 error codes and connection errors (RFC 9113, section 7).

use std::fmt;

/// The error code of a RST_STREAM or GOAWAY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Http2ErrorCode {
    /// No error, as in a graceful shutdown.
    NoError = 0,
    /// The peer violated the protocol, and no more specific code applies.
    Protocol = 1,
    /// The sender encountered an internal error.
    Internal = 2,
    /// The peer exceeded a flow control window or made one overflow.
    FlowControl = 3,
    /// The peer did not acknowledge SETTINGS in time.
    SettingsTimeout = 4,
    /// A frame arrived on a closed stream.
    StreamClosed = 5,
    /// A frame has an invalid size.
    FrameSize = 6,
    /// The stream was not processed, so the request is safe to retry.
    RefusedStream = 7,
    /// The stream is no longer needed.
    Cancel = 8,
    /// A header block could not be decoded, which invalidates the HPACK state.
    Compression = 9,
    /// A CONNECT tunnel failed.
    Connect = 10,
    /// The peer is generating excessive load.
    EnhanceYourCalm = 11,
    /// The transport does not meet the minimum security requirements.
    InadequateSecurity = 12,
    /// The request requires HTTP/1.1.
    Http11Required = 13,
}

impl Http2ErrorCode {
    /// Returns the numeric wire value.
    pub fn number(self) -> u32 {
        self as u32
    }
}

/// A fatal connection error. The connection's final GOAWAY frame carries the same code and reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionError {
    /// The HTTP/2 error code.
    pub code: Http2ErrorCode,
    /// A description for logs and for the GOAWAY debug data.
    pub reason: &'static str,
}

impl ConnectionError {
    pub(crate) fn new(code: Http2ErrorCode, reason: &'static str) -> Self {
        Self { code, reason }
    }

    pub(crate) fn protocol(reason: &'static str) -> Self {
        Self::new(Http2ErrorCode::Protocol, reason)
    }

    pub(crate) fn frame_size(reason: &'static str) -> Self {
        Self::new(Http2ErrorCode::FrameSize, reason)
    }
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.reason, self.code)
    }
}

impl std::error::Error for ConnectionError {}
