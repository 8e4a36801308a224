//! The beginning of a connection: which protocol its client speaks.
//!
//! An idle connection costs little more than its socket, because nothing is made for a protocol
//! before the first bytes are there.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quoin_grpc::Caller;
use quoin_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// How a connection of HTTP/2 begins. No method of HTTP/1 does.
const HTTP2_OPENING: &[u8] = b"PRI ";

/// Bytes that are read at once, by all connections of a thread in turn.
pub(super) const READ_BYTES: usize = 64 << 10;
/// How long a client whose connection ended may take to see why.
pub(super) const LINGER: Duration = Duration::from_secs(1);
/// The pause after a read that brought nothing of use. A client that floods then waits for its
/// socket, instead of keeping a core busy.
pub(super) const READ_PAUSE: Duration = Duration::from_millis(2);

thread_local! {
    /// Where the connections of this thread read. What cannot be used yet is kept by the
    /// connection, so an idle one has no buffer of its own.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A connection of which some bytes were read already.
#[derive(Debug)]
pub(super) struct Opened {
    stream: Stream,
    /// What was read to learn the protocol, and is to be read again.
    read: [u8; HTTP2_OPENING.len()],
    read_length: usize,
}

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

impl Opened {
    /// Reads until the protocol is known. Nothing if the client goes away before.
    pub(super) async fn begin(mut stream: Stream) -> io::Result<Option<(Self, Protocol)>> {
        let mut opening = [0; HTTP2_OPENING.len()];
        let mut length = 0;
        let agreed = agreed(&stream);
        loop {
            let protocol = match agreed {
                Some(protocol) => (length > 0).then_some(protocol),
                None => protocol(&opening[..length]),
            };
            if let Some(protocol) = protocol {
                let opened = Self { stream, read: opening, read_length: length };
                return Ok(Some((opened, protocol)));
            }
            match stream.read(&mut opening[length..]).await? {
                0 => return Ok(None),
                count => length += count,
            }
        }
    }

    /// Returns who calls. With `names_users` the name in the certificate of the client is that of a
    /// user, if it showed one.
    pub(super) fn caller(&self, names_users: bool) -> Caller {
        let name = names_users.then(|| self.stream.client_name()).flatten();
        let remote = self.stream.peer_addr().ok();
        Caller { remote, common_name: name.map(Arc::from), ..Caller::default() }
    }

    /// Reads what is there. Returns how many bytes that is, none at the end; [`with_read`] has them
    /// until the next connection of this thread reads.
    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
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

    /// Says that nothing more comes, and waits a little until the client has seen it. A socket that
    /// is closed while something is unread discards what was not sent yet.
    pub(super) async fn end(&mut self) -> io::Result<()> {
        let drained = async {
            poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await?;
            while poll_fn(|context| self.poll_read(context)).await? > 0 {
                tokio::time::sleep(READ_PAUSE).await;
            }
            Ok(())
        };
        // The connection has ended whether or not the client waits for it. Boxed, or each idle
        // connection would have room for the timers.
        Box::pin(tokio::time::timeout(LINGER, drained)).await.unwrap_or(Ok(()))
    }
}

/// Gives the bytes that a connection has just read.
pub(super) fn with_read<T>(length: usize, take: impl FnOnce(&[u8]) -> T) -> T {
    SCRATCH.with_borrow(|scratch| take(&scratch[..length]))
}

/// Returns the protocol that a handshake agreed on. As in etcd, a client that begins with another
/// one breaks the rules of the first.
fn agreed(stream: &Stream) -> Option<Protocol> {
    let name = stream.agreed_protocol()?;
    Some(if name == b"h2" { Protocol::Http2 } else { Protocol::Http1 })
}

fn protocol(opening: &[u8]) -> Option<Protocol> {
    if opening == HTTP2_OPENING {
        Some(Protocol::Http2)
    } else if HTTP2_OPENING.starts_with(opening) {
        None
    } else {
        Some(Protocol::Http1)
    }
}

impl AsyncWrite for Opened {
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
    fn methods_of_http1_are_told_from_http2() {
        assert_eq!(protocol(b""), None);
        assert_eq!(protocol(b"P"), None);
        assert_eq!(protocol(b"PRI"), None);
        assert_eq!(protocol(b"PRI "), Some(Protocol::Http2));
        for text in [&b"G"[..], b"PU", b"PO", b"PA", b"PRO", b"\r\n"] {
            assert_eq!(protocol(text), Some(Protocol::Http1), "{text:?}");
        }
    }
}
