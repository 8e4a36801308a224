//! An HTTP/1 request body, shared between the connection that reads it and the handler that
//! consumes it.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use quoin_http_codec::http1::{BodyDecoder, BodyError};

/// The error for a connection that closes in the middle of a body.
const CUT_OFF: BodyError = BodyError("unexpected EOF");

/// The handler's side of a request body.
#[derive(Debug)]
pub(super) struct RequestBody {
    /// The complete body, if it arrived together with the head.
    whole: Bytes,
    rest: Option<Arriving>,
}

/// The connection's side of a request body that is still arriving.
#[derive(Clone, Debug)]
pub(super) struct Arriving(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    decoder: BodyDecoder,
    /// Decoded bytes that the handler has not consumed yet.
    ready: Vec<u8>,
    error: Option<BodyError>,
    /// Whether the client is waiting for `100 Continue` before it sends the body.
    waits_for_continue: bool,
    /// The handler's waker, while it waits for more data.
    reader: Option<Waker>,
}

impl RequestBody {
    pub(super) fn whole(bytes: Vec<u8>) -> Self {
        Self { whole: Bytes::from(bytes), rest: None }
    }

    pub(super) fn arriving(arriving: &Arriving) -> Self {
        Self { whole: Bytes::new(), rest: Some(arriving.clone()) }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if !self.whole.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.whole)))));
        }
        let Some(rest) = &self.rest else { return Poll::Ready(None) };
        let mut state = rest.lock();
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
        let is_taken =
            |state: MutexGuard<'_, State>| state.decoder.is_end() && state.ready.is_empty();
        self.whole.is_empty() && self.rest.as_ref().is_none_or(|rest| is_taken(rest.lock()))
    }
}

impl Arriving {
    /// Creates a body whose first bytes, `ready`, arrived together with the head.
    pub(super) fn new(
        decoder: BodyDecoder,
        ready: Vec<u8>,
        error: Option<BodyError>,
        waits_for_continue: bool,
    ) -> Self {
        let state = State { decoder, ready, error, waits_for_continue, reader: None };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns whether the handler is waiting for more data.
    pub(super) fn is_wanted(&self) -> bool {
        self.lock().reader.is_some()
    }

    /// Returns whether `100 Continue` must be sent now. Returns true at most once.
    pub(super) fn take_continue(&self) -> bool {
        std::mem::take(&mut self.lock().waits_for_continue)
    }

    /// Returns whether the client is still waiting for `100 Continue`.
    pub(super) fn waits_for_continue(&self) -> bool {
        self.lock().waits_for_continue
    }

    /// Wakes the handler if data, an error or the end of the body is available. Returns whether one
    /// is.
    pub(super) fn wake_if_ready(&self) -> bool {
        let mut state = self.lock();
        let is_ready = !state.ready.is_empty() || state.error.is_some() || state.decoder.is_end();
        if let Some(reader) = state.reader.take_if(|_| is_ready) {
            reader.wake();
        }
        is_ready
    }

    /// Decodes `input` and wakes the handler. Returns the number of bytes that belong to this body.
    pub(super) fn arrive(&self, input: &[u8], is_end: bool) -> usize {
        let mut state = self.lock();
        let State { decoder, ready, error, .. } = &mut *state;
        let used = match decoder.decode(input, ready) {
            Ok(used) => used,
            Err(broken) => {
                *error = Some(broken);
                input.len()
            }
        };
        if is_end && !decoder.is_end() {
            error.get_or_insert(CUT_OFF);
        }
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
        used
    }

    /// Discards the buffered bytes and returns their number.
    pub(super) fn discard(&self) -> usize {
        std::mem::take(&mut self.lock().ready).len()
    }

    /// Returns whether the body has finished or failed.
    pub(super) fn is_over(&self) -> bool {
        let state = self.lock();
        state.decoder.is_end() || state.error.is_some()
    }

    /// Returns whether the body arrived completely, so that the start of the next request is known.
    pub(super) fn is_whole(&self) -> bool {
        self.lock().decoder.is_end()
    }

    /// Locks the state. Poisoning is ignored, because a panic cannot leave the state inconsistent.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
