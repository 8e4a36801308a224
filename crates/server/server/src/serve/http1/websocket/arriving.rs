//! What has arrived of the next message of a WebSocket: how many bytes may wait for the rest, and
//! how long.
//!
//! The library keeps the frames of a message until the last is there, without a word about it. So
//! bytes are counted on their way to it, and taken out again with each message that it returns.
//!
//! Not here: the bounds (`quoin_grpc::unfinished`).

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::StreamExt as _;
use quoin_grpc::unfinished::{Charge, OnConnection, RestTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

/// Bytes of a control frame of a client beside what it carries: its length and its mask.
const CONTROL_BYTES: usize = 6;

/// A connection whose bytes are counted until the message that they belong to is whole.
pub(super) struct Arriving<S> {
    stream: S,
    charge: Charge,
    rest_time: RestTime,
}

impl<S> Arriving<S> {
    pub(super) fn new(stream: S, connection: &Arc<OnConnection>) -> Self {
        Self { stream, charge: connection.charge(), rest_time: RestTime::default() }
    }
}

/// Returns the next message and how its bytes are counted; none behind the last.
pub(super) async fn next_message<S>(
    socket: &mut WebSocketStream<Arriving<S>>,
) -> io::Result<Option<(Message, Charge)>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some(message) = socket.next().await else { return Ok(None) };
    let message = message.map_err(io::Error::other)?;
    let bytes = match &message {
        // What follows it may be here already. It is less than the library reads at once.
        Message::Text(_) | Message::Binary(_) => usize::MAX,
        // They come between the frames of a message, of which they must not hide the age.
        Message::Ping(content) | Message::Pong(content) => CONTROL_BYTES + content.len(),
        Message::Close(_) | Message::Frame(_) => 0,
    };
    let arriving = socket.get_mut();
    let charge = arriving.charge.split(bytes);
    if arriving.charge.is_empty() {
        arriving.rest_time.clear();
    }
    Ok(Some((message, charge)))
}

impl<S: AsyncRead + Unpin> AsyncRead for Arriving<S> {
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
        // A client between two messages may be silent for as long as it likes.
        if this.charge.is_empty() {
            return Poll::Pending;
        }
        let late = ready!(this.rest_time.poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, late)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Arriving<S> {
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
    use std::time::Duration;

    use quoin_grpc::unfinished::Unfinished;
    use tokio::io::{AsyncWriteExt as _, DuplexStream};
    use tokio::time::{Instant, sleep};
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    const TEXT: u8 = 0x81;
    const PING: u8 = 0x89;

    /// A frame of a client whose mask changes nothing.
    fn frame(kind: u8, content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).expect("it is short");
        [&[kind, 0x80 | length, 0, 0, 0, 0], content].concat()
    }

    async fn connect(
        all: &Arc<Unfinished>,
    ) -> (DuplexStream, WebSocketStream<Arriving<DuplexStream>>) {
        let (client, server) = tokio::io::duplex(1 << 20);
        let server = Arriving::new(server, &all.connection());
        (client, WebSocketStream::from_raw_socket(server, Role::Server, None).await)
    }

    /// A client sent all but the end of a message of 4 MB on each connection, and kept them open.
    #[tokio::test(start_paused = true)]
    async fn a_message_is_counted_until_it_is_taken_and_must_end_in_time() {
        let all = Arc::new(Unfinished::new(1 << 20));
        let (mut client, mut server) = connect(&all).await;
        client.write_all(&frame(TEXT, b"whole")).await.expect("there is room");
        let (message, charge) = next_message(&mut server).await.expect("no error").expect("one");
        assert_eq!((message, all.bytes()), (Message::text("whole"), 11));
        drop(charge);
        assert_eq!(all.bytes(), 0);

        let began = Instant::now();
        let unfinished = frame(TEXT & 0x7f, &[b'a'; 100]);
        client.write_all(&unfinished).await.expect("there is room");
        let pings = tokio::spawn(async move {
            while client.write_all(&frame(PING, b"alive")).await.is_ok() {
                sleep(Duration::from_secs(10)).await;
            }
        });
        let late = loop {
            match next_message(&mut server).await {
                Ok(message) => assert!(matches!(message, Some((Message::Ping(_), _)))),
                Err(late) => break late,
            }
            assert_eq!(all.bytes(), unfinished.len());
        };
        assert!(late.to_string().contains("was not finished in time"), "{late}");
        assert_eq!(began.elapsed().as_secs(), 120);
        drop(server);
        pings.await.expect("no panic");
        assert_eq!(all.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_only_shows_that_it_is_there_may_stay() {
        let all = Arc::new(Unfinished::new(1 << 20));
        let (mut client, mut server) = connect(&all).await;
        for _ in 0..100 {
            client.write_all(&frame(PING, b"alive")).await.expect("there is room");
            let message = next_message(&mut server).await.expect("no error");
            assert!(matches!(message, Some((Message::Ping(_), _))));
            let silent = tokio::time::timeout(Duration::from_secs(60), next_message(&mut server));
            assert!(silent.await.is_err());
        }
    }
}
