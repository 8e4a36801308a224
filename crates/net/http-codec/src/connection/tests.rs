//! Tests one connection with handcrafted frames. See `tests/peer.rs` for tests against the h2
//! crate.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};

mod floods;

use super::*;
use crate::frame::{END_HEADERS, END_STREAM, FrameHeader, HEADER_LEN, PADDED, PREFACE};
use crate::hpack;

const LIMITS: Http2Limits = Http2Limits {
    streams_max: 3,
    stream_window: 100_000,
    connection_window: 400_000,
    header_block_bytes: 32 << 10,
    header_list_bytes: 8 << 10,
    output_bytes: 64 << 10,
    waiting_bytes: 16 << 20,
    partial_input_timeout_ms: 3_000,
};
const TIMES: KeepAliveTimes =
    KeepAliveTimes { interval_ms: Some(10_000), timeout_ms: 1_000, min_time_ms: 5_000 };

/// An output frame: type, flags, stream ID and payload.
type SentFrame = (FrameType, u8, u32, Vec<u8>);

struct Client {
    connection: Http2ServerConnection,
    now_ms: u64,
}

impl Client {
    /// Returns a client that has completed the handshake.
    fn new() -> Self {
        let mut client = Self::before_handshake();
        let mut opening = PREFACE.to_vec();
        frame::write_settings(&mut opening, &[]);
        assert!(client.send(&opening).unwrap().is_empty());
        client.seen();
        client
    }

    fn before_handshake() -> Self {
        Self { connection: Http2ServerConnection::new(LIMITS, TIMES, 0), now_ms: 0 }
    }

    /// Feeds `bytes` to the connection and returns the resulting events as strings.
    fn send(&mut self, bytes: &[u8]) -> Result<Vec<String>, ConnectionError> {
        let mut rest = bytes;
        let mut events = Vec::new();
        while let Some(event) = self.connection.next(&mut rest, self.now_ms)? {
            events.push(show(&event));
        }
        assert!(rest.is_empty(), "{} bytes were left", rest.len());
        Ok(events)
    }

    fn frame(
        &mut self,
        kind: FrameType,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Result<Vec<String>, ConnectionError> {
        let mut bytes = Vec::new();
        frame::write_frame(&mut bytes, kind, flags, stream, payload);
        self.send(&bytes)
    }

    fn request(&mut self, stream: u32, flags: u8) -> Vec<String> {
        self.frame(FrameType::Headers, END_HEADERS | flags, stream, &block(&[])).unwrap()
    }

    /// Drains the output and splits it into frames.
    fn seen(&mut self) -> Vec<SentFrame> {
        let mut frames = Vec::new();
        while !self.connection.output().is_empty() {
            let bytes = self.connection.output().to_vec();
            self.connection.advance_output(bytes.len());
            let mut rest = &bytes[..];
            while let Some(header) = FrameHeader::parse(rest) {
                let (frame, after) = rest.split_at(HEADER_LEN + header.length as usize);
                rest = after;
                let payload = frame[HEADER_LEN..].to_vec();
                frames.push((header.kind, header.flags, header.stream, payload));
            }
            assert!(rest.is_empty());
        }
        frames
    }

    fn assert_goaway(&mut self, code: Http2ErrorCode) {
        let seen = self.seen();
        let (kind, _, _, payload) = seen.last().expect("a GOAWAY was sent");
        assert_eq!((*kind, &payload[4..8]), (FrameType::GoAway, &code.number().to_be_bytes()[..]));
        assert!(self.connection.is_closed());
    }
}

fn show(event: &Http2Event<'_>) -> String {
    match event {
        Http2Event::Request { stream, head, is_end } => {
            format!("{stream}: {} {} end={is_end}", head.method, head.path)
        }
        Http2Event::Data { stream, bytes, is_end } => {
            format!("{stream}: {} bytes end={is_end}", bytes.len())
        }
        Http2Event::Reset { stream, code } => format!("{stream}: reset {code}"),
    }
}

/// Builds a request header block with the extra fields `more`.
fn block(more: &[(&str, &str)]) -> Vec<u8> {
    // `:method: POST`, `:scheme: http`.
    let mut block = vec![0x83, 0x86];
    hpack::write_literal(&mut block, false, 4, "", "/a/b");
    for (name, value) in more {
        hpack::write_literal(&mut block, false, 0, name, value);
    }
    block
}

fn reset(stream: u32, code: Http2ErrorCode) -> SentFrame {
    (FrameType::ResetStream, 0, stream, code.number().to_be_bytes().to_vec())
}

fn head() -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    headers
}

fn trailers() -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-status", HeaderValue::from_static("0"));
    headers
}

#[test]
fn request_is_received_and_response_is_sent() {
    let mut client = Client::new();
    for stream in [1, 3, 5] {
        assert_eq!(client.request(stream, 0), [format!("{stream}: POST /a/b end=false")]);
        let events = client.frame(FrameType::Data, END_STREAM, stream, b"12345").unwrap();
        assert_eq!(events, [format!("{stream}: 5 bytes end=true")]);
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, Bytes::from_static(b"answer"));
        client.connection.send_end(stream, Some(&trailers()));
        let kinds: Vec<_> =
            client.seen().into_iter().map(|(kind, flags, ..)| (kind, flags)).collect();
        let ends = END_HEADERS | END_STREAM;
        assert_eq!(
            kinds,
            [(FrameType::Headers, END_HEADERS), (FrameType::Data, 0), (FrameType::Headers, ends)]
        );
        assert_eq!(client.connection.open_streams(), 0);
    }
    // Repeated header blocks are served from the caches.
    assert_eq!((client.connection.block_cache.len(), client.connection.head_cache.len()), (2, 1));
}

#[test]
fn response_to_head_has_no_body() {
    // Handlers also produce a body for HEAD. If it were sent, curl and other health checkers would
    // reject the response.
    let mut client = Client::new();
    let mut head_request = vec![0x86];
    hpack::write_literal(&mut head_request, false, 2, "", "HEAD");
    hpack::write_literal(&mut head_request, false, 4, "", "/health");
    client.frame(FrameType::Headers, END_HEADERS | END_STREAM, 1, &head_request).unwrap();
    client.connection.send_head(1, 200, &head(), false);
    assert!(client.connection.send_data(1, Bytes::from_static(b"{}")));
    client.connection.send_end(1, None);
    assert_eq!(client.seen()[1..], [(FrameType::Data, END_STREAM, 1, Vec::new())]);
}

#[test]
fn handshake_may_arrive_in_fragments() {
    let mut bytes = PREFACE.to_vec();
    frame::write_settings(&mut bytes, &[(INITIAL_WINDOW_SIZE, 7)]);
    frame::write_frame(&mut bytes, FrameType::Headers, END_HEADERS | END_STREAM, 1, &block(&[]));
    let mut client = Client::before_handshake();
    let mut buffer = Vec::new();
    let mut events = Vec::new();
    for byte in bytes {
        buffer.push(byte);
        let mut rest = &buffer[..];
        while let Some(event) = client.connection.next(&mut rest, 0).unwrap() {
            events.push(show(&event));
        }
        buffer = rest.to_vec();
    }
    assert_eq!(events, ["1: POST /a/b end=true"]);
    let mut client = Client::before_handshake();
    assert!(client.send(b"GET / HTTP/1.1\r\n").is_err());
    client.assert_goaway(Http2ErrorCode::Protocol);
    let mut client = Client::before_handshake();
    client.send(PREFACE).unwrap();
    assert!(client.frame(FrameType::Ping, 0, 0, &[0; 8]).is_err());
    client.assert_goaway(Http2ErrorCode::Protocol);
}

#[test]
fn unary_fast_path_matches_incremental_send() {
    static ENVELOPE: std::sync::LazyLock<ResponseEnvelope> = std::sync::LazyLock::new(|| {
        ResponseEnvelope { status: 200, head: head(), tail: trailers() }
    });
    let (mut parts, mut whole) = (Client::new(), Client::new());
    // The first responses fill the HPACK table; later ones use the cached encoding. The sequence
    // also exhausts the windows, and includes responses that need several frames.
    for (number, length) in [3, 3, 3, 0, 20_000, 3, 40_000, 30_000, 3].into_iter().enumerate() {
        let stream = 2 * u32::try_from(number).unwrap() + 1;
        let data = Bytes::from(vec![7; length]);
        for client in [&mut parts, &mut whole] {
            client.request(stream, END_STREAM);
        }
        let connection = &mut parts.connection;
        connection.send_head(stream, 200, &head(), false);
        connection.send_data(stream, data.clone());
        connection.send_end(stream, Some(&trailers()));
        whole.connection.send_unary(stream, &ENVELOPE, length, |out| out.extend_from_slice(&data));
        let without_empty = |seen: Vec<SentFrame>| -> Vec<SentFrame> {
            seen.into_iter()
                .filter(|frame| frame.0 != FrameType::Data || !frame.3.is_empty())
                .collect()
        };
        assert_eq!(without_empty(whole.seen()), without_empty(parts.seen()), "{length} bytes");
        if length == 30_000 {
            for client in [&mut parts, &mut whole] {
                let more = 100_000_u32.to_be_bytes();
                client.frame(FrameType::WindowUpdate, 0, 0, &more).unwrap();
            }
            assert_eq!(without_empty(whole.seen()), without_empty(parts.seen()));
        }
    }
}

#[test]
fn data_obeys_flow_control_and_round_robin() {
    let mut client = Client::new();
    client.request(1, END_STREAM);
    client.request(3, END_STREAM);
    for stream in [1, 3] {
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, Bytes::from(vec![0; 100_000]));
        client.connection.send_end(stream, Some(&trailers()));
    }
    for stream in [1, 3] {
        client.frame(FrameType::WindowUpdate, 0, stream, &1_000_000u32.to_be_bytes()).unwrap();
    }
    let data = |seen: Vec<SentFrame>| {
        let mut sums = [0; 2];
        for (kind, _, stream, payload) in seen {
            sums[stream as usize / 2] += if kind == FrameType::Data { payload.len() } else { 0 };
        }
        sums
    };
    // The connection window is 65,535 bytes, and stream 1 queued its data first.
    assert_eq!(data(client.seen()), [65_535, 0]);
    assert!(!client.connection.is_writable(3));
    // From here on, the streams alternate frames.
    client.frame(FrameType::WindowUpdate, 0, 0, &32_768u32.to_be_bytes()).unwrap();
    assert_eq!(data(client.seen()), [16_384, 16_384]);
    client.frame(FrameType::WindowUpdate, 0, 0, &200_000u32.to_be_bytes()).unwrap();
    assert_eq!(data(client.seen()), [100_000 - 65_535 - 16_384, 100_000 - 16_384]);
    assert_eq!(client.connection.open_streams(), 0);
}

#[test]
fn blocked_stream_does_not_block_others() {
    let mut client = Client::new();
    let mut settings = Vec::new();
    frame::write_settings(&mut settings, &[(INITIAL_WINDOW_SIZE, 0)]);
    client.send(&settings).unwrap();
    client.request(1, END_STREAM);
    client.request(3, END_STREAM);
    client.frame(FrameType::WindowUpdate, 0, 3, &10u32.to_be_bytes()).unwrap();
    for stream in [1, 3] {
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, Bytes::from_static(b"0123456789"));
        client.connection.send_end(stream, None);
    }
    assert_eq!(client.connection.open_streams(), 1);
    client.seen();
    // A new INITIAL_WINDOW_SIZE also applies to open streams.
    settings.clear();
    frame::write_settings(&mut settings, &[(INITIAL_WINDOW_SIZE, 3)]);
    client.send(&settings).unwrap();
    let seen = client.seen();
    assert_eq!(seen.last(), Some(&(FrameType::Data, 0, 1, b"012".to_vec())));
    settings.clear();
    frame::write_settings(&mut settings, &[(INITIAL_WINDOW_SIZE, 100)]);
    client.send(&settings).unwrap();
    let seen = client.seen();
    assert_eq!(seen.last(), Some(&(FrameType::Data, END_STREAM, 1, b"3456789".to_vec())));
}

#[test]
fn backpressured_stream_is_reported_once() {
    // Scanning all streams after each write would cost a millisecond per small request when a
    // client has 10,000 watches with closed windows.
    let mut client = Client::new();
    for stream in [1, 3] {
        client.request(stream, END_STREAM);
        client.connection.send_head(stream, 200, &head(), false);
    }
    assert!(client.connection.is_writable(1));
    client.connection.send_data(1, Bytes::from(vec![0; 65_540]));
    assert!(!client.connection.is_writable(1) && client.connection.is_output_full());
    // Stream 3 waits only for the output buffer.
    assert!(!client.connection.is_writable(3));
    assert_eq!(client.connection.next_writable(), None);
    client.seen();
    assert_eq!(client.connection.next_writable(), Some(3));
    assert_eq!(client.connection.next_writable(), None);
    client.frame(FrameType::WindowUpdate, 0, 0, &10u32.to_be_bytes()).unwrap();
    assert_eq!(client.connection.next_writable(), None);
    client.frame(FrameType::WindowUpdate, 0, 1, &10u32.to_be_bytes()).unwrap();
    assert_eq!(client.connection.next_writable(), Some(1));
    assert!(client.connection.is_writable(1));
    assert_eq!(client.connection.next_writable(), None);
}

/// The application is woken for all writable streams at once, and runs them in that order. Two of
/// them always have enough data to fill the output buffer.
#[test]
fn streams_take_turns_at_the_output_buffer() {
    const ROUNDS: usize = 6;
    let mut client = Client::new();
    let increment = (1_u32 << 30).to_be_bytes();
    client.frame(FrameType::WindowUpdate, 0, 0, &increment).unwrap();
    for stream in [1, 3, 5] {
        client.request(stream, END_STREAM);
        client.frame(FrameType::WindowUpdate, 0, stream, &increment).unwrap();
        client.connection.send_head(stream, 200, &head(), false);
    }

    let mut woken = vec![1, 3, 5];
    let mut senders = Vec::new();
    for _ in 0..ROUNDS {
        for stream in woken {
            if client.connection.is_writable(stream) {
                let bytes = if stream == 5 { 1 } else { LIMITS.output_bytes };
                client.connection.send_data(stream, Bytes::from(vec![0; bytes]));
                senders.push(stream);
                assert!(stream == 5 || !client.connection.is_writable(stream));
            }
        }
        client.seen();
        woken = std::iter::from_fn(|| client.connection.next_writable()).collect();
    }
    assert_eq!(senders, [1, 3, 5, 1, 3, 1, 3]);
}

#[test]
fn windows_reopen_when_data_is_released() {
    let mut client = Client::new();
    client.request(1, 0);
    let mut sent = 0;
    while sent + 16_384 <= LIMITS.stream_window {
        client.frame(FrameType::Data, 0, 1, &[0; 16_384]).unwrap();
        sent += 16_384;
    }
    assert!(client.seen().is_empty(), "no data was released");
    client.connection.release(1, sent);
    let updates = client.seen();
    assert_eq!(updates[0], (FrameType::WindowUpdate, 0, 1, sent.to_be_bytes().to_vec()));
    // Releasing more than the stream holds has no effect.
    client.connection.release(1, u32::MAX);
    assert!(client.seen().is_empty());
    // Exceeding the stream window resets the stream and returns its data to the connection window.
    for _ in 0..6 {
        client.frame(FrameType::Data, 0, 1, &[0; 16_384]).unwrap();
    }
    assert_eq!(client.frame(FrameType::Data, 0, 1, &[0; 16_384]).unwrap(), ["1: reset 3"]);
    assert!(client.seen().contains(&reset(1, Http2ErrorCode::FlowControl)));
    let missing = LIMITS.connection_window - client.connection.receive_window;
    assert_eq!(missing, client.connection.unreturned);
}

#[test]
fn early_response_resets_unfinished_request() {
    let mut client = Client::new();
    client.request(1, 0);
    client.connection.send_head(1, 200, &trailers(), true);
    assert_eq!(client.seen().last(), Some(&reset(1, Http2ErrorCode::NoError)));
    // Data that was already in flight is dropped silently.
    assert!(client.frame(FrameType::Data, END_STREAM, 1, b"late").unwrap().is_empty());
    assert!(client.seen().is_empty());
}

#[test]
fn streams_over_limit_are_refused() {
    let mut client = Client::new();
    for stream in [1, 3, 5] {
        client.request(stream, END_STREAM);
    }
    assert!(client.request(7, END_STREAM).is_empty());
    assert_eq!(client.seen(), [reset(7, Http2ErrorCode::RefusedStream)]);
    client.connection.reset(3, Http2ErrorCode::Cancel);
    assert_eq!(client.request(9, END_STREAM).len(), 1);
}

#[test]
fn malformed_request_resets_only_its_stream() {
    let mut client = Client::new();
    for (number, more) in
        [("te", "gzip"), ("content-length", "1"), ("Upper", "1")].iter().enumerate()
    {
        let stream = 1 + 2 * u32::try_from(number).unwrap();
        let flags = END_HEADERS | END_STREAM;
        assert!(
            client.frame(FrameType::Headers, flags, stream, &block(&[*more])).unwrap().is_empty()
        );
        assert_eq!(client.seen(), [reset(stream, Http2ErrorCode::Protocol)]);
    }
    // The body length differs from `content-length`.
    for (stream, body) in [(11, &b"123"[..]), (13, b"12345")] {
        let block = block(&[("content-length", "4")]);
        client.frame(FrameType::Headers, END_HEADERS, stream, &block).unwrap();
        let events = client.frame(FrameType::Data, END_STREAM, stream, body).unwrap();
        assert_eq!(events, [format!("{stream}: reset 1")]);
        assert_eq!(client.seen(), [reset(stream, Http2ErrorCode::Protocol)]);
    }
    let long = "x".repeat(9 << 10);
    assert!(
        client
            .frame(FrameType::Headers, END_HEADERS, 15, &block(&[("a", &long)]))
            .unwrap()
            .is_empty()
    );
    assert_eq!(client.seen(), [reset(15, Http2ErrorCode::EnhanceYourCalm)]);
    assert_eq!(client.request(17, END_STREAM).len(), 1);
}

/// Each case lists a frame and the connection error code that it must cause.
#[test]
fn protocol_violations_close_connection() {
    use Http2ErrorCode::{FlowControl, FrameSize, Protocol, StreamClosed};
    let large = [0; 16_385];
    let cases: &[(FrameType, u8, u32, &[u8], Http2ErrorCode)] = &[
        (FrameType::Data, 0, 0, b"", Protocol),
        (FrameType::Data, 0, 9, b"idle", Protocol),
        (FrameType::Data, PADDED, 1, &[9, 0], Protocol),
        (FrameType::Data, 0, 1, &large, FrameSize),
        (FrameType::Headers, END_HEADERS, 2, &[0x82], Protocol),
        (FrameType::Headers, END_HEADERS, 0, &[0x82], Protocol),
        (FrameType::Headers, END_HEADERS, 9, &[0xbe], Http2ErrorCode::Compression),
        (FrameType::Headers, END_HEADERS, 9, &[0x82, 0x20], Http2ErrorCode::Compression),
        (FrameType::Headers, END_HEADERS, 3, &[0x82], StreamClosed),
        (FrameType::Priority, 0, 0, &[0; 5], Protocol),
        (FrameType::Priority, 0, 9, &[0; 4], FrameSize),
        (FrameType::Priority, 0, 9, &[0, 0, 0, 9, 0], Protocol),
        (FrameType::ResetStream, 0, 0, &[0; 4], Protocol),
        (FrameType::ResetStream, 0, 9, &[0; 4], Protocol),
        (FrameType::ResetStream, 0, 1, &[0; 3], FrameSize),
        (FrameType::Settings, 0, 1, &[], Protocol),
        (FrameType::Settings, 0, 0, &[0; 5], FrameSize),
        (FrameType::Settings, ACK, 0, &[0; 6], FrameSize),
        (FrameType::Settings, 0, 0, &[0, 2, 0, 0, 0, 2], Protocol),
        (FrameType::Settings, 0, 0, &[0, 4, 0x80, 0, 0, 0], FlowControl),
        (FrameType::Settings, 0, 0, &[0, 5, 0, 0, 0, 1], Protocol),
        (FrameType::PushPromise, END_HEADERS, 1, &[0; 8], Protocol),
        (FrameType::Ping, 0, 0, &[0; 7], FrameSize),
        (FrameType::Ping, 0, 1, &[0; 8], Protocol),
        (FrameType::GoAway, 0, 1, &[0; 8], Protocol),
        (FrameType::WindowUpdate, 0, 0, &[0; 4], Protocol),
        (FrameType::WindowUpdate, 0, 0, &[0x7f, 0xff, 0xff, 0xff], FlowControl),
        (FrameType::WindowUpdate, 0, 0, &[0; 3], FrameSize),
        (FrameType::WindowUpdate, 0, 9, &[0, 0, 0, 1], Protocol),
        (FrameType::Continuation, END_HEADERS, 1, &[], Protocol),
        (FrameType::Headers, END_HEADERS, 1, &[], Protocol),
    ];
    for (kind, flags, stream, payload, code) in cases {
        let mut client = Client::new();
        client.request(1, 0);
        client.request(3, END_STREAM);
        client.connection.send_head(3, 200, &head(), true);
        client.seen();
        let what = format!("{kind:?} {flags} {stream} {payload:?}");
        match client.frame(*kind, *flags, *stream, payload) {
            Err(error) => assert_eq!(error.code, *code, "{what}: {error}"),
            // Trailers without END_STREAM reset only the stream.
            Ok(events) => assert_eq!(events, ["1: reset 1"], "{what}"),
        }
        if !client.connection.is_closed() {
            continue;
        }
        client.assert_goaway(*code);
        // No input is consumed after a connection error.
        let mut later = &[0; 9][..];
        assert_eq!(client.connection.next(&mut later, 0), Ok(None), "{what}");
        assert!(later.len() == 9 && client.connection.output().is_empty(), "{what}");
    }
    let mut client = Client::new();
    client.frame(FrameType::Headers, 0, 1, &block(&[])).unwrap();
    assert!(client.frame(FrameType::Ping, 0, 0, &[0; 8]).is_err());
    client.assert_goaway(Protocol);
}

#[test]
fn keepalive_pings_work_in_both_directions() {
    let mut client = Client::new();
    client.now_ms = 10_000;
    client.connection.tick(10_000).unwrap();
    assert_eq!(client.seen()[0].0, FrameType::Ping);
    client.frame(FrameType::Ping, ACK, 0, &PING).unwrap();
    assert_eq!(client.connection.deadline_ms(), Some(20_000));
    client.connection.tick(20_000).unwrap();
    assert!(client.connection.tick(21_000).is_err() && client.connection.is_closed());
    let mut client = Client::new();
    client.frame(FrameType::Ping, 0, 0, b"12345678").unwrap();
    assert_eq!(client.seen(), [(FrameType::Ping, ACK, 0, b"12345678".to_vec())]);
    let ended = (0..5).find_map(|_| client.frame(FrameType::Ping, 0, 0, &[0; 8]).err());
    assert_eq!(ended.map(|error| error.reason), Some("too_many_pings"));
}

#[test]
fn partial_input_times_out() {
    // Silent connections, partial prefaces and partial header blocks must not stay open forever.
    let mut client = Client::before_handshake();
    assert_eq!(client.connection.deadline_ms(), Some(3_000));
    let mut half = &PREFACE[..7];
    assert_eq!(client.connection.next(&mut half, 2_000), Ok(None));
    client.connection.tick(2_999).unwrap();
    assert!(client.connection.tick(3_000).is_err() && client.connection.is_closed());
    let mut client = Client::new();
    assert_eq!(client.connection.deadline_ms(), Some(10_000));
    client.now_ms = 5_000;
    client.frame(FrameType::Headers, 0, 1, &block(&[])).unwrap();
    assert_eq!(client.connection.deadline_ms(), Some(8_000));
    client.frame(FrameType::Continuation, END_HEADERS, 1, &[]).unwrap();
    assert_eq!(client.connection.deadline_ms(), Some(15_000));
    // The deadline of a partial frame runs from its first byte, even if more bytes trickle in.
    for now_ms in [6_000, 8_000] {
        let mut part = &[0, 0, 9][..];
        assert_eq!(client.connection.next(&mut part, now_ms), Ok(None));
    }
    assert_eq!(client.connection.deadline_ms(), Some(9_000));
    assert!(client.connection.tick(9_000).is_err());
}

#[test]
fn upload_split_inside_frames_does_not_time_out() {
    // On a slow network, every read may stop inside a frame. That must not be mistaken for a single
    // stalled frame, which would close the connection in the middle of an upload.
    let mut client = Client::new();
    client.request(1, 0);
    let mut data = Vec::new();
    frame::write_frame(&mut data, FrameType::Data, 0, 1, &[7; 1_000]);
    let mut buffer = data[..500].to_vec();
    for now_ms in (0..10_000).step_by(500) {
        buffer.extend_from_slice(&data[500..]);
        buffer.extend_from_slice(&data[..500]);
        let mut rest = &buffer[..];
        while client.connection.next(&mut rest, now_ms).unwrap().is_some() {}
        buffer = rest.to_vec();
        assert_eq!(buffer.len(), 500);
        client.connection.tick(now_ms).unwrap();
    }
}

#[test]
fn shutdown_lets_open_streams_complete() {
    let mut client = Client::new();
    client.request(1, END_STREAM);
    client.connection.shut_down();
    assert_eq!(client.seen()[0].0, FrameType::GoAway);
    assert!(!client.connection.is_closed());
    assert!(client.request(3, END_STREAM).is_empty());
    client.connection.send_head(1, 200, &head(), true);
    assert!(client.connection.is_closed());
}

/// Clients retry every stream above the GOAWAY's last stream ID, including writes.
#[test]
fn every_go_away_names_the_last_dispatched_stream() {
    let mut client = Client::new();
    client.request(1, END_STREAM);
    client.request(3, END_STREAM);
    client.connection.shut_down();
    assert!(client.request(5, END_STREAM).is_empty());
    client.frame(FrameType::GoAway, 0, 1, &[0; 8]).unwrap_err();
    let go_aways = client.seen().into_iter().filter(|frame| frame.0 == FrameType::GoAway);
    let named: Vec<Vec<u8>> = go_aways.map(|(.., payload)| payload[..4].to_vec()).collect();
    assert_eq!(named, [3_u32.to_be_bytes(); 2]);
}

#[test]
fn output_is_bounded_if_client_does_not_read() {
    let mut client = Client::new();
    client.frame(FrameType::WindowUpdate, 0, 0, &0x7fff_0000_u32.to_be_bytes()).unwrap();
    client.request(1, END_STREAM);
    client.frame(FrameType::WindowUpdate, 0, 1, &0x7fff_0000_u32.to_be_bytes()).unwrap();
    client.seen();
    client.connection.send_head(1, 200, &head(), false);
    client.connection.send_data(1, Bytes::from(vec![0; 10 << 20]));
    // Small chunks are copied into the buffer.
    (0..200).for_each(|_| assert!(client.connection.send_data(1, Bytes::from(vec![0; 1000]))));
    let frame = DEFAULT_MAX_FRAME as usize + HEADER_LEN;
    assert!(client.connection.is_output_full());
    assert!(client.connection.output().len() < LIMITS.output_bytes + frame);
    let sent: usize = client.seen().iter().map(|(.., payload)| payload.len()).sum();
    assert!(sent >= 10 << 20);
    // The buffer must shrink after a burst, because a client that has listed all keys then only
    // watches. Otherwise even one metrics request would pin 170 kB per connection.
    client.frame(FrameType::Ping, 0, 0, &[0; 8]).unwrap();
    client.seen();
    assert!(client.connection.output.buffer().capacity() <= crate::output::RETAINED_BYTES);
}
