//! Records the outcome of a response that is sent over time.
//!
//! A client can keep a stream open indefinitely, so its record cannot wait for the end. It is
//! written when the first message is ready or the stream fails. A stream that fails or is abandoned
//! after that gets a second record, marked `interrupted`.

use std::task::{Poll, ready};

use futures_util::{StreamExt as _, stream};

use super::RpcAudit;
use crate::Reply;
use crate::encoded::{MessageStream, ReadObserver};

/// The record to write if a response is interrupted. Dropping it records `Abandoned`.
#[derive(Debug, Default)]
pub(crate) struct StreamAudit(RpcAudit);

impl RpcAudit {
    /// Wraps `messages` so that the record is written at the first message, because a stream may
    /// never end. A later failure or abandonment writes a second record, the `sequel`.
    pub(crate) fn follow(mut self, mut messages: MessageStream) -> MessageStream {
        let mut sequel = StreamAudit::default();
        Box::pin(stream::poll_fn(move |context| {
            let next = ready!(messages.poll_next_unpin(context));
            match &next {
                Some(first @ Ok(_)) if self.is_open() => {
                    sequel = self.sequel();
                    self.end(first);
                }
                Some(Ok(_)) => {}
                Some(failure @ Err(_)) => {
                    self.end(failure);
                    sequel.end(failure);
                }
                None => {
                    self.end(&Ok(()));
                    sequel.end(&Ok(()));
                }
            }
            Poll::Ready(next)
        }))
    }

    /// Returns a copy of the record, marked `interrupted`, that is written only if the rest of the
    /// response fails or is abandoned.
    pub(super) fn sequel(&self) -> StreamAudit {
        let mut copy = self.0.clone();
        if let Some(record) = &mut copy {
            record.flag("interrupted", true);
        }
        StreamAudit(Self(copy))
    }
}

impl StreamAudit {
    /// Writes the record if the response failed, and discards it otherwise.
    fn end<T>(&mut self, result: &Reply<T>) {
        let Self(audit) = self;
        if result.is_err() {
            audit.end(result);
        } else if let Some(record) = audit.0.take() {
            record.discard();
        }
    }
}

impl ReadObserver for StreamAudit {
    fn finish(&mut self, result: &Reply<()>) {
        self.end(result);
    }
}
