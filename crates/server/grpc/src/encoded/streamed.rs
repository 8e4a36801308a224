//! KV responses whose values are read while the response is sent.
//!
//! The first batch fills the window before the response starts, so that most read errors reach the
//! client as a plain status. A task then reads one batch ahead of the client.
//!
//! Invariants:
//! - At most [`WINDOW_BYTES`] of values are in memory, plus two records.
//! - A response that fails later is shorter than its announced length, so no client accepts it.
//! - A client that stops reading keeps the store's files open for at most [`UNREAD_MAX`].

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use quoin_api::error::Error;
use quoin_response_budget::{
    CHUNK_BYTES, LargeReadError, RESPONSE_BYTES_MAX, Reservation, aborted_status,
};
use quoin_store::{PlannedResponse, ResponseEncoder};
use tokio::sync::mpsc::{self, error::SendTimeoutError};
use tonic::Status;

/// The number of bytes that one step on a worker thread reads.
const BATCH_BYTES: usize = 4 << 20;
/// The memory for the batch that is being read and the one that is queued.
pub(crate) const WINDOW_BYTES: usize = 2 * BATCH_BYTES;
/// How long a client may stop reading while records remain to be read.
const UNREAD_MAX: Duration = Duration::from_mins(2);

/// An encoded KV response, of which only the start may have been read.
#[derive(Debug)]
pub(crate) struct StreamedMessage {
    /// The length of the whole message.
    pub(crate) length: usize,
    /// See [`PlannedResponse::range_lengths`].
    pub(super) range_lengths: Vec<Option<usize>>,
    pub(super) first_batch: Vec<Bytes>,
    /// `None` once all records have been read.
    rest: Option<ResponseEncoder>,
    /// The share of the large-response budget; `None` for a small response.
    pub(crate) reservation: Option<Reservation>,
    pub(crate) observer: Option<Box<dyn ReadObserver>>,
}

/// Learns whether the records after the first batch were read. It is dropped if no read starts.
pub(crate) trait ReadObserver: std::fmt::Debug + Send + Sync {
    fn finish(&mut self, result: &Result<(), Status>);
}

impl StreamedMessage {
    /// Prepares to encode a response whose keys are selected. Reads no values yet.
    pub(super) fn new(planned: PlannedResponse) -> Self {
        let range_lengths = planned.range_lengths();
        let encoder = planned.into_encoder();
        Self {
            length: encoder.remaining_bytes(),
            range_lengths,
            first_batch: Vec::new(),
            rest: Some(encoder),
            reservation: None,
            observer: None,
        }
    }

    /// Returns the memory that the response needs until it is sent.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.rest.as_ref().map_or(0, ResponseEncoder::memory_bytes) + self.length.min(WINDOW_BYTES)
    }

    /// Returns whether some key-value pairs have yet to be read from the store.
    pub(crate) fn has_unread_records(&self) -> bool {
        self.rest.is_some()
    }

    /// Reads the first batch, which blocks on the disk.
    pub(crate) fn read_first_batch(&mut self) -> Result<(), LargeReadError> {
        if self.length > RESPONSE_BYTES_MAX {
            return Err(LargeReadError::TooLarge { bytes: self.length });
        }

        let mut encoder = self.rest.take().expect("the first batch is read once");
        self.first_batch = encoder.next_batch(WINDOW_BYTES)?;
        if encoder.remaining_bytes() > 0 {
            self.rest = Some(encoder);
        }
        Ok(())
    }

    /// Returns the bytes of the message. An error is the last item.
    pub(super) fn into_chunks(self) -> impl Stream<Item = Result<Bytes, Status>> + Send {
        let Self { first_batch, rest, reservation, observer, .. } = self;
        let Some(encoder) = rest else {
            return stream::iter(first_batch.into_iter().map(Ok)).left_stream();
        };

        let (sender, mut receiver) = mpsc::channel(BATCH_BYTES / CHUNK_BYTES);
        let reader = tokio::spawn(async move {
            let result = read_ahead(first_batch, encoder, sender).await;
            if let Some(mut observer) = observer {
                observer.finish(&result);
            }
            // The task holds the reservation too, because it outlives a canceled RPC.
            drop(reservation);
            result
        });

        let failure = stream::once(reader).filter_map(|joined| {
            let result = joined.unwrap_or_else(|_| Err(Error::Stopped.into()));
            std::future::ready(result.err().map(Err))
        });
        let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
        chunks.map(Ok).chain(failure).right_stream()
    }
}

/// Sends `batch` and all later batches, at the pace of the receiver.
async fn read_ahead(
    mut batch: Vec<Bytes>,
    mut encoder: ResponseEncoder,
    sender: mpsc::Sender<Bytes>,
) -> Result<(), Status> {
    loop {
        for chunk in batch.into_iter().flat_map(split) {
            sender.send_timeout(chunk, UNREAD_MAX).await.map_err(|error| match error {
                SendTimeoutError::Timeout(_) => aborted_status(),
                SendTimeoutError::Closed(_) => Status::cancelled("context canceled"),
            })?;
        }
        if encoder.remaining_bytes() == 0 {
            return Ok(());
        }

        // This takes no worker slot, because a response that has started must not fail for lack of
        // one. The budget bounds the number of such responses.
        let read = tokio::task::spawn_blocking(move || (encoder.next_batch(BATCH_BYTES), encoder));
        let (next, returned) = read.await.map_err(|_| Error::Stopped)?;
        batch = next?;
        encoder = returned;
    }
}

/// Splits a buffer into chunks of bounded size, so that the queue's length bounds its bytes.
fn split(buffer: Bytes) -> impl Iterator<Item = Bytes> {
    let starts = (0..buffer.len()).step_by(CHUNK_BYTES);
    starts.map(move |start| buffer.slice(start..buffer.len().min(start + CHUNK_BYTES)))
}
