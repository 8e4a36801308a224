//! Tests of an unreadable history: affected watchers are canceled and never silently miss an event.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Buf;
use prost::Message;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quoin_vfs::{Fault, FaultFs, FileSystem, MemFs, OpKind};

use super::overload::{hub, put};
use crate::checkpoint::Checkpoint;
use crate::membership::StoredConfState;
use crate::store::Store;
use crate::watch::{WatchHub, WatchLimits, WatchStreamId};

const DIR: &str = "/store";
/// The newest revision stored on disk.
const NEWEST: i64 = 120;
const OLD: i64 = 1;
const OLD_WITH_PREVIOUS: i64 = 2;
const CURRENT: i64 = 3;

/// Returns a store whose history is entirely on disk, and its fault-injecting file system.
fn cold_store() -> (Store, FaultFs) {
    let mut store = Store::new();
    for _ in 2..=NEWEST {
        put(&mut store);
    }
    reopen(store)
}

/// Writes a checkpoint of `store` and loads it. The file system then counts reads.
pub(super) fn reopen(mut store: Store) -> (Store, FaultFs) {
    let fs = FaultFs::new(Arc::new(MemFs::new()));
    let dir = Path::new(DIR);
    fs.create_dir_all(dir).unwrap();
    store.checkpoint(StoredConfState::default()).write(&fs, dir).unwrap();
    let loaded = Checkpoint::load_newest(&fs, dir).unwrap().unwrap();
    fs.count_only(&[OpKind::Read]);
    (loaded.store, fs)
}

fn watch(hub: &mut WatchHub, stream: WatchStreamId, watch_id: i64, start_revision: i64) {
    let create = WatchCreateRequest {
        key: "a".into(),
        watch_id,
        start_revision,
        prev_kv: watch_id == OLD_WITH_PREVIOUS,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    hub.request(stream, WatchRequest { request_union });
}

/// The event revisions and the cancellation that a watcher received.
#[derive(Debug, Default)]
struct ReceivedResponses {
    revisions: Vec<i64>,
    canceled: Option<(i64, String)>,
}

/// Runs dispatch and catch-up to completion, and records the stream's responses in `received`.
fn drain(
    hub: &mut WatchHub,
    stream: WatchStreamId,
    received: &mut BTreeMap<i64, ReceivedResponses>,
) {
    loop {
        while hub.dispatch() {}
        let more = hub.catch_up(stream);
        let taken = hub.take(stream);
        let is_done = !more && taken.is_none();
        let mut bytes = taken.unwrap_or_default();
        while bytes.has_remaining() {
            bytes.advance(1);
            let length = bytes.get_u32() as usize;
            let response = WatchResponse::decode(bytes.split_to(length)).unwrap();
            let received = received.entry(response.watch_id).or_default();
            assert_eq!(received.canceled, None, "no response follows a cancellation");
            for event in response.events {
                let revision = event.kv.unwrap().mod_revision;
                if response.watch_id == OLD_WITH_PREVIOUS && revision > 2 {
                    assert_eq!(event.prev_kv.unwrap().mod_revision, revision - 1);
                }
                received.revisions.push(revision);
            }
            if response.canceled {
                received.canceled = Some((response.compact_revision, response.cancel_reason));
            }
        }
        if is_done {
            return;
        }
    }
}

/// Watches from the first revision while `fail` injects read faults. `is_persistent` specifies
/// whether the faults are persistent.
fn check(is_persistent: bool, fail: impl FnOnce(&FaultFs)) {
    let (mut store, fs) = cold_store();
    let limits =
        WatchLimits { slice_deliveries: 16, response_bytes: 4_000, ..WatchLimits::default() };
    let mut hub = hub(limits);
    let stream = hub.open(store.view());
    watch(&mut hub, stream, OLD, 2);
    watch(&mut hub, stream, OLD_WITH_PREVIOUS, 2);
    watch(&mut hub, stream, CURRENT, 0);
    let mut received = BTreeMap::new();
    fail(&fs);
    drain(&mut hub, stream, &mut received);
    fs.heal();
    put(&mut store);
    hub.publish(store.view());
    drain(&mut hub, stream, &mut received);
    for id in [OLD, OLD_WITH_PREVIOUS] {
        let ReceivedResponses { revisions, canceled } = &received[&id];
        assert!(revisions.iter().copied().eq((2..).take(revisions.len())), "{id}: {revisions:?}");
        match canceled {
            Some(canceled) => {
                assert!(fs.failed() > 0, "{id}: canceled although no read failed");
                assert_eq!(*canceled, (0, Error::Corrupt.message().to_owned()), "{id}");
            }
            None => {
                assert!(
                    !is_persistent || fs.failed() == 0,
                    "{id}: not canceled despite persistent read failures"
                );
                assert_eq!(revisions.last(), Some(&(NEWEST + 1)), "{id}");
            }
        }
        // A client that resumes from the next revision misses nothing.
        let next = 2 + revisions.len() as i64;
        let again = id + 10;
        watch(&mut hub, stream, again, next);
        drain(&mut hub, stream, &mut received);
        assert!(
            received[&again].revisions.iter().copied().eq(next..=NEWEST + 1),
            "{id} from {next}"
        );
    }
    assert_eq!(
        received[&CURRENT].revisions,
        [NEWEST + 1],
        "a current watcher does not read from disk"
    );
    assert_eq!(received[&CURRENT].canceled, None);
}

#[test]
fn transient_read_failure_is_retried_or_cancels_the_watchers() {
    let (_, fs) = cold_store();
    assert_eq!(fs.count(), 0);
    check(false, |_| ());
    for nth in 1..12 {
        println!("read {nth} fails");
        check(false, |fs| fs.fail_nth(nth, Fault::Device));
    }
}

#[test]
fn persistent_read_failure_cancels_the_affected_watchers() {
    for reads in [0, 1, 2, 5, 9] {
        println!("reads fail after {reads}");
        check(true, |fs| fs.fail_after(reads, Fault::Device));
    }
}
