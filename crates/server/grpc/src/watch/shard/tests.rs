//! Tests of the scheduling of catch-up, and of the recovery from a panic in the hub.

use std::assert_matches;
use std::task::Waker;

use prost::Message as _;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest, WatchCreateRequest};
use quoin_metrics::Metrics;
use quoin_node::RequestIds;
use quoin_raft::NodeId;
use quoin_runtime::RequestLimits;
use quoin_store::{EntryData, Store};

use super::*;

fn shard() -> WatchShard {
    shard_of(&Store::new())
}

fn shard_of(store: &Store) -> WatchShard {
    let memory = quoin_node::MemoryBudget::UNLIMITED;
    let limits = RequestLimits { request_bytes: 1 << 20, txn_ops: 128, min_lease_ttl_s: 1, memory };
    let (inputs, _) = quoin_runtime::input_channel();
    let metrics = Arc::new(Metrics::new(false));
    let ids = RequestIds::new(NodeId(7), 0);
    let view = store.view();
    let member = Arc::new(NodeHandle::new(7, 1, limits, metrics, ids, inputs, view));
    WatchShard::new(&member, &Config::default())
}

fn create() -> WatchRequest {
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

fn poll(shard: &WatchShard, id: StreamId) -> Poll<Result<Bytes, Status>> {
    shard.poll_responses(id, &mut Context::from_waker(Waker::noop()))
}

/// Many streams resume at once. Their first slices must not all run before the next poll for I/O.
#[test]
fn resumed_streams_wait_for_their_turn() {
    let mut store = Store::new();
    let put = Some(PutRequest { key: "a".into(), ..PutRequest::default() });
    let entry = InternalRaftRequest { put, ..InternalRaftRequest::default() }.encode_to_vec();
    store.apply(1, 1, EntryData::Normal(&entry.into())).expect("a put applies");
    let shard = shard_of(&store);

    let resume = |_| {
        let id = shard.open(false, false, None).expect("the member is running");
        let create =
            WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() };
        shard.request(
            id,
            None,
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) },
        );
        assert!(poll(&shard, id).is_ready(), "the created response does not wait");
        id
    };
    let streams: Vec<StreamId> = (0..2 * CATCH_UP_TURNS_PER_POLL).map(resume).collect();
    let served = || streams.iter().filter(|id| poll(&shard, **id).is_ready()).count();

    assert_eq!(served(), 0);
    for _ in 0..2 {
        assert!(shard.streams.lock().grant_turns());
        assert_eq!(served(), CATCH_UP_TURNS_PER_POLL);
    }
    assert!(!shard.streams.lock().grant_turns());
    assert_eq!(shard.stats().lagging, 0);
}

/// After a panic in the hub, its streams must fail instead of hanging, and later users of the
/// shard, such as metrics and new streams, must not panic.
#[test]
fn hub_panic_fails_its_streams_and_allows_new_ones() {
    let shard = shard();
    let old: Vec<StreamId> =
        (0..3).map(|_| shard.open(false, false, None).expect("the member is running")).collect();
    shard.request(old[0], None, create());
    assert_matches!(poll(&shard, old[0]), Poll::Ready(Ok(_)));
    for id in &old {
        assert!(poll(&shard, *id).is_pending());
    }
    assert_eq!(shard.with_hub(|_| -> usize { panic!("an invariant broke") }), None);

    let new = shard.open(false, false, None).expect("the hub was replaced");
    shard.request(new, None, create());
    assert_matches!(poll(&shard, new), Poll::Ready(Ok(_)));
    // Old streams must not affect the new hub, even if their IDs collide with new ones.
    shard.request(old[0], None, create());
    assert!(!shard.has_capacity(old[0]));
    for id in old {
        let Poll::Ready(Err(status)) = poll(&shard, id) else { panic!("{id:?} did not fail") };
        assert_eq!((status.code(), status.message()), (Code::Unavailable, HUB_FAILED));
        shard.close(id);
    }
    assert_eq!((shard.stats().streams, shard.stats().watchers), (1, 1));
    shard.close(new);
    assert_eq!(shard.stats().streams, 0);
}
