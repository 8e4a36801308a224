//! Tests the resource limits against clients that open connections or RPCs and then stall.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use prost::Message as _;
use quoin_api::etcdserverpb::{PutResponse, RangeRequest};
use quoin_tests::blocking::{BlockingClient, put_request};
use quoin_tests::cluster::Cluster;
use quoin_tests::frames::{
    DATA, END_STREAM, Frame, GOAWAY, HEADERS, PING, RST_STREAM, RawConnection, SETTINGS, Sent,
    UnfinishedCalls, framed,
};
use quoin_tests::wait;
use quoin_tests::{metrics, programs};

const SOON: Duration = wait::DEADLINE;

fn start(program: &Path, settings: &[(&'static str, &str)]) -> Running {
    let (cluster, url) = Cluster::alone(program, "connections", settings);
    Running { cluster, url }
}

struct Running {
    cluster: Cluster,
    url: String,
}

impl Running {
    fn resident_bytes(&mut self) -> u64 {
        self.cluster.server(0).status_field("VmRSS:") << 10
    }

    fn metric(&self, name: &str) -> f64 {
        metrics::page(&self.url).value(name, &[])
    }

    /// Sends a put on a new connection and returns its latency.
    fn put(&self) -> Duration {
        let began = Instant::now();
        BlockingClient::new(&self.url).put("k", b"v").expect("a put");
        began.elapsed()
    }
}

/// Sends pings with no RPC in flight until the server closes the connection. Returns the error code
/// and debug data of its GOAWAY.
fn ping_to_death(url: &str) -> (u32, String) {
    let mut connection = RawConnection::open(url);
    for number in 0..20 {
        if connection.send(&Frame::new(PING, 0, &[number; 8])).is_err() {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    loop {
        let frame = connection.next(SOON).expect("the server closes the connection in time");
        let frame = frame.expect("the server sends GOAWAY before closing");
        match frame.kind {
            GOAWAY => {
                let code = frame.payload[4..8].first_chunk::<4>().expect("four bytes");
                let text = String::from_utf8_lossy(&frame.payload[8..]).into_owned();
                return (u32::from_be_bytes(*code), text);
            }
            SETTINGS | PING => {}
            other => assert_ne!(other, DATA, "no RPC was sent"),
        }
    }
}

/// A client that pings more often than `--grpc-keepalive-min-time` allows gets GOAWAY with
/// `ENHANCE_YOUR_CALM`, as in etcd.
#[test]
fn excessive_pings_get_the_same_goaway_as_in_etcd() {
    let subject = start(&programs::subject_etcd(), &[]);
    let reference = start(&programs::reference_etcd(), &[]);
    let (ours, theirs) = (ping_to_death(&subject.url), ping_to_death(&reference.url));
    assert_eq!(ours, theirs);
    assert_eq!(ours, (0xb, "too_many_pings".to_owned()));
    assert!(subject.metric("quoin_client_too_many_pings_total") >= 1.0);
}

/// A client starts 300 puts on one connection, sends 2.4 MB of each and completes none. Without a
/// limit, they would hold 720 MB indefinitely.
#[test]
fn unfinished_requests_hold_a_bounded_amount_of_memory() {
    const CALLS: u32 = 300;
    const MESSAGE_BYTES: u32 = 2_400_000;
    let part = vec![7; MESSAGE_BYTES as usize];
    let settings = [("max-request-bytes", "3000000")];
    let mut subject = start(&programs::subject_etcd(), &settings);
    subject.put();
    let before = subject.resident_bytes();

    let mut calls = UnfinishedCalls::open(&subject.url);
    // If the server rejects or stalls an RPC, continue with the next; stop only if it closes the
    // connection.
    for _ in 0..CALLS {
        if calls.send_partial("/etcdserverpb.KV/Put", MESSAGE_BYTES + 1, &part) == Sent::Closed {
            break;
        }
    }
    let grown = subject.resident_bytes().saturating_sub(before);
    println!("{} MiB more, {} calls refused", grown >> 20, calls.refused());
    println!("{:?} for a put of another client", subject.put());
    assert!(grown < 200 << 20, "{grown} bytes more");
    assert!(subject.metric("quoin_unfinished_requests_bytes") > 0.0);
    assert!(subject.metric("quoin_unfinished_requests_refused_total") > 0.0);
    drop(calls);
    wait::until("the memory is freed", || subject.metric("quoin_unfinished_requests_bytes") == 0.0);
}

/// No request follows the burst, because allocations would make the allocator purge by itself.
#[test]
fn idle_member_returns_the_memory_of_a_burst() {
    const CALLS: u64 = 40;
    const MESSAGE_BYTES: u32 = 1_400_000;
    let burst_bytes = CALLS * u64::from(MESSAGE_BYTES);
    let part = vec![7; MESSAGE_BYTES as usize];
    let mut subject = start(&programs::subject_etcd(), &[]);
    subject.put();
    let before = subject.resident_bytes();

    let mut calls = UnfinishedCalls::open(&subject.url);
    for _ in 0..CALLS {
        calls.send_partial("/etcdserverpb.KV/Put", MESSAGE_BYTES + 1, &part);
    }
    wait::until("the burst is held", || subject.resident_bytes() > before + burst_bytes * 3 / 4);

    drop(calls);
    wait::until("the memory is returned", || subject.resident_bytes() < before + burst_bytes / 3);
}

/// A client keeps its flow-control windows closed and requests the same large value repeatedly.
/// Without a limit, 100 kB of requests could pin 900 MB on each connection.
#[test]
fn unread_responses_hold_a_bounded_amount_of_memory() {
    const CONNECTIONS: usize = 4;
    const CALLS: u32 = 500;
    let mut subject = start(&programs::subject_etcd(), &[]);
    BlockingClient::new(&subject.url).put("k", &vec![7; 900_000]).expect("a put");
    let before = subject.resident_bytes();
    let request = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let message = request.encode_to_vec();

    let ask = |_| {
        let mut connection = RawConnection::open(&subject.url);
        connection
            .send(&Frame::new(SETTINGS, 0, &[0, 4, 0, 0, 0, 0]))
            .expect("the write fits in the socket buffer");
        for stream in (1..).step_by(2).take(CALLS as usize) {
            let head = Frame::call(stream, "/etcdserverpb.KV/Range");
            connection.send(&head).expect("the server reads");
            connection.send(&Frame::request(stream, &message)).expect("the server reads");
        }
        // HEADERS frames are not subject to flow control, so they still arrive.
        let mut answered = 0;
        while answered < CALLS {
            let frame = connection.next(SOON).expect("every RPC gets response headers in time");
            answered += u32::from(frame.expect("the connection stays open").kind == HEADERS);
        }
        connection
    };
    let connections: Vec<RawConnection> = (0..CONNECTIONS).map(ask).collect();
    let grown = subject.resident_bytes().saturating_sub(before);
    println!("{} MiB more", grown >> 20);
    assert!(grown < 700 << 20, "{grown} bytes more");
    println!("{:?} for a put of another client", subject.put());
    drop(connections);
}

/// Open RPCs are limited across all connections, not just per connection. Otherwise, clients that
/// leave streams open could use unbounded memory.
#[test]
fn open_rpcs_are_bounded_across_connections() {
    const OPENED: u32 = 110_000;
    /// Three quarters of the RPC permits; the rest are reserved for clients with few RPCs.
    const TAKEN: u32 = 98_304;
    let mut subject = start(&programs::subject_etcd(), &[]);
    let before = subject.resident_bytes();
    let mut calls = UnfinishedCalls::open(&subject.url);
    for _ in 0..OPENED {
        calls.send_headers_only("/etcdserverpb.Watch/Watch").expect("the connection stays open");
    }
    let refused = || subject.metric("quoin_client_calls_refused_total");
    wait::until_value("the excess RPCs are refused", refused, |refused| {
        *refused >= f64::from(OPENED - TAKEN)
    });
    let grown = subject.resident_bytes().saturating_sub(before);
    println!("{} MiB for {} streams", grown >> 20, subject.metric("quoin_client_calls"));
    assert_eq!(subject.metric("quoin_client_calls"), f64::from(TAKEN));
    println!("{:?} for a put of another client", subject.put());
    drop(calls);
    wait::until("the RPCs are released", || subject.metric("quoin_client_calls") == 0.0);
}

/// Most clients send an RPC's headers, message and END_STREAM together, which takes the fast path
/// without a task; every other split must work too. An RPC that is reset right after its headers
/// must release its permit immediately, instead of waiting for its message.
#[test]
fn put_succeeds_however_its_frames_are_split() {
    let running = start(&programs::subject_etcd(), &[]);
    let mut connection = RawConnection::open(&running.url);
    let message = framed(&put_request("k", "v").encode_to_vec());
    let (first, second) = message.split_at(7);
    let data = |bytes: &[u8], flags| Frame { flags, ..Frame::new(DATA, 0, bytes) };
    let parts: [Vec<Vec<Frame>>; 6] = [
        vec![vec![data(&message, END_STREAM)]],
        vec![vec![data(&message, 0), data(&[], END_STREAM)]],
        vec![vec![data(first, 0), data(second, END_STREAM)]],
        vec![vec![], vec![data(&message, END_STREAM)]],
        vec![vec![data(&message, 0)], vec![data(&[], END_STREAM)]],
        vec![vec![data(first, 0)], vec![data(second, 0)], vec![data(&[], END_STREAM)]],
    ];
    let mut revision = 1;
    for (number, writes) in (0_u32..).zip(parts) {
        let reset = 4 * number + 1;
        let stream = reset + 2;
        let call = |stream| Frame::call(stream, "/etcdserverpb.KV/Put").bytes();
        let cancel = Frame::new(RST_STREAM, reset, &8_u32.to_be_bytes()).bytes();
        let mut begin = [call(reset), cancel, call(stream)].concat();
        for frames in writes {
            let frames = frames.into_iter().flat_map(|frame| Frame { stream, ..frame }.bytes());
            begin.extend(frames);
            connection.stream.write_all(&begin).expect("the server reads");
            begin.clear();
            // Make the next write arrive separately.
            std::thread::sleep(Duration::from_millis(20));
        }
        let mut response = Vec::new();
        loop {
            let frame =
                connection.next(SOON).expect("a response").expect("the connection stays open");
            if frame.stream == stream && frame.kind == DATA {
                response.extend(frame.payload);
            } else if frame.stream == stream && frame.flags & END_STREAM != 0 {
                break;
            }
        }
        let response = PutResponse::decode(&response[5..]).expect("a response");
        revision += 1;
        assert_eq!(response.header.map(|header| header.revision), Some(revision), "{number}");
    }
    assert!(running.metric("quoin_client_calls") < 1.0, "no RPC holds a permit");
}

#[test]
fn connections_with_no_or_partial_preface_are_closed() {
    let subject = start(&programs::subject_etcd(), &[]);
    let openings: [&[u8]; 4] = [b"", b"PR", b"PRI * HTTP/2.0\r\n\r\n", b"GET / HT"];
    let mut connections: Vec<RawConnection> = Vec::new();
    for opening in openings {
        let mut connection = RawConnection::silent(&subject.url);
        std::io::Write::write_all(&mut connection.stream, opening)
            .expect("the write fits in the socket buffer");
        connections.push(connection);
    }
    for (connection, opening) in connections.iter_mut().zip(openings) {
        connection.stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        // The server may send data first, but it must close the connection.
        let mut said = Vec::new();
        let ended = connection.stream.read_to_end(&mut said);
        let is_timeout = ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        assert!(!is_timeout, "{opening:?} is still open");
    }
    // The server releases a connection shortly after the client has seen it close.
    wait::until_value(
        "closed connections are not counted",
        || subject.metric("quoin_client_connections"),
        |open| *open <= 1.0,
    );
}

/// `/metrics` is rendered on a bounded number of threads. With a thread per request, 200 clients
/// that read nothing can cost 1,030 threads and 700 MB.
#[test]
fn metrics_requests_use_a_bounded_number_of_threads() {
    let mut ours = start(&programs::subject_etcd(), &[]);
    let address = ours.url.strip_prefix("http://").expect("an http:// URL");
    let requests = "GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n".repeat(100);
    let clients: Vec<TcpStream> = (0..100)
        .map(|_| {
            let mut client = TcpStream::connect(address).expect("the server listens");
            client.write_all(requests.as_bytes()).expect("the requests fit into the socket");
            client
        })
        .collect();
    ours.put();
    let tasks = format!("/proc/{}/task", ours.cluster.server(0).pid().as_raw_nonzero());
    let threads = std::fs::read_dir(tasks).expect("the server runs").count();
    assert!(threads < 50, "{threads} threads for {} clients", clients.len());
}
