//! Tests that a catch-up costs in proportion to the events that it delivers. They count slices and
//! file reads, on a store that has just restarted.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, WatchCreateRequest, WatchRequest,
};

use super::model::next_response;
use super::overload::{apply, hub};
use super::unreadable::reopen;
use crate::store::Store;
use crate::watch::{WatchHub, WatchLimits, WatchStreamId};

const HISTORY: usize = 20_000;

/// Puts `key` and returns the revision.
fn put(store: &mut Store, key: &str) -> i64 {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let put = Some(PutRequest { key, value: Bytes::from_static(b"v"), ..PutRequest::default() });
    apply(store, &InternalRaftRequest { put, ..InternalRaftRequest::default() });
    store.revision()
}

fn change_other_keys(store: &mut Store, changes: usize) {
    for change in 0..changes {
        put(store, &format!("busy/{}", change % 50));
    }
}

fn prefix(name: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

fn create(hub: &mut WatchHub, stream: WatchStreamId, request: WatchCreateRequest) {
    let request_union = Some(RequestUnion::CreateRequest(request));
    assert_eq!(hub.request(stream, WatchRequest { request_union }), None);
}

/// The result of a stream's catch-up.
#[derive(Debug, Default)]
struct CaughtUp {
    slices: usize,
    /// The revisions of the events, by watch ID.
    revisions: BTreeMap<i64, Vec<i64>>,
}

fn catch_up(hub: &mut WatchHub, stream: WatchStreamId) -> CaughtUp {
    let mut caught_up = CaughtUp::default();
    let mut bytes = BytesMut::new();
    while hub.is_behind(stream) {
        hub.catch_up(stream);
        caught_up.slices += 1;
        assert!(caught_up.slices < 100_000, "the catch-up makes no progress");
        while let Some(chunk) = hub.take(stream) {
            bytes.extend_from_slice(&chunk);
        }
    }

    while let Some(response) = next_response(&mut bytes) {
        assert!(!response.canceled, "{response:?}");
        let revisions = response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
        caught_up.revisions.entry(response.watch_id).or_default().extend(revisions);
    }
    caught_up
}

/// Each of many clients resumes its own prefix from before a long history of other keys.
#[test]
fn resumed_watchers_read_only_their_own_events() {
    const CLIENTS: usize = 200;
    let mut store = Store::new();
    change_other_keys(&mut store, HISTORY);
    let written: Vec<i64> =
        (0..CLIENTS).map(|client| put(&mut store, &format!("config/{client}/v"))).collect();
    let (store, fs) = reopen(store);

    let mut hub = hub(WatchLimits::default());
    for (client, revision) in written.into_iter().enumerate() {
        let stream = hub.open(store.view());
        create(&mut hub, stream, prefix(&format!("config/{client}"), 2));
        let caught_up = catch_up(&mut hub, stream);
        assert_eq!(caught_up.revisions[&0], [revision]);
        assert_eq!(caught_up.slices, 1);
    }
    assert_eq!(fs.count(), CLIENTS as u64);
}

/// A watcher without past events must not wait for another watcher of its stream.
#[test]
fn watcher_of_unchanged_keys_starts_current() {
    let mut store = Store::new();
    let seen = put(&mut store, "quiet/a");
    change_other_keys(&mut store, 1000);

    let mut hub = hub(WatchLimits::default());
    let stream = hub.open(store.view());
    create(&mut hub, stream, prefix("busy", seen + 1));
    create(&mut hub, stream, prefix("quiet", seen + 1));
    assert_eq!(hub.stats().lagging, 1);
    create(&mut hub, stream, prefix("quiet", seen));
    assert_eq!(hub.stats().lagging, 2);
}

#[test]
fn wide_range_costs_only_its_changed_keys() {
    const KEYS: usize = 50_000;
    let mut store = Store::new();
    for key in 0..KEYS {
        put(&mut store, &format!("wide/{key:05}"));
    }
    let seen = store.revision();
    let mut written = Vec::new();
    for key in [KEYS - 1, 0, KEYS / 2] {
        change_other_keys(&mut store, HISTORY / 3);
        written.push(put(&mut store, &format!("wide/{key:05}")));
    }
    let (store, fs) = reopen(store);

    let mut hub = hub(WatchLimits::default());
    let stream = hub.open(store.view());
    create(&mut hub, stream, prefix("wide", seen + 1));
    let caught_up = catch_up(&mut hub, stream);
    assert_eq!(caught_up.revisions[&0], written);
    assert_eq!((caught_up.slices, fs.count()), (1, 3));
}

/// A lock waiter asks only for deletions.
#[test]
fn filtered_events_are_not_read() {
    let mut store = Store::new();
    for _ in 0..HISTORY {
        put(&mut store, "lock/a");
    }
    let delete_range = Some(DeleteRangeRequest { key: "lock/a".into(), ..Default::default() });
    apply(&mut store, &InternalRaftRequest { delete_range, ..InternalRaftRequest::default() });
    let (store, fs) = reopen(store);

    let mut hub = hub(WatchLimits::default());
    let stream = hub.open(store.view());
    let filters = vec![FilterType::Noput.into()];
    create(&mut hub, stream, WatchCreateRequest { filters, ..prefix("lock", 2) });
    let caught_up = catch_up(&mut hub, stream);
    assert_eq!(caught_up.revisions[&0], [store.revision()]);
    assert!(caught_up.slices <= 10 && fs.count() <= 10, "{} slices", caught_up.slices);
}

/// One stream has a quiet watcher that is far behind, and a busy one that is not.
#[test]
fn each_watcher_of_a_stream_is_searched_from_its_own_revision() {
    let mut store = Store::new();
    let quiet = put(&mut store, "quiet/a");
    change_other_keys(&mut store, HISTORY);
    let newest = store.revision();
    let (store, fs) = reopen(store);

    let mut hub = hub(WatchLimits::default());
    let stream = hub.open(store.view());
    create(&mut hub, stream, prefix("quiet", quiet));
    create(&mut hub, stream, prefix("busy", newest));
    let caught_up = catch_up(&mut hub, stream);
    assert_eq!(caught_up.revisions, BTreeMap::from([(0, vec![quiet]), (1, vec![newest])]));
    assert_eq!((caught_up.slices, fs.count()), (1, 2));
}

/// If every event matches, complete searches would take time quadratic in the number of keys.
#[test]
fn dense_backlog_takes_slices_in_proportion_to_its_events() {
    let limits = WatchLimits { slice_events: 64, ..WatchLimits::default() };
    let ascending: Vec<usize> = (0..HISTORY).collect();
    let descending = ascending.iter().rev().copied().collect();
    let mut shuffled = ascending.clone();
    Rng::with_seed(1).shuffle(&mut shuffled);

    // In descending order, the first search meets the oldest events last.
    for (keys, scans_max) in [(ascending, 2), (shuffled, 2), (descending, 10)] {
        let mut store = Store::new();
        let written: Vec<i64> =
            keys.iter().map(|key| put(&mut store, &format!("all/{key:05}"))).collect();

        let mut hub = hub(limits);
        let stream = hub.open(store.view());
        create(&mut hub, stream, prefix("all", 2));
        let caught_up = catch_up(&mut hub, stream);
        assert_eq!(caught_up.revisions[&0], written);
        let scan_slices = HISTORY / limits.slice_events;
        assert!(caught_up.slices <= scans_max * scan_slices, "{} slices", caught_up.slices);
    }
}

/// A burst in the watched range is followed by a long history of other keys.
#[test]
fn search_resumes_after_dense_events() {
    let mut store = Store::new();
    let mut written: Vec<i64> = (0..2000).map(|key| put(&mut store, &format!("a/{key}"))).collect();
    change_other_keys(&mut store, HISTORY);
    written.push(put(&mut store, "a/last"));

    let mut hub = hub(WatchLimits { slice_events: 512, ..WatchLimits::default() });
    let stream = hub.open(store.view());
    create(&mut hub, stream, prefix("a", 2));
    let caught_up = catch_up(&mut hub, stream);
    assert_eq!(caught_up.revisions[&0], written);
    assert!(caught_up.slices <= 12, "{} slices", caught_up.slices);
}
