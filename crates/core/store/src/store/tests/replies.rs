//! Replies: none is made for nobody, and one says what its entry found, however late it is made.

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
    let (index, _) = store.applied();
    store.apply_for(index + 1, 1, EntryData::Normal(&entry), |_| is_awaited).unwrap()
}

/// One request of each kind whose reply used to be made while it was applied.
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

/// Every member that followed, and each that replayed its log, wrote the replies of the v2 API, of
/// alarms and of leases for nobody. The refusal of a comparison copied a value of a megabyte.
#[test]
fn no_reply_is_made_for_nobody() {
    let mut store = Store::new();
    for (number, request) in requests().iter().enumerate() {
        let reply = apply_for(&mut store, request, false).reply();
        assert!(matches!(reply, Ok(EntryReply::None)), "request {number} has a reply");
    }
}

/// The same requests where somebody waits: the reply that is made at once is the one that is made
/// after all others.
#[test]
fn a_reply_says_what_its_entry_found_however_late_it_is_made() {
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
    assert_eq!([7, 8, 9, 10].map(alarms), [1, 1, 1, 0], "raised, listed, cleared, not there");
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
