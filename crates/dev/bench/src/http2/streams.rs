//! The open streams of a connection.
//!
//! Client stream IDs are 1, 3, 5 and so on, and streams close in roughly that order. They are
//! therefore kept in a queue that starts at the oldest open stream and is indexed by stream ID.

use std::collections::VecDeque;

use quoin_http_codec::frame::MAX_31_BIT;

/// An in-flight call.
#[derive(Debug, Default)]
pub(super) struct CallStream {
    /// Start time of the call.
    pub(super) started_ns: u64,
    /// Response bytes received, including the 5-byte gRPC prefix.
    pub(super) received: u64,
    /// Received bytes not yet credited to the server with a WINDOW_UPDATE.
    pub(super) uncredited_bytes: u32,
    /// The `grpc-status`, once received.
    pub(super) status: Option<u32>,
    /// The response body, if the connection keeps bodies.
    pub(super) body: Vec<u8>,
}

/// All streams from the oldest open one onward. Closed streams are `None`.
#[derive(Debug)]
pub(super) struct Streams {
    oldest: u32,
    queue: VecDeque<Option<CallStream>>,
    open: usize,
}

impl Default for Streams {
    fn default() -> Self {
        Self { oldest: 1, queue: VecDeque::new(), open: 0 }
    }
}

impl Streams {
    /// Returns the number of open streams.
    pub(super) fn open(&self) -> usize {
        self.open
    }

    /// Returns the next stream ID, or `None` if the IDs are exhausted.
    pub(super) fn next_id(&self) -> Option<u32> {
        let length = u32::try_from(self.queue.len()).ok()?;
        let id = length.checked_mul(2)?.checked_add(self.oldest)?;
        (id <= MAX_31_BIT).then_some(id)
    }

    /// Opens the next stream.
    pub(super) fn push(&mut self, started_ns: u64) {
        self.queue.push_back(Some(CallStream { started_ns, ..CallStream::default() }));
        self.open += 1;
    }

    /// Returns stream `id` if it is open.
    pub(super) fn find(&mut self, id: u32) -> Option<&mut CallStream> {
        let index = self.index(id)?;
        self.queue.get_mut(index)?.as_mut()
    }

    /// Removes and returns stream `id` if it is open.
    pub(super) fn close(&mut self, id: u32) -> Option<CallStream> {
        let index = self.index(id)?;
        let stream = self.queue.get_mut(index)?.take()?;
        self.open -= 1;
        while self.queue.front().is_some_and(Option::is_none) {
            self.queue.pop_front();
            self.oldest += 2;
        }
        Some(stream)
    }

    /// Returns the IDs of all open streams greater than `id`.
    pub(super) fn open_above(&self, id: u32) -> Vec<u32> {
        let numbers = (self.oldest..).step_by(2);
        let open = numbers.zip(&self.queue).filter(|(_, stream)| stream.is_some());
        open.map(|(number, _)| number).filter(|number| *number > id).collect()
    }

    fn index(&self, id: u32) -> Option<usize> {
        let distance = id.checked_sub(self.oldest)?;
        (distance % 2 == 0).then_some(distance as usize / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_found_by_id() {
        let mut streams = Streams::default();
        for (id, now) in [(1, 10), (3, 30), (5, 50)] {
            assert_eq!(streams.next_id(), Some(id));
            streams.push(now);
        }
        assert_eq!(streams.find(3).unwrap().started_ns, 30);
        for absent in [0, 2, 7, MAX_31_BIT] {
            assert!(streams.find(absent).is_none(), "{absent}");
        }
        assert_eq!(streams.open_above(1), [3, 5]);
    }

    #[test]
    fn streams_close_in_any_order() {
        let mut streams = Streams::default();
        (0..3).for_each(|now| streams.push(now));
        assert_eq!(streams.close(3).unwrap().started_ns, 1);
        assert!(streams.close(3).is_none());
        assert_eq!((streams.open(), streams.queue.len()), (2, 3));
        assert_eq!(streams.close(1).unwrap().started_ns, 0);
        assert_eq!((streams.open(), streams.queue.len()), (1, 1));
        assert_eq!(streams.next_id(), Some(7));
        assert_eq!(streams.close(5).unwrap().started_ns, 2);
        assert_eq!((streams.open(), streams.next_id()), (0, Some(7)));
    }

    #[test]
    fn stream_ids_can_be_exhausted() {
        let mut streams = Streams { oldest: MAX_31_BIT, ..Streams::default() };
        assert_eq!(streams.next_id(), Some(MAX_31_BIT));
        streams.push(0);
        assert_eq!(streams.next_id(), None);
    }
}
