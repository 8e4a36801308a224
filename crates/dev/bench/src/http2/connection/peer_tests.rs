//! Tests the client's framing and HPACK against an `h2` server.

use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::{HeaderMap, Request, Response};
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::*;

const PATH: &str = "/etcdserverpb.KV/Put";

async fn serve(server: Builder, socket: DuplexStream) {
    let mut connection = server.handshake(socket).await.unwrap();
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::spawn(echo(request, respond));
    }
}

async fn echo(mut request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    assert_eq!(request.uri().path(), PATH);
    assert_eq!(request.headers()["token"], "secret");
    let mut response = respond.send_response(Response::new(()), false).unwrap();
    while let Some(data) = request.body_mut().data().await {
        let data = data.unwrap();
        request.body_mut().flow_control().release_capacity(data.len()).unwrap();
        response.send_data(data, false).unwrap();
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    response.send_trailers(trailers).unwrap();
}

/// Sends all messages, reads `piece` bytes at a time, and returns the completed calls.
async fn exchange(server: Builder, messages: &[Vec<u8>], piece: usize) -> Vec<CompletedCall> {
    // The buffer holds all messages, so neither side blocks on a write.
    let (mut socket, server_socket) = tokio::io::duplex(16 << 20);
    tokio::spawn(serve(server, server_socket));
    let mut connection =
        Http2ClientConnection::new("localhost:2379", PATH, true).with_token("secret");
    let (mut unsent, mut completions, mut buffer) = (messages.iter(), Vec::new(), vec![0; piece]);
    while completions.len() < messages.len() {
        while connection.can_start()
            && let Some(message) = unsent.next()
        {
            connection.start(message, 0);
        }
        socket.write_all(connection.output()).await.unwrap();
        connection.advance_output(connection.output().len());
        let read = tokio::time::timeout(Duration::from_secs(60), socket.read(&mut buffer));
        let count = read.await.expect("client and server do not deadlock").unwrap();
        assert!(count > 0, "the server closed the connection");
        connection.receive(&buffer[..count], 0, &mut completions).unwrap();
    }
    completions
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn every_message_is_echoed(
        lengths in vec(prop_oneof![0..100_u32, 0..100_000_u32], 1..12),
        window in prop_oneof![500..2_000_u32, 2_000..200_000_u32],
        frame in 16_384..70_000_u32,
        streams in 1..10_u32,
        piece in prop_oneof![5..100_usize, 100..70_000_usize],
    ) {
        let mut server = Builder::new();
        server.initial_window_size(window).max_frame_size(frame).max_concurrent_streams(streams);
        let message = |length: u32| {
            let content = (0..length).map(|at| ((at + length) % 251) as u8);
            [0].into_iter().chain(length.to_be_bytes()).chain(content).collect()
        };
        let mut messages: Vec<Vec<u8>> = lengths.into_iter().map(message).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let completions = runtime.block_on(exchange(server, &messages, piece));
        prop_assert!(completions.iter().all(|completion| completion.outcome == CallStatus::Ok));
        let mut bodies: Vec<Vec<u8>> =
            completions.into_iter().map(|completion| completion.body).collect();
        bodies.sort();
        messages.sort();
        prop_assert!(bodies == messages);
    }
}
