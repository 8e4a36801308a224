//! Tests the connection against hand-built server frames.

use super::*;
use quoin_http_codec::hpack;

const MESSAGE: &[u8] = b"\0\0\0\0\x03put";
const REPLY: &[u8] = b"\0\0\0\0\x02ok";

fn server(kind: FrameType, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_frame(&mut bytes, kind, flags, stream, payload);
    bytes
}

fn settings(pairs: &[(u16, u32)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_settings(&mut bytes, pairs);
    bytes
}

fn trailers(stream: u32, status: &str) -> Vec<u8> {
    let mut block = Vec::new();
    hpack::write_literal(&mut block, false, 0, "grpc-status", status);
    server(FrameType::Headers, END_HEADERS | END_STREAM, stream, &block)
}

/// Builds a complete response: headers, one message and trailers.
fn response(stream: u32, status: &str) -> Vec<u8> {
    let head = server(FrameType::Headers, END_HEADERS, stream, &[0x88]);
    [head, server(FrameType::Data, 0, stream, REPLY), trailers(stream, status)].concat()
}

fn receive(connection: &mut Http2ClientConnection, bytes: &[u8]) -> Vec<CompletedCall> {
    let mut completions = Vec::new();
    connection.receive(bytes, 100, &mut completions).unwrap();
    completions
}

fn outcomes(connection: &mut Http2ClientConnection, bytes: &[u8]) -> Vec<CallStatus> {
    receive(connection, bytes).into_iter().map(|completion| completion.outcome).collect()
}

fn ready(pairs: &[(u16, u32)]) -> Http2ClientConnection {
    let mut connection =
        Http2ClientConnection::new("127.0.0.1:2379", "/etcdserverpb.KV/Put", false);
    assert!(!connection.can_start());
    assert_eq!(outcomes(&mut connection, &settings(pairs)), []);
    assert!(connection.can_start());
    sent(&mut connection);
    connection
}

/// Drains the connection's output and parses it into frames.
fn sent(connection: &mut Http2ClientConnection) -> Vec<(FrameType, u8, u32, Vec<u8>)> {
    let output = connection.output().to_vec();
    connection.advance_output(output.len());
    let mut rest = output.strip_prefix(frame::PREFACE).unwrap_or(&output);
    let mut frames = Vec::new();
    while let Some(header) = FrameHeader::parse(rest) {
        let end = HEADER_LEN + header.length as usize;
        let payload = rest[HEADER_LEN..end].to_vec();
        frames.push((header.kind, header.flags, header.stream, payload));
        rest = &rest[end..];
    }
    assert!(rest.is_empty());
    frames
}

fn data_sent(connection: &mut Http2ClientConnection) -> Vec<(u32, usize, bool)> {
    let frames = sent(connection).into_iter().filter(|(kind, ..)| *kind == FrameType::Data);
    frames.map(|(_, flags, stream, data)| (stream, data.len(), flags == END_STREAM)).collect()
}

#[test]
fn unary_call_succeeds() {
    let mut connection = ready(&[]);
    connection.start(MESSAGE, 40);
    let frames = sent(&mut connection);
    let kinds: Vec<FrameType> = frames.iter().map(|(kind, ..)| *kind).collect();
    assert_eq!(kinds, [FrameType::Headers, FrameType::Data]);
    assert_eq!(frames[1], (FrameType::Data, END_STREAM, 1, MESSAGE.to_vec()));
    let completions = receive(&mut connection, &response(1, "0"));
    assert_eq!(completions.len(), 1);
    assert_eq!(completions[0].outcome, CallStatus::Ok);
    assert_eq!((completions[0].latency_ns, completions[0].bytes), (60, REPLY.len() as u64));
    assert!(completions[0].body.is_empty());
    assert_eq!(connection.open_streams(), 0);
}

#[test]
fn input_parses_at_any_fragment_size() {
    let bytes = [response(1, "0"), response(3, "14"), response(5, "0")].concat();
    for size in [1, 2, 3, 7, 10, bytes.len()] {
        let mut connection = ready(&[]);
        (0..3).for_each(|_| connection.start(MESSAGE, 0));
        let pieces = bytes.chunks(size).flat_map(|piece| outcomes(&mut connection, piece));
        let all: Vec<CallStatus> = pieces.collect();
        assert_eq!(
            all,
            [CallStatus::Ok, CallStatus::Status(14), CallStatus::Ok],
            "fragments of {size} bytes"
        );
        assert!(connection.partial.is_empty());
    }
}

#[test]
fn each_failure_maps_to_its_status() {
    let mut connection = ready(&[]);
    (0..6).for_each(|_| connection.start(MESSAGE, 0));
    let check = |connection: &mut Http2ClientConnection, bytes: &[u8], expected| {
        assert_eq!(outcomes(connection, bytes), [expected]);
    };
    check(&mut connection, &trailers(1, "8"), CallStatus::Status(8));
    check(&mut connection, &trailers(3, "0"), CallStatus::Incomplete);
    check(&mut connection, &trailers(5, "what"), CallStatus::Incomplete);
    let reset = server(FrameType::ResetStream, 0, 7, &[0, 0, 0, 11]);
    check(&mut connection, &reset, CallStatus::Reset(11));
    let no_trailers = server(FrameType::Data, END_STREAM, 9, REPLY);
    check(&mut connection, &no_trailers, CallStatus::Incomplete);
    let mut completions = Vec::new();
    connection.abandon(0, &mut completions);
    assert_eq!((completions.len(), completions[0].outcome), (1, CallStatus::Lost));
    assert_eq!(connection.open_streams(), 0);
}

#[test]
fn goaway_fails_only_later_streams() {
    let mut connection = ready(&[]);
    (0..3).for_each(|_| connection.start(MESSAGE, 0));
    let go_away = server(FrameType::GoAway, 0, 0, &[0, 0, 0, 3, 0, 0, 0, 0]);
    assert_eq!(outcomes(&mut connection, &go_away), [CallStatus::Lost]);
    assert!(!connection.can_start() && connection.is_finished());
    let rest = [response(3, "0"), response(1, "0"), response(5, "0")].concat();
    assert_eq!(outcomes(&mut connection, &rest), [CallStatus::Ok, CallStatus::Ok]);
}

#[test]
fn max_concurrent_streams_is_respected() {
    let mut connection = ready(&[(MAX_CONCURRENT_STREAMS, 2)]);
    connection.start(MESSAGE, 0);
    connection.start(MESSAGE, 0);
    assert!(!connection.can_start());
    receive(&mut connection, &response(1, "0"));
    assert!(connection.can_start());
}

#[test]
fn large_request_waits_for_flow_control() {
    let mut connection = ready(&[(INITIAL_WINDOW_SIZE, 10_000)]);
    connection.start(&[7; 70_000], 0);
    connection.start(MESSAGE, 0);
    // The second request overtakes the first, which is blocked on its own stream window.
    assert_eq!(data_sent(&mut connection), [(1, 10_000, false), (3, MESSAGE.len(), true)]);
    let more = server(FrameType::WindowUpdate, 0, 1, &40_000u32.to_be_bytes());
    receive(&mut connection, &more);
    let frames = [(1, 16_384, false), (1, 16_384, false), (1, 7_232, false)];
    assert_eq!(data_sent(&mut connection), frames);
    // A larger initial window also applies to open streams. The connection window is now the limit.
    receive(&mut connection, &settings(&[(INITIAL_WINDOW_SIZE, 50_000)]));
    let left = 65_535 - 50_000 - MESSAGE.len();
    assert_eq!(data_sent(&mut connection), [(1, left, false)]);
    let more = server(FrameType::WindowUpdate, 0, 0, &1_000_000u32.to_be_bytes());
    receive(&mut connection, &more);
    assert_eq!(data_sent(&mut connection), [(1, 20_000 - left, true)]);
    assert!(connection.blocked.is_empty());
}

#[test]
fn early_response_cancels_the_unsent_request() {
    let mut connection = ready(&[(INITIAL_WINDOW_SIZE, 10)]);
    connection.start(&[7; 100], 0);
    sent(&mut connection);
    assert_eq!(outcomes(&mut connection, &trailers(1, "8")), [CallStatus::Status(8)]);
    let frames = sent(&mut connection);
    assert_eq!(frames, [(FrameType::ResetStream, 0, 1, CANCEL.to_be_bytes().to_vec())]);
    assert!(connection.blocked.is_empty());
}

#[test]
fn receive_windows_are_replenished() {
    let mut connection = ready(&[]);
    connection.start(MESSAGE, 0);
    sent(&mut connection);
    let frames = CONNECTION_WINDOW / 2 / DEFAULT_MAX_FRAME;
    let chunk = server(FrameType::Data, 0, 1, &[0; DEFAULT_MAX_FRAME as usize]);
    let mut returned = [0u32; 2];
    for _ in 0..frames {
        receive(&mut connection, &chunk);
        for (kind, _, stream, payload) in sent(&mut connection) {
            assert_eq!(kind, FrameType::WindowUpdate);
            returned[stream as usize] += frame::number(&payload).unwrap();
        }
    }
    assert_eq!(returned, [CONNECTION_WINDOW / 2; 2]);
}

#[test]
fn ping_and_settings_are_acknowledged() {
    let mut connection = ready(&[]);
    receive(&mut connection, &server(FrameType::Ping, 0, 0, b"12345678"));
    receive(&mut connection, &server(FrameType::Ping, ACK, 0, b"12345678"));
    receive(&mut connection, &server(FrameType::Unknown(77), 0, 0, b"?"));
    receive(&mut connection, &server(FrameType::Settings, ACK, 0, &[]));
    receive(&mut connection, &settings(&[]));
    let expected = [
        (FrameType::Ping, ACK, 0, b"12345678".to_vec()),
        (FrameType::Settings, ACK, 0, Vec::new()),
    ];
    assert_eq!(sent(&mut connection), expected);
}

#[test]
fn header_block_spans_continuation_frames() {
    let mut connection = ready(&[]);
    connection.start(MESSAGE, 0);
    receive(&mut connection, &server(FrameType::Data, 0, 1, REPLY));
    let mut block = Vec::new();
    hpack::write_literal(&mut block, true, 0, "grpc-status", "0");
    let (one, two) = block.split_at(4);
    assert_eq!(outcomes(&mut connection, &server(FrameType::Headers, END_STREAM, 1, one)), []);
    let rest = server(FrameType::Continuation, END_HEADERS, 1, two);
    assert_eq!(outcomes(&mut connection, &rest), [CallStatus::Ok]);
}

#[test]
fn body_is_kept_when_enabled() {
    let mut connection = Http2ClientConnection::new("a", "/b", true);
    receive(&mut connection, &settings(&[]));
    connection.start(MESSAGE, 0);
    let completions = receive(&mut connection, &response(1, "0"));
    assert_eq!(completions[0].body, REPLY);
}

#[test]
fn protocol_violations_are_errors() {
    let huge = FrameHeader { length: 16_385, kind: FrameType::Data, flags: 0, stream: 1 };
    let mut too_large = Vec::new();
    huge.write(&mut too_large);
    let window = server(FrameType::WindowUpdate, 0, 0, &MAX_31_BIT.to_be_bytes());
    let interrupted =
        [server(FrameType::Headers, 0, 1, &[0x88]), server(FrameType::Data, 0, 1, REPLY)];
    let cases = [
        too_large,
        window,
        interrupted.concat(),
        server(FrameType::Continuation, END_HEADERS, 1, &[0x88]),
        server(FrameType::PushPromise, END_HEADERS, 1, &[0, 0, 0, 2]),
        server(FrameType::Headers, END_HEADERS, 1, &[0x80]),
        server(FrameType::GoAway, 0, 0, &[0]),
        server(FrameType::Settings, 0, 0, &[0]),
        server(FrameType::ResetStream, 0, 1, &[0]),
        settings(&[(INITIAL_WINDOW_SIZE, MAX_31_BIT + 1)]),
        settings(&[(MAX_FRAME_SIZE, 1)]),
    ];
    for bytes in cases {
        let mut connection = ready(&[]);
        connection.start(MESSAGE, 0);
        let mut completions = Vec::new();
        assert!(connection.receive(&bytes, 0, &mut completions).is_err(), "{bytes:?}");
    }
}
