//! Checks that watch clients see the history without gaps as they move between members.
//!
//! A client (`SimWatchClient`) watches on one member until that member crashes or the client
//! disconnects. It then resumes on any member, even a lagging one. Its responses are checked
//! against the model:
//! - Events arrive in order, exactly once, and a revision is never split across responses.
//! - A progress notification is a safe point to resume from.
//! - Only compaction may cancel a watcher.
//!
//! The checker has its own random number generator, so it does not affect the rest of the run.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quoin_api::mvccpb::event::EventType;
use quoin_api::mvccpb::{Event, KeyValue};
use quoin_store::{View, WatchHub, WatchLimits, WatchOptions, WatchStreamId};

use super::{CheckResult, Violation, ensure};
use crate::coverage::{Coverage, Mark};
use crate::model::KvModel;
use crate::rng::Rng;
use crate::sabotage::Sabotage;

const CLIENTS: usize = 6;
/// Sentinel next revision of a canceled watcher.
const CANCELED: i64 = i64::MIN;

/// One incarnation of a member, from a start to the next crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Incarnation {
    pub(crate) member: usize,
    pub(crate) number: u32,
}

/// The simulation state that the watch checker needs for a step.
#[derive(Debug)]
pub(crate) struct WatchCheckContext<'a> {
    pub(crate) model: &'a KvModel,
    pub(crate) coverage: &'a mut Coverage,
    /// The planted bug, if any, which the checks must detect.
    pub(crate) sabotage: Option<Sabotage>,
}

/// The watch clients and the watch hubs of the members that serve them.
#[derive(Debug)]
pub(crate) struct WatchChecker {
    rng: Rng,
    hubs: BTreeMap<usize, (u32, WatchHub)>,
    clients: Vec<SimWatchClient>,
}

/// A watch client with two watchers: one of all keys and one of a single key.
#[derive(Clone, Debug)]
struct SimWatchClient {
    at: Option<(Incarnation, WatchStreamId)>,
    key: Bytes,
    /// The next revision that each watcher expects.
    next: [i64; 2],
}

impl WatchChecker {
    pub(crate) fn new(seed: u64) -> Self {
        let client = |number: usize| {
            let key = Bytes::from(format!("key/{}", number % 3));
            SimWatchClient { at: None, key, next: [1, 1] }
        };
        let clients = (0..CLIENTS).map(client).collect();
        Self { rng: Rng::new(seed ^ 0x77a7), hubs: BTreeMap::new(), clients }
    }

    /// Feeds a member's newly published views to its hub and advances the clients.
    pub(crate) fn published(
        &mut self,
        incarnation: Incarnation,
        passed: Vec<View>,
        view: &View,
        context: &mut WatchCheckContext<'_>,
    ) -> CheckResult {
        let hub = self.hub(incarnation);
        passed.into_iter().for_each(|view| hub.publish(view));
        hub.publish(view.clone());
        for _ in 0..self.rng.between(0, 3) {
            self.hub(incarnation).dispatch();
        }
        for number in 0..CLIENTS {
            self.step_client(number, incarnation, view, context)?;
        }
        Ok(())
    }

    /// Dispatches the queued views, as an idle network thread does. They keep removed files open.
    pub(crate) fn tick(&mut self, incarnation: Incarnation) {
        if self.is_running(incarnation) {
            while self.hub(incarnation).dispatch() {}
        }
    }

    /// Drains all watchers at the end of a run and checks that none has missed an event.
    pub(crate) fn finish(
        &mut self,
        incarnation: Incarnation,
        view: &View,
        context: &mut WatchCheckContext<'_>,
    ) -> CheckResult {
        // Replace the hub of an earlier incarnation, which disconnects its clients.
        self.hub(incarnation);
        for number in 0..CLIENTS {
            if self.clients[number].at.is_none_or(|(at, _)| !self.is_running(at)) {
                self.connect(number, incarnation, view, context);
            }
        }

        self.hub(incarnation).publish(view.clone());
        while self.hub(incarnation).dispatch() {}

        for number in 0..CLIENTS {
            while self.read(number, incarnation, context)? {}
            let client = &self.clients[number];
            if client.at.is_some_and(|(at, _)| at == incarnation) {
                for watcher in 0..2 {
                    let due = client.due(watcher, context.model, view.revision());
                    ensure(due.is_none(), || format!("{client:?} never received {due:?}"))?;
                }
            }
        }
        Ok(())
    }

    fn step_client(
        &mut self,
        number: usize,
        incarnation: Incarnation,
        view: &View,
        context: &mut WatchCheckContext<'_>,
    ) -> CheckResult {
        match self.clients[number].at {
            Some((at, stream)) if at == incarnation => {
                if self.rng.chance(50) {
                    self.send_request(
                        incarnation,
                        stream,
                        RequestUnion::ProgressRequest(WatchProgressRequest {}),
                    );
                }
                if self.rng.chance(20) {
                    self.hub(incarnation).close(stream);
                    self.clients[number].at = None;
                } else if self.rng.chance(400) {
                    for _ in 0..self.rng.between(1, 6) {
                        self.read(number, incarnation, context)?;
                    }
                }
            }
            Some((at, _)) if self.is_running(at) => {}
            _ if self.rng.chance(200) => self.connect(number, incarnation, view, context),
            _ => {}
        }
        Ok(())
    }

    fn is_running(&self, incarnation: Incarnation) -> bool {
        self.hubs
            .get(&incarnation.member)
            .is_some_and(|(present, _)| *present == incarnation.number)
    }

    /// Returns the member's hub, discarding the hub and buffered responses of an earlier
    /// incarnation.
    fn hub(&mut self, incarnation: Incarnation) -> &mut WatchHub {
        let Incarnation { member, number } = incarnation;
        let limits = WatchLimits {
            stream_bytes: 2000,
            floor_bytes: 500,
            hub_bytes: 5000,
            burst_responses: 4,
            response_bytes: 600,
            slice_deliveries: 20,
            slice_bytes: 2000,
            slice_events: 30,
            ..WatchLimits::default()
        };
        let options = WatchOptions {
            cluster_id: 1,
            member_id: 1,
            fragment_bytes: usize::MAX,
            seed: u64::from(number),
            limits,
        };

        let (present, hub) =
            self.hubs.entry(member).or_insert_with(|| (number, WatchHub::new(options)));
        if *present != number {
            *present = number;
            *hub = WatchHub::new(options);
        }
        hub
    }

    fn send_request(
        &mut self,
        incarnation: Incarnation,
        stream: WatchStreamId,
        union: RequestUnion,
    ) {
        self.hub(incarnation).request(stream, WatchRequest { request_union: Some(union) });
    }

    fn connect(
        &mut self,
        number: usize,
        incarnation: Incarnation,
        view: &View,
        context: &mut WatchCheckContext<'_>,
    ) {
        let stream = self.hub(incarnation).open(view.clone());
        self.clients[number].at = Some((incarnation, stream));
        let SimWatchClient { key, next, .. } = self.clients[number].clone();
        if next[0] > 1 {
            context.coverage.hit(Mark::WatchResumed);
        }
        if next[0] > view.revision() + 1 {
            context.coverage.hit(Mark::WatchAhead);
        }
        let all = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
        let ranges = [all, (key, Bytes::new())];
        let is_early = context.sabotage == Some(Sabotage::FutureWatch);
        let latest = if is_early { view.revision() + 1 } else { i64::MAX };
        let next = next.map(|next| next.min(latest));
        for ((key, range_end), start_revision) in ranges.into_iter().zip(next) {
            let create =
                WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            self.send_request(incarnation, stream, RequestUnion::CreateRequest(create));
        }
    }

    /// Reads one chunk of responses, or runs one catch-up step. Returns false if there was nothing
    /// to do.
    fn read(
        &mut self,
        number: usize,
        incarnation: Incarnation,
        context: &mut WatchCheckContext<'_>,
    ) -> Result<bool, Violation> {
        let Some((at, stream)) = self.clients[number].at else { return Ok(false) };
        if at != incarnation {
            return Ok(false);
        }

        let hub = self.hub(incarnation);
        if !hub.has_capacity(stream) {
            context.coverage.hit(Mark::WatchBehind);
            if context.sabotage == Some(Sabotage::SlowWatcherSkips) {
                while hub.take(stream).is_some() {}
            }
        }

        let waiting = hub.take(stream);
        let more = waiting.is_none() && hub.catch_up(stream);
        let Some(bytes) = waiting.or_else(|| hub.take(stream)) else { return Ok(more) };
        let mut responses = decode_responses(bytes, || hub.take(stream))?;

        if let Some(sabotage) = context.sabotage {
            plant_bug(&mut responses, sabotage, &mut self.rng, context.model);
        }
        let client = &mut self.clients[number];
        responses.iter().try_for_each(|response| client.take(response, context))?;

        if client.next.contains(&CANCELED) {
            // Like a real client, relist at the compacted revision and resume from there.
            client.at = None;
            let compacted = context.model.now().compacted;
            client.next.iter_mut().for_each(|next| *next = compacted.max(*next));
            self.hub(incarnation).close(stream);
        }
        Ok(true)
    }
}

/// Returns whether `bytes` starts with a complete gRPC message.
fn starts_with_response(bytes: &[u8]) -> bool {
    let Some((&[_, length @ ..], rest)) = bytes.split_first_chunk::<5>() else { return false };
    rest.len() >= u32::from_be_bytes(length) as usize
}

impl SimWatchClient {
    fn take(
        &mut self,
        response: &WatchResponse,
        context: &mut WatchCheckContext<'_>,
    ) -> CheckResult {
        let model = context.model;
        if response.created {
            return ensure(!response.canceled, || format!("refused: {response:?}"));
        }

        if response.watch_id == -1 {
            return self.take_progress(response, context);
        }

        let watcher = usize::try_from(response.watch_id).map_err(|error| error.to_string())?;
        // The caller decides whether the disk was allowed to fail.
        ensure(response.cancel_reason != Error::Corrupt.message(), || {
            format!("{}: watcher {watcher} could not read its events", response.cancel_reason)
        })?;

        if response.canceled {
            let (compacted, next) = (response.compact_revision, self.next[watcher]);
            context.coverage.hit(Mark::WatchCompacted);
            self.next[watcher] = CANCELED;
            return ensure(next < compacted && compacted <= model.now().compacted, || {
                format!("a watcher at {next} was canceled: {response:?}")
            });
        }

        context.coverage.hit(Mark::WatchEvent);
        let observed: Vec<ObservedEvent> = response.events.iter().map(observed).collect();
        let Some(last) = observed.last().map(|(revision, ..)| *revision) else {
            return Err(format!("a response without events: {response:?}").into());
        };

        // A client may resume after the header's revision.
        let claimed = response.header.as_ref().map_or(0, |header| header.revision).max(last);
        let due: Vec<ObservedEvent> = self.expected_events(watcher, model, claimed).collect();
        ensure(observed == due, || format!("{self:?} received {observed:?}, expected {due:?}"))?;

        self.next[watcher] = last + 1;
        Ok(())
    }

    /// Checks that no event is due before a progress notification, and advances the watchers.
    fn take_progress(
        &mut self,
        response: &WatchResponse,
        context: &mut WatchCheckContext<'_>,
    ) -> CheckResult {
        context.coverage.hit(Mark::WatchProgress);
        let revision = response.header.as_ref().map_or(0, |header| header.revision);

        for watcher in 0..2 {
            let due = self.due(watcher, context.model, revision);
            ensure(due.is_none() || self.next[watcher] == CANCELED, || {
                format!("{self:?} received progress {revision} before {due:?}")
            })?;
            if self.next[watcher] != CANCELED {
                self.next[watcher] = self.next[watcher].max(revision + 1);
            }
        }
        Ok(())
    }

    /// Returns the events up to revision `upto` that a watcher has yet to receive.
    fn expected_events<'a>(
        &'a self,
        watcher: usize,
        model: &'a KvModel,
        upto: i64,
    ) -> impl Iterator<Item = ObservedEvent> + 'a {
        let next = self.next[watcher];
        let upto = if next == CANCELED { CANCELED } else { upto };
        let changes = model.changes(next.saturating_sub(1), upto);
        let wants = move |key: &Bytes| watcher == 0 || *key == self.key;
        changes
            .filter(move |(_, (key, _))| wants(key))
            .map(|(revision, (key, pair))| (revision, key.clone(), pair.clone()))
    }

    fn due(&self, watcher: usize, model: &KvModel, upto: i64) -> Option<ObservedEvent> {
        self.expected_events(watcher, model, upto).next()
    }
}

/// Rewrites `responses` into what a member with the planted bug would send.
fn plant_bug(
    responses: &mut Vec<WatchResponse>,
    sabotage: Sabotage,
    rng: &mut Rng,
    model: &KvModel,
) {
    if sabotage == Sabotage::LostEvents && rng.chance(100) {
        responses.clear();
    }
    if sabotage == Sabotage::RepeatedEvents && rng.chance(100) {
        responses.extend_from_within(..);
    }

    if sabotage == Sabotage::LostTombstone {
        let compacted = model.now().compacted;
        for response in responses.iter_mut().filter(|response| !response.events.is_empty()) {
            response.events.retain(|event| {
                let (revision, _, pair) = observed(event);
                revision != compacted || pair.is_some()
            });
            // Mark an emptied response as `created`, so that the checker ignores it.
            response.created |= response.events.is_empty();
        }
    }

    if sabotage == Sabotage::ProgressBeforeEvents {
        let notices = responses.iter_mut().filter(|response| response.watch_id == -1);
        for header in notices.filter_map(|notice| notice.header.as_mut()) {
            header.revision = model.now().revision;
        }
    }

    if sabotage == Sabotage::SplitRevision {
        for mut response in std::mem::take(responses) {
            let rest = response.events.split_off(response.events.len().min(1));
            let second = WatchResponse { events: rest, ..response.clone() };
            responses.push(response);
            responses.extend((!second.events.is_empty()).then_some(second));
        }
    }
}

/// Decodes the responses that start in `bytes`. Calls `next_chunk` to complete a partial one.
fn decode_responses(
    mut bytes: Bytes,
    mut next_chunk: impl FnMut() -> Option<Bytes>,
) -> Result<Vec<WatchResponse>, Violation> {
    let mut responses = Vec::new();
    while bytes.has_remaining() {
        // A response with large values spans several chunks.
        while !starts_with_response(&bytes) {
            let rest = next_chunk().ok_or_else(|| "a partial watch response".to_owned())?;
            bytes = [bytes, rest].concat().into();
        }

        bytes.advance(1);
        let length = bytes.get_u32() as usize;
        let response = WatchResponse::decode(bytes.split_to(length));
        let response = response.map_err(|error| format!("malformed watch response: {error}"))?;
        responses.push(response);
    }
    Ok(responses)
}

/// An event: revision, key, and the new key-value pair (`None` for a delete).
type ObservedEvent = (i64, Bytes, Option<KeyValue>);

fn observed(event: &Event) -> ObservedEvent {
    let pair = event.kv.clone().unwrap_or_default();
    let is_delete = event.r#type() == EventType::Delete;
    (pair.mod_revision, pair.key.clone(), (!is_delete).then_some(pair))
}
