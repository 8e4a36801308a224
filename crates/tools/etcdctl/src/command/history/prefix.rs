//! `history --prefix`: lists the changes of many keys, newest first.
//!
//! A watch delivers events oldest first, so the history is replayed in windows of revisions that
//! move back in time. Memory is bounded: a window keeps only its newest revisions, and the next
//! window covers the rest.

use std::collections::VecDeque;

use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;
use quoin_cli::exit::Exit;
use quoin_client::Client;

use crate::command::scan::{EventReplay, ReplayEnd};
use crate::errors::rpc_error;

/// The number of revisions in the first window.
const FIRST_SPAN: i64 = 1000;
/// The factor by which the span grows after a window that fit into memory.
const SPAN_GROWTH: i64 = 4;
/// A window exceeds this size only if it has a single revision.
const WINDOW_BYTES: usize = 64 << 20;

/// An async iterator over the changes of the keys with a prefix.
pub(super) struct PrefixPager<'a> {
    client: &'a Client,
    prefix: &'a [u8],
    /// The revisions from `first` to `last` have not been replayed yet.
    first: i64,
    last: i64,
    span: i64,
    window: EventWindow,
}

impl<'a> PrefixPager<'a> {
    pub(super) fn new(client: &'a Client, prefix: &'a [u8], last: i64) -> Self {
        Self { client, prefix, first: 1, last, span: FIRST_SPAN, window: EventWindow::default() }
    }

    /// Returns the next older change, or `None` once the history is exhausted or compacted.
    pub(super) async fn next(&mut self) -> Result<Option<(EventType, KeyValue)>, Exit> {
        // Each iteration raises `first` or lowers `last`.
        while self.window.events.is_empty() && self.first <= self.last {
            let start = self.last.saturating_sub(self.span - 1).max(self.first);
            let (key, range_end) = prefix_range(self.prefix);
            let revisions = start..=self.last;
            let replay = EventReplay { key, range_end, revisions, deletions_only: false };
            let mut window = EventWindow::default();
            let end = replay.run(self.client, |kind, pair| window.push(kind, pair, WINDOW_BYTES));
            if let ReplayEnd::Compacted(first) = end.await.map_err(rpc_error)? {
                self.first = first;
                continue;
            }

            self.last = window.dropped.unwrap_or(start - 1).min(self.last - 1);
            self.span = match window.dropped {
                Some(_) => (self.span / 2).max(1),
                None => self.span.saturating_mul(SPAN_GROWTH),
            };
            self.window = window;
        }
        Ok(self.window.events.pop_back())
    }
}

/// The events of the newest revisions of a replay, oldest first.
#[derive(Default)]
struct EventWindow {
    events: VecDeque<(EventType, KeyValue)>,
    bytes: usize,
    /// The newest revision whose events were dropped.
    dropped: Option<i64>,
}

impl EventWindow {
    fn push(&mut self, kind: EventType, pair: KeyValue, bytes_max: usize) {
        let size = |pair: &KeyValue| size_of::<KeyValue>() + pair.key.len() + pair.value.len();
        let newest = pair.mod_revision;
        self.bytes += size(&pair);
        self.events.push_back((kind, pair));
        // Drop whole revisions, because a watch cannot start in the middle of one.
        while let Some((_, oldest)) = self.events.front()
            && oldest.mod_revision < newest
            && (self.bytes > bytes_max || Some(oldest.mod_revision) == self.dropped)
        {
            self.dropped = Some(oldest.mod_revision);
            self.bytes -= size(oldest);
            self.events.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_window_keeps_whole_revisions() {
        let kept = |revisions: &[i64]| {
            let mut window = EventWindow::default();
            for &mod_revision in revisions {
                let pair = KeyValue { mod_revision, ..KeyValue::default() };
                window.push(EventType::Put, pair, 3 * size_of::<KeyValue>());
            }
            (window.dropped, Vec::from_iter(window.events.iter().map(|it| it.1.mod_revision)))
        };
        assert_eq!(kept(&[2, 2, 3]), (None, vec![2, 2, 3]));
        assert_eq!(kept(&[2, 2, 3, 4]), (Some(2), vec![3, 4]));
        assert_eq!(kept(&[2, 5, 5, 5, 5]), (Some(2), vec![5, 5, 5, 5]));
    }
}
