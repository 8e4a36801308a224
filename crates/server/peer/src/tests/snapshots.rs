//! Database snapshots between members.

use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc::{Sender, channel};

use super::harness::{TestPeer, TransportEvent, snapshot};
use crate::SnapshotForm::{Database, Transfer};
use crate::{SnapshotOffer, SnapshotSource};

const CHUNKS: usize = 40;
const CHUNK_BYTES: usize = 128 * 1024;

fn database() -> SnapshotSource {
    let chunk = Bytes::from(vec![7; CHUNK_BYTES]);
    Box::pin(stream::iter((0..CHUNKS).map(move |_| Ok(chunk.clone()))))
}

/// Returns a database stream that the test feeds through the returned channel.
fn held_database() -> (Sender<io::Result<Bytes>>, SnapshotSource) {
    let (sender, receiver) = channel(1);
    let chunks = stream::unfold(receiver, |mut receiver| async {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    });
    (sender, Box::pin(chunks))
}

async fn pair() -> (TestPeer, TestPeer) {
    let (one, two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    one.add_peer(&two);
    (one, two)
}

#[tokio::test]
async fn snapshot_arrives_intact() {
    let (mut one, mut two) = pair().await;
    let header = snapshot(1, 2, 77);
    one.transport.send_snapshot(2, header.clone(), Database, database());
    let arrived = TransportEvent::Snapshot(header, Ok(CHUNKS * CHUNK_BYTES));
    two.wait_for(|event| *event == arrived).await;
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, true)).await;
    assert!(one.transport.active_since(2).is_some());
}

#[tokio::test]
async fn empty_database_is_transferred() {
    let (mut one, mut two) = pair().await;
    one.transport.send_snapshot(2, snapshot(1, 2, 78), Database, Box::pin(stream::empty()));
    let arrived = TransportEvent::Snapshot(snapshot(1, 2, 78), Ok(0));
    two.wait_for(|event| *event == arrived).await;
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, true)).await;
}

#[tokio::test]
async fn storage_failure_on_receiver_fails_snapshot() {
    let (mut one, two) = pair().await;
    two.recorder.full.store(true, Ordering::Relaxed);
    one.transport.send_snapshot(2, snapshot(1, 2, 79), Database, database());
    one.wait_for(|event| *event == TransportEvent::Unreachable(2)).await;
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, false)).await;
}

/// The receiver must not mistake the bytes sent before the error for the complete database.
#[tokio::test]
async fn aborted_database_stream_fails_snapshot() {
    let (mut one, mut two) = pair().await;
    let (chunks, held) = held_database();
    one.transport.send_snapshot(2, snapshot(1, 2, 80), Database, held);
    chunks.send(Ok(Bytes::from_static(b"half"))).await.expect("the transfer is in flight");
    two.logs("receiving database snapshot", "").await;
    chunks
        .send(Err(io::Error::other("the disk is gone")))
        .await
        .expect("the transfer is in flight");
    two.wait_for(|event| matches!(event, TransportEvent::Snapshot(_, Err(_)))).await;
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, false)).await;
}

#[tokio::test]
async fn only_one_snapshot_per_peer_is_in_flight() {
    let (mut one, mut two) = pair().await;
    let (chunks, held) = held_database();
    one.transport.send_snapshot(2, snapshot(1, 2, 81), Database, held);
    one.transport.send_snapshot(2, snapshot(1, 2, 82), Database, database());
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, false)).await;
    chunks.send(Ok(Bytes::from_static(b"all"))).await.expect("the first transfer is in flight");
    drop(chunks);
    let arrived = TransportEvent::Snapshot(snapshot(1, 2, 81), Ok(3));
    two.wait_for(|event| *event == arrived).await;
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, true)).await;
    one.transport.send_snapshot(9, snapshot(1, 9, 82), Database, database());
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(9, false)).await;
}

#[tokio::test]
async fn state_transfer_follows_an_offer() {
    let (mut one, mut two) = pair().await;
    let offer = SnapshotOffer::Transfer(Bytes::from_static(b"offer"));
    assert_eq!(one.transport.snapshot_offer(2).await, offer);
    one.transport.send_snapshot(2, snapshot(1, 2, 83), Transfer, database());
    let arrived = TransportEvent::Snapshot(snapshot(1, 2, 83), Ok(CHUNKS * CHUNK_BYTES));
    two.wait_for(|event| *event == arrived).await;
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, true)).await;
}

/// A fallback to the database would discard what a busy receiver has kept for the next attempt.
#[tokio::test]
async fn busy_or_unknown_peer_is_not_mistaken_for_an_etcd() {
    let (one, two) = pair().await;
    two.recorder.full.store(true, Ordering::Relaxed);
    assert_eq!(one.transport.snapshot_offer(2).await, SnapshotOffer::Unavailable);
    assert_eq!(one.transport.snapshot_offer(9).await, SnapshotOffer::Unavailable);
}

/// No POST follows while the streams work, so the peer would stay inactive.
#[tokio::test]
async fn failed_post_leaves_a_peer_with_streams_active() {
    let (mut one, mut two) = pair().await;
    two.add_peer(&one);
    one.wait_attached().await;
    two.wait_attached().await;
    let since = one.transport.active_since(2).expect("the streams are attached");

    two.recorder.full.store(true, Ordering::Relaxed);
    one.transport.send_snapshot(2, snapshot(1, 2, 79), Database, database());
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, false)).await;
    assert_eq!(one.transport.active_since(2), Some(since));

    // A snapshot message without a database always takes the pipeline.
    one.transport.send(vec![snapshot(1, 2, 80)]);
    one.wait_for(|event| *event == TransportEvent::SnapshotStatus(2, false)).await;
    assert_eq!(one.transport.active_since(2), Some(since));
}
