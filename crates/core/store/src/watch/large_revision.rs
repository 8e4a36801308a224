//! Delivery of large revisions, which have more events or recipients than one slice allows.
//!
//! All events of a revision go into one response, so nothing can be sent until all are collected. A
//! [`LargeRevision`] holds the state between slices. In the first phase, the events are encoded and
//! each watcher is assigned its runs of consecutive events. In the second phase, the runs are
//! queued for one watcher after another, all referencing the same encoded bytes.
//!
//! A gRPC message starts with its length, so it cannot be streamed while events are collected. Once
//! started, it must be completed regardless of slow reads or compactions. The encoded revision is
//! therefore kept in memory, once for all streams. A watcher that does not allow fragments is
//! canceled as soon as its response exceeds the maximum message size.
//!
//! Invariants:
//! - A watcher is pending from its first matching event until all of its events are queued or it is
//!   removed.
//! - A watcher's events form few runs, because a range delete emits events in key order and other
//!   requests have few operations. Queuing them therefore copies little and shares the rest.

use std::collections::BTreeMap;

use quoin_api::error::Error;

use super::WatchHub;
use super::batch::{
    Covered, EventBatch, EventRun, WatcherDelivery, by_watcher, split_into_single_events,
};
use super::matcher::CollectParams;
use super::queue::{EventsSize, StreamOutput};
use super::response::{TOO_LARGE, WatchResponseHead};
use super::slots::WatcherSlot;
use super::watcher::{CancelReason, WatchStreamId, WatcherState};
use crate::revision::{Revision, next_main};
use crate::view::View;

/// A revision that is being delivered over several slices, to watchers that have all processed the
/// earlier revisions.
#[derive(Debug)]
pub(super) struct LargeRevision {
    /// The main revision being delivered.
    pub(super) revision: i64,
    /// The next event to collect, or `None` once all are collected.
    next: Option<Revision>,
    batch: EventBatch,
    pending: BTreeMap<WatcherSlot, PendingEvents>,
}

/// The events collected for one watcher: a single response, or several fragments.
#[derive(Debug, Default)]
pub(super) struct PendingEvents {
    fragments: Vec<Fragment>,
}

/// The events of one response message.
#[derive(Debug, Default)]
struct Fragment {
    runs: Vec<EventRun>,
    size: EventsSize,
}

impl Fragment {
    /// Appends one event, whose `bytes` encoded bytes are at `run`. Merges contiguous runs.
    fn add(&mut self, run: EventRun, bytes: usize) {
        let joined = self.runs.last_mut().is_some_and(|last| last.join(run));
        if !joined {
            self.runs.push(run);
        }
        self.size.bytes += bytes;
        self.size.events += 1;
    }

    fn write(&self, batch: &EventBatch, out: &mut StreamOutput) {
        for run in &self.runs {
            batch.write_run(*run, out);
        }
    }
}

impl LargeRevision {
    /// Starts the delivery of a revision that is too large for one step, from a `batch` that holds
    /// its events before `next`.
    pub(super) fn new(batch: EventBatch, next: Revision) -> Self {
        let pending = BTreeMap::new();
        Self { revision: next.main, next: Some(next), batch, pending }
    }

    /// Discards the pending events of a watcher.
    pub(super) fn remove(&mut self, slot: WatcherSlot) {
        self.pending.remove(&slot);
    }
}

/// The result of processing one slice of a large revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SliceOutcome {
    /// More slices are needed.
    More,
    /// The revision has been queued for all of its watchers.
    Done,
    /// This watcher's stream queue is full. The watcher remains pending.
    StreamFull(WatcherSlot),
}

impl WatchHub {
    /// Moves the batch's deliveries to each watcher's pending response, and resets the batch for
    /// the next slice.
    ///
    /// A large revision is collected in bounded steps (slices), and sent only once it is complete.
    pub(super) fn assign_events(&self, large: &mut LargeRevision) {
        let LargeRevision { batch, pending, revision, .. } = large;
        for (slot, deliveries) in by_watcher(batch.deliveries()) {
            let watcher = &self.watchers[slot as usize];
            self.add_deliveries(
                watcher,
                *revision,
                batch,
                deliveries,
                pending.entry(slot).or_default(),
            );
        }
        batch.clear_deliveries();
    }

    /// Appends events to a watcher's pending response. If the watcher allows fragments, splits as
    /// etcd does: each fragment is below the size limit unless it holds a single event.
    fn add_deliveries(
        &self,
        watcher: &WatcherState,
        revision: i64,
        batch: &EventBatch,
        deliveries: &[WatcherDelivery],
        pending: &mut PendingEvents,
    ) {
        let head = WatchResponseHead { revision, watch_id: watcher.id, fragment: true };
        for delivery in &split_into_single_events(deliveries) {
            let bytes = batch.length(std::slice::from_ref(delivery));
            // Without fragmentation, all events go into one response regardless of its size.
            let is_full = pending.fragments.last().is_none_or(|last| {
                let length = self.encoder.length(head, last.size.bytes + bytes);
                watcher.options.fragments && length >= self.options.fragment_bytes
            });
            if is_full {
                pending.fragments.push(Fragment::default());
            }
            if let Some(last) = pending.fragments.last_mut() {
                last.add(batch.run(*delivery), bytes);
            }
        }
    }

    /// Runs one slice of a large revision: collects events or, once all are collected, queues them
    /// for some watchers. Serves the lagging watchers of the given stream, or the current watchers
    /// if `lagging` is `None`. Fails if the events are unreadable.
    pub(super) fn advance_large(
        &mut self,
        large: &mut LargeRevision,
        view: &View,
        lagging: Option<WatchStreamId>,
    ) -> Result<SliceOutcome, Error> {
        let Some(next) = large.next else { return Ok(self.send_large(large)) };

        let matcher = match lagging {
            Some(id) => &self.streams[id.0].lagging.matcher,
            None => &self.current,
        };
        let wanted = CollectParams::all(matcher, large.revision);
        large.next = match self.collect_into(&mut large.batch, view, next, wanted)? {
            Covered::Within(next) => Some(next),
            Covered::UpTo(_) => None,
        };

        large.batch.sort();
        self.assign_events(large);
        self.cancel_too_large(large);

        // All events are collected, so streams can share the bytes instead of copying them.
        if large.next.is_none() {
            large.batch.seal();
        }
        Ok(SliceOutcome::More)
    }

    /// Cancels, during collection, the watchers whose response already exceeds the maximum message
    /// size. Otherwise, deleting all keys under a `prev_kv` watcher would load every value into
    /// memory for a response that cannot be sent.
    fn cancel_too_large(&mut self, large: &mut LargeRevision) {
        let message_bytes = self.options.limits.message_bytes;
        if large.batch.encoded_bytes() <= message_bytes {
            return;
        }

        let is_too_large = |slot: WatcherSlot, pending: &PendingEvents| {
            let may_split = self.watchers[slot as usize].options.fragments;
            !may_split && pending.fragments.iter().any(|part| part.size.bytes > message_bytes)
        };
        let pending = large.pending.iter().filter(|(slot, pending)| is_too_large(**slot, pending));
        let slots: Vec<WatcherSlot> = pending.map(|(slot, _)| *slot).collect();
        for slot in slots {
            large.remove(slot);
            self.cancel_watcher(slot, CancelReason::Failed(TOO_LARGE));
        }
    }

    /// Queues the complete revision for as many pending watchers as one slice allows.
    fn send_large(&mut self, large: &mut LargeRevision) -> SliceOutcome {
        debug_assert!(large.next.is_none(), "nothing is sent until all events are collected");
        let limits = self.options.limits;
        let own_before = self.own_queued;
        let mut work = 0;
        while let Some(entry) = large.pending.first_entry() {
            let slot = *entry.key();
            if !self.has_capacity(self.watchers[slot as usize].stream) {
                return SliceOutcome::StreamFull(slot);
            }

            let pending = entry.remove();
            // A shared run has constant cost regardless of its size. Copied runs also count against
            // `slice_bytes`.
            work += 1 + pending.fragments.iter().map(|part| part.runs.len()).sum::<usize>();
            self.send_pending(slot, large, pending);
            let copied = self.own_queued.saturating_sub(own_before);
            if work >= limits.slice_deliveries || copied >= limits.slice_bytes {
                return SliceOutcome::More;
            }
        }
        SliceOutcome::Done
    }

    /// Queues one watcher's events of a fully collected revision, as one response or as fragments.
    /// Cancels the watcher if an unfragmented response exceeds the maximum message size.
    fn send_pending(&mut self, slot: WatcherSlot, large: &LargeRevision, pending: PendingEvents) {
        let watcher = &mut self.watchers[slot as usize];
        assert!(watcher.next <= large.revision, "no event is sent twice");
        watcher.next = next_main(large.revision);
        watcher.resumes_at = watcher.next;
        watcher.is_idle = false;

        let id = watcher.stream;
        let watch_id = watcher.id;
        let head = WatchResponseHead { revision: large.revision, watch_id, fragment: false };
        let bytes = pending.fragments.iter().map(|part| part.size.bytes).sum();
        let length = self.encoder.length(head, bytes);
        if length > self.options.limits.message_bytes && pending.fragments.len() == 1 {
            return self.cancel_watcher(slot, CancelReason::Failed(TOO_LARGE));
        }

        if length < self.options.fragment_bytes {
            // The split assumed the two-byte `fragment` field. Without it, all events fit into one
            // response.
            let events = pending.fragments.iter().map(|part| part.size.events).sum();
            return self.queue_events(id, head, EventsSize { bytes, events }, |out| {
                for part in &pending.fragments {
                    part.write(&large.batch, out);
                }
            });
        }

        let last = pending.fragments.len().saturating_sub(1);
        for (number, part) in pending.fragments.iter().enumerate() {
            let head = WatchResponseHead { fragment: number < last, ..head };
            self.queue_events(id, head, part.size, |out| part.write(&large.batch, out));
        }
    }
}
