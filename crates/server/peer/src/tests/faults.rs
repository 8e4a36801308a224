//! Fault handling: full queues, member restarts and malformed input.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quoin_api::raftpb::{Entry, Message, MessageType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::harness::{RawStream, TestPeer, TransportEvent, identity_headers, message};
use crate::codec::StreamKind;
use crate::link::PeerLink;
use crate::probe::probe_any_url;

fn beat(term: u64) -> Message {
    message(MessageType::MsgHeartbeat, 1, 2, term)
}

fn unreachable_reports(member: &mut TestPeer) -> usize {
    member.drain_events().iter().filter(|event| **event == TransportEvent::Unreachable(2)).count()
}

#[tokio::test]
async fn full_stream_queue_drops_and_reports() {
    let mut one = TestPeer::start_with(1, "127.0.0.1:0", |options| options.stream_queue = 4).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let mut stream = RawStream::attach(&one, 2, StreamKind::Message).await;
    one.drain_events();
    // The connection task cannot run before the next await, so nothing drains the queue here.
    one.transport.send((1..=10).map(beat).collect());
    assert_eq!(unreachable_reports(&mut one), 6);
    for term in 1..=4 {
        assert_eq!(stream.next().await, Some(beat(term)));
    }
    one.transport.send(vec![beat(11)]);
    assert_eq!(stream.next().await, Some(beat(11)));
}

fn proposal(bytes: usize) -> Message {
    let entry = Entry { data: vec![7; bytes].into(), ..Entry::default() };
    Message { entries: vec![entry], ..message(MessageType::MsgProp, 1, 2, 0) }
}

/// If heartbeats and their responses queued behind 64 MiB of forwarded proposals, a leader on a
/// slow network would time out and step down.
#[tokio::test]
async fn heartbeats_do_not_wait_behind_proposals() {
    let one = TestPeer::start(1).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let mut stream = RawStream::attach(&one, 2, StreamKind::Message).await;
    // The connection task cannot run before the next await.
    let sent = [proposal(1 << 20), proposal(2 << 20), beat(1), proposal(3 << 20), beat(2)];
    one.transport.send(sent.to_vec());
    for expected in [2, 4, 0, 1, 3].map(|number: usize| &sent[number]) {
        assert_eq!(stream.next().await.as_ref(), Some(expected));
    }
}

/// A limit of 4,096 messages alone would not bound the queue's memory.
#[tokio::test]
async fn queue_over_byte_limit_drops_and_reports() {
    let mut one =
        TestPeer::start_with(1, "127.0.0.1:0", |options| options.stream_bytes = 5000).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let mut stream = RawStream::attach(&one, 2, StreamKind::Message).await;
    one.drain_events();
    let mut sent: Vec<Message> = (0..10).map(|_| proposal(1000)).collect();
    sent.push(beat(1));
    one.transport.send(sent);
    assert_eq!(unreachable_reports(&mut one), 6);
    assert_eq!(stream.next().await, Some(beat(1)));
    for _ in 0..4 {
        assert_eq!(stream.next().await, Some(proposal(1000)));
    }
    one.transport.send(vec![proposal(9000), proposal(1)]);
    assert_eq!(unreachable_reports(&mut one), 1);
    assert_eq!(stream.next().await, Some(proposal(9000)), "an empty queue accepts any size");
}

#[tokio::test]
async fn full_pipeline_queue_drops_and_reports() {
    let mut one =
        TestPeer::start_with(1, "127.0.0.1:0", |options| options.pipeline_queue = 4).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let snapshots = (1..=5).map(|term| message(MessageType::MsgSnap, 1, 2, term));
    one.transport.send((1..=5).map(beat).chain(snapshots).collect());
    let events = one.drain_events();
    let reports = events.iter().filter(|event| **event == TransportEvent::Unreachable(2)).count();
    assert_eq!(reports, 2);
    assert!(events.contains(&TransportEvent::SnapshotStatus(2, false)));
    // The eight queued messages, four per lane, fail because nothing listens at that address.
    for _ in 0..8 {
        one.wait_for(|event| *event == TransportEvent::Unreachable(2)).await;
    }
}

#[tokio::test]
async fn queued_messages_are_reported_when_stream_closes() {
    let mut one = TestPeer::start(1).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let stream = RawStream::attach(&one, 2, StreamKind::Message).await;
    one.drain_events();
    one.transport.send(vec![beat(1)]);
    drop(stream);
    one.wait_for(|event| *event == TransportEvent::Unreachable(2)).await;
}

#[tokio::test]
async fn restarted_peer_is_reconnected() {
    let mut one = TestPeer::start(1).await;
    let two = TestPeer::start(2).await;
    one.add_peer(&two);
    two.add_peer(&one);
    one.wait_attached().await;
    let address = two.stop().await;
    one.logs_for_both_writers("lost TCP streaming connection with remote peer").await;

    let mut two = TestPeer::start_with(2, &address, |_| {}).await;
    two.add_peer(&one);
    one.wait_attached().await;
    two.wait_attached().await;
    one.transport.send(vec![beat(7)]);
    two.receives(&beat(7)).await;
    assert!(one.transport.active_since(2).is_some());
}

#[tokio::test]
async fn removing_peer_closes_its_streams() {
    let mut one = TestPeer::start(1).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let mut stream = RawStream::attach(&one, 2, StreamKind::Append).await;
    one.transport.remove_peer(2);
    assert_eq!(stream.next().await, None);
    one.drain_events();
    one.transport.send(vec![beat(1)]);
    assert_eq!(unreachable_reports(&mut one), 0, "an unknown peer is not reported");
    one.transport.remove_peer(2);
    assert_eq!(one.transport.active_since(2), None);
}

#[tokio::test]
async fn full_receiver_drops_message_and_keeps_stream() {
    let (mut one, mut two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    one.add_peer(&two);
    two.add_peer(&one);
    one.wait_attached().await;
    two.recorder.full.store(true, Ordering::Relaxed);
    one.transport.send(vec![beat(1)]);
    let text = "dropped internal Raft message since receiving buffer is full (overloaded network)";
    two.logs(text, "").await;
    two.recorder.full.store(false, Ordering::Relaxed);
    one.transport.send(vec![beat(2)]);
    two.receives(&beat(2)).await;
}

/// A member shuts down permanently when it learns of its removal, so the report must reach the
/// removed member and no other.
#[tokio::test]
async fn removed_member_is_notified() {
    let (mut one, two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    two.recorder.removed.lock().insert(1);
    one.add_peer(&two);
    one.wait_for(|event| *event == TransportEvent::RemovedBy(2)).await;
    one.drain_events();
    one.transport.send(vec![beat(1)]);
    one.wait_for(|event| *event == TransportEvent::RemovedBy(2)).await;
}

/// A new member receives messages from a leader that is not in its log yet, and must be able to
/// respond.
#[tokio::test]
async fn unknown_sender_can_receive_responses() {
    let (mut one, two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    one.add_peer(&two);
    one.transport.send(vec![beat(1)]);
    let mut two = two;
    two.receives(&beat(1)).await;
    let response = message(MessageType::MsgHeartbeatResp, 2, 1, 1);
    two.transport.send(vec![response.clone()]);
    one.receives(&response).await;
    assert_eq!(two.transport.reports(), [], "a remote is not reported as a member");
}

/// Any host that reaches the listener can claim to be a member that is not known yet.
#[tokio::test]
async fn remotes_are_bounded() {
    let one = TestPeer::start(1).await;
    let bound = crate::limits::REMOTES as u64;
    let urls = ["http://127.0.0.1:1".to_owned()];
    for id in 100..100 + 2 * bound {
        one.transport.add_remote(id, &urls).expect("the URL is valid");
    }
    let kept: BTreeSet<u64> =
        (100..100 + 2 * bound).filter(|id| one.transport.link(*id).is_some()).collect();
    assert_eq!(kept.len() as u64, bound);
}

/// The reader disconnects from a peer that sends malformed frames, and redials.
#[tokio::test]
async fn malformed_frame_closes_stream() {
    let nonsense: [&[u8]; 4] = [
        b"\x07",
        b"\x02\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\x01\x00\x00\x00\x00\x7f\x00\x00\x00",
        b"\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x02\xff\xff",
    ];
    let mut one = TestPeer::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    one.add_peer_at(2, &listener.local_addr().expect("the listener is bound").to_string());
    for body in nonsense {
        loop {
            let (mut stream, _) = listener.accept().await.expect("the member dials");
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.expect("it asks");
            let request = String::from_utf8_lossy(&request[..length]);
            if !request.starts_with("GET /raft/stream/msgapp/1 ") {
                continue;
            }
            for header in identity_headers(1).lines().chain(["X-Raft-To: 2", "X-Peerurls: http://"])
            {
                let header = header.replace("-ID", "-Id");
                assert!(request.contains(&header), "{header} in {request}");
            }
            let head = "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.1\r\n\r\n";
            stream.write_all(&[head.as_bytes(), body].concat()).await.expect("the member reads");
            one.logs("lost TCP streaming connection with remote peer", "reader stream MsgApp v2")
                .await;
            break;
        }
    }
}

#[tokio::test]
async fn probe_fails_only_if_every_url_does() {
    let (one, two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    let link = |addresses: &[&str]| {
        let urls = Vec::from_iter(addresses.iter().map(|address| format!("http://{address}")));
        PeerLink::new(Arc::clone(&one.transport.shared), 2, &urls).unwrap()
    };

    let partly_closed = link(&["127.0.0.1:1", "127.0.0.1:10", &two.address]);
    probe_any_url(&partly_closed).await.unwrap();
    assert_eq!(partly_closed.pick().authority, two.address);
    assert!(probe_any_url(&link(&["127.0.0.1:1", "127.0.0.1:10"])).await.is_err());
}
