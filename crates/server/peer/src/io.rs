//! Idle timeouts for peer connections.
//!
//! Streams are long-lived and may carry only a heartbeat every 1.67 s. A read or write fails if it
//! makes no progress within its timeout, so a dead link is detected in seconds instead of after
//! TCP's timeout. The timer is armed only when an operation has to wait.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// An I/O stream whose operations time out when they make no progress.
#[derive(Debug)]
pub(super) struct TimeoutIo<T> {
    io: T,
    read: Option<IdleTimer>,
    write: IdleTimer,
}

impl<T> TimeoutIo<T> {
    /// Applies the timeout to writes only. Used where reads may idle, as when waiting for a
    /// request.
    pub(super) fn writes(io: T, limit: Duration) -> Self {
        Self { io, read: None, write: IdleTimer::new(limit) }
    }

    /// Applies the timeout to reads and writes. Used by the side that reads a Raft stream.
    pub(super) fn reads_and_writes(io: T, limit: Duration) -> Self {
        Self { io, read: Some(IdleTimer::new(limit)), write: IdleTimer::new(limit) }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for TimeoutIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.io).poll_read(context, buffer);
        match &mut this.read {
            Some(deadline) => deadline.watch(context, polled, "read"),
            None => polled,
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for TimeoutIo<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.io).poll_write(context, bytes);
        this.write.watch(context, polled, "write")
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.io).poll_write_vectored(context, buffers);
        this.write.watch(context, polled, "write")
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.io).poll_flush(context);
        this.write.watch(context, polled, "write")
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.io).poll_shutdown(context);
        this.write.watch(context, polled, "write")
    }
}

/// The idle timeout of one direction of a connection.
#[derive(Debug)]
struct IdleTimer {
    limit: Duration,
    /// When the pending operation started to wait.
    waiting_since: Option<Instant>,
    /// The timer. It is reused across waits and reset only when it fires, so a busy link causes no
    /// timer updates.
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleTimer {
    fn new(limit: Duration) -> Self {
        Self { limit, waiting_since: None, timer: None }
    }

    /// Returns `polled` unchanged, or a timeout error if the operation has been pending for too
    /// long.
    fn watch<R>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<R>>,
        operation: &str,
    ) -> Poll<io::Result<R>> {
        if polled.is_ready() {
            // Any progress resets the timeout, however slow the link is.
            self.waiting_since = None;
            return polled;
        }

        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        let due = since + self.limit;
        // The socket may never wake this task again, so register a timer.
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));

        loop {
            ready!(timer.as_mut().poll(context));
            if Instant::now() >= due {
                let text = format!("{operation} deadline of {:?} exceeded", self.limit);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
            }

            // The timer was set for an earlier wait that completed in time. Resetting it lazily
            // here, rather than on every wait, costs at most one update per timeout period.
            timer.as_mut().reset(due);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn read_times_out_only_when_idle() {
        let (mut far, near) = tokio::io::duplex(64);
        let mut near = TimeoutIo::reads_and_writes(near, LIMIT);
        let mut byte = [0];
        for _ in 0..4 {
            tokio::time::advance(Duration::from_secs(4)).await;
            far.write_all(b"x").await.expect("the pipe is open");
            near.read_exact(&mut byte).await.expect("the byte arrives");
        }
        let start = Instant::now();
        let error = near.read_exact(&mut byte).await.expect_err("nothing was sent");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(start.elapsed() >= LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn write_times_out_when_reader_stops() {
        let (_far, near) = tokio::io::duplex(16);
        let mut near = TimeoutIo::writes(near, LIMIT);
        let error = near.write_all(&[0; 64]).await.expect_err("the reader is stalled");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
