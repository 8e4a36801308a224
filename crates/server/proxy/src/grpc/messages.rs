//! Encoding and stream helpers for the messages that the proxy inspects.

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

pub(crate) fn decode<T: Message + Default>(message: &Bytes) -> Result<T, Status> {
    T::decode(message.clone()).map_err(|error| Status::internal(error.to_string()))
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Adapts a channel receiver to a stream.
pub(crate) fn received(messages: mpsc::UnboundedReceiver<Bytes>) -> impl Stream<Item = Bytes> {
    stream::unfold(messages, |mut messages| async move {
        let message = messages.recv().await?;
        Some((message, messages))
    })
}
