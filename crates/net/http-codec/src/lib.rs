//! Server-side HTTP/1 and HTTP/2 without I/O: bytes in, events and bytes out. The caller provides
//! sockets, TLS and the time.
//!
//! [`http1`] parses HTTP/1 requests and serializes response heads. The other modules implement
//! HTTP/2. In reading order:
//!
//! - [`frame`]: the wire format.
//! - [`hpack`]: header compression.
//! - [`head`]: request header validation.
//! - [`connection`]: the connection state machine (`receive`, `control`, `send`, `unary`).
//! - `streams`: per-stream state and flow control.
//! - [`bounds`] and `keep_alive`: resource and rate limits on the client.
//! - [`OutputBuffer`]: the output buffer.
//! - [`error`]: error codes.

pub mod bounds;
pub mod connection;
pub mod error;
pub mod frame;
pub mod head;
pub mod hpack;
pub mod http1;
mod keep_alive;
mod output;
mod streams;
mod target;

pub use bounds::Http2Limits;
pub use connection::{Http2Event, Http2ServerConnection, ResponseEnvelope};
pub use error::{ConnectionError, Http2ErrorCode};
pub use head::Http2Head;
pub use keep_alive::{KeepAliveTimes, TOO_MANY_PINGS};
pub use output::OutputBuffer;

/// A protocol violation by the peer that makes the connection unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtocolError(pub &'static str);

impl std::fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for ProtocolError {}
