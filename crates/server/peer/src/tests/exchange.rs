//! Message delivery between members over each route.

use quoin_api::raftpb::MessageType;

use super::harness::{RawStream, TestPeer, TransportEvent, append, message};
use crate::codec::StreamKind;

#[tokio::test]
async fn messages_are_delivered_on_every_route_in_both_directions() {
    let (mut one, mut two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    one.add_peer(&two);
    // Member 2 does not know member 1, so it attaches no stream and the message must be POSTed.
    let vote = message(MessageType::MsgPreVote, 1, 2, 5);
    one.transport.send(vec![vote.clone()]);
    two.receives(&vote).await;

    two.add_peer(&one);
    one.wait_attached().await;
    two.wait_attached().await;
    let appends: Vec<_> = (1..200).map(|index| append(1, 2, index, 100)).collect();
    one.transport.send(appends.clone());
    for message in &appends {
        two.receives(message).await;
    }
    let beat = message(MessageType::MsgHeartbeatResp, 2, 1, 5);
    two.transport.send(vec![beat.clone()]);
    one.receives(&beat).await;
    assert!(one.transport.active_since(2).is_some());
    let reports = one.transport.reports();
    assert_eq!(reports.len(), 1);
    assert!(reports[0].sent_bytes > 199 * 100 && reports[0].received_bytes > 0, "{reports:?}");
}

#[tokio::test]
async fn large_messages_arrive_intact() {
    let (mut one, mut two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    one.add_peer(&two);
    two.add_peer(&one);
    one.wait_attached().await;
    let large: Vec<_> = (1..5).map(|index| append(1, 2, index, 3 << 20)).collect();
    one.transport.send(large.clone());
    for message in &large {
        two.receives(message).await;
    }
}

#[tokio::test]
async fn each_message_type_uses_its_route() {
    let mut one = TestPeer::start(1).await;
    // Nothing listens on this port, so messages that use the pipeline are lost.
    one.add_peer_at(2, "127.0.0.1:1");
    let append = append(1, 2, 7, 10);
    let vote = message(MessageType::MsgVote, 1, 2, 5);

    // An attached stream must count as an open route. Otherwise a member that cannot dial the
    // leader would hold its proposals and never publish itself, although the leader is reading its
    // stream.
    assert!(!one.transport.is_open(2));
    let mut messages = RawStream::attach(&one, 2, StreamKind::Message).await;
    assert!(one.transport.is_open(2));
    one.transport.send(vec![append.clone()]);
    assert_eq!(messages.next().await, Some(append.clone()), "without a msgapp stream");

    let mut appends = RawStream::attach(&one, 2, StreamKind::Append).await;
    one.transport.send(vec![append.clone(), vote.clone()]);
    assert_eq!(appends.next().await, Some(append));
    assert_eq!(messages.next().await, Some(vote.clone()));

    drop((messages, appends));
    one.logs_for_both_writers("lost TCP streaming connection with remote peer").await;
    one.drain_events();
    one.transport.send(vec![vote]);
    one.wait_for(|event| *event == TransportEvent::Unreachable(2)).await;
}

#[tokio::test]
async fn new_stream_replaces_previous_one() {
    let mut one = TestPeer::start(1).await;
    one.add_peer_at(2, "127.0.0.1:1");
    let mut first = RawStream::attach(&one, 2, StreamKind::Message).await;
    let vote = message(MessageType::MsgVote, 1, 2, 5);
    one.transport.send(vec![vote.clone()]);
    assert_eq!(first.next().await, Some(vote.clone()));

    let mut second = RawStream::attach(&one, 2, StreamKind::Message).await;
    assert_eq!(first.next().await, None);
    one.transport.send(vec![vote.clone()]);
    assert_eq!(second.next().await, Some(vote));
    let text = "closed TCP streaming connection with remote peer";
    one.logs(text, "writer stream Message").await;
    assert!(one.transport.active_since(2).is_some(), "the peer stays active");
}
