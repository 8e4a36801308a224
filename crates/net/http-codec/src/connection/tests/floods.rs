//! Tests that the work and memory that an abusive client can cause are bounded.

use super::*;

/// Opens the client's stream with the zero-based ordinal `number`, and returns its ID.
fn open(client: &mut Client, number: u32, flags: u8) -> u32 {
    let stream = 1 + 2 * number;
    assert_eq!(client.request(stream, flags).len(), 1);
    stream
}

fn settings(values: &[(u16, u32)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_settings(&mut bytes, values);
    bytes
}

#[test]
fn floods_close_connection_with_enhance_your_calm() {
    // Each case has a name, the allowed burst, and the action that the client repeats.
    type Flood = fn(&mut Client, u32) -> Result<Vec<String>, ConnectionError>;
    let floods: [(&str, u32, Flood); 13] = [
        ("empty DATA", 1_000, |client, number| {
            if number == 0 {
                open(client, 0, 0);
            }
            client.frame(FrameType::Data, 0, 1, b"")
        }),
        ("PRIORITY", 1_000, |client, _| client.frame(FrameType::Priority, 0, 7, &[0; 5])),
        ("unknown frames", 1_000, |client, _| client.frame(FrameType::Unknown(99), 0, 7, b"")),
        ("GOAWAY", 1_000, |client, _| client.frame(FrameType::GoAway, 0, 0, &[0; 8])),
        ("SETTINGS ACK", 1_000, |client, _| client.frame(FrameType::Settings, ACK, 0, b"")),
        ("PING ACK", 1_000, |client, _| client.frame(FrameType::Ping, ACK, 0, &[0; 8])),
        // The handshake used one token.
        ("SETTINGS", 99, |client, _| client.frame(FrameType::Settings, 0, 0, b"")),
        ("PING", 3, |client, _| client.frame(FrameType::Ping, 0, 0, &[0; 8])),
        ("CONTINUATION", 32, |client, number| match number {
            0 => client.frame(FrameType::Headers, 0, 1, &block(&[])),
            _ => client.frame(FrameType::Continuation, 0, 1, b""),
        }),
        ("streams opened and reset", 20_000, |client, number| {
            let stream = open(client, number, END_STREAM);
            client.frame(FrameType::ResetStream, 0, stream, &[0, 0, 0, 8])
        }),
        // Variants of rapid reset in which the client makes the server reset the streams.
        ("malformed requests", 1_000, |client, number| {
            client.frame(FrameType::Headers, END_HEADERS, 1 + 2 * number, &[0x82])
        }),
        ("zero window increments", 1_000, |client, number| {
            let stream = open(client, number, END_STREAM);
            client.frame(FrameType::WindowUpdate, 0, stream, &[0; 4])
        }),
        ("DATA after END_STREAM", 1_000, |client, number| {
            let stream = open(client, number, END_STREAM);
            client.frame(FrameType::Data, 0, stream, b"more")
        }),
    ];
    for (name, burst, flood) in floods {
        let mut client = Client::new();
        let ended = (0..30_000).find_map(|number| {
            let error = flood(&mut client, number).err();
            client.seen();
            error.map(|error| (number, error.code))
        });
        assert_eq!(ended, Some((burst, Http2ErrorCode::EnhanceYourCalm)), "{name}");
    }
}

#[test]
fn resets_within_rate_limit_are_allowed() {
    let mut client = Client::new();
    for number in 0..25_000 {
        client.now_ms = u64::from(number);
        let stream = open(&mut client, number, END_STREAM);
        client.frame(FrameType::ResetStream, 0, stream, &[0, 0, 0, 8]).unwrap();
    }
}

#[test]
fn hpack_bomb_is_rejected() {
    // Each reference to a 4,000-byte table entry costs one byte, so 16 kB of input would expand to
    // 64 MB of fields.
    let mut client = Client::new();
    let mut bomb = block(&[]);
    hpack::write_literal(&mut bomb, true, 0, "a", &"x".repeat(4_000));
    bomb.extend_from_slice(&[0xbe; 10_000]);
    let events = client.frame(FrameType::Headers, END_HEADERS | END_STREAM, 1, &bomb).unwrap();
    assert!(events.is_empty());
    assert_eq!(client.seen(), [reset(1, Http2ErrorCode::EnhanceYourCalm)]);
}

#[test]
fn block_with_many_fields_is_not_cached() {
    // One byte can encode a field, so sixteen cached blocks of 500 bytes would retain 8,000 fields
    // for the lifetime of the connection.
    let mut client = Client::new();
    let mut fields = block(&[]);
    fields.extend_from_slice(&[0x90; 100]);
    let events = client.frame(FrameType::Headers, END_HEADERS | END_STREAM, 1, &fields).unwrap();
    assert_eq!(events, ["1: POST /a/b end=true"]);
    assert!(client.connection.head_cache.is_empty());
}

#[test]
fn settings_frame_updates_windows_once() {
    // Updating all streams for each occurrence of the setting would let 16 kB of SETTINGS occupy a
    // connection with 10,000 streams for 200 ms.
    let mut client = Client::new();
    open(&mut client, 0, END_STREAM);
    client.frame(FrameType::WindowUpdate, 0, 1, &0x7000_0000_u32.to_be_bytes()).unwrap();
    let mut windows = vec![(INITIAL_WINDOW_SIZE, frame::MAX_31_BIT); 2_000];
    windows.push((INITIAL_WINDOW_SIZE, 5));
    client.send(&settings(&windows)).unwrap();
    let window = client.connection.streams.get(1).unwrap().send_window;
    assert_eq!(window, 0x7000_0000 + 5);
    // An invalid window size is rejected even if a later value overrides it.
    let windows = [(INITIAL_WINDOW_SIZE, frame::MAX_31_BIT + 1), (INITIAL_WINDOW_SIZE, 5)];
    assert_eq!(client.send(&settings(&windows)).unwrap_err().code, Http2ErrorCode::FlowControl);
}

#[test]
fn closed_streams_leave_send_queue() {
    // With the connection window exhausted, the send queue never advances. A client that keeps
    // opening and resetting streams must not make it grow.
    let mut client = Client::new();
    let stream = open(&mut client, 0, END_STREAM);
    client.connection.send_head(stream, 200, &head(), false);
    client.connection.send_data(stream, Bytes::from(vec![0; 100_000]));
    client.frame(FrameType::WindowUpdate, 0, stream, &100_000u32.to_be_bytes()).unwrap();
    for number in 1..5_000 {
        let stream = open(&mut client, number, END_STREAM);
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, Bytes::from_static(b"waits"));
        client.frame(FrameType::ResetStream, 0, stream, &[0, 0, 0, 8]).unwrap();
        client.seen();
    }
    assert_eq!(client.connection.open_streams(), 1);
    assert!(client.connection.send_queue.len() < 100, "{}", client.connection.send_queue.len());
    // The first stream is still queued.
    client.frame(FrameType::WindowUpdate, 0, 0, &100_000u32.to_be_bytes()).unwrap();
    let sent: usize = client.seen().iter().map(|(.., payload)| payload.len()).sum();
    assert_eq!(sent, 100_000 - 65_535);
}

#[test]
fn late_data_on_reset_stream_is_not_an_error() {
    // A member that loses its leader resets thousands of streams at once, while their clients still
    // have data in flight. Only the latest closed streams are remembered. Data for the others must
    // not count as a violation, which would close the connection and fail all its other RPCs.
    let mut client = Client::new();
    for number in 0..5_000 {
        let stream = open(&mut client, number, 0);
        client.connection.send_head(stream, 200, &trailers(), true);
    }
    client.seen();
    for number in 0..5_000 {
        client.frame(FrameType::Data, END_STREAM, 1 + 2 * number, b"late").unwrap();
    }
    let resets = client.seen().iter().filter(|(kind, ..)| *kind == FrameType::ResetStream).count();
    assert_eq!(resets, 0);
}

#[test]
fn unread_responses_are_bounded() {
    // A client with closed windows can request a large value repeatedly. Without a limit, 100 kB of
    // requests would make the server hold 900 MB of responses.
    let mut client = Client::new();
    client.send(&settings(&[(INITIAL_WINDOW_SIZE, 0)])).unwrap();
    let response = Bytes::from(vec![0; LIMITS.waiting_bytes / 2]);
    let request = |client: &mut Client, number| {
        let stream = open(client, number, END_STREAM);
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, response.clone())
    };
    assert_eq!([0, 1, 2].map(|number| request(&mut client, number)), [true, true, false]);
    assert_eq!(client.seen().last(), Some(&reset(5, Http2ErrorCode::EnhanceYourCalm)));
    // Data that is sent or canceled frees budget.
    client.frame(FrameType::ResetStream, 0, 1, &[0, 0, 0, 8]).unwrap();
    assert!(request(&mut client, 3));
    client.frame(FrameType::WindowUpdate, 0, 3, &1_000u32.to_be_bytes()).unwrap();
    assert_eq!(client.connection.waiting_bytes(), LIMITS.waiting_bytes - 1_000);
    // Shared data is not counted: an event queued for a thousand watchers is in memory only once.
    client.frame(FrameType::ResetStream, 0, 3, &[0, 0, 0, 8]).unwrap();
    let stream = open(&mut client, 4, END_STREAM);
    client.connection.set_shared(stream);
    client.connection.send_head(stream, 200, &head(), false);
    assert!((0..10).all(|_| client.connection.send_data(stream, response.clone())));
    assert_eq!(client.connection.waiting_bytes(), LIMITS.waiting_bytes / 2);
    client.frame(FrameType::ResetStream, 0, stream, &[0, 0, 0, 8]).unwrap();
    assert_eq!(client.connection.waiting_bytes(), LIMITS.waiting_bytes / 2);
}
