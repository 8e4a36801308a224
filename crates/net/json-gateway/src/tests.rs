//! Checks request and response conversion against results recorded from etcd 3.7.1.

use std::assert_matches;

use prost::Message as _;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::compare::TargetUnion;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, Compare, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use quoin_api::mvccpb::{Event, KeyValue};
use quoin_api::quoinpb::{AssessResponse, MemberHealth};

use super::*;

fn method(path: &str) -> &'static GatewayMethod {
    let path = format!("/v3/{path}");
    GatewayMethod::at(path.as_bytes()).unwrap_or_else(|| panic!("{path} is not a gateway path"))
}

/// Parses `text` in chunks of `piece` bytes and returns the requests without their gRPC prefixes.
fn read(path: &str, text: &[u8], piece: usize) -> Result<Vec<Vec<u8>>, String> {
    let mut reader = RequestReader::new(method(path));
    let mut requests = Vec::new();
    for part in text.chunks(piece) {
        reader.push(part);
        while let Some(request) = reader.next_request().map_err(|error| error.to_string())? {
            requests.push(request);
        }
    }
    requests.extend(reader.last_request().map_err(|error| error.to_string())?);
    let without_prefix = |request: Vec<u8>| {
        let length = u32::from_be_bytes(request[1..5].try_into().expect("four bytes"));
        assert_eq!((request[0], length as usize), (0, request.len() - 5));
        request[5..].to_vec()
    };
    Ok(requests.into_iter().map(without_prefix).collect())
}

fn one<T: prost::Message + Default>(path: &str, text: &str) -> T {
    let requests = read(path, text.as_bytes(), usize::MAX).unwrap_or_else(|it| panic!("{it}"));
    assert_eq!(
        requests,
        read(path, text.as_bytes(), 1).expect("chunking does not change the result")
    );
    let [request] = &requests[..] else { panic!("{text} is not one request") };
    T::decode(&request[..]).expect("the encoded request decodes")
}

#[test]
fn routes_lead_to_their_methods() {
    assert_eq!(GatewayMethod::all().count(), 59);
    assert_eq!(method("kv/lease/revoke").grpc_path(), "/etcdserverpb.Lease/LeaseRevoke");
    let flows = ["kv/put", "election/observe", "watch"].map(|path| method(path).streaming());
    assert_eq!(flows, [Streaming::Unary, Streaming::Server, Streaming::Bidi]);
    for path in ["/v3/kv/range/", "/v3/lock", "/v3/", "/v2/keys", "/v3/\u{e9}"] {
        assert!(GatewayMethod::at(path.as_bytes()).is_none(), "{path}");
    }
}

#[test]
fn requests_accept_all_protojson_spellings() {
    let range = |limit, text: &str| {
        let found = one::<RangeRequest>("kv/range", text);
        let key = "a".into();
        assert_eq!(found, RangeRequest { key, limit, ..RangeRequest::default() }, "{text}");
    };
    range(0, r#" { "key" : "YQ==" , "nothing" : { "a" : [ 1 , { "b" : null } ] } }"#);
    range(5, r#"{"key":"YQ==","limit":5}"#);
    range(5, r#"{"key":"YQ","limit":"5"}"#);
    range(100, r#"{"key":"YR==","limit":1e2}"#);
    range(1, r#"{"key":"YQ==","limit":"10e-1"}"#);
    range(-5, r#"{"key":"YQ==","limit":"-0.5E+1"}"#);
    range(5, r#"{"key":"YQ==","limit":"5,6"}"#);
    range(0, r#"{"k\u0065y":"YQ==","limit":null,"sort_order":"NOPE","sortTarget":"0"}"#);
    range(i64::MIN, r#"{"key":"YQ==","limit":-9223372036854775808}"#);

    let found = one::<RangeRequest>("kv/range", r#"{"rangeEnd":"_-==","sortOrder":2.0}"#);
    let range_end = vec![0xff].into();
    assert_eq!(found, RangeRequest { range_end, sort_order: 2, ..RangeRequest::default() });
    let found = one::<RangeRequest>("kv/range", r#"{"range_end":"/+==","sort_order":"DESCEND"}"#);
    assert_eq!((found.range_end, found.sort_order), (vec![0xff].into(), 2));

    let text = r#"{"compare":[{"key":"YQ==","version":null,"mod_revision":0}, {}],
        "success":[{"requestPut":{"key":"YQ==","lease":"7"}}],"failure":null}"#;
    let target_union = Some(TargetUnion::ModRevision(0));
    let compare = Compare { key: "a".into(), target_union, ..Compare::default() };
    let put = PutRequest { key: "a".into(), lease: 7, ..PutRequest::default() };
    let expected = TxnRequest {
        compare: vec![compare, Compare::default()],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    assert_eq!(one::<TxnRequest>("kv/txn", text), expected);

    let alarm = one::<AlarmRequest>("maintenance/alarm", r#"{"action":"ACTIVATE","alarm":77}"#);
    assert_eq!((alarm.action(), alarm.alarm), (AlarmAction::Activate, 77));
}

/// The messages are etcd 3.7.1's. Some etcd builds use a different space character after `proto:`.
#[test]
fn invalid_requests_fail_with_etcd_messages() {
    for (path, text, reason) in [
        ("kv/range", "{", "unexpected EOF"),
        ("kv/range", "{\"key\":\"YQ==\"", "unexpected EOF"),
        ("kv/range", "x", "invalid character 'x' looking for beginning of value"),
        ("kv/range", "{\"key\" 1}", "invalid character '1' after object key"),
        ("kv/range", "null", "proto: syntax error (line 1:1): unexpected token null"),
        ("kv/range", "5", "proto: syntax error (line 1:1): unexpected token 5"),
        ("kv/range", " \"a\"", "proto: syntax error (line 1:1): unexpected token \"a\""),
        ("kv/range", "[]", "proto: syntax error (line 1:1): unexpected token ["),
        ("kv/range", "{\"key\":5}", "proto: (line 1:8): invalid value for bytes field key: 5"),
        ("kv/range", "{\"key\":{}}", "proto: (line 1:8): invalid value for bytes field key: {"),
        (
            "kv/range",
            "\n{\n \"limit\": \"x\"}",
            "proto: (line 2:11): invalid value for int64 field limit: \"x\"",
        ),
        (
            "kv/range",
            "{\"\u{e9}\":1,\"key\":5}",
            "proto: (line 1:14): invalid value for bytes field key: 5",
        ),
        (
            "kv/range",
            "{\"rangeEnd\":\"YQ==\",\"range_end\":null}",
            "proto: (line 1:20): duplicate field \"range_end\"",
        ),
        (
            "kv/range",
            "{\"sort_order\":[]}",
            "proto: (line 1:15): invalid value for enum field sortOrder: [",
        ),
        (
            "kv/txn",
            "{\"compare\":[{\"version\":\"0\",\"mod_revision\":5}]}",
            "proto: (line 1:28): error parsing \"mod_revision\", oneof \
             etcdserverpb.Compare.target_union is already set",
        ),
        (
            "kv/txn",
            "{\"compare\":[null]}",
            "proto: syntax error (line 1:13): unexpected token null",
        ),
        ("kv/txn", "{\"compare\":{}}", "proto: syntax error (line 1:12): unexpected token {"),
        ("auth/user/add", "{\"name\":\"\\ud800x\"}", "proto: unexpected EOF"),
        (
            "auth/user/add",
            "{\"name\":\"\\ud800\\u0041abcdef\"}",
            "proto: syntax error (line 1:9): invalid escape code \"\\\\u0041\" in string",
        ),
        (
            "cluster/member/add",
            "{\"peerURLs\":[\"a\",null]}",
            "proto: (line 1:18): invalid value for string field peerURLs: null",
        ),
    ] {
        for piece in [1, 7, usize::MAX] {
            assert_eq!(read(path, text.as_bytes(), piece), Err(reason.to_owned()), "{text}");
        }
    }
}

#[test]
fn invalid_values_fail_with_etcd_messages() {
    let numbers =
        ["1.5", "9223372036854775808", "\"5x\"", "\"05\"", "\" 5\"", "\"\"", "\"+8\"", "1E400"];
    let others = ["true", "\"1e400\"", "\"0x5\"", "\"5e\"", "\"-\"", "\"null\""];
    for value in numbers.into_iter().chain(others) {
        let reason = format!("proto: (line 1:10): invalid value for int64 field limit: {value}");
        assert_eq!(read("kv/range", format!("{{\"limit\":{value}}}").as_bytes(), 1), Err(reason));
    }
    for value in ["\"YQ=\"", "\"Y\"", "\"Y*==\"", "\"Y\\nQ==\"", "\"YQ==YQ==\"", "[\"YQ==\"]"] {
        let raw = if value.starts_with('[') { "[" } else { value };
        let reason = format!("proto: (line 1:8): invalid value for bytes field key: {raw}");
        assert_eq!(read("kv/range", format!("{{\"key\":{value}}}").as_bytes(), 1), Err(reason));
    }
    let reason = "proto: syntax error (line 1:6): invalid UTF-8 in string".to_owned();
    assert_eq!(read("kv/range", b"{\"x\":\"\xff\"}", 1), Err(reason));
}

/// Each nesting level uses stack in every downstream decoder.
#[test]
fn depth_is_bounded() {
    let nested = |depth: usize| {
        let open = "{\"success\":[{\"request_txn\":".repeat(depth);
        format!("{open}{{}}{}", "}]}".repeat(depth))
    };
    let found = one::<TxnRequest>("kv/txn", &nested(49));
    assert_eq!(found.success.len(), 1);
    let reason = "proto: exceeded max recursion depth".to_owned();
    assert_eq!(read("kv/txn", nested(50).as_bytes(), usize::MAX), Err(reason));
    let unknown = |depth: usize| format!("{{\"x\":{}{}}}", "[".repeat(depth), "]".repeat(depth));
    assert_eq!(read("kv/txn", unknown(9_999).as_bytes(), usize::MAX), Ok(vec![Vec::new()]));
    let reason = "invalid character '[' exceeded max depth".to_owned();
    assert_eq!(read("kv/txn", unknown(10_000).as_bytes(), usize::MAX), Err(reason));
}

#[test]
fn stream_body_holds_consecutive_requests() {
    let text = r#"{"create_request":{"key":"YQ=="}} {"progressRequest":{}}{}"#;
    let requests = read("watch", text.as_bytes(), 5).expect("all requests are valid");
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let first = WatchRequest::decode(&requests[0][..]).expect("the encoded request decodes");
    assert_eq!(first.request_union, Some(RequestUnion::CreateRequest(create)));
    assert_eq!(requests.len(), 3);
    assert_eq!(read("watch", b" \n", 1), Ok(Vec::new()));
}

/// A newline after a watch request must not count as the start of the next request. Otherwise an
/// idle watch hits the two-minute timeout for partial requests.
#[test]
fn whitespace_between_requests_is_not_buffered() {
    let mut reader = RequestReader::new(method("watch"));
    reader.push(b"{}\n");
    assert_matches!(reader.next_request(), Ok(Some(_)));
    assert_eq!((reader.next_request(), reader.buffered_bytes()), (Ok(None), 0));
    reader.push(b" {");
    assert_eq!((reader.next_request(), reader.buffered_bytes()), (Ok(None), 2));
}

/// Converts `messages` to JSON, feeding the writer chunks of `piece` bytes.
fn write(path: &str, messages: &[Vec<u8>], piece: usize) -> String {
    let mut writer = ResponseWriter::new(method(path));
    let framed = messages.iter().flat_map(|message| {
        let length = u32::try_from(message.len()).expect("the message is short").to_be_bytes();
        [&[0], &length[..], &message[..]].concat()
    });
    let mut out = Vec::new();
    for part in framed.collect::<Vec<u8>>().chunks(piece) {
        writer.write(part, &mut out).expect("the responses are valid");
    }
    assert!(writer.is_complete());
    String::from_utf8(out).expect("the JSON is UTF-8")
}

fn check<T: prost::Message>(path: &str, messages: &[T], expected: &str) {
    let messages: Vec<_> = messages.iter().map(prost::Message::encode_to_vec).collect();
    for piece in [1, 2, 7, usize::MAX] {
        assert_eq!(write(path, &messages, piece), expected, "in pieces of {piece}");
    }
}

#[test]
fn responses_match_etcd() {
    let header = ResponseHeader {
        cluster_id: 14_841_639_068_965_178_418,
        member_id: 10_276_657_743_932_975_437,
        revision: 4,
        raft_term: 2,
    };
    let kv = KeyValue {
        key: "a".into(),
        value: vec![0x6b, 0xef, 0xdb].into(),
        version: 1,
        create_revision: 4,
        mod_revision: 4,
        lease: 0,
    };
    let head = "\"header\":{\"cluster_id\":\"14841639068965178418\",\
                \"member_id\":\"10276657743932975437\",\"revision\":\"4\",\"raft_term\":\"2\"}";
    let pair = "{\"key\":\"YQ==\",\"create_revision\":\"4\",\"mod_revision\":\"4\",\
                \"version\":\"1\",\"value\":\"a+/b\"}";
    let kvs = vec![kv.clone(), kv.clone()];
    let range = RangeResponse { header: Some(header), kvs, count: 2, more: false };
    let expected = format!("{{{head},\"kvs\":[{pair},{pair}],\"count\":\"2\"}}");
    check("kv/range", std::slice::from_ref(&range), &expected);

    let range =
        RangeResponse { header: Some(ResponseHeader::default()), ..RangeResponse::default() };
    let responses = vec![ResponseOp { response: Some(Response::ResponseRange(range)) }];
    let txn = TxnResponse { header: Some(header), succeeded: true, responses };
    let inner = "\"responses\":[{\"response_range\":{\"header\":{}}}]";
    check("kv/txn", &[txn], &format!("{{{head},\"succeeded\":true,{inner}}}"));

    let alarms = [77, 1].map(|alarm| AlarmMember { member_id: 5, alarm }).to_vec();
    let expected = "{\"alarms\":[{\"memberID\":\"5\",\"alarm\":77},\
                    {\"memberID\":\"5\",\"alarm\":\"NOSPACE\"}]}";
    check("maintenance/alarm", &[AlarmResponse { header: None, alarms }], expected);
    check("maintenance/defragment", &[AlarmResponse::default()], "{}");

    let created = WatchResponse { created: true, ..WatchResponse::default() };
    let cancel_reason = "a \"b\"\n".to_owned();
    let events = vec![Event { kv: Some(kv), ..Event::default() }];
    let event = WatchResponse { events, cancel_reason, ..WatchResponse::default() };
    let expected = format!(
        "{{\"result\":{{\"created\":true}}}}\n\
         {{\"result\":{{\"cancel_reason\":\"a \\\"b\\\"\\n\",\"events\":[{{\"kv\":{pair}}}]}}}}\n"
    );
    check("watch", &[created, event], &expected);
}

#[test]
fn malformed_responses_are_rejected() {
    for message in [
        // In order: a header longer than its message, a truncated varint, an overlong varint, a
        // group, and a header encoded as a number.
        &[0x0a, 0x05, 0x08][..],
        &[0x18, 0xff],
        &[0x18, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x0b, 0x00],
        &[0x08, 0x05],
    ] {
        let length = u32::try_from(message.len()).expect("the message is short").to_be_bytes();
        let framed = [&[0], &length[..], message].concat();
        let mut writer = ResponseWriter::new(method("kv/range"));
        let written = framed.iter().try_for_each(|byte| writer.write(&[*byte], &mut Vec::new()));
        assert_eq!(written, Err(MalformedResponse), "{message:?}");
    }
}

#[test]
fn errors_match_etcd_format() {
    assert_eq!(status_json(3, "a \"b\""), r#"{"code":3,"message":"a \"b\""}"#);
    assert_eq!(status_json(2, ""), r#"{"code":2}"#);
    let line = r#"{"error":{"code":4,"grpc_code":4,"message":"x"}}"#;
    assert_eq!(stream_error_json(4, "x"), format!("{line}\n"));
    assert_eq!([0, 3, 5, 8, 14, 77].map(http_status), [200, 400, 404, 429, 503, 500]);
}

#[test]
fn repeated_numbers_are_written_as_arrays() {
    let member =
        MemberHealth { unreachable: vec![0, 300], lagging: vec![7], ..MemberHealth::default() };
    let response = AssessResponse {
        evidence: vec![member],
        impaired: vec![u64::MAX],
        ..AssessResponse::default()
    };
    let expected = concat!(
        r#"{"evidence":[{"unreachable":["0","300"],"lagging":["7"]}],"#,
        r#""impaired":["18446744073709551615"]}"#
    );
    check("quoin/assess", &[response], expected);
}
