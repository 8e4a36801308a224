//! Fuzzes the server side of an HTTP/2 connection.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use quoin_http_codec::frame::{
    self, END_HEADERS, END_STREAM, FrameHeader, FrameType, HEADER_LEN, PREFACE,
};
use quoin_http_codec::{Http2Event, Http2Limits, Http2ServerConnection, KeepAliveTimes, hpack};

use crate::input::Input;

const LIMITS: Http2Limits = Http2Limits {
    streams_max: 8,
    stream_window: 1 << 16,
    connection_window: 1 << 17,
    header_block_bytes: 1 << 14,
    header_list_bytes: 1 << 14,
    output_bytes: 1 << 14,
    waiting_bytes: 1 << 18,
    partial_input_timeout_ms: 30_000,
};
const TIMES: KeepAliveTimes =
    KeepAliveTimes { interval_ms: Some(10_000), timeout_ms: 1_000, min_time_ms: 10 };
/// Input flag that prepends a valid client preface and SETTINGS frame.
const OPENS_WELL: u8 = 1;

/// Feeds the input to an HTTP/2 server connection. Checks that events do not depend on
/// fragmentation, that delivered data fits the flow control windows, and that the output consists
/// of complete frames.
///
/// The first byte selects the preface and the second the fragment size. The rest is the client's
/// data.
pub fn http2(data: &[u8]) {
    let mut input = Input::new(data);
    let opens_well = input.u8() & OPENS_WELL != 0;
    let piece = usize::from(input.u8()).max(1);
    let mut bytes = Vec::new();
    if opens_well {
        bytes.extend_from_slice(PREFACE);
        frame::write_settings(&mut bytes, &[]);
    }
    bytes.extend_from_slice(input.rest());
    let whole = listen(&bytes, bytes.len().max(1));
    assert_eq!(whole, listen(&bytes, piece), "events depend on fragmentation");
    answer(&bytes, piece);
}

/// Returns the events that `bytes` produce when the application never responds.
fn listen(bytes: &[u8], piece: usize) -> Vec<String> {
    let mut connection = Http2ServerConnection::new(LIMITS, TIMES, 0);
    let mut buffer = Vec::new();
    let mut said = Vec::new();
    for piece in bytes.chunks(piece) {
        buffer.extend_from_slice(piece);
        let mut rest = &buffer[..];
        loop {
            match connection.next(&mut rest, 0) {
                Ok(Some(event)) => push(&mut said, &event),
                Ok(None) => break,
                Err(error) => {
                    said.push(error.to_string());
                    assert!(connection.is_closed());
                    return said;
                }
            }
        }
        buffer = rest.to_vec();
    }
    said
}

fn push(said: &mut Vec<String>, event: &Http2Event<'_>) {
    said.push(match event {
        Http2Event::Request { stream, head, is_end } => {
            format!("{stream} {:?} {is_end}", head.path)
        }
        Http2Event::Data { stream, bytes, is_end } => format!("{stream} {bytes:?} {is_end}"),
        Http2Event::Reset { stream, code } => format!("{stream} reset {code}"),
    });
}

/// Responds to every request, and periodically drains the connection's output.
fn answer(bytes: &[u8], piece: usize) {
    let mut connection = Http2ServerConnection::new(LIMITS, TIMES, 0);
    let mut buffer = Vec::new();
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    for (now_ms, piece) in (0u64..).zip(bytes.chunks(piece)) {
        buffer.extend_from_slice(piece);
        let mut rest = &buffer[..];
        while let Ok(Some(event)) = connection.next(&mut rest, now_ms) {
            match event {
                Http2Event::Request { stream, .. } => {
                    connection.send_head(stream, 200, &headers, false)
                }
                Http2Event::Data { stream, bytes, is_end } => {
                    assert!(bytes.len() <= LIMITS.stream_window as usize);
                    let length = u32::try_from(bytes.len()).expect("a frame");
                    connection.release(stream, length);
                    if connection.is_writable(stream) {
                        connection.send_data(stream, Bytes::copy_from_slice(bytes));
                    }
                    if is_end {
                        connection.send_end(stream, Some(&headers));
                    }
                }
                Http2Event::Reset { .. } => {}
            }
            assert!(connection.open_streams() <= LIMITS.streams_max as usize);
        }
        buffer = rest.to_vec();
        connection.tick(now_ms).ok();
        check_frames(&connection.output().to_vec());
        if now_ms % 3 == 0 || connection.is_output_full() {
            let length = connection.output().len();
            connection.advance_output(length);
        }
        if connection.is_closed() {
            return;
        }
    }
    connection.shut_down();
}

fn check_frames(mut output: &[u8]) {
    while !output.is_empty() {
        let header = FrameHeader::parse(output).expect("output consists of complete frames");
        let end = HEADER_LEN + header.length as usize;
        output = output.get(end..).expect("output consists of complete frames");
    }
}

/// Returns the seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut block = vec![0x83, 0x86];
    hpack::write_literal(&mut block, true, 4, "", "/etcdserverpb.KV/Put");
    hpack::write_literal(&mut block, true, 1, "", "http://127.0.0.1:2379");
    hpack::write_literal(&mut block, true, 0, "te", "trailers");
    let again = [0x83, 0x86, 0xc0, 0xbf, 0xbe];
    let mut call = Vec::new();
    let both = END_HEADERS | END_STREAM;
    frame::write_frame(&mut call, FrameType::Headers, END_HEADERS, 1, &block);
    frame::write_frame(&mut call, FrameType::Data, END_STREAM, 1, b"\0\0\0\0\x03abc");
    frame::write_frame(&mut call, FrameType::Headers, both, 3, &again);
    frame::write_frame(&mut call, FrameType::Headers, 0, 5, &again[..3]);
    frame::write_frame(&mut call, FrameType::Continuation, END_HEADERS, 5, &again[3..]);
    frame::write_frame(&mut call, FrameType::Data, frame::PADDED, 5, b"\x02data\0\0");
    frame::write_window_update(&mut call, 5, 1000);
    frame::write_frame(&mut call, FrameType::Headers, both, 5, &[0, 1, b'a', 1, b'b']);
    frame::write_frame(&mut call, FrameType::ResetStream, 0, 3, &[0, 0, 0, 8]);
    frame::write_frame(&mut call, FrameType::Ping, 0, 0, &[7; 8]);
    frame::write_settings(&mut call, &[(1, 0), (4, 10), (5, 20_000)]);
    frame::write_frame(&mut call, FrameType::GoAway, 0, 0, &[0; 8]);
    let mut plain = vec![0, 7];
    plain.extend_from_slice(b"GET /version HTTP/1.1\r\n\r\n");
    vec![[&[1, 3], &call[..]].concat(), [&[1, 255], &call[..]].concat(), plain]
}
