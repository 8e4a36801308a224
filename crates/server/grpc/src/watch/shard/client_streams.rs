//! Reports the streams of a shard with their connections, for the list of clients.

use std::ops::Bound;
use std::sync::Arc;

use super::{ShardState, StreamId, WatchShard};
use crate::clients::ClientRecord;

/// The lock is released after the stream that reaches this number of streams and watchers.
const SLICE_WATCHERS: usize = 16 << 10;

/// A watch stream of a client.
#[derive(Debug)]
pub(crate) struct ClientStream {
    pub(crate) client: Arc<ClientRecord>,
    /// The number of selected watchers.
    pub(crate) watchers: usize,
    pub(crate) queued_bytes: usize,
}

impl WatchShard {
    /// Returns the streams of clients, and counts the watchers whose `key` and `range_end` are
    /// `selected`.
    pub(crate) fn client_streams(
        &self,
        selected: &dyn Fn(&[u8], &[u8]) -> bool,
    ) -> Vec<ClientStream> {
        let mut found = Vec::new();
        let mut start = Bound::Unbounded;
        while let Some(Some(last)) = self.with_hub(|it| it.report(start, selected, &mut found)) {
            start = Bound::Excluded(last);
        }
        found
    }
}

impl ShardState {
    /// Adds a slice of the streams from `start` to `found`. Returns its last if more may follow.
    fn report(
        &self,
        start: Bound<StreamId>,
        selected: &dyn Fn(&[u8], &[u8]) -> bool,
        found: &mut Vec<ClientStream>,
    ) -> Option<StreamId> {
        let mut work = 0;
        let streams = self.registered.range((start, Bound::Unbounded));
        for (id, stream) in streams.filter(|(id, _)| id.generation == self.generation) {
            let Some(client) = stream.client.clone() else { continue };
            let ranges = self.hub.ranges_of(id.stream).inspect(|_| work += 1);
            let watchers = ranges.filter(|(key, end)| selected(key, end)).count();
            let queued_bytes = self.hub.queued_bytes_of(id.stream);
            found.push(ClientStream { client, watchers, queued_bytes });

            work += 1;
            if work >= SLICE_WATCHERS {
                return Some(*id);
            }
        }
        None
    }
}
