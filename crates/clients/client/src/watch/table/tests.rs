//! Tests the watch table with scripted server responses.

use quoin_api::mvccpb::{Event, KeyValue};

use super::*;

/// A watch table and the receivers of its watches.
struct WatchTableFixture {
    table: WatchTable,
    received: BTreeMap<u64, mpsc::Receiver<WatchUpdate>>,
}

impl WatchTableFixture {
    fn new() -> Self {
        Self { table: WatchTable::new(1000), received: BTreeMap::new() }
    }

    fn add(&mut self, key: u64, start_revision: i64) {
        let (updates, received) = mpsc::channel(8);
        let request = pb::WatchCreateRequest {
            key: format!("k{key}").into(),
            start_revision,
            ..pb::WatchCreateRequest::default()
        };
        self.table.add(key, request, updates);
        self.received.insert(key, received);
    }

    /// Asserts the pending requests. `+k1@5` is a create, `-7` a cancel and `?` a progress request.
    #[track_caller]
    fn sends(&mut self, expected: &[&str]) {
        let mut requests = Vec::new();
        while let Some(request) = self.table.next_request() {
            requests.push(match request.request_union.unwrap() {
                RequestUnion::CreateRequest(create) => {
                    let key = String::from_utf8_lossy(&create.key).into_owned();
                    format!("+{key}@{}", create.start_revision)
                }
                RequestUnion::CancelRequest(cancel) => format!("-{}", cancel.watch_id),
                RequestUnion::ProgressRequest(_) => "?".to_owned(),
            });
        }
        assert_eq!(requests, expected);
    }

    fn accept(&mut self, response: pb::WatchResponse) -> Vec<u64> {
        let deliveries = self.table.accept(response);
        let deliver = |PendingUpdate { key, updates, update }: PendingUpdate| {
            updates.try_send(update).unwrap();
            key
        };
        deliveries.into_iter().map(deliver).collect()
    }

    fn created(&mut self, watch_id: i64, revision: i64) {
        let created = pb::WatchResponse { created: true, ..response(watch_id, revision, &[]) };
        assert_eq!(self.accept(created), Vec::<u64>::new());
    }

    fn next(&mut self, key: u64) -> WatchUpdate {
        self.received.get_mut(&key).unwrap().try_recv().unwrap()
    }
}

fn response(watch_id: i64, revision: i64, events: &[i64]) -> pb::WatchResponse {
    let event = |&mod_revision: &i64| Event {
        kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
        ..Event::default()
    };
    pb::WatchResponse {
        header: Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() }),
        watch_id,
        events: events.iter().map(event).collect(),
        ..pb::WatchResponse::default()
    }
}

/// Returns the revision of each event in `update`.
fn revisions(update: &WatchUpdate) -> Vec<i64> {
    let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision;
    update.response.events.iter().map(revision).collect()
}

#[test]
fn watches_are_created_one_at_a_time() {
    let mut fixture = WatchTableFixture::new();
    fixture.table.reset_for_new_stream();
    fixture.add(1, 0);
    fixture.add(2, 5);
    fixture.add(3, 0);
    fixture.sends(&["+k1@0"]);
    fixture.created(70, 9);
    fixture.sends(&["+k2@5"]);
    fixture.table.remove(3);
    fixture.created(71, 9);
    fixture.sends(&[]);
    assert_eq!(fixture.accept(response(71, 10, &[5, 10])), [2]);
    assert_eq!(revisions(&fixture.next(2)), [5, 10]);
}

#[test]
fn new_stream_resumes_each_watch_at_its_revision() {
    let mut fixture = WatchTableFixture::new();
    for (key, start) in [(1, 0), (2, 5), (3, 0), (4, 99)] {
        fixture.add(key, start);
    }
    fixture.table.reset_for_new_stream();
    for id in 0..4 {
        fixture.created(id, 20);
    }
    fixture.accept(response(1, 31, &[25, 30]));
    assert_eq!(fixture.accept(response(ALL, 40, &[])), [1, 2, 3, 4]);
    fixture.accept(response(2, 41, &[41]));
    while fixture.table.next_request().is_some() {}
    fixture.table.reset_for_new_stream();
    for (id, expected) in ["+k1@41", "+k2@41", "+k3@42", "+k4@99"].iter().enumerate() {
        fixture.sends(&[expected]);
        fixture.created(id as i64, 50);
    }
}

/// A watch from "now" that has seen no events must not miss those that occur while it is
/// disconnected.
#[test]
fn watch_without_events_resumes_after_its_creation_revision() {
    let mut fixture = WatchTableFixture::new();
    fixture.add(1, 0);
    fixture.table.reset_for_new_stream();
    fixture.created(0, 20);
    while fixture.table.next_request().is_some() {}
    fixture.table.reset_for_new_stream();
    fixture.sends(&["+k1@21"]);
}

#[test]
fn fragments_are_reassembled() {
    let mut fixture = WatchTableFixture::new();
    fixture.add(1, 0);
    fixture.table.reset_for_new_stream();
    fixture.created(0, 1);
    let part = pb::WatchResponse { fragment: true, ..response(0, 9, &[2, 3]) };
    assert_eq!(fixture.accept(part.clone()), Vec::<u64>::new());
    assert_eq!(fixture.accept(response(0, 9, &[4])), [1]);
    let update = fixture.next(1);
    assert_eq!((revisions(&update), update.response.fragment), (vec![2, 3, 4], false));
    // Fragments from a broken stream are discarded, because the server resends them.
    fixture.accept(part);
    fixture.table.reset_for_new_stream();
    fixture.created(0, 9);
    assert_eq!(fixture.accept(response(0, 9, &[5])), [1]);
    assert_eq!(revisions(&fixture.next(1)), [5]);
}

#[test]
fn oversized_fragments_cancel_the_watch() {
    let mut fixture = WatchTableFixture::new();
    fixture.add(1, 0);
    fixture.table.reset_for_new_stream();
    fixture.created(0, 1);
    let part = pb::WatchResponse { fragment: true, ..response(0, 9, &[2; 100]) };
    while fixture.accept(part.clone()).is_empty() {}
    let error = fixture.next(1).error.unwrap();
    assert_eq!(error.code(), Some(Code::ResourceExhausted));
    assert!(fixture.table.is_empty());
    fixture.sends(&["+k1@0", "-0"]);
}

#[test]
fn canceled_watch_reports_the_reason() {
    let mut fixture = WatchTableFixture::new();
    let reason = EtcdError::PermissionDenied.message().to_owned();
    for key in 1..=3 {
        fixture.add(key, 2);
    }
    fixture.table.reset_for_new_stream();
    fixture.created(0, 9);
    let refused = pb::WatchResponse {
        created: true,
        canceled: true,
        cancel_reason: reason,
        ..response(ALL, 9, &[])
    };
    assert_eq!(fixture.accept(refused), [2]);
    assert_eq!(fixture.next(2).error, Some(Error::Server(EtcdError::PermissionDenied)));
    fixture.created(1, 9);
    let compacted =
        pb::WatchResponse { canceled: true, compact_revision: 5, ..response(0, 0, &[]) };
    assert_eq!(fixture.accept(compacted), [1]);
    assert_eq!(fixture.next(1).error, Some(Error::Server(EtcdError::Compacted)));
    let canceled = pb::WatchResponse { canceled: true, ..response(1, 0, &[]) };
    assert_eq!(fixture.accept(canceled), [3]);
    assert_eq!(fixture.next(3).error, Some(Error::Server(EtcdError::FutureRevision)));
    assert!(fixture.table.is_empty());
}

#[test]
fn dropped_watches_are_canceled() {
    let mut fixture = WatchTableFixture::new();
    fixture.add(1, 0);
    fixture.add(2, 0);
    fixture.table.reset_for_new_stream();
    fixture.created(7, 1);
    while fixture.table.next_request().is_some() {}
    fixture.table.remove(1);
    fixture.table.remove(2);
    fixture.sends(&["-7"]);
    // The second watch was dropped while its create request was in flight.
    fixture.created(8, 1);
    fixture.sends(&["-8"]);
    assert_eq!(fixture.accept(response(8, 2, &[2])), Vec::<u64>::new());
    assert!(fixture.table.is_empty());
}

/// The server may handle a progress request before an earlier create request. The new watch would
/// then miss the notification.
#[test]
fn progress_request_waits_until_all_watches_are_created() {
    let mut fixture = WatchTableFixture::new();
    fixture.table.request_progress();
    fixture.sends(&[]);
    fixture.table.reset_for_new_stream();
    fixture.add(1, 0);
    fixture.add(2, 0);
    fixture.table.request_progress();
    fixture.sends(&["+k1@0"]);
    fixture.created(0, 1);
    fixture.sends(&["+k2@0"]);
    fixture.created(1, 1);
    fixture.sends(&["?"]);
    fixture.table.request_progress();
    fixture.sends(&["?"]);
}
