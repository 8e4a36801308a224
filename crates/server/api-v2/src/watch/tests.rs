use std::task::Waker;

use quoin_api::etcdserverpb::Request;

use super::*;

/// A store that feeds its events to a set of watchers.
struct WatchedStore {
    store: V2Store,
    watchers: Arc<V2Watchers>,
}

impl WatchedStore {
    fn new() -> Self {
        let store = V2Store::new();
        let watchers = Arc::new(V2Watchers::new(&store));
        Self { store, watchers }
    }

    /// Sets a key and queues its event without delivering it.
    fn set(&mut self, path: &'static str) {
        let request = Request {
            method: "PUT".to_owned(),
            path: Bytes::from_static(path.as_bytes()),
            ..Request::default()
        };
        self.store.apply(&request).expect("the key can be set");
        let notices = self.store.take_notices();
        self.watchers.push(V2Changes { replaced: None, notices });
    }

    fn deliver(&self) {
        while self.watchers.deliver(MATCH_BATCH_EVENTS) {}
    }

    fn watch(&self, path: &'static str, stream: bool, since: u64) -> V2WatchBody {
        let path = Bytes::from_static(path.as_bytes());
        let options = V2WatchOptions { path, recursive: false, stream, since };
        self.watchers.watch(options).expect("the event is in the history")
    }
}

/// Drains the body. Returns the modified indexes of its events and whether the body is finished.
fn lines(watching: &mut V2WatchBody) -> (Vec<u64>, bool) {
    let mut context = Context::from_waker(Waker::noop());
    let mut indexes = Vec::new();
    loop {
        match Pin::new(&mut *watching).poll_frame(&mut context) {
            Poll::Ready(Some(Ok(frame))) => {
                let line = frame.into_data().expect("the body has only data frames");
                let json: serde_json::Value = serde_json::from_slice(&line).expect("valid JSON");
                let index = json["node"]["modifiedIndex"].as_u64();
                indexes.push(index.expect("an event has an index"));
            }
            Poll::Ready(_) => return (indexes, true),
            Poll::Pending => return (indexes, false),
        }
    }
}

#[test]
fn one_shot_watcher_gets_one_event_and_stream_gets_all() {
    let mut watched = WatchedStore::new();
    let mut once = watched.watch("/1/a", false, 0);
    let mut stream = watched.watch("/1/a", true, 0);
    assert_eq!((once.start_index, watched.watchers.watcher_count()), (0, 2));
    watched.set("/1/b");
    watched.set("/1/a");
    assert_eq!(lines(&mut once), (vec![], false));
    watched.deliver();
    watched.set("/1/a");
    watched.deliver();
    assert_eq!(lines(&mut once), (vec![2], true));
    assert_eq!(lines(&mut stream), (vec![2, 3], false));
    assert_eq!(watched.watchers.watcher_count(), 1);
    drop(stream);
    assert_eq!(watched.watchers.watcher_count(), 0);
}

#[test]
fn watcher_starts_after_undelivered_events() {
    let mut watched = WatchedStore::new();
    watched.set("/1/a");
    let mut watching = watched.watch("/1/a", false, 0);
    assert_eq!((watching.start_index, lines(&mut watching)), (1, (vec![], false)));
    let mut old = watched.watch("/1/a", false, 1);
    assert_eq!((old.start_index, lines(&mut old)), (1, (vec![1], true)));
}

#[test]
fn stream_from_a_past_event_gets_only_that_event() {
    let mut watched = WatchedStore::new();
    watched.set("/1/a");
    let mut stream = watched.watch("/1/a", true, 1);
    watched.set("/1/a");
    watched.deliver();
    assert_eq!(lines(&mut stream), (vec![1], false));
    assert_eq!(watched.watchers.watcher_count(), 0);
    watched.watchers.close();
    assert_eq!(lines(&mut stream), (vec![], true));
}

#[test]
fn slow_stream_is_closed_after_its_queued_events() {
    let mut watched = WatchedStore::new();
    let mut slow = watched.watch("/1/a", true, 0);
    let mut fast = watched.watch("/1/a", true, 0);
    for _ in 0..=QUEUE_EVENTS_MAX {
        watched.set("/1/a");
        watched.deliver();
        assert_eq!(lines(&mut fast).0.len(), 1);
    }
    let (events, ended) = lines(&mut slow);
    assert_eq!((events.len(), ended), (QUEUE_EVENTS_MAX, true));
    assert_eq!(lines(&mut fast), (vec![], false));
}

#[test]
fn inbox_overflow_closes_all_watchers() {
    let mut watched = WatchedStore::new();
    let mut stream = watched.watch("/1/b", true, 0);
    for _ in 0..=INBOX_EVENTS_MAX {
        watched.set("/1/a");
    }
    watched.deliver();
    assert_eq!(lines(&mut stream), (vec![], true));
    // The history is still complete.
    let last = INBOX_EVENTS_MAX as u64 + 1;
    let first = last + 1 - HISTORY_EVENTS as u64;
    let mut old = watched.watch("/1/a", false, first);
    assert_eq!((old.start_index, lines(&mut old)), (last, (vec![first], true)));
}

#[test]
fn replacing_the_store_keeps_the_watchers() {
    let mut watched = WatchedStore::new();
    let mut stream = watched.watch("/1/a", true, 0);
    let mut other = V2Store::new();
    let put = Request {
        method: "PUT".to_owned(),
        path: Bytes::from_static(b"/1/c"),
        ..Request::default()
    };
    for _ in 0..5 {
        other.apply(&put).expect("the key can be set");
    }
    other.take_notices();
    let replaced = Some(Box::new(other.clone()));
    watched.store = other;
    watched.watchers.push(V2Changes { replaced, notices: Vec::new() });
    watched.set("/1/a");
    watched.deliver();
    assert_eq!(lines(&mut stream), (vec![6], false));
    let mut old = watched.watch("/1/c", false, 1);
    assert_eq!((old.start_index, lines(&mut old)), (6, (vec![1], true)));
}

#[test]
fn close_finishes_watchers_and_rejects_new_ones() {
    let watched = WatchedStore::new();
    let mut watching = watched.watch("/1/a", false, 0);
    watched.watchers.close();
    assert_eq!(lines(&mut watching), (vec![], true));
    let options = V2WatchOptions {
        path: Bytes::from_static(b"/1/a"),
        recursive: false,
        stream: false,
        since: 0,
    };
    assert!(watched.watchers.watch(options).is_err());
}
