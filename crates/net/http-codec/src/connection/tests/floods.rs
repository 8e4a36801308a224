//! Clients that want to wear the server out: each may do so only to a bounded extent.

use super::*;

/// Opens the next stream and returns it.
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
fn floods_are_asked_to_calm_down() {
    // What a client does again and again, and how often it may at once.
    type Flood = fn(&mut Client, u32) -> Result<Vec<String>, ConnectionError>;
    let floods: [(&str, u32, Flood); 13] = [
        ("DATA without content", 1_000, |client, number| {
            if number == 0 {
                open(client, 0, 0);
            }
            client.frame(Kind::Data, 0, 1, b"")
        }),
        ("PRIORITY", 1_000, |client, _| client.frame(Kind::Priority, 0, 7, &[0; 5])),
        ("unknown frames", 1_000, |client, _| client.frame(Kind::Unknown(99), 0, 7, b"")),
        ("GOAWAY", 1_000, |client, _| client.frame(Kind::GoAway, 0, 0, &[0; 8])),
        ("SETTINGS that acknowledge", 1_000, |client, _| client.frame(Kind::Settings, ACK, 0, b"")),
        ("PING that acknowledges", 1_000, |client, _| client.frame(Kind::Ping, ACK, 0, &[0; 8])),
        // One was in the opening.
        ("SETTINGS", 99, |client, _| client.frame(Kind::Settings, 0, 0, b"")),
        ("PING", 3, |client, _| client.frame(Kind::Ping, 0, 0, &[0; 8])),
        ("CONTINUATION", 32, |client, number| match number {
            0 => client.frame(Kind::Headers, 0, 1, &block(&[])),
            _ => client.frame(Kind::Continuation, 0, 1, b""),
        }),
        ("streams opened and reset", 20_000, |client, number| {
            let stream = open(client, number, END_STREAM);
            client.frame(Kind::ResetStream, 0, stream, &[0, 0, 0, 8])
        }),
        // The same, but the client has the server reset them.
        ("malformed requests", 1_000, |client, number| {
            client.frame(Kind::Headers, END_HEADERS, 1 + 2 * number, &[0x82])
        }),
        ("windows that grow by nothing", 1_000, |client, number| {
            let stream = open(client, number, END_STREAM);
            client.frame(Kind::WindowUpdate, 0, stream, &[0; 4])
        }),
        ("DATA behind the end", 1_000, |client, number| {
            let stream = open(client, number, END_STREAM);
            client.frame(Kind::Data, 0, stream, b"more")
        }),
    ];
    for (name, most, flood) in floods {
        let mut client = Client::new();
        let ended = (0..30_000).find_map(|number| {
            let error = flood(&mut client, number).err();
            client.seen();
            error.map(|error| (number, error.code))
        });
        assert_eq!(ended, Some((most, Code::EnhanceYourCalm)), "{name}");
    }
}

#[test]
fn what_takes_its_time_is_no_flood() {
    let mut client = Client::new();
    for number in 0..25_000 {
        client.now_ms = u64::from(number);
        let stream = open(&mut client, number, END_STREAM);
        client.frame(Kind::ResetStream, 0, stream, &[0, 0, 0, 8]).unwrap();
    }
}

#[test]
fn a_small_block_does_not_grow_into_a_large_one() {
    // An entry of 4,000 bytes in the table costs one byte each time it is named: 16 kB of input
    // would become 64 MB of fields.
    let mut client = Client::new();
    let mut bomb = block(&[]);
    hpack::write_literal(&mut bomb, true, 0, "a", &"x".repeat(4_000));
    bomb.extend_from_slice(&[0xbe; 10_000]);
    let events = client.frame(Kind::Headers, END_HEADERS | END_STREAM, 1, &bomb).unwrap();
    assert!(events.is_empty());
    assert_eq!(client.seen(), [reset(1, Code::EnhanceYourCalm)]);
}

#[test]
fn a_small_block_is_not_kept_as_a_large_head() {
    // Heads are remembered by their blocks, and a byte may stand for a field: sixteen blocks of
    // 500 bytes kept 8,000 fields for as long as the connection lasted.
    let mut client = Client::new();
    let mut fields = block(&[]);
    fields.extend_from_slice(&[0x90; 100]);
    let events = client.frame(Kind::Headers, END_HEADERS | END_STREAM, 1, &fields).unwrap();
    assert_eq!(events, ["1: POST /a/b end=true"]);
    assert!(client.connection.known_heads.is_empty());
}

#[test]
fn one_frame_changes_all_windows_once() {
    // Each time that a frame named the setting, all streams were changed: 16 kB of SETTINGS kept a
    // connection with 10,000 streams busy for 200 ms.
    let mut client = Client::new();
    open(&mut client, 0, END_STREAM);
    client.frame(Kind::WindowUpdate, 0, 1, &0x7000_0000_u32.to_be_bytes()).unwrap();
    let mut windows = vec![(INITIAL_WINDOW_SIZE, frame::MAX_31_BIT); 2_000];
    windows.push((INITIAL_WINDOW_SIZE, 5));
    client.send(&settings(&windows)).unwrap();
    let window = client.connection.streams.get(1).unwrap().send_window;
    assert_eq!(window, 0x7000_0000 + 5);
    // A value that no window can have is refused wherever it stands.
    let windows = [(INITIAL_WINDOW_SIZE, frame::MAX_31_BIT + 1), (INITIAL_WINDOW_SIZE, 5)];
    assert_eq!(client.send(&settings(&windows)).unwrap_err().code, Code::FlowControl);
}

#[test]
fn streams_that_ended_leave_the_line() {
    // A client that had used up the window of the connection could go on to open and reset streams.
    // Each kept its place in the line of those that wait, where nobody got a turn any more.
    let mut client = Client::new();
    let stream = open(&mut client, 0, END_STREAM);
    client.connection.send_head(stream, 200, &head(), false);
    client.connection.send_data(stream, Bytes::from(vec![0; 100_000]));
    client.frame(Kind::WindowUpdate, 0, stream, &100_000u32.to_be_bytes()).unwrap();
    for number in 1..5_000 {
        let stream = open(&mut client, number, END_STREAM);
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, Bytes::from_static(b"waits"));
        client.frame(Kind::ResetStream, 0, stream, &[0, 0, 0, 8]).unwrap();
        client.seen();
    }
    assert_eq!(client.connection.open_streams(), 1);
    assert!(client.connection.line.len() < 100, "{}", client.connection.line.len());
    // The first has kept its place.
    client.frame(Kind::WindowUpdate, 0, 0, &100_000u32.to_be_bytes()).unwrap();
    let sent: usize = client.seen().iter().map(|(.., payload)| payload.len()).sum();
    assert_eq!(sent, 100_000 - 65_535);
}

#[test]
fn what_is_late_for_a_stream_that_was_reset_is_no_fault() {
    // A member that loses its leader ends thousands of streams at once, and their clients have
    // more on the way. Only the last of these streams were remembered; for the others the client
    // was held to have broken a rule, until its connection ended with all its other calls.
    let mut client = Client::new();
    for number in 0..5_000 {
        let stream = open(&mut client, number, 0);
        client.connection.send_head(stream, 200, &trailers(), true);
    }
    client.seen();
    for number in 0..5_000 {
        client.frame(Kind::Data, END_STREAM, 1 + 2 * number, b"late").unwrap();
    }
    let resets = client.seen().iter().filter(|(kind, ..)| *kind == Kind::ResetStream).count();
    assert_eq!(resets, 0);
}

#[test]
fn answers_that_nobody_takes_are_bounded() {
    // A client that kept its windows closed could ask for one large value again and again: 100 kB
    // of requests had the server hold 900 MB of answers.
    let mut client = Client::new();
    client.send(&settings(&[(INITIAL_WINDOW_SIZE, 0)])).unwrap();
    let answer = Bytes::from(vec![0; LIMITS.waiting_bytes / 2]);
    let ask = |client: &mut Client, number| {
        let stream = open(client, number, END_STREAM);
        client.connection.send_head(stream, 200, &head(), false);
        client.connection.send_data(stream, answer.clone())
    };
    assert_eq!([0, 1, 2].map(|number| ask(&mut client, number)), [true, true, false]);
    assert_eq!(client.seen().last(), Some(&reset(5, Code::EnhanceYourCalm)));
    // What is taken, or no longer wanted, makes room.
    client.frame(Kind::ResetStream, 0, 1, &[0, 0, 0, 8]).unwrap();
    assert!(ask(&mut client, 3));
    client.frame(Kind::WindowUpdate, 0, 3, &1_000u32.to_be_bytes()).unwrap();
    assert_eq!(client.connection.waiting_bytes(), LIMITS.waiting_bytes - 1_000);
    // An event that a thousand watches wait for is in memory once.
    client.frame(Kind::ResetStream, 0, 3, &[0, 0, 0, 8]).unwrap();
    let stream = open(&mut client, 4, END_STREAM);
    client.connection.set_shared(stream);
    client.connection.send_head(stream, 200, &head(), false);
    assert!((0..10).all(|_| client.connection.send_data(stream, answer.clone())));
    assert_eq!(client.connection.waiting_bytes(), LIMITS.waiting_bytes / 2);
    client.frame(Kind::ResetStream, 0, stream, &[0, 0, 0, 8]).unwrap();
    assert_eq!(client.connection.waiting_bytes(), LIMITS.waiting_bytes / 2);
}
