//! Property test against the h2 crate as the client, with random requests, sizes, windows and read
//! fragmentation.
//!
//! Every request must arrive intact. Every call must get either its own response body, complete and
//! exactly once, or the reset that one side requested. No window may be exceeded or leaked; bodies
//! are larger than the windows, so a leak would stall a call.

use std::time::Duration;

use bytes::Bytes;
use http::header::AGE;
use http::{HeaderMap, HeaderValue, Request};
use proptest::prelude::*;
use quoin_http_codec::{
    Http2ErrorCode, Http2Event, Http2Limits, Http2ServerConnection, KeepAliveTimes,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

const TIMES: KeepAliveTimes =
    KeepAliveTimes { interval_ms: None, timeout_ms: 1_000, min_time_ms: 5_000 };

/// The scenario of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallScenario {
    /// The server responds after the complete request.
    Normal,
    /// The server responds before it reads the body.
    Early,
    /// The server resets the stream on the first chunk of the body.
    Refused,
    /// The client cancels the stream after sending the request.
    Canceled,
}

/// One generated request and its expected response.
#[derive(Clone, Debug)]
struct Call {
    scenario: CallScenario,
    /// Lengths of the request body's chunks.
    parts: Vec<usize>,
    /// Whether the request has trailers.
    request_trailers: bool,
    /// Length of the response body.
    reply: usize,
    /// Whether the response has trailers.
    trailers: bool,
    /// A header value that varies between calls.
    note: u16,
}

#[derive(Clone, Debug)]
struct Plan {
    calls: Vec<Call>,
    /// Maximum size of one read or write on the wire.
    piece: usize,
    /// The client's initial stream window. It changes to `later_window` during the test.
    client_window: u32,
    later_window: u32,
    server_window: u32,
    header_table: u32,
    /// Number of PINGs that the client sends.
    pings: u8,
}

fn calls() -> impl Strategy<Value = Call> {
    let sizes = prop_oneof![0usize..100, 0usize..70_000];
    let parts = prop::collection::vec(sizes.clone(), 0..4);
    let scenario = prop_oneof![
        5 => Just(CallScenario::Normal),
        1 => Just(CallScenario::Early),
        2 => Just(CallScenario::Refused),
        1 => Just(CallScenario::Canceled),
    ];
    let call = (scenario, parts, any::<bool>(), sizes, any::<bool>(), 0u16..20);
    call.prop_map(|(scenario, parts, request_trailers, reply, trailers, note)| Call {
        scenario,
        parts,
        request_trailers,
        reply,
        trailers,
        note,
    })
}

fn plans() -> impl Strategy<Value = Plan> {
    let windows = || prop_oneof![Just(65_535u32), 1_000u32..200_000];
    let client_windows = (prop_oneof![windows(), Just(0u32)], windows());
    let calls = prop::collection::vec(calls(), 1..20);
    let table = prop_oneof![Just(4096u32), 0u32..200];
    let plan = (calls, 1usize..20_000, client_windows, windows(), table, 0u8..4);
    plan.prop_map(|(calls, piece, client_windows, server_window, header_table, pings)| Plan {
        calls,
        piece,
        client_window: client_windows.0,
        later_window: client_windows.1,
        server_window,
        header_table,
        pings,
    })
}

/// Responds to each request with the body size given in its path, and with the request body's
/// length in the `sum` header.
async fn serve(mut wire: DuplexStream, plan: Plan) {
    let limits = Http2Limits {
        streams_max: 100,
        stream_window: plan.server_window,
        connection_window: plan.server_window.max(65_535),
        header_block_bytes: 64 << 10,
        header_list_bytes: 64 << 10,
        output_bytes: 32 << 10,
        waiting_bytes: 16 << 20,
        partial_input_timeout_ms: 60_000,
    };
    let mut connection = Http2ServerConnection::new(limits, TIMES, 0);
    let mut sums: std::collections::BTreeMap<u32, (String, u64)> = Default::default();
    let mut buffer = Vec::new();
    let mut piece = vec![0; plan.piece];
    loop {
        while !connection.output().is_empty() {
            let first = connection.output().slices().next().unwrap_or_default();
            let length = first.len().min(plan.piece);
            if wire.write_all(&first[..length]).await.is_err() {
                return;
            }
            connection.advance_output(length);
        }
        match wire.read(&mut piece).await {
            Ok(0) | Err(_) => return,
            Ok(length) => buffer.extend_from_slice(&piece[..length]),
        }
        let mut rest = &buffer[..];
        let mut finished = Vec::new();
        while let Some(event) =
            connection.next(&mut rest, 0).expect("the client follows the protocol")
        {
            match event {
                Http2Event::Request { stream, head, .. }
                    if head.path.as_str().ends_with("Early") =>
                {
                    reply(&mut connection, stream, head.path.as_str(), 0);
                }
                Http2Event::Request { stream, head, is_end } => {
                    sums.insert(stream, (head.path.to_string(), 0));
                    finished.extend(is_end.then_some(stream));
                }
                Http2Event::Data { stream, bytes, is_end } => {
                    // A stream that got an early response may still send data.
                    if let Some((path, sum)) = sums.get_mut(&stream) {
                        if path.ends_with("Refused") {
                            connection.reset(stream, Http2ErrorCode::Internal);
                            continue;
                        }
                        *sum += bytes.len() as u64;
                        finished.extend(is_end.then_some(stream));
                    }
                    connection.release(stream, u32::try_from(bytes.len()).expect("a frame"));
                }
                Http2Event::Reset { stream, .. } => {
                    sums.remove(&stream);
                    finished.retain(|other| *other != stream);
                }
            }
        }
        buffer = rest.to_vec();
        for stream in finished {
            let (path, sum) = sums.remove(&stream).expect("the request was recorded");
            reply(&mut connection, stream, &path, sum);
        }
    }
}

fn reply(connection: &mut Http2ServerConnection, stream: u32, path: &str, sum: u64) {
    let mut parts = path[1..].split('/');
    let size: usize = parts.next().expect("a size").parse().expect("a number");
    let wants_trailers = parts.next() == Some("true");
    let mut head = HeaderMap::new();
    head.insert("content-type", HeaderValue::from_static("application/grpc"));
    head.insert("sum", HeaderValue::from(sum));
    connection.send_head(stream, 200, &head, false);
    let body: Bytes = (0..size).map(|position| byte_at(size, position)).collect();
    let half = body.slice(..size / 2);
    connection.send_data(stream, half);
    connection.send_data(stream, body.slice(size / 2..));
    let trailers = wants_trailers.then(|| {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from(size % 17));
        trailers
    });
    connection.send_end(stream, trailers.as_ref());
}

/// Returns a body byte that depends on both size and position, so that mixed-up data is detected.
fn byte_at(size: usize, position: usize) -> u8 {
    u8::try_from((size + position * 7) % 251).expect("below 251")
}

async fn call(mut client: h2::client::SendRequest<Bytes>, call: Call) {
    client = client.ready().await.expect("the connection is open");
    let path = format!("http://a/{}/{}/{:?}", call.reply, call.trailers, call.scenario);
    let request = Request::post(path).header("note", call.note).body(()).expect("a request");
    let (reply, mut body) = client.send_request(request, false).expect("the request is sent");
    let sent = send(&mut body, &call).await;
    match call.scenario {
        CallScenario::Canceled => return body.send_reset(h2::Reason::CANCEL),
        // The server may have reset the stream before the body was sent.
        CallScenario::Early | CallScenario::Refused => {}
        CallScenario::Normal => sent.expect("the server accepts the whole body"),
    }
    let reply = reply.await;
    if call.scenario == CallScenario::Refused {
        let reason = reply.expect_err("a reset").reason();
        return assert_eq!(reason, Some(h2::Reason::INTERNAL_ERROR));
    }
    let reply = reply.expect("a response");
    let sum: usize = if call.scenario == CallScenario::Early { 0 } else { call.parts.iter().sum() };
    assert_eq!(reply.headers()["sum"], sum.to_string().as_str());
    let mut body = reply.into_body();
    let mut received = 0;
    while let Some(bytes) = unless_done(body.data().await.transpose()) {
        let expected = (received..).map(|position| byte_at(call.reply, position));
        assert!(bytes.iter().copied().zip(expected).all(|(byte, expected)| byte == expected));
        received += bytes.len();
        body.flow_control().release_capacity(bytes.len()).expect("the bytes were received");
    }
    assert_eq!(received, call.reply);
    let trailers = unless_done(body.trailers().await);
    let status = trailers.map(|fields| fields["grpc-status"].to_str().expect("text").to_owned());
    assert_eq!(status, call.trailers.then(|| (call.reply % 17).to_string()));
}

/// Sends a request body, respecting flow control.
async fn send(body: &mut h2::SendStream<Bytes>, call: &Call) -> Result<(), h2::Error> {
    for part in &call.parts {
        let mut left = *part;
        while left > 0 {
            body.reserve_capacity(left);
            let capacity = std::future::poll_fn(|context| body.poll_capacity(context)).await;
            let count = capacity.unwrap_or(Err(h2::Reason::NO_ERROR.into()))?.min(left);
            body.send_data(Bytes::from(vec![7; count]), false)?;
            left -= count;
        }
    }
    if call.request_trailers {
        return body.send_trailers(HeaderMap::from_iter([(AGE, HeaderValue::from(call.note))]));
    }
    body.send_data(Bytes::new(), true)
}

/// Unwraps a received item, treating RST_STREAM with NO_ERROR as the end of the stream.
fn unless_done<T>(received: Result<Option<T>, h2::Error>) -> Option<T> {
    match received {
        Err(error) if error.reason() == Some(h2::Reason::NO_ERROR) => None,
        received => received.expect("the body is readable"),
    }
}

/// Drives the client connection, and changes the stream window to `window` while calls are in
/// flight.
async fn work(
    mut connection: h2::client::Connection<DuplexStream>,
    window: u32,
) -> Result<(), h2::Error> {
    loop {
        let worked = tokio::time::timeout(Duration::from_millis(1), &mut connection).await;
        if let Ok(finished) = worked {
            return finished;
        }
        // This fails until the server has acknowledged the previous SETTINGS.
        if connection.set_initial_window_size(window).is_ok() {
            return connection.await;
        }
    }
}

async fn run(plan: Plan) {
    let (near, far) = tokio::io::duplex(64 << 10);
    let server = tokio::spawn(serve(far, plan.clone()));
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(plan.client_window).header_table_size(plan.header_table);
    let (client, mut connection) = builder.handshake::<_, Bytes>(near).await.expect("a handshake");
    let mut pings = connection.ping_pong().expect("the ping handle is taken only once");
    let connection = tokio::spawn(work(connection, plan.later_window));
    let calls: Vec<_> =
        plan.calls.into_iter().map(|plan| tokio::spawn(call(client.clone(), plan))).collect();
    for _ in 0..plan.pings {
        pings.ping(h2::Ping::opaque()).await.expect("the PING is acknowledged");
    }
    for call in calls {
        call.await.expect("the call gets the expected response");
    }
    drop(client);
    connection.await.expect("no panic").expect("the connection closes cleanly");
    server.await.expect("the server exits cleanly");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_call_gets_its_response(plan in plans()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            // The timeout turns a stall into a failure.
            tokio::time::timeout(Duration::from_secs(60), run(plan)).await.expect("it ends");
        });
    }
}
