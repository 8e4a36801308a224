//! Tests that queued data stays bounded for clients that do not read.

use bytes::{Buf, Bytes};
use prost::Message;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    CompactionRequest, InternalRaftRequest, PutRequest, WatchCancelRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};

use crate::store::{EntryData, Store};
use crate::watch::{WatchHub, WatchLimits, WatchOptions, WatchStreamId};

const VALUE_BYTES: usize = 1000;
/// Upper bound on the size of a response for one put of `VALUE_BYTES`.
const RESPONSE_BYTES: usize = VALUE_BYTES + 100;

pub(super) fn hub(limits: WatchLimits) -> WatchHub {
    WatchHub::new(WatchOptions {
        cluster_id: 1,
        member_id: 2,
        fragment_bytes: 1 << 20,
        seed: 1,
        limits,
    })
}

pub(super) fn watch(hub: &mut WatchHub, stream: WatchStreamId, key: &'static [u8]) {
    let key = Bytes::from_static(key);
    let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
    let request_union = Some(RequestUnion::CreateRequest(create));
    hub.request(stream, WatchRequest { request_union });
}

pub(super) fn put(store: &mut Store) {
    let (key, value) = (Bytes::from_static(b"a"), Bytes::from(vec![b'v'; VALUE_BYTES]));
    let put = Some(PutRequest { key, value, ..PutRequest::default() });
    apply(store, &InternalRaftRequest { put, ..InternalRaftRequest::default() });
}

fn compact(store: &mut Store) {
    let compaction = Some(CompactionRequest { revision: store.view().revision(), physical: false });
    apply(store, &InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
}

pub(super) fn apply(store: &mut Store, request: &InternalRaftRequest) {
    let entry = request.encode_to_vec();
    let index = store.applied().index + 1;
    store.apply(index, 1, EntryData::Normal(&Bytes::from(entry))).unwrap();
}

#[test]
fn queued_bytes_are_bounded_per_stream_and_per_hub() {
    const STREAMS: usize = 50;
    let limits = WatchLimits {
        stream_bytes: 20_000,
        floor_bytes: 3_000,
        hub_bytes: 200_000,
        ..WatchLimits::default()
    };
    let (mut store, mut hub) = (Store::new(), hub(limits));
    let streams: Vec<WatchStreamId> = (0..STREAMS).map(|_| hub.open(store.view())).collect();
    streams.iter().for_each(|stream| watch(&mut hub, *stream, b"a"));
    for _ in 0..200 {
        put(&mut store);
        hub.publish(store.view());
        while hub.dispatch() {}
        let bound = limits.hub_bytes + STREAMS * (limits.floor_bytes + RESPONSE_BYTES);
        assert!(hub.queued() < bound, "{} bytes are queued", hub.queued());
        for stream in &streams {
            let waiting = hub.streams[stream.0].queue.bytes();
            assert!(waiting < limits.stream_bytes + RESPONSE_BYTES, "{waiting} bytes are queued");
        }
    }
    // Every stream receives all events once its client reads.
    for stream in streams {
        let mut bytes = 0;
        loop {
            let more = hub.catch_up(stream);
            match hub.take(stream) {
                Some(chunk) => bytes += chunk.len(),
                None if !more => break,
                None => {}
            }
        }
        assert!(bytes > 200 * VALUE_BYTES);
    }
    assert_eq!(hub.queued(), 0);
}

/// A container's memory limit can change while streams are open.
#[test]
fn hub_limit_can_change() {
    let limits = WatchLimits { floor_bytes: 0, hub_bytes: 1, ..WatchLimits::default() };
    let (store, mut hub) = (Store::new(), hub(limits));
    let stream = hub.open(store.view());
    watch(&mut hub, stream, b"a");
    assert!(!hub.has_capacity(stream));

    hub.set_hub_bytes(1000);
    assert!(hub.has_capacity(stream));
}

/// Bytes shared by the watchers of a stream must be counted once. Counting them per watcher would
/// shrink the responses until they are too small to share and are copied for each watcher.
#[test]
fn watchers_catching_up_together_share_large_responses() {
    const WATCHERS: usize = 100;
    const PUTS: usize = 1000;
    let limits = WatchLimits::default();
    let (mut store, mut hub) = (Store::new(), hub(limits));
    let stream = hub.open(store.view());
    (0..WATCHERS).for_each(|_| watch(&mut hub, stream, b"a"));
    (0..PUTS).for_each(|_| put(&mut store));
    hub.publish(store.view());
    while hub.dispatch() {}
    assert_eq!(hub.stats().lagging, WATCHERS);
    let mut copied = 0;
    for _ in 0..PUTS {
        while hub.take(stream).is_some() {}
        hub.catch_up(stream);
        assert!(hub.queued() < 2 * limits.stream_bytes, "{} bytes are queued", hub.queued());
        copied += hub.own_queued;
    }
    assert_eq!(hub.stats().taken_events, (WATCHERS * PUTS) as u64);
    assert!(copied < WATCHERS * PUTS * VALUE_BYTES / 10, "{copied} bytes were copied");
}

#[test]
fn idle_streams_hold_no_bytes_and_no_view() {
    let (mut store, mut hub) = (Store::new(), hub(WatchLimits::default()));
    let stream = hub.open(store.view());
    watch(&mut hub, stream, b"a");
    put(&mut store);
    hub.publish(store.view());
    while hub.dispatch() {}
    assert_eq!(hub.take_ready(), [stream]);
    while hub.take(stream).is_some() {}
    assert_eq!(hub.queued(), 0);
    assert!(hub.take_ready().is_empty());
    hub.close(stream);
    hub.publish(store.view());
    assert!(hub.views.is_empty(), "a hub without streams keeps nothing in memory");
}

/// Entries are applied in batches, so a compaction can directly follow writes that have not been
/// dispatched yet.
#[test]
fn current_watchers_miss_no_events_on_compaction_within_a_batch() {
    let (mut store, mut hub) = (Store::new(), hub(WatchLimits::default()));
    let stream = hub.open(store.view());
    watch(&mut hub, stream, b"a");
    for _ in 0..5 {
        put(&mut store);
        put(&mut store);
        compact(&mut store);
        while store.collect(100) {}
    }
    store.take_pre_compaction_views().into_iter().for_each(|view| hub.publish(view));
    hub.publish(store.view());
    while hub.dispatch() {}
    let mut events = Vec::new();
    while let Some(mut bytes) = hub.take(stream) {
        while bytes.has_remaining() {
            bytes.advance(1);
            let length = bytes.get_u32() as usize;
            let response = WatchResponse::decode(bytes.split_to(length)).unwrap();
            events.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
    }
    assert_eq!(events, (2..12).collect::<Vec<i64>>());
}

/// Drains a stream and returns the result of each create request: the watch ID or the cancel
/// reason.
fn create_results(hub: &mut WatchHub, stream: WatchStreamId) -> Vec<Result<i64, String>> {
    let mut create_results = Vec::new();
    while let Some(mut bytes) = hub.take(stream) {
        while bytes.has_remaining() {
            bytes.advance(1);
            let length = bytes.get_u32() as usize;
            let response = WatchResponse::decode(bytes.split_to(length)).unwrap();
            match (response.created, response.canceled) {
                (true, false) => create_results.push(Ok(response.watch_id)),
                (true, true) => {
                    assert_eq!(response.watch_id, -1);
                    create_results.push(Err(response.cancel_reason));
                }
                (false, _) => {}
            }
        }
    }
    create_results
}

#[test]
fn watcher_count_is_limited_per_stream_and_per_hub() {
    let too_many = || Err("etcdserver: too many watchers".to_owned());
    let limits = WatchLimits { watchers: 5, stream_watchers: 3, ..WatchLimits::default() };
    let (store, mut hub) = (Store::new(), hub(limits));
    let (one, other) = (hub.open(store.view()), hub.open(store.view()));
    (0..4).for_each(|_| watch(&mut hub, one, b"a"));
    assert_eq!(create_results(&mut hub, one), [Ok(0), Ok(1), Ok(2), too_many()]);
    (0..3).for_each(|_| watch(&mut hub, other, b"a"));
    assert_eq!(create_results(&mut hub, other), [Ok(0), Ok(1), too_many()]);
    // A rejected request does not count against the limit, and canceling a watcher frees its slot.
    let cancel = WatchCancelRequest { watch_id: 1 };
    let request_union = Some(RequestUnion::CancelRequest(cancel));
    hub.request(one, WatchRequest { request_union });
    watch(&mut hub, other, b"a");
    assert_eq!(create_results(&mut hub, other), [Ok(2)]);
    watch(&mut hub, one, b"a");
    assert_eq!(create_results(&mut hub, one), [too_many()]);
    // Closing a stream also frees its watchers' slots.
    hub.close(other);
    (0..2).for_each(|_| watch(&mut hub, one, b"a"));
    assert_eq!(create_results(&mut hub, one), [Ok(3), too_many()]);
    assert_eq!(hub.watchers(), 3);
}
