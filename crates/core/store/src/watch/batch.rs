//! A batch: the events of some whole revisions, encoded once, and who wants them.
//!
//! An event is encoded once for all watchers that want it, and once more for those that want its
//! previous value too. All streams share the encoded bytes (`encoded`).
//!
//! Events in a row that go to the same watchers are one delivery to each of them, so the work for
//! the watchers of a busy prefix hardly grows with the number of events.
//!
//! Invariants:
//! - The events of a revision are in one batch.
//! - The events of a watcher are in the order in which they happened.

use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use quoin_api::error::Error;
use quoin_api::mvccpb::KeyValue;

use super::encoded::{Encoded, SharedBytes, Span};
use super::queue::Output;
use super::slots::Slot;
use crate::revision::Revision;
use crate::view::{Event, View};

/// Field `events` of a `WatchResponse`, and the fields of an `Event`.
const EVENTS: u8 = 0x5a;
const TYPE: u8 = 0x08;
const DELETE: u8 = 1;
const PAIR: u8 = 0x12;
const PREVIOUS: u8 = 0x1a;

/// What a slice has collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Covered {
    /// Every event up to this revision.
    UpTo(i64),
    /// The events of its first revision before this one.
    Within(Revision),
}

/// Events and who wants them.
#[derive(Debug)]
pub(super) struct Batch {
    events: Vec<EncodedEvent>,
    plain: Encoded,
    with_previous: Encoded,
    deliveries: Vec<Delivery>,
    /// Where the deliveries begin that end with the last event.
    last_deliveries: usize,
    /// The events of all deliveries.
    delivered_events: usize,
    /// Bytes that sending all this takes, without the heads of responses.
    delivery_bytes: usize,
    /// Those of them that will be copied because they are too few to be shared. The deliveries that
    /// end with the last event are not counted: they may still grow.
    copied_bytes: usize,
    shared_min_bytes: usize,
}

/// Where the bytes of an event are.
#[derive(Debug)]
struct EncodedEvent {
    revision: i64,
    /// How many revisions the batch has up to this event.
    revisions: usize,
    plain: Option<Span>,
    with_previous: Option<Span>,
}

impl EncodedEvent {
    /// Whether the bytes of `next` follow without a gap, in each form that both have.
    fn adjoins(&self, next: &Self) -> bool {
        let forms = [self.plain.zip(next.plain), self.with_previous.zip(next.with_previous)];
        forms.into_iter().flatten().all(|(mut span, next)| span.join(next))
    }
}

/// Some events in a row for a watcher. Their bytes are one span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    to: Recipient,
    first: u32,
    last: u32,
}

impl Delivery {
    pub(super) fn slot(&self) -> Slot {
        self.to.slot
    }

    pub(super) fn events(&self) -> usize {
        (self.last - self.first) as usize + 1
    }

    /// The place among all deliveries, as one number: there are many to compare.
    fn order(&self) -> u64 {
        u64::from(self.to.slot) << 32 | u64::from(self.first)
    }
}

/// The same events in the same order, each as a delivery of its own.
pub(super) fn singly(deliveries: &[Delivery]) -> Vec<Delivery> {
    let mut single = Vec::with_capacity(deliveries.iter().map(Delivery::events).sum());
    for same in deliveries.chunk_by(|left, right| left.first == right.first) {
        for event in same[0].first..=same[0].last {
            single.extend(same.iter().map(|it| Delivery { to: it.to, first: event, last: event }));
        }
    }
    single
}

/// The runs of deliveries that are for one watcher.
pub(super) fn by_watcher(deliveries: &[Delivery]) -> impl Iterator<Item = (Slot, &[Delivery])> {
    deliveries.chunk_by(|left, right| left.slot() == right.slot()).map(|run| (run[0].slot(), run))
}

/// A watcher that wants an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recipient {
    pub(super) slot: Slot,
    /// Whether it wants the previous value too.
    pub(super) previous: bool,
}

/// Neighbouring events for one watcher, as they are in a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventRun {
    span: Span,
    with_previous: bool,
}

impl EventRun {
    /// Makes this one longer if `next` follows it without a gap.
    pub(super) fn join(&mut self, next: Self) -> bool {
        self.with_previous == next.with_previous && self.span.join(next.span)
    }
}

impl Batch {
    /// An empty batch, whose runs of at least `shared_min_bytes` streams share.
    pub(super) fn new(shared: &SharedBytes, shared_min_bytes: usize) -> Self {
        let encoded = || Encoded::new(shared.clone(), shared_min_bytes);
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

    /// Number of events for watchers; one for two watchers counts twice.
    pub(super) fn delivered_events(&self) -> usize {
        self.delivered_events
    }

    pub(super) fn deliveries(&self) -> &[Delivery] {
        &self.deliveries
    }

    pub(super) fn delivery_bytes(&self) -> usize {
        self.delivery_bytes
    }

    /// Adds an event for the watchers that want it.
    pub(super) fn add(
        &mut self,
        view: &View,
        event: &Event,
        recipients: &[Recipient],
    ) -> Result<(), Error> {
        if recipients.is_empty() {
            return Ok(());
        }
        // Mostly all watchers of a key want the same: those of Kubernetes ask for the previous
        // value, and most others do not. Then the event is encoded once.
        let want_previous = recipients.iter().filter(|recipient| recipient.previous).count();
        let want_plain = recipients.len() - want_previous;
        let plain = (want_plain > 0).then(|| self.plain.append(|out| append(out, event, None)));
        let with_previous = if want_previous > 0 {
            let previous = previous(view, event)?;
            Some(self.with_previous.append(|out| append(out, event, previous.as_ref())))
        } else {
            None
        };
        for (span, watchers) in [(plain, want_plain), (with_previous, want_previous)] {
            let bytes = span.map_or(0, Span::length).saturating_mul(watchers);
            self.delivery_bytes = self.delivery_bytes.saturating_add(bytes);
        }
        let (revision, before) = (event.revision.main, self.events.last());
        let revisions = before.map_or(1, |it| it.revisions + usize::from(it.revision < revision));
        self.deliver(EncodedEvent { revision, revisions, plain, with_previous }, recipients);
        Ok(())
    }

    /// Adds an event to the last deliveries if they are for the same watchers, or begins new ones.
    fn deliver(&mut self, event: EncodedEvent, recipients: &[Recipient]) {
        let number = u32::try_from(self.events.len()).expect("a batch is cut long before");
        let last = &mut self.deliveries[self.last_deliveries..];
        if self.events.last().is_some_and(|before| before.adjoins(&event))
            && last.iter().map(|delivery| &delivery.to).eq(recipients)
        {
            last.iter_mut().for_each(|delivery| delivery.last = number);
        } else {
            let ended = self.deliveries[self.last_deliveries..].iter();
            let lengths = ended.map(|delivery| self.length_of(*delivery));
            let copied: usize = lengths.filter(|bytes| *bytes < self.shared_min_bytes).sum();
            self.copied_bytes += copied;
            self.last_deliveries = self.deliveries.len();
            let new = recipients.iter().map(|&to| Delivery { to, first: number, last: number });
            self.deliveries.extend(new);
        }
        self.delivered_events += recipients.len();
        self.events.push(event);
    }

    /// Bytes of encoded events, however many watchers want them.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.plain.bytes() + self.with_previous.bytes()
    }

    /// About the memory that the events take once they are queued.
    pub(super) fn memory_bytes(&self) -> usize {
        self.encoded_bytes().max(self.copied_bytes)
    }

    /// Drops the events from `revision` on.
    pub(super) fn truncate(&mut self, revision: i64) {
        // The encoded bytes stay. The batch ends here, so they are gone soon.
        let kept = self.events.partition_point(|event| event.revision < revision);
        let kept = u32::try_from(kept).expect("each event has such a number");
        self.deliveries.retain(|delivery| delivery.first < kept);
        self.deliveries.iter_mut().for_each(|delivery| delivery.last = delivery.last.min(kept - 1));
    }

    /// Brings the deliveries of each watcher together.
    pub(super) fn sort(&mut self) {
        // By watcher and then by the number of the event, which keeps the events of a watcher in
        // order.
        self.deliveries.sort_unstable_by_key(Delivery::order);
    }

    /// Takes out the deliveries for some watchers, sorted in that way.
    pub(super) fn take_sorted(&mut self, is_taken: impl Fn(Slot) -> bool) -> Vec<Delivery> {
        let mut taken: Vec<_> = self.deliveries.extract_if(.., |it| is_taken(it.slot())).collect();
        taken.sort_unstable_by_key(Delivery::order);
        taken
    }

    /// Sorts by revision, and within each by watcher. Most have one event, and need no sorting.
    pub(super) fn sort_each_revision(&mut self) {
        self.deliveries = singly(&self.deliveries);
        let (mut rest, mut end) = (&mut self.deliveries[..], 0);
        for events in self.events.chunk_by(|left, right| left.revision == right.revision) {
            end += events.len();
            let count = rest.partition_point(|delivery| (delivery.first as usize) < end);
            let (deliveries, later) = rest.split_at_mut(count);
            if events.len() > 1 {
                deliveries.sort_unstable_by_key(Delivery::order);
            }
            rest = later;
        }
    }

    /// Ends a slice: drops who wants what, and keeps the encoded bytes.
    pub(super) fn clear_deliveries(&mut self) {
        self.events.clear();
        self.deliveries.clear();
        (self.last_deliveries, self.delivered_events, self.delivery_bytes) = (0, 0, 0);
        self.copied_bytes = 0;
    }

    /// No event follows: streams can share what there is.
    pub(super) fn seal(&mut self) {
        self.plain.seal();
        self.with_previous.seal();
    }

    pub(super) fn first_revision(&self, delivery: Delivery) -> i64 {
        self.events[delivery.first as usize].revision
    }

    pub(super) fn last_revision(&self, delivery: Delivery) -> i64 {
        self.events[delivery.last as usize].revision
    }

    /// Of how many revisions a delivery has events.
    pub(super) fn revisions(&self, delivery: Delivery) -> usize {
        let up_to = |event: u32| self.events[event as usize].revisions;
        up_to(delivery.last) - up_to(delivery.first) + 1
    }

    /// How many bytes the events take in a response.
    pub(super) fn length(&self, deliveries: &[Delivery]) -> usize {
        deliveries.iter().map(|delivery| self.length_of(*delivery)).sum()
    }

    /// Where the bytes of a delivery are.
    pub(super) fn run(&self, delivery: Delivery) -> EventRun {
        let with_previous = delivery.to.previous;
        let span_of = |number: u32| {
            let event = &self.events[number as usize];
            let span = if with_previous { event.with_previous } else { event.plain };
            span.expect("an event is encoded as its watchers want it")
        };
        EventRun { span: span_of(delivery.first).through(span_of(delivery.last)), with_previous }
    }

    /// Writes the events of one watcher; neighbours are shared or copied at once.
    pub(super) fn write(&self, deliveries: &[Delivery], out: &mut Output) {
        let Some((first, others)) = deliveries.split_first() else { return };
        // A watcher of a whole prefix gets most events of a batch, one after another. They are one
        // run then, which is shared or copied at once.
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

    /// Writes neighbouring events.
    pub(super) fn write_run(&self, run: EventRun, out: &mut Output) {
        let encoded = if run.with_previous { &self.with_previous } else { &self.plain };
        encoded.write(run.span, out);
    }

    fn length_of(&self, delivery: Delivery) -> usize {
        self.run(delivery).span.length()
    }
}

/// The value that the event replaced, if compaction has left it.
fn previous(view: &View, event: &Event) -> Result<Option<KeyValue>, Error> {
    let (pair, before) = (&event.pair, event.revision.main - 1);
    // A created key had no value before. And where the revision before is compacted, etcd sends the
    // event without a previous value, not an error.
    let is_create = !event.is_delete && pair.create_revision == pair.mod_revision;
    if is_create || before < view.compact_revision() {
        return Ok(None);
    }
    view.value_at(&pair.key, before)
}

fn append(out: &mut Vec<u8>, event: &Event, previous: Option<&KeyValue>) {
    // A put is type 0, which protobuf leaves out.
    let pair = event.pair.encoded_len();
    let kind = if event.is_delete { 2 } else { 0 };
    let length = kind + field_len(pair) + previous.map_or(0, |old| field_len(old.encoded_len()));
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

fn field_len(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

fn put_pair(out: &mut Vec<u8>, tag: u8, length: usize, pair: &KeyValue) {
    out.push(tag);
    encode_varint(length as u64, out);
    pair.encode(out).expect("a vector grows");
}
