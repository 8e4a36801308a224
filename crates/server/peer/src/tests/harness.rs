//! Test harness: a member that records its transport's callbacks, and a raw HTTP client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use quoin_api::raftpb::{Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use quoin_log::{LogRecord, LogValue};
use quoin_socket::SocketListener;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;

use crate::{
    BoxFuture, Inbound, LeaseRejection, LeaseRequest, MessageRejected, PeerListener, SnapshotBody,
    Transport, TransportOptions, serve,
};
use crate::{codec::StreamDecoder, codec::StreamFrame, codec::StreamKind};

pub(super) const CLUSTER: u64 = 0xc1;
const HANG: Duration = Duration::from_secs(30);

/// A recorded callback or log record of the transport.
#[derive(Debug, PartialEq)]
pub(super) enum TransportEvent {
    Message(Message),
    Snapshot(Message, Result<usize, String>),
    Unreachable(u64),
    SnapshotStatus(u64, bool),
    RemovedBy(u64),
    UnknownSender(u64),
    /// A log message and the stream that it refers to.
    Log(String, String),
}

/// An `Inbound` implementation that records every callback.
pub(super) struct Recorder {
    events: UnboundedSender<TransportEvent>,
    pub(super) removed: Mutex<BTreeSet<u64>>,
    /// Senders to treat as unknown. All others count as members.
    pub(super) unknown_senders: Mutex<BTreeSet<u64>>,
    pub(super) full: AtomicBool,
}

impl Recorder {
    fn record(&self, event: TransportEvent) {
        // The receiver is gone once the test has finished.
        self.events.send(event).ok();
    }
}

impl Inbound for Recorder {
    fn message(&self, message: Message) -> Result<(), MessageRejected> {
        if self.full.load(Ordering::Relaxed) {
            return Err(MessageRejected::QueueFull);
        }
        self.record(TransportEvent::Message(message));
        Ok(())
    }

    fn snapshot(&self, header: Message, mut body: SnapshotBody) -> BoxFuture<Result<(), String>> {
        let events = self.events.clone();
        let full = self.full.load(Ordering::Relaxed);
        Box::pin(async move {
            let mut bytes = 0;
            let received = loop {
                match body.next_chunk().await {
                    Ok(Some(chunk)) => bytes += chunk.len(),
                    Ok(None) if full => break Err("failed to save KV snapshot (disk)".to_owned()),
                    Ok(None) => break Ok(bytes),
                    Err(error) => break Err(error.to_string()),
                }
            };
            events.send(TransportEvent::Snapshot(header, received.clone())).ok();
            received.map(|_| ())
        })
    }

    fn snapshot_offer(&self) -> crate::SnapshotOffer {
        match self.full.load(Ordering::Relaxed) {
            true => crate::SnapshotOffer::Unavailable,
            false => crate::SnapshotOffer::Transfer("offer".into()),
        }
    }

    fn unreachable(&self, peer: u64) {
        self.record(TransportEvent::Unreachable(peer));
    }

    fn peer_down(&self, _: u64) {}

    fn snapshot_status(&self, peer: u64, ok: bool) {
        self.record(TransportEvent::SnapshotStatus(peer, ok));
    }

    fn is_removed(&self, peer: u64) -> bool {
        self.removed.lock().contains(&peer)
    }

    fn is_known(&self, peer: u64) -> bool {
        !self.unknown_senders.lock().contains(&peer)
    }

    fn unknown_sender(&self, peer: u64) {
        self.record(TransportEvent::UnknownSender(peer));
    }

    fn removed_by(&self, peer: u64) {
        self.record(TransportEvent::RemovedBy(peer));
    }

    /// Only lease 1 exists. Any other ID selects the error with that HTTP status.
    fn lease(
        &self,
        request: LeaseRequest,
    ) -> BoxFuture<Result<Option<LeaseTimeToLiveResponse>, LeaseRejection>> {
        let (id, keys) = match request {
            LeaseRequest::Renew(id) => (id, Vec::new()),
            LeaseRequest::Time { id, keys } => {
                (id, if keys { vec!["key".into()] } else { Vec::new() })
            }
        };
        let header = None;
        let response = LeaseTimeToLiveResponse { header, id, ttl: 59, granted_ttl: 60, keys };
        Box::pin(async move {
            match id {
                1 => Ok(Some(response)),
                400 => Err(LeaseRejection::NotPrimary),
                408 => Err(LeaseRejection::Timeout),
                _ => Ok(None),
            }
        })
    }

    fn members(&self) -> String {
        "[]".to_owned()
    }

    fn versions(&self) -> String {
        r#"{"etcdserver":"3.7.1","etcdcluster":"not_decided","storage":"unknown"}"#.to_owned()
    }
}

/// A test member: a transport, its listener and its recorded events.
pub(super) struct TestPeer {
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) transport: Arc<Transport>,
    pub(super) recorder: Arc<Recorder>,
    events: UnboundedReceiver<TransportEvent>,
    server: JoinHandle<()>,
}

impl TestPeer {
    pub(super) async fn start(id: u64) -> Self {
        Self::start_with(id, "127.0.0.1:0", |_| {}).await
    }

    pub(super) async fn start_with(
        id: u64,
        address: &str,
        adjust: impl FnOnce(&mut TransportOptions),
    ) -> Self {
        let listener = TcpListener::bind(address).await.expect("the address is free");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let (sender, events) = unbounded_channel();
        let mut options = TransportOptions::new(id, CLUSTER, "3.7.1");
        options.local_peer_urls = vec![format!("http://{address}")];
        let log = sender.clone();
        options.log = Arc::new(move |record: &LogRecord| {
            log.send(TransportEvent::Log(record.message.to_string(), stream_of(record))).ok();
        });
        adjust(&mut options);
        let (removed, full) = (Mutex::default(), AtomicBool::default());
        let unknown_senders = Mutex::default();
        let recorder = Arc::new(Recorder { events: sender, removed, unknown_senders, full });
        let inbound: Arc<dyn Inbound> = Arc::clone(&recorder) as Arc<dyn Inbound>;
        let transport = Transport::new(options, inbound).expect("the options are valid");
        let shutdown = Box::pin(std::future::pending());
        let listener = PeerListener { socket: SocketListener::Tcp(listener), tls: None };
        let server = tokio::spawn(serve(listener, Arc::clone(&transport), shutdown));
        Self { id, address, transport, recorder, events, server }
    }

    /// Adds `other` as a peer.
    pub(super) fn add_peer(&self, other: &Self) {
        self.add_peer_at(other.id, &other.address);
    }

    pub(super) fn add_peer_at(&self, id: u64, address: &str) {
        self.transport.add_peer(id, &[format!("http://{address}")]).expect("a well-formed URL");
    }

    /// Waits for an event that matches `what`, discarding all others.
    pub(super) async fn wait_for(
        &mut self,
        what: impl Fn(&TransportEvent) -> bool,
    ) -> TransportEvent {
        let wait = async {
            loop {
                let event = self.events.recv().await.expect("the member holds a sender");
                if what(&event) {
                    return event;
                }
            }
        };
        tokio::time::timeout(HANG, wait).await.expect("the event occurs in time")
    }

    pub(super) async fn receives(&mut self, message: &Message) {
        self.wait_for(|event| matches!(event, TransportEvent::Message(got) if got == message))
            .await;
    }

    /// Waits for the log message `text` about `stream`.
    pub(super) async fn logs(&mut self, text: &str, stream: &str) {
        self.wait_for(
            |event| matches!(event, TransportEvent::Log(t, s) if t == text && s == stream),
        )
        .await;
    }

    /// Waits until the peer has attached both streams.
    pub(super) async fn wait_attached(&mut self) {
        self.logs_for_both_writers("established TCP streaming connection with remote peer").await;
    }

    /// Waits for the log message `text` from both stream writers.
    pub(super) async fn logs_for_both_writers(&mut self, text: &str) {
        let mut missing = BTreeSet::from(["writer stream Message", "writer stream MsgApp v2"]);
        while !missing.is_empty() {
            let event = self
                .wait_for(|event| matches!(event, TransportEvent::Log(t, _) if t == text))
                .await;
            if let TransportEvent::Log(_, stream) = event {
                missing.remove(stream.as_str());
            }
        }
    }

    /// Drains and returns the events recorded so far.
    pub(super) fn drain_events(&mut self) -> Vec<TransportEvent> {
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }

    /// Stops the member and returns its address.
    pub(super) async fn stop(self) -> String {
        self.transport.stop();
        self.server.abort();
        self.server.await.expect_err("the server task was aborted");
        self.address
    }
}

fn stream_of(record: &LogRecord) -> String {
    let field = |(key, value): &(&str, LogValue)| {
        let LogValue::Text(text) = value else { return None };
        key.strip_prefix("stream-")?.strip_suffix("-type").map(|end| format!("{end} {text}"))
    };
    record.fields.iter().find_map(field).unwrap_or_default()
}

pub(super) fn message(kind: MessageType, from: u64, to: u64, term: u64) -> Message {
    Message { r#type: kind.into(), from, to, term, ..Message::default() }
}

/// Builds an append with one entry of `size` bytes after `index`.
pub(super) fn append(from: u64, to: u64, index: u64, size: usize) -> Message {
    let data = vec![b'x'; size].into();
    let entry = Entry { term: 1, index: index + 1, data, ..Entry::default() };
    let entries = vec![entry];
    Message {
        log_term: 1,
        index,
        entries,
        commit: index,
        ..message(MessageType::MsgApp, from, to, 1)
    }
}

pub(super) fn snapshot(from: u64, to: u64, index: u64) -> Message {
    let metadata = Some(SnapshotMetadata { index, term: 1, conf_state: None });
    let snapshot = Some(Snapshot { metadata, ..Snapshot::default() });
    Message { snapshot, ..message(MessageType::MsgSnap, from, to, 1) }
}

/// Returns the identity headers of member `from`.
pub(super) fn identity_headers(from: u64) -> String {
    format!(
        "X-Server-From: {from:x}\r\nX-Server-Version: 3.7.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {CLUSTER:x}\r\n"
    )
}

/// Sends one request on a new connection. Returns the response's status, head and body.
pub(super) async fn raw_request(
    address: &str,
    first_line: &str,
    headers: &str,
    body: &[u8],
) -> (u16, String, String) {
    let mut stream = TcpStream::connect(address).await.expect("the member listens");
    let length = body.len();
    let head = format!(
        "{first_line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\
         {headers}\r\n"
    );
    stream.write_all(head.as_bytes()).await.expect("the head is sent");
    // A member that rejects the request early may close the connection before it reads the body.
    stream.write_all(body).await.ok();
    let mut response = Vec::new();
    tokio::time::timeout(HANG, stream.read_to_end(&mut response)).await.expect("a response").ok();
    let response = String::from_utf8(response).expect("text");
    let (head, body) = response.split_once("\r\n\r\n").expect("a complete head");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    (status, head.to_owned(), body.to_owned())
}

/// A minimal client that reads a Raft stream directly from a socket.
pub(super) struct RawStream {
    stream: TcpStream,
    chunked: BytesMut,
    decoder: StreamDecoder,
}

impl RawStream {
    /// Opens a stream from member `to`, posing as member `from`.
    pub(super) async fn attach(to: &TestPeer, from: u64, kind: StreamKind) -> Self {
        let mut stream = TcpStream::connect(&to.address).await.expect("the member listens");
        let request = format!(
            "GET {}/{from:x} HTTP/1.1\r\nHost: x\r\nX-Raft-To: {:x}\r\n{}\r\n",
            kind.path(),
            to.id,
            identity_headers(from),
        );
        stream.write_all(request.as_bytes()).await.expect("the request is sent");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.put_u8(stream.read_u8().await.expect("the head is sent at once"));
        }
        let head = String::from_utf8(head).expect("text");
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        let chunked = BytesMut::new();
        Self { stream, chunked, decoder: StreamDecoder::new(kind, from, to.id) }
    }

    /// Returns the next message, or `None` when the stream closes.
    pub(super) async fn next(&mut self) -> Option<Message> {
        loop {
            match self.decoder.next_frame().expect("the frame is valid") {
                Some(StreamFrame::Message(message)) => return Some(message),
                Some(StreamFrame::Heartbeat) => continue,
                None => {}
            }
            let chunk = tokio::time::timeout(HANG, self.chunk()).await.expect("a chunk or EOF");
            self.decoder.push(&chunk?);
        }
    }

    /// Returns the next chunk of the body.
    async fn chunk(&mut self) -> Option<BytesMut> {
        loop {
            if let Some(end) = self.chunked.windows(2).position(|bytes| bytes == b"\r\n") {
                let digits = std::str::from_utf8(&self.chunked[..end]).expect("hex digits");
                let length = usize::from_str_radix(digits, 16).expect("hex digits");
                if self.chunked.len() >= end + 2 + length + 2 {
                    let mut chunk = self.chunked.split_to(end + 2 + length + 2).split_off(end + 2);
                    chunk.truncate(length);
                    return (length > 0).then_some(chunk);
                }
            }
            if self.stream.read_buf(&mut self.chunked).await.unwrap_or(0) == 0 {
                return None;
            }
        }
    }
}
