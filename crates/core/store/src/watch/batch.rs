//! A batch: the encoded events of one or more revisions, with their recipients.
//!
//! Each event is encoded at most twice: once without and once with its previous value. All streams
//! share the encoded bytes (see `encoded`).
//!
//! Consecutive events with the same recipients form one delivery per watcher, so the per-watcher
//! cost for a busy prefix barely grows with the number of events.
//!
//! Invariants:
//! - All events of a revision are in the same batch.
//! - Each watcher's events are in revision order.

use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use quoin_api::error::Error;
use quoin_api::mvccpb::KeyValue;

use super::encoded::{EncodedEvents, EncodedSpan, SharedBytes};
use super::queue::StreamOutput;
use super::slots::WatcherSlot;
use crate::revision::{Revision, previous_main};
use crate::view::{HistoryEvent, View};

/// Protobuf tags of `WatchResponse.events` and of the fields of `mvccpb.Event`.
const EVENTS: u8 = 0x5a;
const TYPE: u8 = 0x08;
const DELETE: u8 = 1;
const PAIR: u8 = 0x12;
const PREVIOUS: u8 = 0x1a;

/// How far a slice got in collecting events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Covered {
    /// Collected every event up to and including this main revision.
    UpTo(i64),
    /// Stopped within the slice's first main revision, just before this event.
    Within(Revision),
}

/// Encoded events and the watchers that receive them.
#[derive(Debug)]
pub(super) struct EventBatch {
    events: Vec<EncodedEvent>,
    plain: EncodedEvents,
    with_previous: EncodedEvents,
    deliveries: Vec<WatcherDelivery>,
    /// Index in `deliveries` of the first delivery that includes the latest event and can still be
    /// extended.
    last_deliveries: usize,
    /// Total number of events across all deliveries.
    delivered_events: usize,
    /// Total event bytes across all deliveries, excluding response headers.
    delivery_bytes: usize,
    /// The part of `delivery_bytes` in deliveries that are too small to share and will be copied.
    /// Excludes deliveries that can still be extended.
    copied_bytes: usize,
    shared_min_bytes: usize,
}

/// An event's revision and the location of its encoded bytes.
#[derive(Debug)]
struct EncodedEvent {
    revision: i64,
    /// Number of distinct revisions in the batch, up to and including this event.
    revisions: usize,
    plain: Option<EncodedSpan>,
    with_previous: Option<EncodedSpan>,
}

impl EncodedEvent {
    /// Returns whether the bytes of `next` directly follow this event's, in every encoding that
    /// both have.
    fn adjoins(&self, next: &Self) -> bool {
        let forms = [self.plain.zip(next.plain), self.with_previous.zip(next.with_previous)];
        forms.into_iter().flatten().all(|(mut span, next)| span.join(next))
    }
}

/// A run of consecutive events for one watcher, whose encoded bytes are contiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WatcherDelivery {
    to: Recipient,
    first: u32,
    last: u32,
}

impl WatcherDelivery {
    /// Returns the receiving watcher's index in the hub.
    pub(super) fn slot(&self) -> WatcherSlot {
        self.to.slot
    }

    /// Returns the number of events in this run, whose bounds are inclusive.
    pub(super) fn events(&self) -> usize {
        (self.last - self.first) as usize + 1
    }

    /// Returns the sort key (watcher, first event), packed into one integer for fast comparison.
    fn order(&self) -> u64 {
        u64::from(self.to.slot) << 32 | u64::from(self.first)
    }
}

/// Splits `deliveries` into single-event deliveries, preserving the event order.
///
/// A delivery is a run of events for one watcher. Those that start together also end together.
pub(super) fn split_into_single_events(deliveries: &[WatcherDelivery]) -> Vec<WatcherDelivery> {
    let mut single = Vec::with_capacity(deliveries.iter().map(WatcherDelivery::events).sum());
    for same in deliveries.chunk_by(|left, right| left.first == right.first) {
        for event in same[0].first..=same[0].last {
            single.extend(same.iter().map(|delivery| WatcherDelivery {
                to: delivery.to,
                first: event,
                last: event,
            }));
        }
    }
    single
}

/// Groups consecutive deliveries by watcher.
pub(super) fn by_watcher(
    deliveries: &[WatcherDelivery],
) -> impl Iterator<Item = (WatcherSlot, &[WatcherDelivery])> {
    deliveries.chunk_by(|left, right| left.slot() == right.slot()).map(|run| (run[0].slot(), run))
}

/// A watcher that receives an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recipient {
    pub(super) slot: WatcherSlot,
    /// Whether the watcher requested the previous value (`prev_kv`).
    pub(super) previous: bool,
}

/// The encoded bytes of consecutive events, as they appear in one watcher's response.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventRun {
    span: EncodedSpan,
    with_previous: bool,
}

impl EventRun {
    /// Extends this run with `next` if they are contiguous. Returns whether it did.
    pub(super) fn join(&mut self, next: Self) -> bool {
        self.with_previous == next.with_previous && self.span.join(next.span)
    }
}

impl EventBatch {
    /// Creates an empty batch. Runs of at least `shared_min_bytes` are shared between streams
    /// instead of copied.
    pub(super) fn new(shared: &SharedBytes, shared_min_bytes: usize) -> Self {
        let encoded = || EncodedEvents::new(shared.clone(), shared_min_bytes);
        Self {
            events: Vec::new(),
            plain: encoded(),
            with_previous: encoded(),
            deliveries: Vec::new(),
            last_deliveries: 0,
            delivered_events: 0,
            delivery_bytes: 0,
            copied_bytes: 0,
            shared_min_bytes,
        }
    }

    /// Returns the number of events to deliver, counting an event once per recipient.
    pub(super) fn delivered_events(&self) -> usize {
        self.delivered_events
    }

    /// Returns the number of events that have a recipient.
    pub(super) fn events(&self) -> usize {
        self.events.len()
    }

    pub(super) fn deliveries(&self) -> &[WatcherDelivery] {
        &self.deliveries
    }

    /// Returns the encoded size of the events, counting an event once per recipient.
    pub(super) fn delivery_bytes(&self) -> usize {
        self.delivery_bytes
    }

    /// Encodes an event and adds a delivery of it for each recipient.
    pub(super) fn add(
        &mut self,
        view: &View,
        event: &HistoryEvent,
        recipients: &[Recipient],
    ) -> Result<(), Error> {
        if recipients.is_empty() {
            return Ok(());
        }

        // Encode only the forms that are needed. The watchers of a key usually agree: Kubernetes
        // requests the previous value, and most other clients do not.
        let want_previous = recipients.iter().filter(|recipient| recipient.previous).count();
        let want_plain = recipients.len() - want_previous;
        let plain = if want_plain > 0 {
            Some(self.plain.append(|out| append(out, event, None)))
        } else {
            None
        };
        let with_previous = if want_previous > 0 {
            let previous = previous(view, event)?;
            Some(self.with_previous.append(|out| append(out, event, previous.as_ref())))
        } else {
            None
        };

        for (span, watchers) in [(plain, want_plain), (with_previous, want_previous)] {
            let bytes = span.map_or(0, EncodedSpan::length).saturating_mul(watchers);
            self.delivery_bytes = self.delivery_bytes.saturating_add(bytes);
        }

        let revision = event.revision.main;
        let before = self.events.last();
        debug_assert!(
            before.is_none_or(|before| before.revision <= revision),
            "events are in revision order"
        );
        let revisions = match before {
            None => 1,
            Some(before) if before.revision < revision => before.revisions + 1,
            Some(before) => before.revisions,
        };
        self.deliver(EncodedEvent { revision, revisions, plain, with_previous }, recipients);
        Ok(())
    }

    /// Extends the latest deliveries with `event` if they have the same recipients, or else starts
    /// new ones.
    ///
    /// A delivery is a run of events for one watcher, whose encoded bytes must be contiguous.
    fn deliver(&mut self, event: EncodedEvent, recipients: &[Recipient]) {
        let number = u32::try_from(self.events.len()).expect("a batch has fewer than 2^32 events");
        let last = &mut self.deliveries[self.last_deliveries..];
        if self.events.last().is_some_and(|before| before.adjoins(&event))
            && last.iter().map(|delivery| &delivery.to).eq(recipients)
        {
            for delivery in last {
                delivery.last = number;
            }
        } else {
            // The latest runs end here. Each stream will copy those that are too short to share.
            let completed = self.deliveries[self.last_deliveries..].iter();
            let lengths = completed.map(|delivery| self.length_of(*delivery));
            let copied: usize = lengths.filter(|bytes| *bytes < self.shared_min_bytes).sum();
            self.copied_bytes += copied;
            self.last_deliveries = self.deliveries.len();
            let new =
                recipients.iter().map(|&to| WatcherDelivery { to, first: number, last: number });
            self.deliveries.extend(new);
        }

        self.delivered_events += recipients.len();
        self.events.push(event);
    }

    /// Returns the size of the encoded events in bytes, regardless of the number of recipients.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.plain.bytes() + self.with_previous.bytes()
    }

    /// Estimates the memory, in bytes, that the events will use once queued.
    ///
    /// Long runs share the encoded bytes, while short runs are copied for each recipient.
    pub(super) fn memory_bytes(&self) -> usize {
        self.encoded_bytes().max(self.copied_bytes)
    }

    /// Removes the deliveries of all events at or after `revision`.
    pub(super) fn truncate(&mut self, revision: i64) {
        // Leave the encoded bytes in place. The batch is complete, so they are freed soon.
        let kept = self.events.partition_point(|event| event.revision < revision);
        let kept = u32::try_from(kept).expect("a batch has fewer than 2^32 events");
        self.deliveries.retain(|delivery| delivery.first < kept);
        for delivery in &mut self.deliveries {
            delivery.last = delivery.last.min(kept - 1);
        }
    }

    /// Sorts the deliveries by watcher, keeping each watcher's events in order.
    pub(super) fn sort(&mut self) {
        self.deliveries.sort_unstable_by_key(WatcherDelivery::order);
    }

    /// Removes and returns the deliveries of the watchers that match `is_taken`, sorted by watcher
    /// and event, so that several revisions for one watcher can share a response.
    pub(super) fn take_sorted(
        &mut self,
        is_taken: impl Fn(WatcherSlot) -> bool,
    ) -> Vec<WatcherDelivery> {
        let mut taken: Vec<_> =
            self.deliveries.extract_if(.., |delivery| is_taken(delivery.slot())).collect();
        taken.sort_unstable_by_key(WatcherDelivery::order);
        taken
    }

    /// Orders the deliveries by revision, then by watcher. Skips the sort for single-event
    /// revisions, the common case.
    pub(super) fn sort_each_revision(&mut self) {
        self.deliveries = split_into_single_events(&self.deliveries);

        let mut rest = &mut self.deliveries[..];
        let mut end = 0;
        for events in self.events.chunk_by(|left, right| left.revision == right.revision) {
            end += events.len();
            let count = rest.partition_point(|delivery| (delivery.first as usize) < end);
            let (deliveries, later) = rest.split_at_mut(count);
            if events.len() > 1 {
                deliveries.sort_unstable_by_key(WatcherDelivery::order);
            }
            rest = later;
        }
    }

    /// Clears the deliveries after one step of collecting a large revision. Keeps the encoded
    /// bytes, to which the watchers' pending responses refer.
    pub(super) fn clear_deliveries(&mut self) {
        self.events.clear();
        self.deliveries.clear();
        self.last_deliveries = 0;
        self.delivered_events = 0;
        self.delivery_bytes = 0;
        self.copied_bytes = 0;
    }

    /// Marks the batch as complete, so that streams can share its encoded bytes.
    pub(super) fn seal(&mut self) {
        self.plain.seal();
        self.with_previous.seal();
    }

    pub(super) fn first_revision(&self, delivery: WatcherDelivery) -> i64 {
        self.events[delivery.first as usize].revision
    }

    pub(super) fn last_revision(&self, delivery: WatcherDelivery) -> i64 {
        self.events[delivery.last as usize].revision
    }

    /// Returns the number of distinct revisions in a delivery.
    pub(super) fn revisions(&self, delivery: WatcherDelivery) -> usize {
        // Each event stores the running count of distinct revisions in the batch.
        let up_to = |event: u32| self.events[event as usize].revisions;
        up_to(delivery.last) - up_to(delivery.first) + 1
    }

    /// Returns the encoded size in bytes of the events in `deliveries`.
    pub(super) fn length(&self, deliveries: &[WatcherDelivery]) -> usize {
        deliveries.iter().map(|delivery| self.length_of(*delivery)).sum()
    }

    /// Returns the location of a delivery's encoded bytes.
    pub(super) fn run(&self, delivery: WatcherDelivery) -> EventRun {
        let with_previous = delivery.to.previous;
        let span_of = |number: u32| {
            let event = &self.events[number as usize];
            let span = if with_previous { event.with_previous } else { event.plain };
            span.expect("an event is encoded in every form that its recipients need")
        };
        EventRun { span: span_of(delivery.first).through(span_of(delivery.last)), with_previous }
    }

    /// Writes one watcher's events to `out`, coalescing contiguous deliveries.
    pub(super) fn write(&self, deliveries: &[WatcherDelivery], out: &mut StreamOutput) {
        let Some((first, others)) = deliveries.split_first() else { return };

        // A prefix watcher typically gets most of the batch's events consecutively, so they can be
        // shared or copied as one run.
        let mut run = self.run(*first);
        for delivery in others {
            let next = self.run(*delivery);
            if !run.join(next) {
                self.write_run(run, out);
                run = next;
            }
        }
        self.write_run(run, out);
    }

    /// Writes a run of consecutive events to `out`.
    pub(super) fn write_run(&self, run: EventRun, out: &mut StreamOutput) {
        let encoded = if run.with_previous { &self.with_previous } else { &self.plain };
        encoded.write(run.span, out);
    }

    fn length_of(&self, delivery: WatcherDelivery) -> usize {
        self.run(delivery).span.length()
    }
}

/// Returns the key-value pair that the event replaced, or `None` if the key was new or the previous
/// revision is compacted.
fn previous(view: &View, event: &HistoryEvent) -> Result<Option<KeyValue>, Error> {
    let pair = &event.pair;
    let before = previous_main(event.revision.main);
    // If the previous revision is compacted, etcd omits the previous value instead of failing.
    let is_create = !event.is_delete && pair.create_revision == pair.mod_revision;
    if is_create || before < view.compact_revision() {
        return Ok(None);
    }
    view.value_at(&pair.key, before)
}

/// Encodes `event` as one element of `WatchResponse.events`, with `previous` as its `prev_kv`.
fn append(out: &mut Vec<u8>, event: &HistoryEvent, previous: Option<&KeyValue>) {
    // A put has event type 0, which protobuf omits.
    let pair = event.pair.encoded_len();
    let kind = if event.is_delete { 2 } else { 0 };
    let length = kind + field_len(pair) + previous.map_or(0, |old| field_len(old.encoded_len()));

    out.reserve(field_len(length));
    out.push(EVENTS);
    encode_varint(length as u64, out);
    if event.is_delete {
        out.extend_from_slice(&[TYPE, DELETE]);
    }
    put_pair(out, PAIR, pair, &event.pair);
    if let Some(old) = previous {
        put_pair(out, PREVIOUS, old.encoded_len(), old);
    }
}

/// Returns the encoded size of a protobuf field with a one-byte tag and `length` bytes of content.
fn field_len(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// Appends `pair` as a protobuf field. `length` must be its encoded length.
fn put_pair(out: &mut Vec<u8>, tag: u8, length: usize, pair: &KeyValue) {
    out.push(tag);
    encode_varint(length as u64, out);
    pair.encode(out).expect("encoding into a Vec cannot fail");
}
