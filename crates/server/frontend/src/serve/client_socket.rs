//! Detects a connection's HTTP version, and reads its input through a per-thread buffer.
//!
//! No protocol state is allocated before the first bytes arrive, so an idle connection costs little
//! more than its socket.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quoin_grpc::clients::OpenClient;
use quoin_grpc::{Caller, Services};
use quoin_tls::MaybeTlsStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// The start of the HTTP/2 connection preface. No HTTP/1 method starts this way.
const HTTP2_PREFACE_START: &[u8] = b"PRI ";
/// The first byte of a TLS handshake record. No HTTP request starts with it.
pub(super) const TLS_HANDSHAKE_BYTE: u8 = 22;

/// The maximum size of one read.
pub(super) const READ_BYTES: usize = 64 << 10;
/// The space before the bytes of a read, which fits a partial HTTP/2 frame from the previous read.
const HEADROOM_BYTES: usize = 20 << 10;
/// How long a closing connection waits for the client to read the final output.
pub(super) const LINGER: Duration = Duration::from_secs(1);
/// The delay after reading input that did no useful work. A flooding client is then throttled by
/// TCP backpressure instead of occupying a core.
pub(super) const THROTTLE_DELAY: Duration = Duration::from_millis(2);

thread_local! {
    /// The read buffer shared by this thread's connections. A connection copies out only the bytes
    /// that it cannot process yet, so an idle connection has no buffer of its own.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; HEADROOM_BYTES + READ_BYTES]);
}

/// Notifies a connection that the server is shutting down.
pub(super) type StopSignal = watch::Receiver<bool>;

/// A connection whose first bytes have been read to detect its protocol.
#[derive(Debug)]
pub(super) struct ClientSocket {
    stream: MaybeTlsStream,
    /// The bytes consumed by protocol detection, which the first read returns again.
    read: [u8; HTTP2_PREFACE_START.len()],
    read_length: usize,
}

/// The HTTP version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpVersion {
    Http1,
    Http2,
}

impl ClientSocket {
    /// Reads until the protocol is known. Returns `None` if the client disconnects first.
    pub(super) async fn detect(
        mut stream: MaybeTlsStream,
    ) -> io::Result<Option<(Self, HttpVersion)>> {
        let mut first_bytes = [0; HTTP2_PREFACE_START.len()];
        let mut length = 0;
        let negotiated = negotiated(&stream);
        loop {
            let protocol = match negotiated {
                // Wait for input even after ALPN, so that a silent client gets no protocol state.
                Some(_) if length == 0 => None,
                Some(protocol) => Some(protocol),
                None => protocol(&first_bytes[..length]),
            };
            if let Some(protocol) = protocol {
                let opened = Self { stream, read: first_bytes, read_length: length };
                return Ok(Some((opened, protocol)));
            }

            match stream.read(&mut first_bytes[length..]).await? {
                0 => return Ok(None),
                count => length += count,
            }
        }
    }

    /// Lists the connection as a client, and returns its caller. With `--client-cert-auth`, the
    /// common name of the client certificate identifies the user.
    pub(super) fn register(&self, services: &Services) -> (OpenClient, Caller) {
        let name = self.stream.client_name().map(Arc::from);
        let remote = self.stream.peer_addr().ok();
        let open = services.clients.open(remote, name.clone());

        let client = Some(Arc::clone(&open));
        let common_name = name.filter(|_| services.config.client_cert_auth);
        (open, Caller { remote, client, common_name, ..Caller::default() })
    }

    /// Reads into the thread's shared buffer. Returns the number of bytes read, or 0 at EOF.
    ///
    /// Access the bytes with [`with_read`] before yielding, because the next read on this thread
    /// overwrites them.
    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let scratch = &mut scratch[HEADROOM_BYTES..];
            if self.read_length > 0 {
                let length = std::mem::take(&mut self.read_length);
                scratch[..length].copy_from_slice(&self.read[..length]);
                return Poll::Ready(Ok(length));
            }

            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Shuts down the write side and briefly discards input until the client closes too. Closing a
    /// socket with unread input would discard its unsent output.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        let drained = async {
            poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await?;
            while poll_fn(|context| self.poll_read(context)).await? > 0 {
                tokio::time::sleep(THROTTLE_DELAY).await;
            }
            Ok(())
        };
        // A timeout is not an error, because the connection closes anyway. Box the future so that
        // idle connections do not carry its timers.
        Box::pin(tokio::time::timeout(LINGER, drained)).await.unwrap_or(Ok(()))
    }
}

/// Calls `take` with the `length` bytes of the thread's last read.
pub(super) fn with_read<T>(length: usize, take: impl FnOnce(&[u8]) -> T) -> T {
    SCRATCH.with_borrow(|scratch| take(&scratch[HEADROOM_BYTES..][..length]))
}

/// Calls `take` with `prefix`, the unprocessed rest of an earlier read, followed by the `length`
/// bytes of the thread's last read. If `prefix` fits the buffer's headroom, only it is copied.
pub(super) fn with_read_after<T>(prefix: &[u8], length: usize, take: impl FnOnce(&[u8]) -> T) -> T {
    let Some(start) = HEADROOM_BYTES.checked_sub(prefix.len()) else {
        return with_read(length, |bytes| take(&[prefix, bytes].concat()));
    };
    SCRATCH.with_borrow_mut(|scratch| {
        scratch[start..HEADROOM_BYTES].copy_from_slice(prefix);
        take(&scratch[start..HEADROOM_BYTES + length])
    })
}

/// Returns the protocol negotiated by ALPN. As in etcd, a client that then uses another protocol
/// gets a protocol error.
fn negotiated(stream: &MaybeTlsStream) -> Option<HttpVersion> {
    let name = stream.alpn_protocol()?;
    Some(if name == b"h2" { HttpVersion::Http2 } else { HttpVersion::Http1 })
}

/// Detects the HTTP version from a connection's first bytes. Returns `None` if more are needed.
fn protocol(first_bytes: &[u8]) -> Option<HttpVersion> {
    if first_bytes == HTTP2_PREFACE_START {
        Some(HttpVersion::Http2)
    } else if HTTP2_PREFACE_START.starts_with(first_bytes) {
        None
    } else {
        Some(HttpVersion::Http1)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_of_any_length_precedes_the_read() {
        let read: Vec<u8> = (0..=250).cycle().take(READ_BYTES).collect();
        SCRATCH.with_borrow_mut(|scratch| scratch[HEADROOM_BYTES..].copy_from_slice(&read));
        for prefix_bytes in [0, 1, HEADROOM_BYTES, HEADROOM_BYTES + 1] {
            let prefix: Vec<u8> = (0..=240).rev().cycle().take(prefix_bytes).collect();
            for length in [1, READ_BYTES] {
                let input = with_read_after(&prefix, length, <[u8]>::to_vec);
                assert!(input == [&prefix, &read[..length]].concat(), "{prefix_bytes}, {length}");
            }
        }
    }

    #[test]
    fn http1_methods_are_distinguished_from_http2() {
        assert_eq!(protocol(b""), None);
        assert_eq!(protocol(b"P"), None);
        assert_eq!(protocol(b"PRI"), None);
        assert_eq!(protocol(b"PRI "), Some(HttpVersion::Http2));
        for text in [&b"G"[..], b"PU", b"PO", b"PA", b"PRO", b"\r\n"] {
            assert_eq!(protocol(text), Some(HttpVersion::Http1), "{text:?}");
        }
    }
}
