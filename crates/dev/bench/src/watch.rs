//! Runs watchers during a write load, to measure event delivery and its effect on writers.
//!
//! Each connection has one stream with many watchers of all keys, and a thread that counts the
//! events without validating them. The writers run as a separate [`load`].

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest};

use crate::http2::connection::{Http2ClientConnection, MESSAGE_PREFIX};
use crate::report::LoadReport;
use crate::{Error, load};

const METHOD: &str = "/etcdserverpb.Watch/Watch";
/// Read timeout, which bounds how long a reader thread takes to notice the stop flag.
const READ_TIMEOUT: Duration = Duration::from_millis(50);
/// Protobuf tag (field number and wire type) of `WatchResponse.events`.
const EVENTS: u8 = 11 << 3 | 2;
const READ_BYTES: usize = 1 << 18;

/// Options for the watchers.
#[derive(Clone, Copy, Debug)]
pub struct WatchLoadOptions {
    /// Number of watch streams, each on its own connection.
    pub streams: usize,
    /// Watchers per stream.
    pub watchers: usize,
    /// Start revision, or 0 for the current revision.
    pub from_revision: i64,
    /// After the writers finish, counting stops once no event has arrived for this long.
    pub drain: Duration,
}

/// The result of a watch benchmark.
#[derive(Debug)]
pub struct WatchLoadReport {
    /// The report of the write load.
    pub writes: LoadReport,
    /// Events received before the last write completed.
    pub during: u64,
    /// Total events received.
    pub events: u64,
    /// Time from the start of the run to the last event.
    pub elapsed: Duration,
}

/// Counts watch events while `load` runs. If the watchers start at a past revision, the historical
/// events are counted too.
pub fn run(options: &WatchLoadOptions, load: &load::LoadOptions) -> Result<WatchLoadReport, Error> {
    let endpoint = *load.endpoints.first().ok_or(Error::Usage("no endpoint".into()))?;
    let opened = (0..options.streams).map(|_| WatchConnection::open(endpoint, options));
    let opened: Result<Vec<WatchConnection>, Error> = opened.collect();
    let opened = opened?;

    let events = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let start = Instant::now();
        let (events, stop) = (&events, &stop);
        let threads: Vec<_> = opened
            .into_iter()
            .map(|mut watching| scope.spawn(move || watching.count(events, stop)))
            .collect();

        let writes = load::run(load);
        let during = events.load(Ordering::Relaxed);

        let mut seen = during;
        let mut last = start.elapsed();
        let mut last_event_at = Instant::now();
        while writes.is_ok() && last_event_at.elapsed() < options.drain {
            thread::sleep(READ_TIMEOUT / 10);
            let now = events.load(Ordering::Relaxed);
            if now > seen {
                seen = now;
                last = start.elapsed();
                last_event_at = Instant::now();
            }
        }

        stop.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().map_err(|_| Error::Server("a reader panicked".to_owned()))??;
        }
        Ok(WatchLoadReport { writes: writes?, during, events: seen, elapsed: last })
    })
}

/// One watch stream and its connection.
struct WatchConnection {
    endpoint: SocketAddr,
    socket: TcpStream,
    connection: Http2ClientConnection,
    counter: EventCounter,
}

impl WatchConnection {
    fn open(endpoint: SocketAddr, options: &WatchLoadOptions) -> Result<Self, Error> {
        let connect = || {
            let socket = TcpStream::connect(endpoint)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(READ_TIMEOUT))?;
            Ok(socket)
        };
        let socket = connect().map_err(|cause| Error::io(format!("{endpoint}"), cause))?;
        let connection = Http2ClientConnection::new(&endpoint.to_string(), METHOD, false);
        let mut watching = Self { endpoint, socket, connection, counter: EventCounter::default() };
        let mut buffer = vec![0; READ_BYTES];
        while !watching.connection.can_start() {
            watching.exchange(&mut buffer)?;
        }
        watching.connection.start(&requests(options), 0);
        // The server confirms the creation of each watcher with one response.
        while watching.counter.responses < options.watchers {
            watching.exchange(&mut buffer)?;
        }
        Ok(watching)
    }

    fn count(&mut self, events: &AtomicU64, stop: &AtomicBool) -> Result<(), Error> {
        let mut buffer = vec![0; READ_BYTES];
        while !stop.load(Ordering::Relaxed) {
            self.exchange(&mut buffer)?;
            events.fetch_add(std::mem::take(&mut self.counter.events), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Flushes pending output, then reads once or until the read timeout.
    fn exchange(&mut self, buffer: &mut [u8]) -> Result<(), Error> {
        let endpoint = self.endpoint;
        let failed = |cause| Error::io(format!("{endpoint}{METHOD}"), cause);
        self.socket.write_all(self.connection.output()).map_err(failed)?;
        self.connection.advance_output(self.connection.output().len());
        let count = match self.socket.read(buffer) {
            Ok(0) => return Err(failed(ErrorKind::UnexpectedEof.into())),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => 0,
            Err(error) => return Err(failed(error)),
        };
        let mut completions = Vec::new();
        let mut on_payload = |piece: &[u8]| self.counter.feed(piece);
        let received =
            self.connection.receive_with(&buffer[..count], 0, &mut completions, &mut on_payload);
        received.map_err(|error| failed(std::io::Error::other(error)))?;
        match completions.pop() {
            Some(completion) => Err(Error::Server(format!("{METHOD}: {:?}", completion.outcome))),
            None => Ok(()),
        }
    }
}

/// Returns the concatenated create requests for one stream's watchers.
fn requests(options: &WatchLoadOptions) -> Vec<u8> {
    let all = Bytes::from_static(b"\0");
    let create = WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision: options.from_revision,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let message = request.encode_to_vec();
    let length = u32::try_from(message.len()).expect("the request is a few bytes long");
    let mut out = Vec::new();
    for _ in 0..options.watchers {
        out.push(0);
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&message);
    }
    out
}

/// Counts watch responses and events in an arbitrarily fragmented byte stream. Copies nothing and
/// skips event contents, to leave the CPU to the server.
#[derive(Debug, Default)]
struct EventCounter {
    /// Number of responses whose gRPC prefix has been read.
    responses: usize,
    /// Number of events whose tag has been read.
    events: u64,
    next: EventParseState,
    /// Unread bytes of the current message, excluding `skip`.
    left: u64,
    /// Bytes to skip before parsing `next`.
    skip: u64,
    /// The partially read integer. `number_bytes` counts its bytes so far.
    number: u64,
    number_bytes: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EventParseState {
    #[default]
    Prefix,
    Tag,
    Varint,
    Length,
}

impl EventCounter {
    fn feed(&mut self, mut piece: &[u8]) {
        loop {
            if self.next == EventParseState::Tag && self.skip == 0 && self.number_bytes == 0 {
                piece = self.skip_complete_events(piece);
            }
            let skipped = self.skip.min(piece.len() as u64);
            self.skip -= skipped;
            let Some((&byte, rest)) = piece[skipped as usize..].split_first() else { return };
            piece = rest;
            if let Some(number) = self.read(byte) {
                self.take(number);
            }
        }
    }

    /// Fast path that skips leading complete events whose length takes one or two bytes. Returns
    /// the remaining input.
    fn skip_complete_events<'a>(&mut self, piece: &'a [u8]) -> &'a [u8] {
        let in_message = self.left.min(piece.len() as u64) as usize;
        let (mut rest, mut events) = (&piece[..in_message], 0);
        while let [EVENTS, low, high, ..] = *rest {
            let bytes = match (low < 0x80, high < 0x80) {
                (true, _) => 2 + usize::from(low),
                (false, true) => 3 + (usize::from(low & 0x7f) | usize::from(high) << 7),
                (false, false) => break,
            };
            // Leave a message's last event to the slow path, which detects the end of the message.
            let Some(after @ [_, ..]) = rest.get(bytes..) else { break };
            (rest, events) = (after, events + 1);
        }
        let passed = in_message - rest.len();
        self.events += events;
        self.left -= passed as u64;
        &piece[passed..]
    }

    /// Adds a byte to the integer being read, and returns the integer once it is complete.
    fn read(&mut self, byte: u8) -> Option<u64> {
        let is_complete = if self.next == EventParseState::Prefix {
            self.number = self.number << 8 | u64::from(byte);
            self.number_bytes as usize + 1 == MESSAGE_PREFIX
        } else {
            self.number |= u64::from(byte & 0x7f) << (7 * self.number_bytes).min(63);
            self.left -= 1;
            byte < 0x80 || self.left == 0
        };
        self.number_bytes = if is_complete { 0 } else { (self.number_bytes + 1).min(10) };
        is_complete.then(|| std::mem::take(&mut self.number))
    }

    fn take(&mut self, number: u64) {
        self.next = match self.next {
            EventParseState::Prefix => {
                self.responses += 1;
                self.left = number & u64::from(u32::MAX);
                EventParseState::Tag
            }
            EventParseState::Tag => {
                self.events += u64::from(number == u64::from(EVENTS));
                // A watch response has only length-delimited and varint fields.
                if number & 7 == 2 { EventParseState::Length } else { EventParseState::Varint }
            }
            EventParseState::Varint => EventParseState::Tag,
            EventParseState::Length => {
                self.skip = number.min(self.left);
                self.left -= self.skip;
                EventParseState::Tag
            }
        };

        if self.left == 0 {
            self.next = EventParseState::Prefix;
        }
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::etcdserverpb::{ResponseHeader, WatchResponse};
    use quoin_api::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn events_are_counted_at_any_fragment_size() {
        // These sizes need length varints of one, two and three bytes.
        let events = [300, 1, 20_000, 300, 300].map(|bytes| {
            let kv = KeyValue { value: Bytes::from(vec![EVENTS; bytes]), ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        });
        let header = Some(ResponseHeader { revision: 1 << 40, ..ResponseHeader::default() });
        let response =
            WatchResponse { header, watch_id: 7, events: events.to_vec(), ..Default::default() };
        let mut whole = Vec::new();
        for _ in 0..4 {
            let message = response.encode_to_vec();
            whole.push(0);
            whole.extend_from_slice(&(message.len() as u32).to_be_bytes());
            whole.extend_from_slice(&message);
        }
        for length in [1, 7, 100, 1000, whole.len()] {
            let mut counter = EventCounter::default();
            whole.chunks(length).for_each(|piece| counter.feed(piece));
            assert_eq!((counter.responses, counter.events), (4, 20), "fragments of {length} bytes");
        }
    }
}
