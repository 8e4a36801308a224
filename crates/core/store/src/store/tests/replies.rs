//! Tests that responses are built only for waiting clients, and do not depend on when they are
//! built.

use std::assert_matches;

use super::*;

fn v2_request(method: &str, path: &str) -> V2Request {
    let path = Bytes::copy_from_slice(path.as_bytes());
    V2Request { method: method.to_owned(), path, ..V2Request::default() }
}

fn wrapped(v2: V2Request) -> InternalRaftRequest {
    InternalRaftRequest { v2: Some(v2), ..InternalRaftRequest::default() }
}

fn apply_for(store: &mut Store, request: &InternalRaftRequest, is_awaited: bool) -> Applied {
    let entry = Bytes::from(request.encode_to_vec());
    let index = store.applied().index;
    store.apply_for(index + 1, 1, EntryData::Normal(&entry), |_| is_awaited).unwrap()
}

/// Returns one request of each non-KV kind: v2, lease, alarm and compaction.
fn requests() -> Vec<InternalRaftRequest> {
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    let checkpoints = vec![LeaseCheckpoint { id: 7, remaining_ttl: 30 }];
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
    let compare = V2Request { prev_value: "other".into(), ..v2_request("PUT", "/1/a") };
    vec![
        wrapped(V2Request { val: value, ..v2_request("PUT", "/1/a") }),
        wrapped(compare),
        wrapped(v2_request("DELETE", "/1/missing/b")),
        wrapped(v2_request("PUT", "/1/a/below/a/file")),
        wrapped(v2_request("QGET", "/1/a")),
        grant_request(7, 60),
        InternalRaftRequest { lease_checkpoint, ..InternalRaftRequest::default() },
        alarm_request(1, 5, AlarmType::Nospace),
        alarm_request(0, 0, AlarmType::None),
        alarm_request(2, 5, AlarmType::Nospace),
        alarm_request(2, 5, AlarmType::Nospace),
        revoke_request(7),
        compact_request(1),
    ]
}

/// Followers and replaying members must not build v2, alarm or lease responses. For example, the
/// error for a failed v2 comparison would copy a 1 MiB value.
#[test]
fn no_response_is_built_without_a_waiting_client() {
    let mut store = Store::new();
    for (number, request) in requests().iter().enumerate() {
        let reply = apply_for(&mut store, request, false).reply();
        assert_matches!(reply, Ok(EntryReply::None), "request {number} has a reply");
    }
}

/// With a waiting client, a response built immediately must equal one built after all later
/// requests.
#[test]
fn response_does_not_depend_on_when_it_is_built() {
    let mut store = Store::new();
    let applied: Vec<(Applied, Result<EntryReply, Error>)> = requests()
        .iter()
        .map(|request| apply_for(&mut store, request, true))
        .map(|applied| (applied.clone(), applied.reply()))
        .collect();
    let alarms = |at: usize| match &applied[at].1 {
        Ok(EntryReply::Alarm(response)) => response.alarms.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!([7, 8, 9, 10].map(alarms), [1, 1, 1, 0], "raised, listed, cleared, absent");
    let refusal = |at: usize| match &applied[at].1 {
        Ok(EntryReply::V2(Err(error))) => (error.code as u16, error.cause.clone(), error.index),
        other => panic!("{other:?}"),
    };
    let (code, cause, index) = refusal(1);
    assert_eq!((code, cause.len(), index), (101, "[other != ]".len() + (1 << 20), 1));
    assert_eq!(refusal(2), (100, Bytes::from_static(b"/1/missing"), 1));
    assert_eq!(refusal(3), (104, Bytes::from_static(b"/1/a"), 1));
    for (applied, made_at_once) in &applied {
        assert_eq!(applied.reply(), *made_at_once);
    }
}
