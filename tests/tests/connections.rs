//! Clients that open connections and calls and do not go on with them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use prost::Message as _;
use quoin_api::etcdserverpb::{PutRequest, PutResponse, RangeRequest};
use quoin_tests::cluster::Member;
use quoin_tests::frames::{
    DATA, END_STREAM, Frame, GOAWAY, HEADERS, PING, RST_STREAM, RawConnection, SETTINGS, Sent,
    UnfinishedCalls,
};
use quoin_tests::programs;
use quoin_tests::rpc;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;

const SOON: Duration = Duration::from_secs(20);

fn start(program: &Path, dir: &TempDir, role: &str, settings: &[(&'static str, &str)]) -> Running {
    let home = dir.join(role);
    std::fs::create_dir(&home).expect("a new directory");
    let mut member = Member::alone(&home, role);
    member.settings = settings.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
    let server = Server::start(&member.launch(program, &home));
    let server = server.unwrap_or_else(|error| panic!("{role}: {error}"));
    Running { server, url: member.client_url }
}

struct Running {
    server: Server,
    url: String,
}

impl Running {
    fn resident_bytes(&self) -> usize {
        let path = format!("/proc/{}/statm", self.server.pid().as_raw_nonzero());
        let text = std::fs::read_to_string(path).expect("the server runs");
        let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok());
        pages.expect("a number of pages") * 4096
    }

    fn metric(&self, name: &str) -> f64 {
        let (_, page) = rpc::http_get(&self.url, "/metrics");
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name}"))
    }

    /// Puts with another client, and returns how long that took.
    fn put(&self) -> Duration {
        self.put_value(b"v".to_vec())
    }

    fn put_value(&self, value: Vec<u8>) -> Duration {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime of one thread").block_on(async {
            let began = Instant::now();
            let mut kv = rpc::kv(rpc::channel(&self.url, SOON));
            let put = PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
            kv.put(put).await.expect("a put");
            began.elapsed()
        })
    }
}

/// Pings without a call until the server ends the connection; returns what it says then.
fn ping_to_death(url: &str) -> (u32, String) {
    let mut connection = RawConnection::open(url);
    for number in 0..20 {
        if connection.send(&Frame::new(PING, 0, &[number; 8])).is_err() {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    loop {
        let frame = connection.next(SOON).expect("the server ends the connection in time");
        let frame = frame.expect("the server says why it ends the connection");
        match frame.kind {
            GOAWAY => {
                let code = frame.payload[4..8].first_chunk::<4>().expect("four bytes");
                let text = String::from_utf8_lossy(&frame.payload[8..]).into_owned();
                return (u32::from_be_bytes(*code), text);
            }
            SETTINGS | PING => {}
            other => assert_ne!(other, DATA, "nothing was asked"),
        }
    }
}

/// `--grpc-keepalive-min-time` was taken and had no effect: a client that pinged without end was
/// answered without end, where etcd tells it to be calm.
#[test]
fn clients_that_ping_too_often_are_told_what_etcd_tells_them() {
    let dir = TempDir::new("pings");
    let subject = start(&programs::subject_etcd(), &dir, "subject", &[]);
    let reference = start(&programs::reference_etcd(), &dir, "reference", &[]);
    let (ours, theirs) = (ping_to_death(&subject.url), ping_to_death(&reference.url));
    assert_eq!(ours, theirs);
    assert_eq!(ours, (0xb, "too_many_pings".to_owned()));
    assert!(subject.metric("quoin_client_too_many_pings_total") >= 1.0);
}

/// One client began 300 puts on one connection, sent 2.4 MB of each and finished none. They held
/// 720 MB for as long as it liked.
#[test]
fn unfinished_requests_hold_a_bounded_amount_of_memory() {
    const CALLS: u32 = 300;
    const MESSAGE_BYTES: u32 = 2_400_000;
    let part = vec![7; MESSAGE_BYTES as usize];
    let dir = TempDir::new("unfinished");
    let settings = [("max-request-bytes", "3000000")];
    let subject = start(&programs::subject_etcd(), &dir, "subject", &settings);
    subject.put();
    let before = subject.resident_bytes();

    let mut calls = UnfinishedCalls::open(&subject.url);
    // The server may have ended the connection, or take no more of a call: go on with others.
    for _ in 0..CALLS {
        if calls.begin("/etcdserverpb.KV/Put", MESSAGE_BYTES + 1, &part) == Sent::Gone {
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
    let begun = Instant::now();
    while subject.metric("quoin_unfinished_requests_bytes") > 0.0 {
        assert!(begun.elapsed() < SOON, "what a client held is free when it has gone");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// A client that kept its windows closed asked for one value again and again: 100 kB of requests
/// took 900 MB, on each of its connections.
#[test]
fn answers_that_nobody_takes_hold_a_bounded_amount_of_memory() {
    const CONNECTIONS: usize = 4;
    const CALLS: u32 = 500;
    let dir = TempDir::new("untaken");
    let subject = start(&programs::subject_etcd(), &dir, "subject", &[]);
    subject.put_value(vec![7; 900_000]);
    let before = subject.resident_bytes();
    let request = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let request = request.encode_to_vec();
    let length = u32::try_from(request.len()).expect("a short request").to_be_bytes();
    let message = [&[0], &length[..], &request].concat();

    let ask = |_| {
        let mut connection = RawConnection::open(&subject.url);
        connection.send(&Frame::new(SETTINGS, 0, &[0, 4, 0, 0, 0, 0])).expect("a few bytes fit");
        for stream in (1..).step_by(2).take(CALLS as usize) {
            let message = Frame { flags: END_STREAM, ..Frame::new(DATA, stream, &message) };
            connection.send(&Frame::call(stream, "/etcdserverpb.KV/Range")).expect("it is read");
            connection.send(&message).expect("it is read");
        }
        // The heads of answers need no window.
        let mut answered = 0;
        while answered < CALLS {
            let frame = connection.next(SOON).expect("all calls are answered in time");
            answered += u32::from(frame.expect("the connection goes on").kind == HEADERS);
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

/// The calls of one connection had a bound, and those of all connections none: clients that opened
/// streams and left them open took as many gigabytes as they liked.
#[test]
fn open_calls_of_all_connections_are_bounded() {
    const OPENED: u32 = 110_000;
    /// Three quarters of the places; the others are for clients with few calls.
    const TAKEN: u32 = 98_304;
    let dir = TempDir::new("open-calls");
    let subject = start(&programs::subject_etcd(), &dir, "subject", &[]);
    let before = subject.resident_bytes();
    let mut calls = UnfinishedCalls::open(&subject.url);
    for _ in 0..OPENED {
        calls.begin_silent("/etcdserverpb.Watch/Watch").expect("the connection goes on");
    }
    let begun = Instant::now();
    while subject.metric("quoin_client_calls_refused_total") < f64::from(OPENED - TAKEN) {
        assert!(begun.elapsed() < SOON, "{} calls refused", calls.refused());
        std::thread::sleep(Duration::from_millis(50));
    }
    let grown = subject.resident_bytes().saturating_sub(before);
    println!("{} MiB for {} streams", grown >> 20, subject.metric("quoin_client_calls"));
    assert_eq!(subject.metric("quoin_client_calls"), f64::from(TAKEN));
    println!("{:?} for a put of another client", subject.put());
    drop(calls);
    let begun = Instant::now();
    while subject.metric("quoin_client_calls") > 0.0 {
        assert!(begun.elapsed() < SOON, "a client that has gone has no calls");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Connections on which nothing was said, or half a preface, were there for ever.
/// Most clients send the head of a call, its message and its end at once, and such calls are
/// answered without a task. A call that was reset right behind its head waited for its message for
/// two minutes, and kept its place among all calls.
#[test]
fn a_put_is_answered_however_its_frames_come() {
    let dir = TempDir::new("frames");
    let running = start(&programs::subject_etcd(), &dir, "subject", &[]);
    let mut connection = RawConnection::open(&running.url);
    let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
    let put = put.encode_to_vec();
    let length = u32::try_from(put.len()).expect("a short message").to_be_bytes();
    let message = [&[0][..], &length, &put].concat();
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
            // What is written later arrives on its own.
            std::thread::sleep(Duration::from_millis(20));
        }
        let mut response = Vec::new();
        loop {
            let frame = connection.next(SOON).expect("an answer").expect("the connection goes on");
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
    assert!(running.metric("quoin_client_calls") < 1.0, "no call holds a place");
}

#[test]
fn connections_that_say_nothing_end() {
    let dir = TempDir::new("silent");
    let subject = start(&programs::subject_etcd(), &dir, "subject", &[]);
    let openings: [&[u8]; 4] = [b"", b"PR", b"PRI * HTTP/2.0\r\n\r\n", b"GET / HT"];
    let mut connections: Vec<RawConnection> = Vec::new();
    for opening in openings {
        let mut connection = RawConnection::silent(&subject.url);
        std::io::Write::write_all(&mut connection.stream, opening).expect("a few bytes fit");
        connections.push(connection);
    }
    for (connection, opening) in connections.iter_mut().zip(openings) {
        connection.stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        // Whatever the server says before, it ends the connection.
        let mut said = Vec::new();
        let ended = connection.stream.read_to_end(&mut said);
        let is_timeout = ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        assert!(!is_timeout, "{opening:?} is still open");
    }
    // The server releases a connection shortly after the client has seen it close.
    let deadline = Instant::now() + Duration::from_secs(30);
    while subject.metric("quoin_client_connections") > 1.0 {
        assert!(Instant::now() < deadline, "closed connections are still counted");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Each page of metrics was made on a thread of its own, whoever asked for however many: 200
/// clients that read nothing had 1,030 threads and 700 MB.
#[test]
fn pages_of_metrics_are_made_by_few_threads() {
    let dir = TempDir::new("pages");
    let ours = start(&programs::subject_etcd(), &dir, "ours", &[]);
    let address = ours.url.strip_prefix("http://").expect("a plain URL");
    let requests = "GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n".repeat(100);
    let clients: Vec<TcpStream> = (0..100)
        .map(|_| {
            let mut client = TcpStream::connect(address).expect("the server listens");
            client.write_all(requests.as_bytes()).expect("the requests fit into the socket");
            client
        })
        .collect();
    ours.put();
    let tasks = format!("/proc/{}/task", ours.server.pid().as_raw_nonzero());
    let threads = std::fs::read_dir(tasks).expect("the server runs").count();
    assert!(threads < 50, "{threads} threads for {} clients", clients.len());
}
