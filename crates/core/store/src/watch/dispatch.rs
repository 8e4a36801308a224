//! Dispatching: synced watchers of all streams are offered each new event together.

use quoin_api::error::Error;

use super::WatchHub;
use super::batch::{Batch, Covered, Delivery, by_watcher, singly};
use super::large::{LargeRevision, Progress};
use super::matcher::Wanted;
use super::queue::{EventsSize, Output};
use super::recipients::Recipients;
use super::response::{Grouping, ResponseHead, TOO_LARGE};
use super::slots::Slot;
use super::watcher::{CancelReason, WatchStreamId};
use crate::revision::Revision;
use crate::view::View;

impl WatchHub {
    /// Offers a slice of the newest events to the synced watchers. Returns true if there is more.
    pub fn dispatch(&mut self) -> bool {
        while let Some(view) = self.views.front().cloned() {
            if self.published < view.revision() {
                if self.synced.is_empty() {
                    (self.large, self.published) = (None, view.revision());
                } else if self.published.saturating_add(1) < view.compact_revision() {
                    // More compactions came than views are kept. Not every watcher has missed an
                    // event; each finds out when it reads the history.
                    self.unsync_all(view.revision());
                } else {
                    self.dispatch_slice(&view);
                }
                self.send_waiting_progress();
                if self.published < view.revision() {
                    return true;
                }
            }
            // The newest view stays for requests and for unsynced watchers.
            if self.views.len() == 1 {
                return false;
            }
            self.views.pop_front();
        }
        false
    }

    /// Dispatches some whole revisions of the view, or a part of a large one.
    fn dispatch_slice(&mut self, view: &View) {
        if let Some(large) = self.large.take() {
            return self.dispatch_large(large, view);
        }
        let from = self.published + 1;
        let (mut batch, covered) =
            self.collect(view, from, Wanted::all(&self.synced, view.revision()));
        match covered {
            Ok(Covered::UpTo(end)) => {
                let bursts = self.take_bursts(&mut batch);
                self.offer(Grouping::Burst, &batch, &bursts);
                // In this order, all responses of a revision share their encoded header.
                batch.sort_each_revision();
                self.offer(Grouping::EachRevision, &batch, batch.deliveries());
                self.published = end;
            }
            Ok(Covered::Within(next)) => {
                batch.sort();
                let mut large = LargeRevision::new(batch, next, next.main);
                self.assign_events(&mut large);
                self.large = Some(large);
            }
            // The next revision cannot be read. Its watchers are cancelled when they catch up, and
            // only those that need it.
            Err(_) => self.unsync_all(view.revision()),
        }
    }

    /// Takes the deliveries out of a batch whose streams are due too many responses at once.
    fn take_bursts(&mut self, batch: &mut Batch) -> Vec<Delivery> {
        let limit = self.options.limits.burst_responses;
        if batch.delivered_events() <= limit {
            return Vec::new();
        }
        for delivery in batch.deliveries() {
            self.streams[self.watchers[delivery.slot() as usize].stream.0].due_responses = 0;
        }
        // Revisions count, not events: a large transaction is one response, and no burst.
        for &delivery in batch.deliveries() {
            let watcher = &mut self.watchers[delivery.slot() as usize];
            let again = usize::from(watcher.last_due == batch.first_revision(delivery));
            watcher.last_due = batch.last_revision(delivery);
            self.streams[watcher.stream.0].due_responses += batch.revisions(delivery) - again;
        }
        let stream_of = |slot: Slot| &self.streams[self.watchers[slot as usize].stream.0];
        batch.take_sorted(|slot| stream_of(slot).due_responses > limit)
    }

    /// Queues deliveries for synced watchers.
    fn offer(&mut self, grouping: Grouping, batch: &Batch, deliveries: &[Delivery]) {
        for (slot, deliveries) in by_watcher(deliveries) {
            // An earlier revision of this batch may have cancelled or unsynced it.
            if self.watchers.get_mut(slot as usize).is_none_or(|it| it.is_unsynced) {
                continue;
            }
            // A stream without room must not hold up the others. Its watchers read from the history
            // what they were refused here.
            if let Err(refused) = self.send(slot, grouping, batch, deliveries) {
                self.unsync(slot, refused);
            }
        }
    }

    /// Offers a slice of a large revision to the synced watchers.
    fn dispatch_large(&mut self, mut large: LargeRevision, view: &View) {
        // A refusal costs little, so the slice goes on with the next watcher. But each unsyncs one,
        // and there may be very many.
        for _ in 0..self.options.limits.slice_deliveries.max(1) {
            match self.advance_large(&mut large, view, None) {
                Ok(Progress::Refused(slot)) => {
                    large.remove(slot);
                    self.unsync(slot, large.revision);
                }
                Ok(Progress::More) => break,
                Ok(Progress::Done) => {
                    self.published = large.revision;
                    return;
                }
                Err(_) => return self.unsync_all(view.revision()),
            }
        }
        self.large = Some(large);
    }

    /// Synced watchers have been offered the events up to this revision, or a part of its events.
    pub(super) fn dispatched(&self) -> i64 {
        self.large.as_ref().map_or(self.published, |large| large.revision)
    }

    /// Collects what watchers want from a revision on, up to the end of a slice. Returns
    /// what the batch covers, or why not even one revision can be read.
    pub(super) fn collect(
        &self,
        view: &View,
        from: i64,
        wanted: Wanted<'_>,
    ) -> (Batch, Result<Covered, Error>) {
        let mut batch = Batch::new(&self.shared, self.options.limits.shared_min_bytes);
        let covered = self.collect_into(&mut batch, view, Revision::first_of(from), wanted);
        if matches!(covered, Ok(Covered::UpTo(_))) {
            batch.seal();
        }
        (batch, covered)
    }

    /// Adds to a batch what watchers want of the events from a revision on.
    pub(super) fn collect_into(
        &self,
        batch: &mut Batch,
        view: &View,
        from: Revision,
        wanted: Wanted<'_>,
    ) -> Result<Covered, Error> {
        let Wanted { among, to, bytes } = wanted;
        // The revision of the last event that was added. All before it are whole.
        let mut last = from.main;
        let mut recipients = Recipients::new(among, &self.watchers);
        for (number, event) in view.events_at(from)?.enumerate() {
            let added = event.and_then(|event| {
                let revision = event.revision.main;
                if revision > to {
                    return Ok(Some(Covered::UpTo(to)));
                }
                let has_enough = revision > last && batch.memory_bytes() >= bytes;
                if number > 0 && (has_enough || self.is_slice_full(batch, number)) {
                    return Ok(Some(match revision > last {
                        true => Covered::UpTo(last),
                        false => end_within(batch, from, event.revision),
                    }));
                }
                last = revision;
                batch.add(view, &event, recipients.of(&event))?;
                // An event for very many watchers ends the slice by itself, or the next event could
                // double what is already too much.
                if batch.delivered_events() < self.options.limits.slice_deliveries.saturating_mul(2)
                {
                    return Ok(None);
                }
                let next = Revision { sub: event.revision.sub + 1, ..event.revision };
                Ok(Some(end_within(batch, from, next)))
            });
            match added {
                Ok(None) => {}
                Ok(Some(covered)) => return Ok(covered),
                Err(error) => {
                    // It is not known which revision the unreadable event has. Events of `last` may
                    // be missing, so only those before it are sent.
                    batch.truncate(last);
                    let is_later = last > from.main;
                    return if is_later { Ok(Covered::UpTo(last - 1)) } else { Err(error) };
                }
            }
        }
        Ok(Covered::UpTo(to))
    }

    /// Whether a slice has done its share after a number of events.
    fn is_slice_full(&self, batch: &Batch, events: usize) -> bool {
        let limits = &self.options.limits;
        events >= limits.slice_events
            || batch.delivered_events() >= limits.slice_deliveries
            || batch.delivery_bytes() >= limits.slice_bytes
    }

    /// Queues a watcher's events. An error is the first revision that its stream has no room for.
    pub(super) fn send(
        &mut self,
        slot: Slot,
        grouping: Grouping,
        batch: &Batch,
        deliveries: &[Delivery],
    ) -> Result<(), i64> {
        let is_grouped = grouping != Grouping::EachRevision;
        let limit = if is_grouped { self.options.limits.response_bytes } else { 0 };
        let is_one = is_grouped && batch.length(deliveries) <= limit;
        // Responses end between revisions, which may be within a delivery.
        let single = (is_grouped && !is_one).then(|| singly(deliveries));
        let mut rest = single.as_deref().unwrap_or(deliveries);
        while let Some(first) = rest.first() {
            let watcher = &self.watchers[slot as usize];
            let (stream, watch_id) = (watcher.stream, watcher.id);
            let has_room = match grouping {
                Grouping::CatchUp { .. } => self.has_room_for_copies(stream),
                Grouping::EachRevision | Grouping::Burst => self.has_room(stream),
            };
            if !has_room {
                return Err(batch.first_revision(*first));
            }
            let count = if is_one { rest.len() } else { response_len(batch, rest, limit) };
            let (response, others) = rest.split_at(count);
            let last = batch.last_revision(response[count - 1]);
            let revision = if let Grouping::CatchUp { newest } = grouping { newest } else { last };
            let head = ResponseHead { revision, watch_id, fragment: false };
            let length = self.encoder.length(head, batch.length(response));
            if watcher.options.fragments && length >= self.options.fragment_bytes {
                self.send_fragments(stream, head, batch, &singly(response));
            } else if length > self.options.limits.message_bytes {
                // Leaving out the revision would break the order that the client relies on.
                self.cancel_watcher(slot, CancelReason::Failed(TOO_LARGE));
                return Ok(());
            } else {
                self.send_one(stream, head, batch, response);
            }
            let watcher = &mut self.watchers[slot as usize];
            assert!(watcher.next <= last, "no event is sent twice");
            watcher.next = last + 1;
            watcher.is_idle = false;
            rest = others;
        }
        Ok(())
    }

    /// Splits a response as etcd does: each part stays below the limit unless it is one event.
    fn send_fragments(
        &mut self,
        stream: WatchStreamId,
        head: ResponseHead,
        batch: &Batch,
        deliveries: &[Delivery],
    ) {
        let limit = self.options.fragment_bytes;
        let mut rest = deliveries;
        while !rest.is_empty() {
            let empty = self.encoder.length(ResponseHead { fragment: true, ..head }, 0);
            let (mut length, mut count) = (empty, 0);
            for delivery in rest {
                length += batch.length(std::slice::from_ref(delivery));
                if count > 0 && length >= limit {
                    break;
                }
                count += 1;
            }
            let (part, others) = rest.split_at(count);
            let head = ResponseHead { fragment: !others.is_empty(), ..head };
            self.send_one(stream, head, batch, part);
            rest = others;
        }
    }

    fn send_one(
        &mut self,
        id: WatchStreamId,
        head: ResponseHead,
        batch: &Batch,
        deliveries: &[Delivery],
    ) {
        let events = deliveries.iter().map(Delivery::events).sum();
        let size = EventsSize { bytes: batch.length(deliveries), events };
        self.queue_events(id, head, size, |out| batch.write(deliveries, out));
    }

    /// Queues a response with events, which `write` writes.
    pub(super) fn queue_events(
        &mut self,
        id: WatchStreamId,
        head: ResponseHead,
        size: EventsSize,
        write: impl FnOnce(&mut Output),
    ) {
        let queue = &mut self.streams[id.0].queue;
        self.own_queued += self.encoder.push_events(queue, head, size, write);
        self.set_ready(id);
    }
}

/// Ends a slice that began at `from` before the event `next`, which is not the first of its
/// revision.
fn end_within(batch: &mut Batch, from: Revision, next: Revision) -> Covered {
    if next.main == from.main {
        return Covered::Within(next);
    }
    // Whole revisions are sent at once. This one begins the next slice.
    batch.truncate(next.main);
    Covered::UpTo(next.main - 1)
}

/// How many of a watcher's single events go into its next response: whole revisions.
fn response_len(batch: &Batch, deliveries: &[Delivery], limit: usize) -> usize {
    if deliveries.len() == 1 {
        return 1;
    }
    let (mut count, mut bytes) = (0, 0);
    let is_same = |left: &Delivery, right: &Delivery| {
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
