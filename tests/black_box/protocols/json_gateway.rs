//! Tests the JSON gateway by sending the same requests to etcd and quoin, over every protocol.
//!
//! The reference must be etcd 3.7: older versions respond differently to malformed requests and to
//! other methods and paths.

use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::http;
use quoin_tests::http::{Connection, RESPONSE_TIMEOUT, Request, Response};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::rng::Rng;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use serde_json::Value;
use tungstenite::{Message, WebSocket};

const REQUESTS: usize = 600;

/// A single-member cluster and an HTTP connection to it.
struct SingleMember {
    url: String,
    connection: Connection,
    _cluster: Cluster,
}

impl SingleMember {
    fn start(program: &std::path::Path, settings: &[(&'static str, &str)]) -> Self {
        let (_cluster, url) = Cluster::alone_by_flags(program, "gateway", settings);
        Self { connection: Connection::new(&url), url, _cluster }
    }

    fn send(&mut self, request: &Request) -> Response {
        let answer = self.connection.send(request);
        answer.unwrap_or_else(|error| panic!("{} {}: {error}", request.method, request.target))
    }

    fn post(&mut self, path: &str, json: &str) -> Response {
        self.send(&post(path, json))
    }
}

fn post(path: &str, json: &str) -> Request {
    Request::new("POST", &format!("/v3/{path}")).body("application/json", json)
}

/// Formats a response for comparison, without the fields that vary by cluster or over time.
fn normalized(response: &Response) -> String {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                for own in ["cluster_id", "member_id", "raft_term", "error"] {
                    if !fields.get(own).is_some_and(Value::is_object) {
                        fields.remove(own);
                    }
                }
                // etcd 3.7 no longer repeats the code of a stream's error.
                if fields.get("grpc_code") == fields.get("code") {
                    fields.remove("grpc_code");
                }
                // Here `TTL` is the remaining time, which varies.
                if fields.contains_key("grantedTTL") {
                    fields.remove("TTL");
                }
                fields.values_mut().for_each(strip);
            }
            Value::Array(values) => values.iter_mut().for_each(strip),
            _ => {}
        }
    }
    // Some builds of Go's protobuf library print a non-breaking space here.
    let text = response.text().replace("proto:\u{a0}", "proto: ");
    let mut normalized = String::new();
    for line in text.lines() {
        match serde_json::from_str(line) {
            Ok(mut value) => {
                strip(&mut value);
                normalized.push_str(&format!("{value}\n"));
            }
            Err(_) => normalized.push_str(&format!("{line}\n")),
        }
    }
    let header = |name| response.head.header(name).unwrap_or_default();
    let names = ["Content-Type", "Grpc-Metadata-Content-Type", "Location", "WWW-Authenticate"];
    format!("{} {:?}\n{normalized}", response.head.status, names.map(header))
}

/// Candidate JSON values for a field: valid ones, then unusual or invalid ones.
type Values = (&'static [&'static str], &'static [&'static str]);

const KEYS: Values = (
    &["\"YQ==\"", "\"Yg==\"", "\"YWI=\"", "\"AA==\""],
    &[
        "\"YQ\"",
        "\"_-==\"",
        "\"YQ=\"",
        "\"Y\"",
        "5",
        "[\"YQ==\"]",
        "{}",
        "\"\\u0059Q\"",
        "null",
        "\"\"",
    ],
);
const NUMBERS: Values = (
    &["0", "\"0\"", "1", "\"2\"", "3", "\"5\"", "null"],
    &["1.0", "\"1e0\"", "10e-1", "\"x\"", "true", "1.5", "-1", "\"\"", "9223372036854775808", "[]"],
);
const FLAGS: Values = (&["true", "false"], &["\"true\"", "1", "null", "{}"]);
const ORDERS: Values = (
    &["\"ASCEND\"", "\"DESCEND\"", "1", "2"],
    &["\"NOPE\"", "99", "\"1\"", "2.0", "[]", "null", "-1"],
);
const RESULTS: Values = (&["\"EQUAL\"", "\"GREATER\"", "2", "3"], &["\"NOPE\"", "99", "true"]);
const TARGETS: Values = (&["\"VERSION\"", "0"], &["\"MOD\"", "1", "3", "\"nope\"", "-1"]);
const IDS: Values = (&["\"7\"", "8", "\"9\""], &["\"+8\"", "\"0x7\"", "{}"]);

/// Generates a JSON object with a random subset of `fields`. `is_odd` mixes in unusual values and
/// unknown or duplicate fields.
fn object(rng: &mut Rng, fields: &[(&str, Values)], is_odd: bool) -> String {
    let mut text = Vec::new();
    for &(name, (usual, odd)) in fields {
        if !rng.chance(if name == "key" { 97 } else { 50 }) {
            continue;
        }
        let values = if is_odd && rng.chance(20) { odd } else { usual };
        let value = rng.pick(values);
        let mut words = name.split('_');
        let camel = words.next().unwrap_or_default().to_owned();
        let camel = words.fold(camel, |camel, word| {
            let (first, rest) = word.split_at(1);
            camel + &first.to_ascii_uppercase() + rest
        });
        let name = if rng.chance(50) { name } else { &camel };
        text.push(format!("\"{name}\" : {value}"));
    }
    if is_odd && rng.chance(10) {
        text.push("\"nothing\":[{\"a\":null},\"\u{e9}\"]".to_owned());
    }
    if is_odd && rng.chance(5) {
        text.extend(text.first().cloned());
    }
    format!("{{{}}}", text.join(","))
}

fn put(rng: &mut Rng, is_odd: bool) -> String {
    let fields = [("key", KEYS), ("value", KEYS), ("lease", IDS), ("prev_kv", FLAGS)];
    let count = if rng.chance(20) { 4 } else { 2 };
    object(rng, &fields[..count], is_odd)
}

fn range(rng: &mut Rng, is_odd: bool) -> String {
    let fields = [
        ("key", KEYS),
        ("range_end", KEYS),
        ("limit", NUMBERS),
        ("revision", NUMBERS),
        ("sort_order", ORDERS),
        ("serializable", FLAGS),
        ("count_only", FLAGS),
        ("min_mod_revision", NUMBERS),
    ];
    object(rng, &fields, is_odd)
}

fn txn(rng: &mut Rng, is_odd: bool, depth: usize) -> String {
    let compare = [("key", KEYS), ("result", RESULTS), ("target", TARGETS)];
    let union: &[_] = &[("version", NUMBERS), ("mod_revision", NUMBERS), ("value", KEYS)];
    let union = if is_odd { union } else { &union[..1] };
    let mut lists = vec![String::new(); 3];
    for _ in 0..rng.below(3) {
        let (first, second) = (object(rng, &compare, is_odd), object(rng, union, is_odd));
        let joined = format!("{},{}", &first[..first.len() - 1], &second[1..]);
        lists[0].push_str(&format!("{},", joined.replace("{,", "{").replace(",}", "}")));
    }
    for list in &mut lists[1..] {
        for _ in 0..rng.below(3) {
            let operation = match rng.below(4) {
                0 => format!("{{\"request_put\":{}}}", put(rng, is_odd)),
                1 => format!("{{\"requestRange\":{}}}", range(rng, is_odd)),
                2 if depth < 3 => format!("{{\"request_txn\":{}}}", txn(rng, is_odd, depth + 1)),
                _ => {
                    let delete = object(rng, &[("key", KEYS), ("range_end", KEYS)], is_odd);
                    format!("{{\"request_delete_range\":{delete}}}")
                }
            };
            list.push_str(&format!("{operation},"));
        }
    }
    let [compare, success, failure] = &lists[..] else { panic!("there are three lists") };
    let list = |text: &str| text.trim_end_matches(',').to_owned();
    format!(
        "{{\"compare\":[{}],\"success\":[{}],\"failure\":[{}]}}",
        list(compare),
        list(success),
        list(failure)
    )
}

/// Generates a random request, as path and JSON, that has the same effect on both servers.
fn draw(rng: &mut Rng, is_odd: bool) -> (&'static str, String) {
    let lease = [("ID", IDS)];
    let (path, json) = match rng.below(12) {
        0..3 => ("kv/put", put(rng, is_odd)),
        3..6 => ("kv/range", range(rng, is_odd)),
        6 => {
            let fields = [("key", KEYS), ("range_end", KEYS), ("prev_kv", FLAGS)];
            ("kv/deleterange", object(rng, &fields, is_odd))
        }
        7 | 8 => ("kv/txn", txn(rng, is_odd, 0)),
        9 => ("lease/grant", format!("{{\"TTL\":1000,{}", &object(rng, &lease, false)[1..])),
        // The response to a malformed keep-alive differs from etcd's. See `differences.txt`.
        10 if rng.chance(50) => ("lease/keepalive", object(rng, &lease, false)),
        10 => {
            let path = *rng.pick(&["lease/timetolive", "kv/lease/timetolive"]);
            (path, object(rng, &lease, is_odd))
        }
        _ => (*rng.pick(&["lease/revoke", "kv/lease/revoke"]), object(rng, &lease, is_odd)),
    };
    let json = json.replace(",}", "}");
    // Without an ID, each server would choose a different one.
    let json = if json == "{\"TTL\":1000}" { "{\"TTL\":1000,\"ID\":7}".to_owned() } else { json };
    if is_odd && path != "lease/keepalive" && rng.chance(3) {
        let cut = rng.below(json.len() as u64) as usize;
        return (path, json.chars().take(cut).collect());
    }
    (path, json)
}

/// Edge cases of etcd 3.7's gateway, as (method, target, body).
const EDGE_CASES: &[(&str, &str, &str)] = &[
    ("GET", "/v3/kv/range", ""),
    ("PUT", "/v3/kv/range", "{}"),
    ("HEAD", "/v3/kv/range", ""),
    ("OPTIONS", "/v3/kv/range", ""),
    ("POST", "/v3/kv/range/", "{}"),
    ("POST", "/v3/kv/nothing", "{}"),
    ("POST", "/v3/kv/range%2f", "{}"),
    ("POST", "/v3//kv/range", "{}"),
    ("POST", "/v3", "{}"),
    ("GET", "/v3?a=b", ""),
    ("GET", "/v3/", ""),
    ("POST", "/v3alpha/kv/range", "{\"key\":\"YQ==\"}"),
    ("POST", "/v3beta/kv/range", "{\"key\":\"YQ==\"}"),
    ("POST", "/v3/kv/r%61nge?x=y", "{\"key\":\"YQ==\"}"),
    ("POST", "/v3/kv/range", ""),
    ("POST", "/v3/kv/range", " \n"),
    ("POST", "/v3/kv/range", "{\"key\":\"YQ==\"} {\"key\":5}"),
    ("POST", "/v3/kv/range", "{\"key\":\"YQ==\"}x"),
    ("POST", "/v3/kv/range", "null"),
    ("POST", "/v3/kv/range", "5"),
    ("POST", "/v3/kv/range", "\"YQ==\""),
    ("POST", "/v3/kv/range", "\n{\n \"limit\": \"x\"}"),
    ("POST", "/v3/kv/range", "{\"k\u{e9}y\":1,\"key\":5}"),
    ("POST", "/v3/lease/keepalive", ""),
    ("POST", "/v3/lease/keepalive", "{\"ID\":7}{\"ID\":\"8\"} {\"ID\":9}"),
    ("POST", "/v3/maintenance/alarm", "{\"action\":\"GET\",\"alarm\":\"NONE\"}"),
    ("POST", "/v3/maintenance/alarm", "{\"action\":\"ACTIVATE\",\"memberID\":5,\"alarm\":77}"),
    ("POST", "/v3/maintenance/defragment", "{}"),
    ("POST", "/v3/maintenance/hashkv", "{\"revision\":\"99999\"}"),
    ("POST", "/v3/maintenance/transfer-leadership", "{\"targetID\":-1}"),
    ("POST", "/v3/maintenance/transfer-leadership", "{\"targetID\":123}"),
    ("POST", "/v3/cluster/member/add", "{\"peerURLs\":[\"a\",null]}"),
    ("POST", "/v3/cluster/member/remove", "{\"ID\":\"5\"}"),
    ("POST", "/v3/kv/compaction", "{\"revision\":10000}"),
    ("POST", "/v3/kv/compaction", "{\"revision\":2,\"physical\":true}"),
];

#[test]
fn gateway_responses_match_etcd() {
    let program = reference_etcd();
    let mut reference = SingleMember::start(&program, &[]);
    let mut subject = SingleMember::start(&subject_etcd(), &[]);
    let mut rng = Rng::new(Rng::seed_of_run("gateway"));
    let mut answered = 0;
    for number in 0..REQUESTS {
        let (path, json) = draw(&mut rng, number % 2 == 1);
        let expected = reference.post(path, &json);
        answered += usize::from(expected.head.status == 200);
        let found = normalized(&subject.post(path, &json));
        assert_eq!(found, normalized(&expected), "{number}: {path} {json}");
    }
    // Enough requests must be valid to exercise the store.
    assert!(answered > REQUESTS / 3, "{answered} of {REQUESTS}");
    for &(method, target, json) in EDGE_CASES {
        let request = Request::new(method, target).body("application/json", json);
        let expected = normalized(&reference.send(&request));
        assert_eq!(normalized(&subject.send(&request)), expected, "{method} {target} {json}");
    }
    let range = |name, value| post("kv/range", "{\"key\":\"YQ==\"}").header(name, value);
    for (name, value) in [
        ("Grpc-Timeout", "5x"),
        ("Grpc-Timeout", "5S"),
        ("Grpc-Metadata-HasLeader", "true"),
        ("Grpc-Metadata-Content-Type", "text/plain"),
        ("X-HTTP-Method-Override", "GET"),
    ] {
        let request = range(name, value);
        let expected = normalized(&reference.send(&request));
        assert_eq!(normalized(&subject.send(&request)), expected, "{name}: {value}");
    }
    // The first size exceeds the request limit, and the second the gRPC message limit.
    for bytes in [1_800_000, 3_000_000] {
        let json = format!("{{\"key\":\"YQ==\",\"value\":\"{}\"}}", "AAAA".repeat(bytes / 3));
        let expected = normalized(&reference.post("kv/put", &json));
        assert_eq!(normalized(&subject.post("kv/put", &json)), expected, "{bytes} bytes");
    }
}

/// Appends the stream's chunks to `lines` until they contain `text`.
fn read_until(connection: &mut Connection, lines: &mut Vec<u8>, text: &str) {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while !String::from_utf8_lossy(lines).contains(text) {
        assert!(Instant::now() < deadline, "no {text} in {}", String::from_utf8_lossy(lines));
        connection.poll().expect("the stream stays open");
        connection.take_chunks(lines).expect("valid chunked encoding");
    }
}

#[test]
fn watch_streams_json_lines() {
    for program in [reference_etcd(), subject_etcd()] {
        let mut member = SingleMember::start(&program, &[]);
        let mut watch = Connection::new(&member.url);
        let json = "{\"create_request\":{\"key\":\"YQ==\"}}";
        let head = watch.open(&post("watch", json), Instant::now() + RESPONSE_TIMEOUT);
        let head = head.expect("the watch is created");
        assert_eq!((head.status, head.header("Content-Type")), (200, Some("application/json")));
        let mut lines = Vec::new();
        read_until(&mut watch, &mut lines, "\"created\":true}}\n");
        for value in ["\"eA==\"", "\"eQ==\""] {
            member.post("kv/put", &format!("{{\"key\":\"YQ==\",\"value\":{value}}}"));
            read_until(&mut watch, &mut lines, value);
        }
        let text = String::from_utf8_lossy(&lines);
        assert!(text.lines().all(|line| line.starts_with("{\"result\":{\"header\":{")), "{text}");
    }
}

fn open_websocket(url: &str, path: &str) -> WebSocket<TcpStream> {
    http::websocket(url, Request::new("GET", path).header("Connection", "keep-alive, Upgrade"))
}

/// Browsers need a WebSocket for watches: over plain HTTP they cannot send a second request on a
/// stream after its first response.
#[test]
fn websocket_watch_is_bidirectional() {
    for program in [reference_etcd(), subject_etcd()] {
        let mut member = SingleMember::start(&program, &[]);
        let mut socket = open_websocket(&member.url, "/v3/watch");
        let read = |socket: &mut WebSocket<_>| socket.read().expect("the stream stays open");
        for key in ["YQ==", "Yg=="] {
            let create = format!("{{\"create_request\":{{\"key\":\"{key}\"}}}}");
            socket.send(Message::text(create)).expect("the stream stays open");
            assert!(read(&mut socket).to_string().ends_with("\"created\":true}}"));
            member.post("kv/put", &format!("{{\"key\":\"{key}\",\"value\":\"eA==\"}}"));
            assert!(read(&mut socket).to_string().contains("\"value\":\"eA==\""));
        }
        socket.close(None).expect("the socket is open");
    }
    let mut member = SingleMember::start(&subject_etcd(), &[]);
    let refused = Request::new("GET", "/v3/watch").header("Connection", "upgrade");
    let refused = member.send(&refused.header("Upgrade", "websocket"));
    assert_eq!((refused.head.status, &refused.text()[..]), (400, "Bad Request\n"));
}

/// etcd's gateway sends all its RPCs over one connection, so `--max-concurrent-streams` limits
/// them.
#[test]
fn requests_over_the_stream_limit_wait() {
    for program in [subject_etcd(), reference_etcd()] {
        let mut member = SingleMember::start(&program, &[("max-concurrent-streams", "2")]);
        let mut watches = [Connection::new(&member.url), Connection::new(&member.url)];
        for watch in &mut watches {
            let create = post("watch", "{\"create_request\":{\"key\":\"YQ==\"}}");
            watch.open(&create, Instant::now() + RESPONSE_TIMEOUT).expect("a stream is available");
        }
        let range = post("kv/range", "{\"key\":\"YQ==\"}");
        let waits = member.connection.send_within(&range, Duration::from_secs(1));
        assert!(waits.is_err(), "{waits:?}");
        drop(watches);
        assert_eq!(member.send(&range).head.status, 200);
    }
}

/// Returns the current value of a metric.
fn metric(member: &mut SingleMember, name: &str) -> f64 {
    let page = member.send(&Request::new("GET", "/metrics")).text();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("there is no {name}"))
}

/// An empty watch request, like a contended lock, blocks without sending a response. The server
/// must still close the connection when the client disconnects.
#[test]
fn client_disconnect_frees_a_blocked_connection() {
    let mut member = SingleMember::start(&subject_etcd(), &[]);
    let before = metric(&mut member, "quoin_client_connections");
    let mut waiting: Vec<_> = (0..10).map(|_| Connection::new(&member.url)).collect();
    for connection in &mut waiting {
        let opened = connection.open(&post("watch", " "), Instant::now());
        assert!(opened.is_err(), "an empty watch request gets no response");
    }
    drop(waiting);
    let open = || metric(&mut member, "quoin_client_connections");
    wait::until_value("the connections are closed", open, |open| *open <= before);
}

#[test]
fn large_request_is_read_before_it_is_rejected() {
    let mut member = SingleMember::start(&subject_etcd(), &[]);
    let json = format!("{{\"key\":\"YQ==\",\"value\":\"{}\"}}", "A".repeat(30_000_000));
    let response = member.post("kv/put", &json);
    assert_eq!(response.head.status, 429);
    assert!(response.text().contains(&format!("({} vs. ", json.len())), "{}", response.text());
}

/// The gateway streams responses, so their size is not limited.
#[test]
fn large_responses_are_complete() {
    let mut member = SingleMember::start(&subject_etcd(), &[]);
    let value = "QUJD".repeat(250_000);
    for key in ["MA==", "MQ==", "Mg==", "Mw==", "NA=="] {
        let put = member.post("kv/put", &format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"));
        assert_eq!(put.head.status, 200);
    }
    let answer = member.post("kv/range", "{\"key\":\"AA==\",\"range_end\":\"AA==\"}").text();
    let answer: Value = serde_json::from_str(&answer).expect("valid JSON");
    assert_eq!(answer["count"], "5");
    let kvs = answer["kvs"].as_array().expect("there are keys");
    assert!(kvs.len() == 5 && kvs.iter().all(|kv| kv["value"] == value.as_str()));
    let snapshot = member.post("maintenance/snapshot", "{}").text();
    let last = snapshot.lines().last().expect("there are lines");
    assert!(last.starts_with("{\"result\":{"), "{last}");
    assert!(snapshot.len() > 5 * value.len(), "{}", snapshot.len());
}

/// Posts JSON with curl. Returns the response body, followed by the status code and HTTP version.
fn curl(options: &[&str], url: &str, json: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-s", "-m", "20", "-w", " %{http_code} %{http_version}", "-d", json]);
    let output = command.args(options).arg(url).output().expect("curl is installed");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn gateway_serves_http1_and_http2_with_and_without_tls() {
    let dir = TempDir::new("gateway-tls");
    let authority = CertificateAuthority::new(&dir.join("ca"));
    authority.sign("server", "DNS:localhost,IP:127.0.0.1");
    let secure = format!("https://127.0.0.1:{}", free_port());
    let plain = format!("http://127.0.0.1:{}", free_port());
    // One port can serve both TLS and plaintext.
    let both = secure.replace("https://", "http://");
    let member = SingleMember::start(
        &subject_etcd(),
        &[
            ("cert-file", &authority.path("server.pem")),
            ("key-file", &authority.path("server.key")),
            ("listen-client-urls", &format!("{secure},{plain},{both}")),
            ("advertise-client-urls", &secure),
        ],
    );
    drop(member.connection);
    let authority = authority.path("ca.pem");
    let trusted = |option| [option, "--cacert", &authority[..]];
    let (put, range) = ("{\"key\":\"YQ==\",\"value\":\"Yg==\"}", "{\"key\":\"YQ==\"}");
    for (options, url, version) in [
        (trusted("--http1.1"), &secure, "1.1"),
        (trusted("--http2"), &secure, "2"),
        (trusted("--http1.1"), &plain, "1.1"),
        (trusted("--http2-prior-knowledge"), &plain, "2"),
        (trusted("--http1.1"), &both, "1.1"),
        (trusted("--http2-prior-knowledge"), &both, "2"),
    ] {
        let answer = curl(&options, &format!("{url}/v3/kv/put"), put);
        assert!(answer.ends_with(&format!(" 200 {version}")), "{url}: {answer}");
        let answer = curl(&options, &format!("{url}/v3/kv/range"), range);
        assert!(answer.contains("\"value\":\"Yg==\"") && answer.contains(" 200 "), "{answer}");
        let refused = curl(&options, &format!("{url}/v3/kv/range"), "{}");
        let expected = "{\"code\":3,\"message\":\"etcdserver: key is not provided\"} 400 ";
        assert!(refused.starts_with(expected), "{refused}");
        let renewed = curl(&options, &format!("{url}/v3/lease/keepalive"), "{\"ID\":5}");
        assert!(renewed.contains("\"ID\":\"5\"}}\n 200 "), "{renewed}");
    }
}

#[test]
fn gateway_can_be_disabled() {
    for program in [subject_etcd(), reference_etcd()] {
        let mut member = SingleMember::start(&program, &[("enable-grpc-gateway", "false")]);
        for path in ["/v3/kv/range", "/v3/", "/v3"] {
            let answer = member.send(&Request::new("POST", path));
            assert_eq!((answer.head.status, &answer.text()[..]), (404, "404 page not found\n"));
        }
    }
}

/// `--listen-client-http-urls` moves HTTP to its own listeners, and leaves only gRPC on the client
/// URLs.
#[test]
fn http_can_use_separate_listeners() {
    for program in [subject_etcd(), reference_etcd()] {
        let http = format!("http://127.0.0.1:{}", free_port());
        let mut member = SingleMember::start(&program, &[("listen-client-http-urls", &http)]);
        let status = Connection::new(&http).send(&post("maintenance/status", "{}"));
        assert_eq!(status.expect("the HTTP listener responds").head.status, 200);
        let refused = member.connection.send(&Request::new("GET", "/version"));
        assert!(refused.is_err(), "{refused:?}");
        // The client URL still serves gRPC, which etcd's gateway needs as its backend.
        let ask = || curl(&["--http2-prior-knowledge"], &member.url, "{}");
        wait::until_value("the client URL serves gRPC", ask, |answer| answer.ends_with(" 415 2"));
    }
}
