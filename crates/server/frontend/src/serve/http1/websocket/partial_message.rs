//! Bounds the size and age of a partially received WebSocket message.
//!
//! The WebSocket library buffers the frames of an incomplete message without exposing their size.
//! Bytes are therefore charged as the library reads them, and the charge moves to each message that
//! it returns.
//!
//! See `quoin_grpc::partial_requests` for the limits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::StreamExt as _;
use quoin_grpc::partial_requests::{ConnectionBudget, ReceiveTimeout, RequestCharge};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

/// The overhead of a client's control frame: a two-byte header and a four-byte mask.
const CONTROL_BYTES: usize = 6;

/// A stream adapter that charges the bytes read until their message is complete.
pub(super) struct ChargedStream<S> {
    stream: S,
    charge: RequestCharge,
    receive_timeout: ReceiveTimeout,
}

impl<S> ChargedStream<S> {
    pub(super) fn new(stream: S, connection: &Arc<ConnectionBudget>) -> Self {
        Self { stream, charge: connection.charge(), receive_timeout: ReceiveTimeout::default() }
    }
}

/// Returns the next message with the charge for its bytes, or `None` at the end of the stream.
pub(super) async fn next_message<S>(
    socket: &mut WebSocketStream<ChargedStream<S>>,
) -> io::Result<Option<(Message, RequestCharge)>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some(message) = socket.next().await else { return Ok(None) };
    let message = message.map_err(io::Error::other)?;
    let bytes = match &message {
        // Take the whole charge. It may include the start of the next message, but at most one read
        // buffer of it.
        Message::Text(_) | Message::Binary(_) => usize::MAX,
        // Take only this frame's bytes, so that interleaved pings do not reset the timeout of an
        // incomplete message.
        Message::Ping(content) | Message::Pong(content) => CONTROL_BYTES + content.len(),
        Message::Close(_) | Message::Frame(_) => 0,
    };

    let charged = socket.get_mut();
    let charge = charged.charge.split(bytes);
    if charged.charge.is_empty() {
        charged.receive_timeout.clear();
    }
    Ok(Some((message, charge)))
}

impl<S: AsyncRead + Unpin> AsyncRead for ChargedStream<S> {
    /// Charges the bytes read to the budget for partial requests. Fails if that is exhausted, or if
    /// an incomplete message takes too long.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        if let Poll::Ready(read) = Pin::new(&mut this.stream).poll_read(context, buffer) {
            let added = this.charge.add(buffer.filled().len() - before);
            return Poll::Ready(read.and(added.map_err(io::Error::other)));
        }

        // A client may idle between messages indefinitely.
        if this.charge.is_empty() {
            return Poll::Pending;
        }
        let timed_out = ready!(this.receive_timeout.poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, timed_out)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ChargedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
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
    use std::assert_matches;
    use std::time::Duration;

    use quoin_grpc::partial_requests::PartialRequestBudget;
    use tokio::io::{AsyncWriteExt as _, DuplexStream};
    use tokio::time::{Instant, sleep};
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    const TEXT: u8 = 0x81;
    const PING: u8 = 0x89;

    /// Builds a client frame with an all-zero mask.
    fn frame(kind: u8, content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).expect("the length fits");
        [&[kind, 0x80 | length, 0, 0, 0, 0], content].concat()
    }

    async fn connect(
        all: &Arc<PartialRequestBudget>,
    ) -> (DuplexStream, WebSocketStream<ChargedStream<DuplexStream>>) {
        let (client, server) = tokio::io::duplex(1 << 20);
        let server = ChargedStream::new(server, &all.connection());
        (client, WebSocketStream::from_raw_socket(server, Role::Server, None).await)
    }

    /// A client must not be able to pin memory by sending all but the end of a 4 MB message on each
    /// connection.
    #[tokio::test(start_paused = true)]
    async fn partial_message_is_charged_and_times_out() {
        let all = Arc::new(PartialRequestBudget::new(1 << 20));
        let (mut client, mut server) = connect(&all).await;
        client.write_all(&frame(TEXT, b"whole")).await.expect("the pipe has capacity");
        let (message, charge) = next_message(&mut server).await.expect("no error").expect("one");
        assert_eq!((message, all.bytes()), (Message::text("whole"), 11));
        drop(charge);
        assert_eq!(all.bytes(), 0);

        let started = Instant::now();
        let unfinished = frame(TEXT & 0x7f, &[b'a'; 100]);
        client.write_all(&unfinished).await.expect("the pipe has capacity");
        let pings = tokio::spawn(async move {
            while client.write_all(&frame(PING, b"alive")).await.is_ok() {
                sleep(Duration::from_secs(10)).await;
            }
        });
        let timed_out = loop {
            match next_message(&mut server).await {
                Ok(message) => assert_matches!(message, Some((Message::Ping(_), _))),
                Err(timed_out) => break timed_out,
            }
            assert_eq!(all.bytes(), unfinished.len());
        };
        assert!(timed_out.to_string().contains("timed out waiting for the rest"), "{timed_out}");
        assert_eq!(started.elapsed().as_secs(), 120);
        drop(server);
        pings.await.expect("no panic");
        assert_eq!(all.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_only_pings_stays_connected() {
        let all = Arc::new(PartialRequestBudget::new(1 << 20));
        let (mut client, mut server) = connect(&all).await;
        for _ in 0..100 {
            client.write_all(&frame(PING, b"alive")).await.expect("the pipe has capacity");
            let message = next_message(&mut server).await.expect("no error");
            assert_matches!(message, Some((Message::Ping(_), _)));
            let silent = tokio::time::timeout(Duration::from_secs(60), next_message(&mut server));
            assert!(silent.await.is_err());
        }
    }
}
