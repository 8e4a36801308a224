//! Tests JSON serialization of the v2 store, and restoring it from rows.

use bytes::Bytes;

use super::{check, event_line, node_line, parse, request};
use crate::v2::path::MAX_DEPTH;
use crate::v2::{V2Event, V2Row, V2Store, V2View, push_json_string};

/// The v2 store from a real etcd 3.4.23 snapshot. `EMPTY` replaces the unused history slots.
const REAL: &str = concat!(
    r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"#,
    r#""ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"#,
    r#""0":{"Path":"/0","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","#,
    r#""Value":"","Children":{"#,
    r#""members":{"Path":"/0/members","CreatedIndex":1,"ModifiedIndex":1,"#,
    r#""ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"#,
    r#""1a2dece3cbcad184":{"Path":"/0/members/1a2dece3cbcad184","CreatedIndex":1,"#,
    r#""ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{"#,
    r#""attributes":{"Path":"/0/members/1a2dece3cbcad184/attributes","CreatedIndex":2,"#,
    r#""ModifiedIndex":2,"ExpireTime":"0001-01-01T00:00:00Z","Value":"{\"name\":\"default\","#,
    r#"\"clientURLs\":[\"http://127.0.0.9:23790\"]}","Children":null},"#,
    r#""raftAttributes":{"Path":"/0/members/1a2dece3cbcad184/raftAttributes","CreatedIndex":1,"#,
    r#""ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","#,
    r#""Value":"{\"peerURLs\":[\"http://127.0.0.9:23800\"]}","Children":null}}}}},"#,
    r#""version":{"Path":"/0/version","CreatedIndex":3,"ModifiedIndex":3,"#,
    r#""ExpireTime":"0001-01-01T00:00:00Z","Value":"3.4.0","Children":null}}},"#,
    r#""1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","#,
    r#""Value":"","Children":{"#,
    r#""a":{"Path":"/1/a","CreatedIndex":14,"ModifiedIndex":14,"#,
    r#""ExpireTime":"2026-11-28T07:24:14.471065493Z","Value":"1","Children":null},"#,
    r#""dd":{"Path":"/1/dd","CreatedIndex":8,"ModifiedIndex":8,"#,
    r#""ExpireTime":"2026-11-28T07:34:14.449670076Z","Value":"","Children":{}},"#,
    r#""q":{"Path":"/1/q","CreatedIndex":7,"ModifiedIndex":7,"ExpireTime":"0001-01-01T00:00:00Z","#,
    r#""Value":"","Children":{"#,
    r#""00000000000000000007":{"Path":"/1/q/00000000000000000007","CreatedIndex":7,"#,
    r#""ModifiedIndex":7,"ExpireTime":"0001-01-01T00:00:00Z","Value":"q","Children":null}}},"#,
    r#""\ufffd\ufffd":{"Path":"/1/\ufffd\ufffd","CreatedIndex":12,"ModifiedIndex":12,"#,
    r#""ExpireTime":"0001-01-01T00:00:00Z","Value":"\ufffd","Children":null}}}}},"#,
    r#""WatcherHub":{"EventHistory":{"Queue":{"Events":["#,
    r#"{"action":"create","node":{"key":"/0/members/1a2dece3cbcad184/raftAttributes","#,
    r#""value":"{\"peerURLs\":[\"http://127.0.0.9:23800\"]}","modifiedIndex":1,"#,
    r#""createdIndex":1}},"#,
    r#"{"action":"set","node":{"key":"/0/members/1a2dece3cbcad184/attributes","#,
    r#""value":"{\"name\":\"default\",\"clientURLs\":[\"http://127.0.0.9:23790\"]}","#,
    r#""modifiedIndex":2,"createdIndex":2}},"#,
    r#"{"action":"set","node":{"key":"/0/version","value":"3.4.0","modifiedIndex":3,"#,
    r#""createdIndex":3}},"#,
    r#"{"action":"set","node":{"key":"/1/a","value":"x\u003c","modifiedIndex":4,"#,
    r#""createdIndex":4}},"#,
    r#"{"action":"set","node":{"key":"/1/d/e","value":"1","#,
    r#""expiration":"2026-11-28T07:39:13.884818289Z","ttl":1000,"modifiedIndex":5,"#,
    r#""createdIndex":5}},"#,
    r#"{"action":"set","node":{"key":"/1/d/e","value":"2","modifiedIndex":6,"createdIndex":6},"#,
    r#""prevNode":{"key":"/1/d/e","value":"1","expiration":"2026-11-28T07:39:13.884818289Z","#,
    r#""ttl":1000,"modifiedIndex":5,"createdIndex":5}},"#,
    r#"{"action":"create","node":{"key":"/1/q/00000000000000000007","value":"q","#,
    r#""modifiedIndex":7,"createdIndex":7}},"#,
    r#"{"action":"set","node":{"key":"/1/dd","dir":true,"#,
    r#""expiration":"2026-11-28T07:30:53.910161007Z","ttl":500,"modifiedIndex":8,"#,
    r#""createdIndex":8}},"#,
    r#"{"action":"delete","node":{"key":"/1/a","modifiedIndex":9,"createdIndex":4},"prevNode":{"#,
    r#""key":"/1/a","value":"x\u003c","modifiedIndex":4,"createdIndex":4}},"#,
    r#"{"action":"delete","node":{"key":"/1/d","dir":true,"modifiedIndex":10,"createdIndex":5},"#,
    r#""prevNode":{"key":"/1/d","dir":true,"modifiedIndex":5,"createdIndex":5}},"#,
    r#"{"action":"update","node":{"key":"/1/dd","dir":true,"#,
    r#""expiration":"2026-11-28T07:34:14.449670076Z","ttl":700,"modifiedIndex":11,"#,
    r#""createdIndex":8},"prevNode":{"key":"/1/dd","dir":true,"#,
    r#""expiration":"2026-11-28T07:30:53.910161007Z","ttl":500,"modifiedIndex":8,"#,
    r#""createdIndex":8},"refresh":true},"#,
    r#"{"action":"set","node":{"key":"/1/\ufffd\ufffd","value":"\ufffd","modifiedIndex":12,"#,
    r#""createdIndex":12}},"#,
    r#"{"action":"set","node":{"key":"/1/a","value":"1","#,
    r#""expiration":"2026-11-28T07:24:14.464117124Z","ttl":100,"modifiedIndex":13,"#,
    r#""createdIndex":13}},"#,
    r#"{"action":"set","node":{"key":"/1/a","value":"1","#,
    r#""expiration":"2026-11-28T07:24:14.471065493Z","ttl":100,"modifiedIndex":14,"#,
    r#""createdIndex":14},"prevNode":{"key":"/1/a","value":"1","#,
    r#""expiration":"2026-11-28T07:24:14.464117124Z","ttl":100,"modifiedIndex":13,"#,
    r#""createdIndex":13},"refresh":true}"#,
    r#"EMPTY],"Size":14,"Front":0,"Back":14,"Capacity":1000},"StartIndex":1,"LastIndex":14}},"#,
    r#""CurrentIndex":14,"Stats":{"getsSuccess":0,"getsFail":15,"setsSuccess":9,"setsFail":0,"#,
    r#""deleteSuccess":2,"deleteFail":0,"updateSuccess":1,"updateFail":0,"createSuccess":2,"#,
    r#""createFail":0,"compareAndSwapSuccess":0,"compareAndSwapFail":0,"#,
    r#""compareAndDeleteSuccess":0,"compareAndDeleteFail":0,"expireCount":0,"watchers":0},"#,
    r#""CurrentVersion":2}"#,
);

fn real() -> String {
    REAL.replace("EMPTY", &",null".repeat(1000 - 14))
}

/// Returns the JSON of a minimal store whose root has `children`.
fn with_children(children: &str, index: u64) -> String {
    format!(r#"{{"Root":{{"Path":"/","Children":{{{children}}}}},"CurrentIndex":{index}}}"#)
}

/// Returns the observable state of `view`, for comparisons.
fn all(view: &V2View) -> (u64, Vec<V2Row>, Vec<V2Event>, [u64; 2], bool) {
    let rows: Vec<V2Row> = view.rows(None).collect();
    let history: Vec<V2Event> = view.history().map(|event| (**event).clone()).collect();
    let stats = view.stats();
    (view.index(), rows, history, [stats.set_success, stats.get_fail], view.has_expiring())
}

/// Asserts that the store round-trips through JSON and through rows.
pub(super) fn check_round_trip(store: &V2Store) {
    let view = store.view();
    let json = view.to_json();
    let read = V2Store::from_json(&json).unwrap();
    assert_eq!(all(&read.view()), all(&view), "{}", String::from_utf8_lossy(&json));
    assert_eq!(read.view().stats(), view.stats());
    assert_eq!(read.view().to_json(), json);
    let (_, rows, history, ..) = all(&view);
    let restored = V2Store::restored(view.index(), view.stats(), rows, history).unwrap();
    assert_eq!(restored.view().to_json(), json);
    // An independent parser must accept the output, unless it hits its own depth limit.
    serde_json::from_slice::<serde_json::Value>(&json).unwrap_or_else(|error| {
        assert!(error.to_string().contains("recursion limit"), "{error}");
        serde_json::Value::Null
    });
}

#[test]
fn real_etcd_snapshot_round_trips() {
    let mut store = V2Store::from_json(real().as_bytes()).unwrap();
    check_round_trip(&store);
    let view = store.view();
    assert_eq!((view.index(), view.stats().get_fail, view.history().count()), (14, 15, 14));
    assert_eq!(event_line(view.history().nth(9).unwrap()), "delete /1/d/ 5/10 was /1/d/ 5/5");
    assert!(view.has_expiring() && view.is_used());
    // The output differs from etcd's only in the clock-dependent `ttl` and the escaping of U+FFFD.
    let mut expected: serde_json::Value = serde_json::from_str(&real()).unwrap();
    let mut written: serde_json::Value = serde_json::from_slice(&view.to_json()).unwrap();
    for json in [&mut expected, &mut written] {
        for event in json["WatcherHub"]["EventHistory"]["Queue"]["Events"].as_array_mut().unwrap() {
            for node in ["node", "prevNode"] {
                if let Some(node) = event.get_mut(node).and_then(|node| node.as_object_mut()) {
                    node.remove("ttl");
                }
            }
        }
    }
    assert_eq!(written, expected);
    let spelled = String::from_utf8(view.to_json()).unwrap();
    assert!(real().replace("\\ufffd", "\u{fffd}").starts_with(&spelled[..2000]));
    let mut sync = request("SYNC", "/");
    sync.time = i64::MAX;
    store.apply(&sync).unwrap();
    let expired: Vec<String> = store
        .take_notices()
        .iter()
        .map(|n| String::from_utf8_lossy(&n.event.node.key).into())
        .collect();
    assert_eq!(expired, ["/1/a", "/1/dd"]);
}

#[test]
fn full_history_round_trips_as_a_ring() {
    let mut store = V2Store::new();
    for _ in 0..1500 {
        store.apply(&parse("PUT /1/a val=x exp=10")).unwrap();
    }
    check_round_trip(&store);
    let json = String::from_utf8(store.view().to_json()).unwrap();
    let ring =
        r#"],"Size":1000,"Front":0,"Back":0,"Capacity":1000},"StartIndex":501,"LastIndex":1500}"#;
    assert!(json.contains(ring));
    // In etcd's ring, the oldest event can be in any slot.
    let mut turned: serde_json::Value = serde_json::from_str(&json).unwrap();
    let queue = &mut turned["WatcherHub"]["EventHistory"]["Queue"];
    queue["Events"].as_array_mut().unwrap().rotate_right(500);
    queue["Front"] = 500.into();
    queue["Back"] = 500.into();
    let turned = V2Store::from_json(turned.to_string().as_bytes()).unwrap();
    assert_eq!(all(&turned.view()), all(&store.view()));
}

#[test]
fn minimal_json_is_accepted() {
    let store = V2Store::from_json(with_children("", 0).as_bytes()).unwrap();
    assert_eq!(store.view().rows(None).count(), 1);
    // etcd 3.6 writes no events, and older versions write times with the local UTC offset.
    let json = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,
        "ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
        "1":{"Path":"/1","ExpireTime":"0001-01-01T01:00:00+01:00","Children":{
        "a\n":{"Value":"\u00e9\ud83d\ude00\ud800","ExpireTime":"2026-01-02T03:04:05.5+01:30",
        "Path":"/1/a\n","ModifiedIndex":2,"CreatedIndex":1,
        "New":[{"a":[1,-2.5e7,true,null,"x"]},[],{}]}}}}},
        "WatcherHub":{"EventHistory":{
        "Queue":{"Events":[null,null],"Size":0,"Front":0,"Back":0,"Capacity":2},
        "StartIndex":0,"LastIndex":0}},"CurrentIndex":2,"Stats":null,"CurrentVersion":2} "#;
    let store = V2Store::from_json(json.as_bytes()).unwrap();
    let node = store.view().get(b"/1/a\n", false).unwrap().node;
    assert_eq!(node.value.as_deref(), Some("\u{e9}\u{1f600}\u{fffd}".as_bytes()));
    assert_eq!(node.expiration_ns, Some(1_767_317_645_500_000_000));
    assert_eq!((node.created_index, node.modified_index), (1, 2));
    check_round_trip(&store);
}

#[test]
fn last_duplicate_name_wins() {
    let child = |path: &str, rest: &str| format!(r#""\ufffd":{{"Path":"{path}"{rest}}}"#);
    let inner = child("/\u{fffd}/\u{fffd}", "");
    let children = [
        child("/\u{fffd}", &format!(r#","Children":{{{inner}}}"#)),
        child("/\u{fffd}", r#","Value":"2""#),
    ];
    let store = V2Store::from_json(with_children(&children.join(","), 0).as_bytes()).unwrap();
    let listing = store.view().get(b"/", true).unwrap();
    let lines: Vec<String> = listing.descendants.iter().map(node_line).collect();
    assert_eq!(lines, ["/\u{fffd}=2 0/0"]);
}

#[test]
fn malformed_json_is_rejected() {
    let event = r#"{"action":"set","node":{"key":"/1/a","modifiedIndex":2}}"#;
    let history = |queue: &str| {
        let rest = r#""Root":{"Path":"/","Children":{}},"CurrentIndex":2"#;
        format!(r#"{{"WatcherHub":{{"EventHistory":{{"Queue":{{{queue}}}}}}},{rest}}}"#)
    };
    let cases = [
        (String::new(), "unexpected end"),
        ("null".into(), "no '{'"),
        ("{}".into(), "the Root field is missing"),
        (with_children("", 0) + "x", "after top-level value"),
        (with_children("", u64::MAX), "is too high"),
        (with_children("", 5).replace("5", "5.5"), "an invalid or out-of-range value"),
        (with_children("", 0).replace("{}", "null"), "not a permanent directory"),
        (with_children(r#""a":null"#, 0), "no '{'"),
        (with_children(r#""a":{}"#, 0), "a node without a path"),
        (with_children(r#""a":{"Path":"/b"}"#, 0), "does not match its position"),
        (with_children(r#""a/b":{"Path":"/a/b"}"#, 0), "an invalid node name"),
        (with_children(r#""":{"Path":"/"}"#, 0), "an invalid node name"),
        (with_children(r#""..":{"Path":"/.."}"#, 0), "an invalid node name"),
        (with_children(r#""a":{"Path":"/a","ModifiedIndex":3}"#, 2), "a node has index 3"),
        (
            with_children(r#""a":{"Path":"/a","ModifiedIndex":-3}"#, 2),
            "an invalid or out-of-range value",
        ),
        (
            with_children(r#""a":{"Path":"/a","ExpireTime":"2500-01-01T00:00:00Z"}"#, 2),
            "range time",
        ),
        (with_children(r#""a":{"Path":"/a",}"#, 2), "beginning of object key"),
        (with_children(r#""a":{"Path":"/a"},"#, 2), "beginning of object key"),
        (with_children(r#""a":{"Path":"/a" "Value":""}"#, 2), "after object key:value pair"),
        (with_children(r#""a":{"Path":"/a","Value":"x"#, 2), "invalid character"),
        (with_children(r#""a":{"Path":"/a","Value":"\x"}"#, 2), "escape"),
        (with_children(r#""a":{"Path":"/a","Value":"\u00g0"}"#, 2), "escape"),
        (history(&format!(r#""Events":[{event},{event}],"Size":2"#)), "event 2 after 2"),
        (history(&format!(r#""Events":[{event}],"Size":2"#)), "beyond its capacity"),
        (history(r#""Events":[null],"Size":1"#), "a history with holes"),
        (history(&format!(r#""Events":[{}null]"#, "null,".repeat(1000))), "too long"),
        (history(&format!(r#""Events":[{}]"#, event.replace("set", "sit"))), "an unknown action"),
        (
            history(&format!(r#""Events":[{}],"Size":1"#, event.replace('2', "3"))),
            "event 3 after 0",
        ),
        (history(&format!(r#""Events":[{}],"Size":1"#, event.replace("set", "get"))), "is a read"),
        (history(r#""Events":[{"action":"set"}]"#), "without an action or a node"),
    ];
    for (json, expected) in cases {
        let error = V2Store::from_json(json.as_bytes()).unwrap_err();
        assert!(error.contains(expected), "{json}: {error}");
    }
    for length in 0..REAL.len() {
        assert!(V2Store::from_json(&REAL.as_bytes()[..length]).is_err());
    }
}

/// Deep nesting must not overflow the stack or exhaust memory, whether or not the input is
/// accepted.
#[test]
fn deep_nesting_is_bounded() {
    let deep = |names: usize| {
        let mut json = r#"{"Root":{"Path":"/","Children":{"#.to_owned();
        let mut path = String::new();
        for _ in 0..names {
            path += "/a";
            json += &format!(r#""a":{{"Path":"{path}","Children":{{"#);
        }
        json + &"}}".repeat(names + 1) + "}"
    };
    let store = V2Store::from_json(deep(MAX_DEPTH).as_bytes()).unwrap();
    check_round_trip(&store);
    let refused = V2Store::from_json(deep(MAX_DEPTH + 1).as_bytes()).unwrap_err();
    assert!(refused.contains("too deep"), "{refused}");
    for nested in ["[", r#"{"a":"#, r#"{"Root":{"#] {
        let json = format!(r#"{{"New":{}"#, nested.repeat(100_000));
        assert!(V2Store::from_json(json.as_bytes()).is_err());
    }
    let path = "/a".repeat(100_000);
    assert!(
        V2Store::from_json(with_children(&format!(r#""a":{{"Path":"{path}"}}"#), 0).as_bytes())
            .is_err()
    );
}

#[test]
fn inconsistent_rows_are_rejected() {
    let dir = |path: &str| V2Row {
        path: Bytes::copy_from_slice(path.as_bytes()),
        created_index: 1,
        modified_index: 1,
        expiration_ns: None,
        value: None,
    };
    let file = |path: &str| V2Row { value: Some(Bytes::new()), ..dir(path) };
    let cases = [
        (vec![], "there is no root"),
        (vec![dir("/a")], "is not the root"),
        (vec![file("/")], "not a permanent directory"),
        (vec![dir("/"), dir("/a/b")], "has no parent directory"),
        (vec![dir("/"), file("/a"), file("/a/b")], "has no parent directory"),
        (vec![dir("/"), dir("/a"), dir("/a.b"), file("/a/b")], "is out of order"),
        (vec![dir("/"), dir("/a"), dir("/a.b"), file("/a.c/b")], "has no parent directory"),
        (vec![dir("/"), dir("/a"), dir("/a")], "is out of order"),
        (vec![dir("/"), dir("/a/")], "is not a valid node path"),
        (vec![dir("/"), dir("a")], "is not a valid node path"),
        (vec![dir("/"), V2Row { modified_index: 3, ..dir("/a") }], "above the store's index"),
    ];
    for (rows, expected) in cases {
        let error = V2Store::restored(2, Default::default(), rows, Vec::new()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let rows = vec![
        dir("/"),
        dir("/a"),
        file("/a/b"),
        dir("/a/c"),
        file("/a/c/d"),
        dir("/a.b"),
        file("/b"),
    ];
    let store = V2Store::restored(2, Default::default(), rows.clone(), Vec::new()).unwrap();
    assert_eq!(store.view().rows(None).collect::<Vec<_>>(), rows);
    assert_eq!(store.view().rows(Some(b"/a/c")).next(), Some(dir("/a/c")));
    assert_eq!(store.view().rows(Some(b"/a/bb")).next(), Some(dir("/a/c")));
    check_round_trip(&store);
}

#[test]
fn store_built_by_requests_round_trips() {
    let store = check(
        "PUT /1/a val=<&> exp=100
        PUT /1/a val=2
        PUT /1/d/_e/f val=3 exp=9
        PUT /1/d prevExist=true exp=20 refresh
        SYNC / time=10
        PUT /1/a prevIndex=9
        DELETE /1/a prevValue=2",
    );
    check_round_trip(&store);
}

#[test]
fn string_escaping_matches_go() {
    let written = |text: &[u8]| {
        let mut out = Vec::new();
        push_json_string(&mut out, text);
        String::from_utf8(out).unwrap()
    };
    assert_eq!(
        written(b"a\"\\/\n\r\t\x08\x0c\x00\x1f\x7f <>&'"),
        "\"a\\\"\\\\/\\n\\r\\t\\u0008\\u000c\\u0000\\u001f\x7f \\u003c\\u003e\\u0026'\""
    );
    assert_eq!(
        written("\u{2028}\u{2029}\u{fffd}\u{e9}\u{1f600}".as_bytes()),
        "\"\\u2028\\u2029\u{fffd}\u{e9}\u{1f600}\""
    );
    assert_eq!(
        written(b"\xff\xe2\x82a\xed\xa0\x80"),
        "\"\\ufffd\\ufffd\\ufffda\\ufffd\\ufffd\\ufffd\""
    );
}
