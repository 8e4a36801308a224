//! Tests of revisions with very many events, and of events with very many watchers.

use bytes::{Bytes, BytesMut};
use prost::Message;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, WatchCancelRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};

use super::model::next_response;
use super::overload::{hub, watch};
use crate::store::{EntryData, Store};
use crate::watch::{WatchHub, WatchLimits, WatchStreamId};

const KEYS: usize = 20_000;
const STREAMS: usize = 30;
const LIMITS: WatchLimits = WatchLimits {
    watchers: 1 << 20,
    stream_watchers: 128 << 10,
    stream_bytes: 512 << 10,
    floor_bytes: 32 << 10,
    hub_bytes: 64 << 20,
    burst_responses: 256,
    response_bytes: 256 << 10,
    message_bytes: i32::MAX as usize,
    shared_min_bytes: 8 << 10,
    slice_deliveries: 5_000,
    slice_bytes: 1 << 20,
    slice_events: 2_000,
};

fn apply(store: &mut Store, request: &InternalRaftRequest) {
    let entry = Bytes::from(request.encode_to_vec());
    store.apply(store.applied().index + 1, 1, EntryData::Normal(&entry)).unwrap();
}

fn put(store: &mut Store, key: String, value: Bytes) {
    let put = PutRequest { key: Bytes::from(key), value, ..PutRequest::default() };
    apply(store, &InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
}

/// Creates a store with `KEYS` keys.
fn full_store() -> Store {
    let mut store = Store::new();
    (0..KEYS).for_each(|key| put(&mut store, format!("k{key:08}"), Bytes::from_static(b"value")));
    store
}

fn delete_all(store: &mut Store) {
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    let delete_range = Some(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() });
    apply(store, &InternalRaftRequest { delete_range, ..InternalRaftRequest::default() });
}

fn watch_all(hub: &mut WatchHub, stream: WatchStreamId, create: WatchCreateRequest) {
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    let create = WatchCreateRequest { key, range_end, ..create };
    let request_union = Some(RequestUnion::CreateRequest(create));
    hub.request(stream, WatchRequest { request_union });
}

/// Drains a stream, catching up as needed. Returns the responses and the number of slices used.
fn read(hub: &mut WatchHub, stream: WatchStreamId) -> (Vec<WatchResponse>, usize) {
    let (mut bytes, mut responses, mut slices) = (BytesMut::new(), Vec::new(), 0);
    loop {
        while let Some(taken) = hub.take(stream) {
            bytes.extend_from_slice(&taken);
        }
        while let Some(response) = next_response(&mut bytes) {
            responses.push(response);
        }
        slices += 1;
        if !hub.catch_up(stream) && hub.streams[stream.0].queue.bytes() == 0 {
            break;
        }
    }
    assert!(bytes.is_empty(), "the stream stopped in the middle of a message");
    (responses, slices)
}

fn dispatch(hub: &mut WatchHub) -> usize {
    let mut slices = 1;
    while hub.dispatch() {
        slices += 1;
    }
    slices
}

/// One request deletes many keys while many clients watch them. Dispatch must split that revision
/// into slices so that it does not stall the event loop, and must not copy it for each stream.
#[test]
fn large_revision_is_dispatched_in_slices_and_stored_once() {
    let (mut store, mut hub) = (full_store(), hub(LIMITS));
    let streams: Vec<WatchStreamId> = (0..STREAMS).map(|_| hub.open(store.view())).collect();
    for stream in &streams {
        watch_all(&mut hub, *stream, WatchCreateRequest::default());
        read(&mut hub, *stream);
    }
    delete_all(&mut store);
    let revision = store.view().revision();
    hub.publish(store.view());
    let slices = dispatch(&mut hub);
    let events_per_slice = LIMITS.slice_deliveries + STREAMS;
    assert!(slices > KEYS * STREAMS / events_per_slice, "only {slices} slices");
    let waiting = hub.streams[streams[0].0].queue.bytes();
    assert!(waiting > KEYS * 20, "{waiting} bytes are queued on one stream");
    assert!(hub.queued() < 2 * waiting, "{} bytes are queued in total", hub.queued());
    for stream in streams {
        let (responses, _) = read(&mut hub, stream);
        assert_eq!(responses.len(), 1, "a revision is sent in one response");
        assert_eq!(responses[0].header.as_ref().unwrap().revision, revision);
        let keys = responses[0].events.iter().map(|event| event.kv.as_ref().unwrap().key.clone());
        assert!(keys.eq((0..KEYS).map(|key| format!("k{key:08}"))));
    }
    assert_eq!(hub.queued(), 0, "shared bytes are freed with the last reference");
}

/// Covers lagging watchers of a large revision, with and without previous values and fragments.
#[test]
fn catch_up_delivers_a_large_revision_in_slices() {
    let (mut store, mut hub) = (full_store(), hub(LIMITS));
    let before = store.view().revision();
    delete_all(&mut store);
    let start_revision = store.view().revision();
    put(&mut store, "later".to_owned(), Bytes::new());
    for (prev_kv, fragment) in [(false, false), (true, false), (false, true), (true, true)] {
        let stream = hub.open(store.view());
        let create = WatchCreateRequest { start_revision, prev_kv, fragment, ..Default::default() };
        hub.options.fragment_bytes = 100_000;
        watch_all(&mut hub, stream, create);
        let (responses, slices) = read(&mut hub, stream);
        assert!(slices > KEYS / LIMITS.slice_events, "only {slices} slices");
        let events: Vec<_> = responses.iter().flat_map(|response| &response.events).collect();
        assert_eq!(events.len(), KEYS + 1);
        let had = events.iter().filter_map(|event| event.prev_kv.as_ref());
        let had: Vec<i64> = had.map(|pair| pair.mod_revision).collect();
        assert_eq!(had.len(), if prev_kv { KEYS } else { 0 });
        assert!(had.iter().all(|revision| *revision <= before));
        // The responses are: created, the large revision, and the following revision.
        let marks: Vec<bool> = responses[1..].iter().map(|response| response.fragment).collect();
        let parts = marks.len() - 1;
        assert!(if fragment { parts > 2 } else { parts == 1 }, "{parts} parts");
        assert!(marks[..parts - 1].iter().all(|mark| *mark) && !marks[parts - 1]);
        hub.close(stream);
    }
}

/// Between the slices of a revision, one watcher is canceled and another is created at that
/// revision. The first gets no events; the new one and all others get each event once.
#[test]
fn watchers_can_be_added_and_removed_between_slices() {
    let (mut store, mut hub) = (full_store(), hub(LIMITS));
    let (one, other) = (hub.open(store.view()), hub.open(store.view()));
    (0..3).for_each(|_| watch_all(&mut hub, one, WatchCreateRequest::default()));
    watch_all(&mut hub, other, WatchCreateRequest::default());
    delete_all(&mut store);
    let start_revision = store.view().revision();
    hub.publish(store.view());
    assert!(hub.dispatch() && hub.large_revision.is_some());
    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 });
    hub.request(one, WatchRequest { request_union: Some(cancel) });
    // The new watcher reuses the canceled watcher's slot.
    watch_all(&mut hub, one, WatchCreateRequest { start_revision, ..Default::default() });
    hub.close(other);
    let (early, _) = read(&mut hub, one);
    dispatch(&mut hub);
    let (late, _) = read(&mut hub, one);
    let mut events = [0; 4];
    for response in early.into_iter().chain(late) {
        if let Some(count) = events.get_mut(response.watch_id as usize) {
            *count += response.events.len();
        }
    }
    assert_eq!(events, [KEYS, 0, KEYS, KEYS]);
}

/// An event with more recipients than a slice allows is also sent in slices, and its large value is
/// stored once for all streams.
#[test]
fn event_with_many_watchers_is_sent_in_slices() {
    let limits = WatchLimits { slice_deliveries: 10, ..LIMITS };
    let (mut store, mut hub) = (Store::new(), hub(limits));
    let streams: Vec<WatchStreamId> = (0..100).map(|_| hub.open(store.view())).collect();
    for stream in &streams {
        watch_all(&mut hub, *stream, WatchCreateRequest::default());
        read(&mut hub, *stream);
    }
    (0..3).for_each(|_| put(&mut store, "k".to_owned(), Bytes::from(vec![b'v'; 1 << 20])));
    hub.publish(store.view());
    assert!(dispatch(&mut hub) >= 3 * 100 / 10);
    assert!(hub.queued() < 4 << 20, "{} bytes are queued", hub.queued());
    for stream in streams {
        let (responses, _) = read(&mut hub, stream);
        let revisions = responses.iter().flat_map(|response| &response.events);
        assert!(revisions.map(|event| event.kv.as_ref().unwrap().mod_revision).eq(2..5));
    }
}

/// One request deletes all keys under a `prev_kv` watcher. The hub must cancel the watcher at the
/// maximum message size, instead of first encoding every value in the store.
#[test]
fn encoding_stops_at_the_maximum_message_size() {
    const VALUE_BYTES: usize = 1000;
    let limits = WatchLimits { message_bytes: 300_000, slice_bytes: 50_000, ..LIMITS };
    let (mut store, mut hub) = (Store::new(), hub(limits));
    for key in 0..2000 {
        put(&mut store, format!("k{key:08}"), Bytes::from(vec![b'v'; VALUE_BYTES]));
    }
    let start_revision = store.view().revision() + 1;
    let (current, later, plain) =
        (hub.open(store.view()), hub.open(store.view()), hub.open(store.view()));
    watch_all(&mut hub, current, WatchCreateRequest { prev_kv: true, ..Default::default() });
    watch_all(&mut hub, plain, WatchCreateRequest::default());
    delete_all(&mut store);
    hub.publish(store.view());
    let mut most = 0;
    while hub.dispatch() {
        most = most.max(hub.shared.count());
    }
    assert!(most < 500_000, "{most} bytes of a revision were in memory");
    let create = WatchCreateRequest { prev_kv: true, start_revision, ..Default::default() };
    watch_all(&mut hub, later, create);
    for stream in [current, later] {
        let (responses, _) = read(&mut hub, stream);
        let canceled: Vec<bool> = responses.iter().map(|response| response.canceled).collect();
        assert_eq!(canceled, [false, true], "created, then canceled without events");
    }
    let (responses, _) = read(&mut hub, plain);
    assert_eq!(responses[1].events.len(), 2000, "other watchers are unaffected");
}

/// Drains a stream and returns the event revisions of each response.
fn revisions(hub: &mut WatchHub, stream: WatchStreamId) -> Vec<Vec<i64>> {
    let responses = read(hub, stream).0.into_iter().filter(|response| !response.created);
    let events = responses.map(|response| response.events.into_iter());
    events.map(|events| events.map(|event| event.kv.unwrap().mod_revision).collect()).collect()
}

/// The grouping of one client's responses must not depend on how many watchers another client has.
#[test]
fn revisions_are_combined_only_on_the_bursting_stream() {
    let (mut store, mut hub) = (Store::new(), hub(LIMITS));
    let [full, beyond] = [64, 65].map(|watchers| {
        let stream = hub.open(store.view());
        (0..watchers).for_each(|_| watch_all(&mut hub, stream, WatchCreateRequest::default()));
        stream
    });
    (0..4).for_each(|key| put(&mut store, format!("k{key}"), Bytes::new()));
    hub.publish(store.view());
    dispatch(&mut hub);
    assert_eq!(revisions(&mut hub, full), [2, 3, 4, 5].map(|one| [[one]; 64]).concat());
    assert_eq!(revisions(&mut hub, beyond), [[2, 3, 4, 5]; 65]);

    // Many events, but only two revisions, so this is not a burst.
    delete_all(&mut store);
    put(&mut store, "k".to_owned(), Bytes::new());
    hub.publish(store.view());
    dispatch(&mut hub);
    assert_eq!(revisions(&mut hub, beyond), [vec![vec![6; 4]; 65], vec![vec![7]; 65]].concat());
}

/// Burst detection must count a revision once for every watcher that matches any of its events, not
/// only its first event.
#[test]
fn burst_detection_counts_a_revision_once_per_watcher() {
    let (mut store, mut hub) = (Store::new(), hub(WatchLimits { burst_responses: 4, ..LIMITS }));
    let (both, second) = (hub.open(store.view()), hub.open(store.view()));
    watch_all(&mut hub, both, WatchCreateRequest::default());
    (0..2).for_each(|_| watch(&mut hub, second, b"b"));
    ["a", "b"].into_iter().for_each(|key| put(&mut store, key.to_owned(), Bytes::new()));
    delete_all(&mut store);
    put(&mut store, "b".to_owned(), Bytes::new());
    hub.publish(store.view());
    dispatch(&mut hub);
    assert_eq!(revisions(&mut hub, both), [vec![2], vec![3], vec![4, 4], vec![5]]);
    assert_eq!(revisions(&mut hub, second), [[3, 4, 5]; 2]);
}

#[test]
fn burst_is_split_into_bounded_responses() {
    let (mut store, mut hub) = (Store::new(), hub(LIMITS));
    let stream = hub.open(store.view());
    watch_all(&mut hub, stream, WatchCreateRequest::default());
    // These puts fill several chunks of encoded events.
    (0..400).for_each(|_| put(&mut store, "k".to_owned(), Bytes::from(vec![b'v'; 1 << 10])));
    hub.publish(store.view());
    dispatch(&mut hub);
    let responses = revisions(&mut hub, stream);
    assert!(responses.len() == 2 && responses[0].len() < 256, "{responses:?}");
    assert!(responses.concat().into_iter().eq(2..402));
}

/// The first watchers of a stream must not use up its queue in every slice. That would starve the
/// last watchers and rescan the history for them each time.
#[test]
fn watchers_of_a_stream_catch_up_together() {
    // With the smaller limit, the queue cannot hold even one revision for all watchers.
    for stream_bytes in [LIMITS.stream_bytes, LIMITS.floor_bytes] {
        let (mut store, mut hub) = (Store::new(), hub(WatchLimits { stream_bytes, ..LIMITS }));
        (0..300).for_each(|_| put(&mut store, "k".to_owned(), Bytes::from(vec![b'v'; 1 << 10])));
        let stream = hub.open(store.view());
        let create = WatchCreateRequest { start_revision: 2, ..WatchCreateRequest::default() };
        (0..100).for_each(|_| watch_all(&mut hub, stream, create.clone()));
        let mut events = [0; 100];
        for response in read(&mut hub, stream).0 {
            events[response.watch_id as usize] += response.events.len();
            let lead = events.iter().max().unwrap() - events.iter().min().unwrap();
            // No watcher is ahead by more than one slice of events.
            assert!(lead <= (LIMITS.slice_bytes / 100).div_ceil(1 << 10), "{events:?}");
        }
        assert_eq!(events, [300; 100]);
    }
}
