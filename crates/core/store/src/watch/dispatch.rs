//! Dispatch: delivers new events to the current watchers of all streams together.

use quoin_api::error::Error;

use super::WatchHub;
use super::batch::{Covered, EventBatch, WatcherDelivery, by_watcher, split_into_single_events};
use super::large_revision::{LargeRevision, SliceOutcome};
use super::matcher::{CollectParams, ListedEvents};
use super::queue::{EventsSize, StreamOutput};
use super::recipients::Recipients;
use super::response::{Grouping, TOO_LARGE, WatchResponseHead};
use super::slots::WatcherSlot;
use super::watcher::{CancelReason, WatchStreamId};
use crate::revision::{Revision, next_main, previous_main};
use crate::view::View;

/// A slice is complete after reading this many bytes of values, even if no watcher matches.
const SCANNED_BYTES_MAX: usize = 1 << 20;

impl WatchHub {
    /// Delivers one slice (a bounded batch) of new events to the current watchers. Returns `true`
    /// if events remain.
    pub fn dispatch(&mut self) -> bool {
        while let Some(view) = self.views.front().cloned() {
            if self.published < view.revision() {
                if self.current.is_empty() {
                    self.large_revision = None;
                    self.published = view.revision();
                } else if self.published.saturating_add(1) < view.compact_revision() {
                    // Undispatched events were compacted because the view queue overflowed.
                    // Catch-up determines which watchers are affected.
                    self.mark_all_lagging(view.revision());
                } else {
                    self.dispatch_slice(&view);
                }
                self.send_waiting_progress();
                if self.published < view.revision() {
                    return true;
                }
            }

            // Keep the newest view for requests and for catch-up.
            if self.views.len() == 1 {
                return false;
            }
            self.views.pop_front();
        }
        false
    }

    /// Sends the current watchers one slice (a bounded batch) of events after `published`: several
    /// whole revisions, or part of a "large" revision that exceeds a slice.
    fn dispatch_slice(&mut self, view: &View) {
        if let Some(large) = self.large_revision.take() {
            return self.dispatch_large(large, view);
        }

        let from = next_main(self.published);
        let (mut batch, covered) =
            self.collect(view, from, CollectParams::all(&self.current, view.revision()));
        match covered {
            Ok(Covered::UpTo(end)) => {
                // Streams that would get too many responses get several revisions in each.
                let bursts = self.take_bursts(&mut batch);
                self.offer(Grouping::Burst, &batch, &bursts);
                // Send in revision order, so that all responses of a revision reuse one encoded
                // header.
                batch.sort_each_revision();
                self.offer(Grouping::EachRevision, &batch, batch.deliveries());
                debug_assert!(end > self.published, "a complete slice covers a new revision");
                self.published = end;
            }
            Ok(Covered::Within(next)) => {
                batch.sort();
                let mut large = LargeRevision::new(batch, next);
                self.assign_events(&mut large);
                self.large_revision = Some(large);
            }
            // The next revision is unreadable. Catch-up cancels only the watchers that need it.
            Err(_) => self.mark_all_lagging(view.revision()),
        }
    }

    /// Removes and returns the deliveries of streams that would get more than `burst_responses`
    /// responses from this batch.
    ///
    /// The caller combines several revisions into each response for those streams.
    fn take_bursts(&mut self, batch: &mut EventBatch) -> Vec<WatcherDelivery> {
        let limit = self.options.limits.burst_responses;
        if batch.delivered_events() <= limit {
            return Vec::new();
        }

        for delivery in batch.deliveries() {
            self.streams[self.watchers[delivery.slot() as usize].stream.0].due_responses = 0;
        }

        // Count revisions, not events: a large transaction is a single response.
        for &delivery in batch.deliveries() {
            let watcher = &mut self.watchers[delivery.slot() as usize];
            let mut responses = batch.revisions(delivery);
            // The watcher's previous delivery has already counted a revision that both share.
            if watcher.last_due == batch.first_revision(delivery) {
                responses -= 1;
            }
            watcher.last_due = batch.last_revision(delivery);
            self.streams[watcher.stream.0].due_responses += responses;
        }

        let stream_of = |slot: WatcherSlot| &self.streams[self.watchers[slot as usize].stream.0];
        batch.take_sorted(|slot| stream_of(slot).due_responses > limit)
    }

    /// Queues deliveries for current watchers, and marks a watcher as lagging if its stream's queue
    /// is full.
    fn offer(&mut self, grouping: Grouping, batch: &EventBatch, deliveries: &[WatcherDelivery]) {
        for (slot, deliveries) in by_watcher(deliveries) {
            // An earlier revision of this batch may have canceled the watcher, or made it lag.
            if self.watchers.get_mut(slot as usize).is_none_or(|watcher| watcher.is_lagging) {
                continue;
            }
            // A full stream must not block the others. Its watcher catches up from the history
            // later.
            if let Err(first_unsent) = self.send(slot, grouping, batch, deliveries) {
                self.mark_lagging(slot, first_unsent);
            }
        }
    }

    /// Runs one bounded step (a slice) of delivering a revision that exceeds a slice to the current
    /// watchers. If it is unreadable, they start to lag, and catch-up cancels those that need
    /// it.
    fn dispatch_large(&mut self, mut large: LargeRevision, view: &View) {
        // Skipping a watcher whose stream is full is cheap, so continue within this slice. Bound
        // the loop, because there may be very many such watchers.
        for _ in 0..self.options.limits.slice_deliveries.max(1) {
            match self.advance_large(&mut large, view, None) {
                Ok(SliceOutcome::StreamFull(slot)) => {
                    large.remove(slot);
                    self.mark_lagging(slot, large.revision);
                }
                Ok(SliceOutcome::More) => break,
                Ok(SliceOutcome::Done) => {
                    self.published = large.revision;
                    return;
                }
                Err(_) => return self.mark_all_lagging(view.revision()),
            }
        }
        self.large_revision = Some(large);
    }

    /// Returns the newest revision whose dispatch to current watchers has started or completed.
    pub(super) fn dispatched(&self) -> i64 {
        self.large_revision.as_ref().map_or(self.published, |large| large.revision)
    }

    /// Collects one slice of matching events from revision `from` on. Returns the batch and how far
    /// it got, or an error if the first revision is unreadable.
    pub(super) fn collect(
        &self,
        view: &View,
        from: i64,
        wanted: CollectParams<'_>,
    ) -> (EventBatch, Result<Covered, Error>) {
        let mut batch = EventBatch::new(&self.shared, self.options.limits.shared_min_bytes);
        let covered = self.collect_into(&mut batch, view, Revision::first_of(from), wanted);
        // A batch that stopped within a revision gets more events later, so it stays open.
        if matches!(covered, Ok(Covered::UpTo(_))) {
            batch.seal();
        }
        (batch, covered)
    }

    /// Adds one slice (a bounded amount) of matching events, from `from` on, to an existing batch.
    ///
    /// Returns `UpTo` the last complete revision, or `Within` with the next event if the first
    /// revision alone exceeds the slice. Fails if an unreadable event leaves no complete revision.
    pub(super) fn collect_into(
        &self,
        batch: &mut EventBatch,
        view: &View,
        from: Revision,
        wanted: CollectParams<'_>,
    ) -> Result<Covered, Error> {
        let CollectParams { matcher, to, bytes, listed } = wanted;
        let ListedEvents { revisions, end } =
            listed.unwrap_or(ListedEvents { revisions: &[], end: from });
        let unlisted = if end.main <= to { Some(view.events_at(end)?) } else { None };
        let events = view.listed_events(revisions).chain(unlisted.into_iter().flatten());

        // The revision of the last event added. All earlier revisions are complete.
        let mut last = from.main;
        let mut scanned_bytes = 0;
        let mut recipients = Recipients::new(matcher, &self.watchers);
        for (number, event) in events.enumerate() {
            let event = match event {
                Ok(event) => event,
                Err(error) => return end_before_unreadable(batch, from, last, error),
            };
            let revision = event.revision.main;
            if revision > to {
                return Ok(Covered::UpTo(to));
            }

            let is_new_revision = revision > last;
            let has_enough = is_new_revision
                && (batch.memory_bytes() >= bytes || scanned_bytes >= SCANNED_BYTES_MAX);
            scanned_bytes += event.pair.value.len();
            if number > 0 && (has_enough || self.is_slice_full(batch, number)) {
                if is_new_revision {
                    return Ok(Covered::UpTo(last));
                }
                return Ok(end_within(batch, from, event.revision));
            }

            last = revision;
            if let Err(error) = batch.add(view, &event, recipients.of(&event)) {
                return end_before_unreadable(batch, from, last, error);
            }

            // End the slice right after an event with very many recipients, or the next event could
            // double the overshoot.
            if batch.delivered_events() >= self.options.limits.slice_deliveries.saturating_mul(2) {
                return Ok(end_within(batch, from, event.revision.next()));
            }
        }
        Ok(Covered::UpTo(to))
    }

    /// Returns whether the slice has reached a work limit after scanning `events` events.
    fn is_slice_full(&self, batch: &EventBatch, events: usize) -> bool {
        let limits = &self.options.limits;
        events >= limits.slice_events
            || batch.delivered_events() >= limits.slice_deliveries
            || batch.delivery_bytes() >= limits.slice_bytes
    }

    /// Queues the responses for one watcher's deliveries. If the stream's queue fills up, returns
    /// `Err` with the first revision that was not queued.
    pub(super) fn send(
        &mut self,
        slot: WatcherSlot,
        grouping: Grouping,
        batch: &EventBatch,
        deliveries: &[WatcherDelivery],
    ) -> Result<(), i64> {
        let is_grouped = grouping != Grouping::EachRevision;
        let limit = if is_grouped { self.options.limits.response_bytes } else { 0 };
        let all_fit = is_grouped && batch.length(deliveries) <= limit;
        // Responses are split at revision boundaries, which may fall inside a delivery.
        let single =
            if is_grouped && !all_fit { Some(split_into_single_events(deliveries)) } else { None };
        let mut rest = single.as_deref().unwrap_or(deliveries);

        while let Some(first) = rest.first() {
            let watcher = &self.watchers[slot as usize];
            let stream = watcher.stream;
            let watch_id = watcher.id;
            let has_capacity = match grouping {
                Grouping::CatchUp { .. } => self.has_capacity_for_copies(stream),
                Grouping::EachRevision | Grouping::Burst => self.has_capacity(stream),
            };
            if !has_capacity {
                return Err(batch.first_revision(*first));
            }

            let count = if all_fit { rest.len() } else { response_len(batch, rest, limit) };
            let (response, others) = rest.split_at(count);
            let last = batch.last_revision(response[count - 1]);
            // Clients resume from the header, so it must not pass an event that is still to come.
            let revision = match grouping {
                Grouping::CatchUp { end } if others.is_empty() => end,
                Grouping::CatchUp { .. } | Grouping::EachRevision | Grouping::Burst => last,
            };
            let head = WatchResponseHead { revision, watch_id, fragment: false };
            let length = self.encoder.length(head, batch.length(response));
            if watcher.options.fragments && length >= self.options.fragment_bytes {
                self.send_fragments(stream, head, batch, &split_into_single_events(response));
            } else if length > self.options.limits.message_bytes {
                // Cancel, because skipping the revision would leave a gap in the client's events.
                self.cancel_watcher(slot, CancelReason::Failed(TOO_LARGE));
                return Ok(());
            } else {
                self.send_one(stream, head, batch, response);
            }

            let watcher = &mut self.watchers[slot as usize];
            assert!(watcher.next <= last, "no event is sent twice");
            watcher.next = next_main(last);
            watcher.resumes_at = watcher.next;
            watcher.is_idle = false;
            rest = others;
        }
        Ok(())
    }

    /// Queues a response as fragments. As in etcd, each fragment is below the size limit unless it
    /// holds a single event.
    fn send_fragments(
        &mut self,
        stream: WatchStreamId,
        head: WatchResponseHead,
        batch: &EventBatch,
        deliveries: &[WatcherDelivery],
    ) {
        let limit = self.options.fragment_bytes;
        let mut rest = deliveries;
        while !rest.is_empty() {
            let mut length = self.encoder.length(WatchResponseHead { fragment: true, ..head }, 0);
            let mut count = 0;
            for delivery in rest {
                length += batch.length(std::slice::from_ref(delivery));
                if count > 0 && length >= limit {
                    break;
                }
                count += 1;
            }

            let (part, others) = rest.split_at(count);
            let head = WatchResponseHead { fragment: !others.is_empty(), ..head };
            self.send_one(stream, head, batch, part);
            rest = others;
        }
    }

    /// Queues the events of `deliveries` as one response message on the stream.
    fn send_one(
        &mut self,
        id: WatchStreamId,
        head: WatchResponseHead,
        batch: &EventBatch,
        deliveries: &[WatcherDelivery],
    ) {
        let events = deliveries.iter().map(WatcherDelivery::events).sum();
        let size = EventsSize { bytes: batch.length(deliveries), events };
        self.queue_events(id, head, size, |out| batch.write(deliveries, out));
    }

    /// Queues a response on a stream. `write` must append the encoded events, which total `size`.
    pub(super) fn queue_events(
        &mut self,
        id: WatchStreamId,
        head: WatchResponseHead,
        size: EventsSize,
        write: impl FnOnce(&mut StreamOutput),
    ) {
        let queue = &mut self.streams[id.0].queue;
        self.own_queued += self.encoder.push_events(queue, head, size, write);
        self.set_ready(id);
    }
}

/// Computes the coverage of a slice that started at `from` and stopped in the middle of a revision,
/// just before the event `next`.
fn end_within(batch: &mut EventBatch, from: Revision, next: Revision) -> Covered {
    if next.main == from.main {
        return Covered::Within(next);
    }

    // Send only the complete revisions. The partial one starts the next slice.
    batch.truncate(next.main);
    Covered::UpTo(previous_main(next.main))
}

/// Computes the coverage of a slice that started at `from` and met an unreadable event. That
/// event's revision is unknown and may be `last`, so only earlier revisions are delivered. Returns
/// `error` if there are none.
fn end_before_unreadable(
    batch: &mut EventBatch,
    from: Revision,
    last: i64,
    error: Error,
) -> Result<Covered, Error> {
    batch.truncate(last);
    if last > from.main { Ok(Covered::UpTo(previous_main(last))) } else { Err(error) }
}

/// Returns how many of a watcher's single-event deliveries go into its next response: as many whole
/// revisions as fit in `limit` bytes, but at least one.
fn response_len(batch: &EventBatch, deliveries: &[WatcherDelivery], limit: usize) -> usize {
    if deliveries.len() == 1 {
        return 1;
    }

    let mut count = 0;
    let mut bytes = 0;
    let is_same = |left: &WatcherDelivery, right: &WatcherDelivery| {
        batch.last_revision(*left) == batch.first_revision(*right)
    };
    for revision in deliveries.chunk_by(is_same) {
        bytes += batch.length(revision);
        if count > 0 && bytes > limit {
            break;
        }
        count += revision.len();
    }
    count
}
