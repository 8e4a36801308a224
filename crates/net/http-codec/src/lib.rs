//! HTTP as a value: bytes in, events and bytes out.
//!
//! [`http1`] reads requests of HTTP/1 and writes the heads of responses. The other modules are
//! HTTP/2, in reading order: [`frame`] (what is on the wire), [`hpack`] (header compression),
//! [`head`] (what makes a request malformed), [`connection`] (the server's side of one connection:
//! `receive`, `control`, `send`, `whole`), `streams` (what each call may send), [`bounds`] and
//! `keep_alive` (what a client must not do), [`Output`] (what waits for the socket), [`error`].
//!
//! Not here: sockets, clocks, TLS, the client's side (the load generator has one), what a request
//! means.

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

pub use bounds::Limits;
pub use connection::{Connection, Envelope, Event};
pub use error::{Code, ConnectionError};
pub use head::Head;
pub use keep_alive::{KeepAliveTimes, TOO_MANY_PINGS};
pub use output::Output;

/// The other side broke the protocol, in a way that leaves the connection useless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtocolError(pub &'static str);

impl std::fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for ProtocolError {}
