//! An HTTP body that shows its frames to an observer, for metrics and traces.
//!
//! Invariant: the frames, the end of the stream and the size hint are those of the inner body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body as HttpBody, Frame, SizeHint};

/// Receives the frames of an [`ObservedBody`] before its reader does.
pub trait BodyObserver {
    /// Called for each data frame.
    fn on_data(&mut self, _data: &[u8]) {}

    /// Called for the trailers.
    fn on_trailers(&mut self, _trailers: &HeaderMap) {}

    /// Called when the body fails or has no more frames. Dropping the body does not call it.
    fn on_end(&mut self) {}
}

/// A body whose frames pass through unchanged.
pub struct ObservedBody<B, O> {
    body: B,
    observer: O,
}

impl<B, O> ObservedBody<B, O> {
    /// Wraps `body`, so that `observer` sees each frame that is read.
    pub fn new(body: B, observer: O) -> Self {
        Self { body, observer }
    }
}

impl<B, O> HttpBody for ObservedBody<B, O>
where
    B: HttpBody<Data = Bytes> + Unpin,
    O: BodyObserver + Unpin,
{
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &next {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.observer.on_data(data);
                } else if let Some(trailers) = frame.trailers_ref() {
                    self.observer.on_trailers(trailers);
                }
            }
            Some(Err(_)) | None => self.observer.on_end(),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
