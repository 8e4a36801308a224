//! Large revisions: ones with more events for watchers than a slice may have.
//!
//! The events of a revision come in one response, so no watcher can be sent any of them before all
//! are collected. A [`LargeRevision`] keeps what is known between slices. First the events are
//! encoded, and each watcher is assigned the runs of neighbouring events that it gets. Then one
//! watcher after another is sent its runs, which refer to the same encoded bytes.
//!
//! A message begins with its length, so none of it can leave before all events are collected. Once
//! it has begun all of it must follow, however late a client reads and whatever compaction takes
//! meanwhile. So the encoded bytes of the revision are kept, once for all streams, and no more of
//! them than a message can have.
//!
//! Invariants:
//! - A watcher is pending from its first event until it is sent all of them, or is removed.
//! - The events of a watcher are in few runs: a request that deletes many keys does so in their
//!   order, and other requests have few operations. So sending a watcher its runs copies little,
//!   and refers to the rest.

use std::collections::BTreeMap;

use quoin_api::error::Error;

use super::WatchHub;
use super::batch::{Batch, Covered, Delivery, EventRun, by_watcher, singly};
use super::matcher::Wanted;
use super::queue::{EventsSize, Output};
use super::response::{ResponseHead, TOO_LARGE};
use super::slots::Slot;
use super::watcher::{CancelReason, WatchStreamId, Watcher};
use crate::revision::Revision;
use crate::view::View;

/// A revision on its way to watchers that are at the same point of the history.
#[derive(Debug)]
pub(super) struct LargeRevision {
    /// The revision.
    pub(super) revision: i64,
    /// The revision in the headers of its responses.
    at: i64,
    /// The next event to collect; none when all were.
    next: Option<Revision>,
    batch: Batch,
    pending: BTreeMap<Slot, Pending>,
}

/// What a watcher is to be sent: one response, or as many as fragments.
#[derive(Debug, Default)]
pub(super) struct Pending {
    fragments: Vec<Fragment>,
}

/// Events in one response.
#[derive(Debug, Default)]
struct Fragment {
    runs: Vec<EventRun>,
    size: EventsSize,
}

impl Fragment {
    fn add(&mut self, run: EventRun, bytes: usize) {
        let joined = self.runs.last_mut().is_some_and(|last| last.join(run));
        if !joined {
            self.runs.push(run);
        }
        self.size.bytes += bytes;
        self.size.events += 1;
    }

    fn write(&self, batch: &Batch, out: &mut Output) {
        for run in &self.runs {
            batch.write_run(*run, out);
        }
    }
}

impl LargeRevision {
    /// A revision of which the batch has the events before `next`.
    pub(super) fn new(batch: Batch, next: Revision, at: i64) -> Self {
        let pending = BTreeMap::new();
        Self { revision: next.main, at, next: Some(next), batch, pending }
    }

    /// A watcher is sent nothing more.
    pub(super) fn remove(&mut self, slot: Slot) {
        self.pending.remove(&slot);
    }
}

/// How far a slice has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// There is more of the revision.
    More,
    /// All watchers were sent all of it.
    Done,
    /// This watcher's stream has no room. It is still pending.
    Refused(Slot),
}

impl WatchHub {
    /// Assigns the events in the batch to the watchers that get them, and begins the next slice.
    pub(super) fn assign_events(&self, large: &mut LargeRevision) {
        let LargeRevision { batch, pending, at, .. } = large;
        for (slot, deliveries) in by_watcher(batch.deliveries()) {
            let watcher = &self.watchers[slot as usize];
            self.add_deliveries(watcher, *at, batch, deliveries, pending.entry(slot).or_default());
        }
        batch.clear_deliveries();
    }

    /// Splits as etcd does, if the watcher allows it: each part stays below the limit unless it is
    /// one event.
    fn add_deliveries(
        &self,
        watcher: &Watcher,
        at: i64,
        batch: &Batch,
        deliveries: &[Delivery],
        pending: &mut Pending,
    ) {
        let head = ResponseHead { revision: at, watch_id: watcher.id, fragment: true };
        for delivery in &singly(deliveries) {
            let bytes = batch.length(std::slice::from_ref(delivery));
            // Without fragments all goes into one response, however long.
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

    /// Collects a slice of the events of a large revision, or sends it to a slice of the watchers:
    /// to the synced ones, or to the unsynced ones of a stream. An error means that the events
    /// cannot be read.
    pub(super) fn advance_large(
        &mut self,
        large: &mut LargeRevision,
        view: &View,
        unsynced: Option<WatchStreamId>,
    ) -> Result<Progress, Error> {
        let Some(next) = large.next else { return Ok(self.send_large(large)) };
        let among = match unsynced {
            Some(id) => &self.streams[id.0].unsynced.matcher,
            None => &self.synced,
        };
        let wanted = Wanted::all(among, large.revision);
        large.next = match self.collect_into(&mut large.batch, view, next, wanted)? {
            Covered::Within(next) => Some(next),
            Covered::UpTo(_) => None,
        };
        large.batch.sort();
        self.assign_events(large);
        self.cancel_too_large(large);
        // From now on streams can refer to the bytes instead of copying them, which they could not
        // while more were being added.
        if large.next.is_none() {
            large.batch.seal();
        }
        Ok(Progress::More)
    }

    /// Cancels the watchers whose response is longer than a message can be, before all events are
    /// collected. One request can delete all keys of a store, and a watcher that wants the previous
    /// values would have all of them in memory before it turns out that they cannot be sent.
    fn cancel_too_large(&mut self, large: &mut LargeRevision) {
        let message_bytes = self.options.limits.message_bytes;
        if large.batch.encoded_bytes() <= message_bytes {
            return;
        }
        let is_too_large = |slot: Slot, pending: &Pending| {
            let may_split = self.watchers[slot as usize].options.fragments;
            !may_split && pending.fragments.iter().any(|part| part.size.bytes > message_bytes)
        };
        let pending = large.pending.iter().filter(|(slot, pending)| is_too_large(**slot, pending));
        let slots: Vec<Slot> = pending.map(|(slot, _)| *slot).collect();
        for slot in slots {
            large.remove(slot);
            self.cancel_watcher(slot, CancelReason::Failed(TOO_LARGE));
        }
    }

    /// Sends some watchers all that they get of a revision.
    fn send_large(&mut self, large: &mut LargeRevision) -> Progress {
        let limits = self.options.limits;
        let (mut work, own_before) = (0, self.own_queued);
        while let Some(entry) = large.pending.first_entry() {
            let slot = *entry.key();
            if !self.has_room(self.watchers[slot as usize].stream) {
                return Progress::Refused(slot);
            }
            let pending = entry.remove();
            // Runs that are shared cost the same however long they are. Those that are copied count
            // as bytes, too.
            work += 1 + pending.fragments.iter().map(|part| part.runs.len()).sum::<usize>();
            self.send_pending(slot, large, pending);
            let copied = self.own_queued.saturating_sub(own_before);
            if work >= limits.slice_deliveries || copied >= limits.slice_bytes {
                return Progress::More;
            }
        }
        Progress::Done
    }

    fn send_pending(&mut self, slot: Slot, large: &LargeRevision, pending: Pending) {
        let watcher = &mut self.watchers[slot as usize];
        assert!(watcher.next <= large.revision, "no event is sent twice");
        watcher.next = large.revision + 1;
        watcher.is_idle = false;
        let (id, watch_id) = (watcher.stream, watcher.id);
        let head = ResponseHead { revision: large.at, watch_id, fragment: false };
        let bytes = pending.fragments.iter().map(|part| part.size.bytes).sum();
        let length = self.encoder.length(head, bytes);
        if length > self.options.limits.message_bytes && pending.fragments.len() == 1 {
            return self.cancel_watcher(slot, CancelReason::Failed(TOO_LARGE));
        }
        if length < self.options.fragment_bytes {
            // It was split by the length of a head that says "fragment". Without those two bytes,
            // all of it fits into one response.
            let events = pending.fragments.iter().map(|part| part.size.events).sum();
            return self.queue_events(id, head, EventsSize { bytes, events }, |out| {
                pending.fragments.iter().for_each(|part| part.write(&large.batch, out));
            });
        }
        let last = pending.fragments.len().saturating_sub(1);
        for (number, part) in pending.fragments.iter().enumerate() {
            let head = ResponseHead { fragment: number < last, ..head };
            self.queue_events(id, head, part.size, |out| part.write(&large.batch, out));
        }
    }
}
