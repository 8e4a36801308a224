//! Tests unusual HTTP requests that Go's HTTP server accepts.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::frames::{DATA, END_STREAM, Frame, HEADERS, RST_STREAM, RawConnection};
use quoin_tests::metrics::page;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::wait;

fn connect(url: &str, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(START_TIMEOUT)).unwrap();
    stream.write_all(request).unwrap();
    stream
}

#[test]
fn accepts_unescaped_url_and_crlf_after_body() {
    let cluster = Cluster::start(&subject_etcd(), 1, "lenient");
    let requests = "POST /v3/kv/range HTTP/1.1\r\nHost: h\r\nContent-Length: 14\r\n\r\n\
        {\"key\":\"YQ==\"}\r\n\
        PUT /v2/keys/<k>?value={\"a\":1}#b HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
    let mut responses = String::new();
    connect(&cluster.endpoints()[0], requests.as_bytes()).read_to_string(&mut responses).unwrap();
    assert!(responses.contains(" 200 OK") && responses.contains(" 201 Created"), "{responses}");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    assert_eq!(ctl.ok(&["get", "/<k>"]), "{\"a\":1}#b\n");
}

#[test]
fn deadline_cancels_an_unread_watch() {
    let cluster = Cluster::start(&subject_etcd(), 1, "unread");
    let url = &cluster.endpoints()[0];
    let watchers = || page(url).value("etcd_debugging_mvcc_watcher_total", &[]);
    let body = r#"{"create_request":{"key":"dw=="}}"#;
    let head = "POST /v3/watch HTTP/1.1\r\nHost: h\r\nGrpc-Timeout: 4S\r\nContent-Length:";
    let _json = connect(url, format!("{head} {}\r\n\r\n{body}", body.len()).as_bytes());
    let mut grpc = RawConnection::open(url);
    let mut call = Frame::call(1, "/etcdserverpb.Watch/Watch");
    call.payload.extend(b"\0\x0cgrpc-timeout\x024S");
    grpc.send(&call).unwrap();
    grpc.send(&Frame::new(DATA, 1, b"\0\0\0\0\x05\x0a\x03\x0a\x01w")).unwrap();
    wait::until("both watchers are registered", || watchers() > 1.5);
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    for _ in 0..12 {
        assert_eq!(ctl.run_with_input(&["put", "w"], &"x".repeat(900_000)).code, 0);
    }
    wait::until("both watchers are gone", || watchers() < 0.5);
}

/// curl 7.88 discards a response that is followed by `RST_STREAM`.
#[test]
fn early_error_does_not_reset_a_nearly_complete_request() {
    let cluster = Cluster::start(&subject_etcd(), 1, "early");
    let mut connection = RawConnection::open(&cluster.endpoints()[0]);
    // HPACK for `:method: POST`, `:scheme: http` and a literal path.
    let head =
        |stream| Frame { payload: b"\x83\x86\x04\x02/x".to_vec(), ..Frame::call(stream, "/") };
    // The server waits only briefly for the rest of the request, and a stalled machine can miss
    // that window, so try several times.
    let is_clean = (1..20).step_by(2).any(|stream| {
        connection.send(&head(stream)).unwrap();
        std::thread::sleep(Duration::from_millis(20));
        connection.send(&Frame { flags: END_STREAM, ..Frame::new(DATA, stream, b"{}") }).unwrap();
        let frames = std::iter::from_fn(|| connection.next(Duration::from_millis(300)).ok()?);
        let kinds: Vec<u8> = frames.filter(|it| it.stream == stream).map(|it| it.kind).collect();
        kinds.contains(&HEADERS) && !kinds.contains(&RST_STREAM)
    });
    assert!(is_clean);
}
