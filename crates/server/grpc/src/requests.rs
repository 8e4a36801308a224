//! Decodes the request messages of a client-streaming RPC.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use hyper::body::Body as HttpBody;
use prost::Message;
use quoin_api::error::Error;
use quoin_metrics::ReceivedCounter;
use tonic::Status;

use super::compression::{Encoding, Inflated};
use super::framing::PREFIX_BYTES;
use super::messages::MessageFramer;
use super::partial_requests::ConnectionBudget;

/// Reads and decodes messages of type `T` from a request body.
pub(super) struct RequestStream<B, T> {
    messages: Inflated<MessageFramer<B>>,
    /// Buffered bytes that have not been decoded yet.
    buffered: BytesMut,
    requests: PhantomData<fn() -> T>,
}

impl<B, T> RequestStream<B, T>
where
    T: Message + Default,
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// Reads messages of at most `limit` bytes. `received` counts them in the metrics, and
    /// incomplete ones are charged to the memory budget of `connection`.
    pub(super) fn new(
        body: B,
        limit: usize,
        encoding: Encoding,
        received: Option<ReceivedCounter>,
        connection: Option<Arc<ConnectionBudget>>,
    ) -> Self {
        let messages =
            MessageFramer::new(body, limit).encoded(encoding).counted_by(received.clone());
        let messages = messages.charged_to(connection);
        let messages = Inflated::new(messages, encoding, limit, received);
        Self { messages, buffered: BytesMut::new(), requests: PhantomData }
    }

    /// Polls for the next request. Returns `None` once the client has closed its side of the
    /// stream.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<T, Status>>> {
        loop {
            if let Some(request) = self.next() {
                return Poll::Ready(Some(request));
            }

            match ready!(Pin::new(&mut self.messages).poll_frame(context)) {
                Some(Ok(frame)) => {
                    if let Ok(bytes) = frame.into_data() {
                        self.buffered.extend_from_slice(&bytes);
                    }
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(final_status(error)))),
                None => return Poll::Ready(None),
            }
        }
    }

    /// Decodes the first buffered message, if it is complete.
    fn next(&mut self) -> Option<Result<T, Status>> {
        let prefix = self.buffered.first_chunk::<PREFIX_BYTES>()?;
        let [_, length @ ..] = *prefix;
        let length = usize::try_from(u32::from_be_bytes(length)).ok()?;
        if self.buffered.len() - PREFIX_BYTES < length {
            return None;
        }

        self.buffered.advance(PREFIX_BYTES);
        let message = self.buffered.split_to(length);
        Some(T::decode(message).map_err(|error| {
            Status::internal(format!("grpc: error unmarshalling request: {error}"))
        }))
    }
}

/// Converts a body error into the request stream's final item.
fn final_status(error: Box<dyn std::error::Error + Send + Sync>) -> Status {
    match error.downcast::<Status>() {
        Ok(status) => *status,
        // Any other error means that the client has disconnected.
        Err(_) => Error::WatchCanceled.into(),
    }
}
