//! An HTTP/1 request body, shared between the connection that reads it and the handler that
//! consumes it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use parking_lot::{Mutex, MutexGuard};
use quoin_http_codec::http1::{BodyDecoder, BodyError};

/// The error for a connection that closes in the middle of a body.
const TRUNCATED: BodyError = BodyError("unexpected EOF");

/// The handler's side of a request body.
#[derive(Debug)]
pub(super) struct Http1RequestBody {
    /// The complete body, if it arrived together with the head.
    complete: Bytes,
    rest: Option<IncomingBody>,
}

/// The connection's side of a request body that is still arriving.
#[derive(Clone, Debug)]
pub(super) struct IncomingBody(Arc<Mutex<IncomingBodyState>>);

#[derive(Debug)]
struct IncomingBodyState {
    decoder: BodyDecoder,
    /// Decoded bytes that the handler has not consumed yet.
    ready: Vec<u8>,
    error: Option<BodyError>,
    /// Whether the client is waiting for `100 Continue` before it sends the body.
    waits_for_continue: bool,
    /// The handler's waker, while it waits for more data.
    reader: Option<Waker>,
}

impl Http1RequestBody {
    /// Wraps a body that has fully arrived.
    pub(super) fn complete(bytes: Vec<u8>) -> Self {
        Self { complete: Bytes::from(bytes), rest: None }
    }

    /// Returns the handler's side of a body that the connection is still receiving.
    pub(super) fn incoming(incoming: &IncomingBody) -> Self {
        Self { complete: Bytes::new(), rest: Some(incoming.clone()) }
    }
}

impl HttpBody for Http1RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if !self.complete.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.complete)))));
        }

        let Some(rest) = &self.rest else { return Poll::Ready(None) };
        let mut state = rest.0.lock();
        // A waiting reader makes the connection send `100 Continue`.
        if state.waits_for_continue {
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        if !state.ready.is_empty() {
            let ready = std::mem::take(&mut state.ready);
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from(ready)))));
        }
        if let Some(error) = state.error {
            return Poll::Ready(Some(Err(error)));
        }
        if state.decoder.is_end() {
            return Poll::Ready(None);
        }

        state.reader = Some(context.waker().clone());
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        let is_taken = |state: MutexGuard<'_, IncomingBodyState>| {
            state.decoder.is_end() && state.ready.is_empty()
        };
        self.complete.is_empty() && self.rest.as_ref().is_none_or(|rest| is_taken(rest.0.lock()))
    }
}

impl IncomingBody {
    /// Creates a body whose first bytes, `ready`, arrived together with the head.
    pub(super) fn new(
        decoder: BodyDecoder,
        ready: Vec<u8>,
        error: Option<BodyError>,
        waits_for_continue: bool,
    ) -> Self {
        let state = IncomingBodyState { decoder, ready, error, waits_for_continue, reader: None };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns whether the handler is waiting for more data.
    pub(super) fn has_waiting_reader(&self) -> bool {
        self.0.lock().reader.is_some()
    }

    /// Returns whether `100 Continue` must be sent now. Returns true at most once.
    pub(super) fn take_continue(&self) -> bool {
        std::mem::take(&mut self.0.lock().waits_for_continue)
    }

    /// Returns whether the client is still waiting for `100 Continue`.
    pub(super) fn waits_for_continue(&self) -> bool {
        self.0.lock().waits_for_continue
    }

    /// Wakes the handler if data, an error or the end of the body is available. Returns whether one
    /// is.
    pub(super) fn wake_if_ready(&self) -> bool {
        let mut state = self.0.lock();
        let is_ready = !state.ready.is_empty() || state.error.is_some() || state.decoder.is_end();
        if is_ready && let Some(reader) = state.reader.take() {
            reader.wake();
        }
        is_ready
    }

    /// Decodes `input` and wakes the handler. Returns the number of bytes that belong to this body.
    ///
    /// `is_end` means that the socket has reached EOF.
    pub(super) fn feed(&self, input: &[u8], is_end: bool) -> usize {
        let mut state = self.0.lock();
        let IncomingBodyState { decoder, ready, error, .. } = &mut *state;
        let used = match decoder.decode(input, ready) {
            Ok(used) => used,
            Err(decode_error) => {
                *error = Some(decode_error);
                input.len()
            }
        };
        if is_end && !decoder.is_end() {
            error.get_or_insert(TRUNCATED);
        }

        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
        used
    }

    /// Discards the buffered bytes and returns their number.
    pub(super) fn discard(&self) -> usize {
        std::mem::take(&mut self.0.lock().ready).len()
    }

    /// Returns whether the body has finished or failed.
    pub(super) fn is_finished(&self) -> bool {
        let state = self.0.lock();
        state.decoder.is_end() || state.error.is_some()
    }

    /// Returns whether the body arrived completely, so that the start of the next request is known.
    pub(super) fn is_complete(&self) -> bool {
        self.0.lock().decoder.is_end()
    }
}
