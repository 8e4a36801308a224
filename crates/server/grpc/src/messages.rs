//! Splits a request body at gRPC message boundaries.
//!
//! Status codes and messages match grpc-go's, because clients compare them.
//!
//! Invariant: memory is allocated for bytes that have arrived, never for the declared length.
//! `partial_requests` bounds the memory held by incomplete requests.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use quoin_metrics::ReceivedCounter;
use tonic::Status;

use super::compression::Encoding;
use super::framing::{COMPRESSED, PREFIX_BYTES};
use super::partial_requests::{ConnectionBudget, ReceiveTimeout, RequestCharge};

/// A body adapter that yields a message's bytes only once the message is complete.
pub(crate) struct MessageFramer<B> {
    body: B,
    limit: usize,
    encoding: Encoding,
    /// Received chunks that have not been yielded yet.
    buffered: VecDeque<Bytes>,
    /// The number of leading chunks in `buffered` that belong to complete messages.
    complete: usize,
    /// The part of the next message's prefix that has arrived.
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// The bytes of the current message that have not arrived yet.
    remaining: usize,
    is_empty: bool,
    received: Option<ReceivedCounter>,
    /// Charges the buffered bytes of an incomplete message to the connection's budget.
    charge: Option<RequestCharge>,
    receive_timeout: ReceiveTimeout,
    /// Whether the RPC takes a single request. If so, nothing is yielded and the request counts as
    /// incomplete until the end of the body, even if the message is complete or has not started.
    is_unary: bool,
    is_finished: bool,
}

impl<B> MessageFramer<B> {
    pub(crate) fn new(body: B, limit: usize) -> Self {
        Self {
            body,
            limit,
            encoding: Encoding::Identity,
            buffered: VecDeque::new(),
            complete: 0,
            prefix: [0; PREFIX_BYTES],
            prefix_bytes: 0,
            remaining: 0,
            is_empty: true,
            received: None,
            charge: None,
            receive_timeout: ReceiveTimeout::default(),
            is_unary: false,
            is_finished: false,
        }
    }

    /// Accepts messages compressed with `encoding`. They are yielded without being decompressed.
    pub(super) fn encoded(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// Records uncompressed messages in the `received` metrics.
    pub(crate) fn counted_by(self, received: Option<ReceivedCounter>) -> Self {
        Self { received, ..self }
    }

    /// Charges incomplete messages to the budget of `connection`.
    pub(crate) fn charged_to(self, connection: Option<Arc<ConnectionBudget>>) -> Self {
        Self { charge: connection.map(|connection| connection.charge()), ..self }
    }

    /// Marks the RPC as taking a single request message.
    pub(crate) fn unary(self) -> Self {
        Self { is_unary: true, ..self }
    }

    /// Charges buffered bytes to the budget for incomplete requests.
    fn charge(&mut self, bytes: usize) -> Result<(), Status> {
        self.charge.as_mut().map_or(Ok(()), |charge| charge.add(bytes))
    }

    /// Waits for the rest of an incomplete request. Resolves to an error if the request times out
    /// or exceeds the budget.
    fn poll_rest(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        // A stream may stay idle between messages indefinitely.
        if !self.is_unary && self.buffered.is_empty() {
            return Poll::Pending;
        }

        // Charge the overhead once, when the wait starts.
        if !self.receive_timeout.is_running()
            && let Some(charge) = &mut self.charge
            && let Err(rejected) = charge.add_rpc_overhead()
        {
            return Poll::Ready(rejected);
        }
        self.receive_timeout.poll(context)
    }

    /// Stops the timeout and releases the budget, because no incomplete message is buffered.
    fn finished(&mut self) {
        self.receive_timeout.clear();
        if let Some(charge) = &mut self.charge {
            charge.clear();
        }
    }

    /// Buffers a received chunk, which may start and end anywhere within a message.
    ///
    /// On a stream, only an incomplete message stays charged to the budget. The caller charges a
    /// unary request.
    fn push_chunk(&mut self, mut data: Bytes) -> Result<(), Status> {
        if !data.is_empty() {
            self.is_empty = false;
        }

        let complete_bytes = self.scan(&data)?;
        if complete_bytes > 0 {
            self.buffered.push_back(data.split_to(complete_bytes));
            self.complete = self.buffered.len();
            if !self.is_unary {
                self.finished();
            }
        }

        if !data.is_empty() {
            if !self.is_unary {
                self.charge(data.len())?;
            }
            self.buffered.push_back(data);
        }
        Ok(())
    }

    /// Advances the parser over `data`. Returns the end offset of the last message that it
    /// completes, or 0 if it completes none.
    fn scan(&mut self, data: &[u8]) -> Result<usize, Status> {
        let mut at = 0;
        let mut complete_bytes = 0;
        while at < data.len() {
            if self.remaining > 0 {
                let arrived = self.remaining.min(data.len() - at);
                self.remaining -= arrived;
                at += arrived;
            } else {
                self.prefix[self.prefix_bytes] = data[at];
                self.prefix_bytes += 1;
                at += 1;
                if self.prefix_bytes < PREFIX_BYTES {
                    continue;
                }
                self.prefix_bytes = 0;
                self.remaining = self.declared_length()?;
                if let Some(received) = &self.received
                    && self.prefix[0] != COMPRESSED
                {
                    received.message(self.remaining);
                }
            }

            if self.remaining == 0 && self.prefix_bytes == 0 {
                complete_bytes = at;
            }
        }
        Ok(complete_bytes)
    }

    /// Validates a complete prefix and returns the message length that it declares.
    fn declared_length(&self) -> Result<usize, Status> {
        let [flag, length @ ..] = self.prefix;
        if flag > COMPRESSED {
            let text = format!("grpc: received unexpected payload format {flag}");
            return Err(Status::internal(text));
        }
        if flag == COMPRESSED && self.encoding == Encoding::Identity {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::internal(text));
        }

        let length = u32::from_be_bytes(length);
        let fits = usize::try_from(length).ok().filter(|&length| length <= self.limit);
        fits.ok_or_else(|| {
            let limit = self.limit;
            let text = format!("grpc: received message larger than max ({length} vs. {limit})");
            Status::resource_exhausted(text)
        })
    }

    /// Returns an error if the finished body lacks its single request, or stops in the middle of a
    /// message. A client may half-close a stream without any request, as in etcd.
    fn at_end(&self) -> Result<(), Status> {
        if self.is_unary && self.is_empty {
            return Err(Status::unknown("EOF"));
        }
        let is_complete = self.remaining == 0 && self.prefix_bytes == 0;
        if is_complete { Ok(()) } else { Err(Status::unknown("unexpected EOF")) }
    }
}

impl<B> HttpBody for MessageFramer<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    /// Yields the chunks of complete messages only. A unary request is held back, and charged to
    /// the budget for incomplete requests, until its body is complete.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        loop {
            if this.complete > 0 && (this.is_finished || !this.is_unary) {
                this.complete -= 1;
                return Poll::Ready(this.buffered.pop_front().map(|data| Ok(Frame::data(data))));
            }
            if this.is_finished {
                return Poll::Ready(this.at_end().err().map(|status| Err(status.into())));
            }

            let Poll::Ready(next) = Pin::new(&mut this.body).poll_frame(context) else {
                return this.poll_rest(context).map(|status| Some(Err(status.into())));
            };
            let frame = match next {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                None => {
                    this.finished();
                    this.is_finished = true;
                    continue;
                }
            };

            match frame.into_data() {
                Ok(data) => {
                    let waits_for_end = this.is_unary && !this.body.is_end_stream();
                    let charged = if waits_for_end { this.charge(data.len()) } else { Ok(()) };
                    if let Err(status) = charged.and_then(|()| this.push_chunk(data)) {
                        return Poll::Ready(Some(Err(status.into())));
                    }
                }
                // Ignore trailers: they follow the message and have no meaning in a request.
                Err(_) if this.is_unary => {}
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }
}

#[cfg(test)]
mod tests;
