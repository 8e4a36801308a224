//! POST requests to a scripted peer that closes a reused connection, or is slow to respond.

use prost::Message as _;
use quoin_api::peer_extensions::FENCED_PROPOSAL;
use quoin_api::raftpb::{Message, MessageType};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::harness::{TestPeer, TransportEvent, append, message};
use crate::limits::{PIPELINE_QUEUE, PIPELINE_WORKERS};
use crate::link::PeerLink;
use crate::pipeline::Pipeline;

type Connection = BufReader<TcpStream>;

/// A pipeline in which every worker has an idle connection to the scripted peer.
struct WarmPipeline {
    sender: TestPeer,
    pipeline: Pipeline,
    listener: TcpListener,
    connections: Vec<Connection>,
    _workers: JoinSet<()>,
}

impl WarmPipeline {
    async fn start() -> Self {
        let sender = TestPeer::start(1).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [format!("http://{}", listener.local_addr().unwrap())];
        let link = PeerLink::new(sender.transport.shared.clone(), 2, &urls).unwrap();
        let mut workers = JoinSet::new();
        let pipeline = Pipeline::start(&link.into(), &mut workers);

        // A worker is busy until it gets its response, so each takes one message.
        let mut connections = Vec::new();
        for _ in 0..PIPELINE_WORKERS {
            assert!(pipeline.offer(heartbeat()));
            connections.push(accept(&listener).await.0);
        }
        for connection in &mut connections {
            connection.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        }
        Self { sender, pipeline, listener, connections, _workers: workers }
    }

    /// Sends `sent`, reads it from a reused connection, and closes that without a response.
    async fn lose_response(&mut self, sent: &Message) {
        assert!(self.pipeline.offer(sent.clone()));
        let reads = self.connections.iter_mut().map(|connection| Box::pin(read_post(connection)));
        let (received, position, _) = futures_util::future::select_all(reads).await;
        assert_eq!(received, *sent);
        self.connections.remove(position);
    }
}

fn heartbeat() -> Message {
    message(MessageType::MsgHeartbeat, 1, 2, 1)
}

fn proposal() -> Message {
    message(MessageType::MsgProp, 1, 2, 0)
}

/// Accepts a connection and reads its first request.
async fn accept(listener: &TcpListener) -> (Connection, Message) {
    let mut connection = BufReader::new(listener.accept().await.unwrap().0);
    let received = read_post(&mut connection).await;
    (connection, received)
}

async fn read_post(connection: &mut Connection) -> Message {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(connection.read_line(&mut head).await.unwrap() > 0, "the connection is open");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));

    let mut body = vec![0; length.unwrap().parse().unwrap()];
    connection.read_exact(&mut body).await.unwrap();
    Message::decode(body.as_slice()).unwrap()
}

#[tokio::test]
async fn proposal_is_not_resent_after_its_response_is_lost() {
    for sent in [proposal(), Message { r#type: FENCED_PROPOSAL, ..proposal() }] {
        let mut warm = WarmPipeline::start().await;
        warm.lose_response(&sent).await;
        tokio::select! {
            _ = warm.sender.wait_for(|event| *event == TransportEvent::Unreachable(2)) => {}
            (_, resent) = accept(&warm.listener) => panic!("{resent:?} was resent"),
        }
    }
}

#[tokio::test]
async fn heartbeat_is_resent_after_its_response_is_lost() {
    let mut warm = WarmPipeline::start().await;
    warm.lose_response(&heartbeat()).await;
    tokio::select! {
        _ = warm.sender.wait_for(|event| *event == TransportEvent::Unreachable(2)) => {
            panic!("the heartbeat was dropped")
        }
        (_, resent) = accept(&warm.listener) => assert_eq!(resent, heartbeat()),
    }
}

/// Proxies close idle connections. That must not cost a write.
#[tokio::test]
async fn proposal_uses_a_new_connection_if_the_idle_one_was_closed() {
    let mut warm = WarmPipeline::start().await;
    // One more exchange, so that the workers have read their responses before the close.
    warm.lose_response(&heartbeat()).await;
    let _busy = accept(&warm.listener).await;
    warm.connections.clear();
    // Yielding polls the I/O driver, which notices the closed sockets.
    tokio::task::yield_now().await;

    assert!(warm.pipeline.offer(proposal()));
    tokio::select! {
        _ = warm.sender.wait_for(|event| *event == TransportEvent::Unreachable(2)) => {
            panic!("the proposal was dropped")
        }
        (_, received) = accept(&warm.listener) => assert_eq!(received, proposal()),
    }
}

/// The leader produces one kind of message faster than a joining member responds.
#[tokio::test]
async fn backlog_in_one_lane_does_not_starve_the_other() {
    let entries = append(1, 2, 1, 10);
    for (frequent, rare) in [(heartbeat(), entries.clone()), (entries, heartbeat())] {
        let mut warm = WarmPipeline::start().await;
        for _ in 0..PIPELINE_QUEUE {
            assert!(warm.pipeline.offer(frequent.clone()));
        }
        assert!(warm.pipeline.offer(rare.clone()));

        let mut received = Vec::new();
        for connection in &mut warm.connections {
            received.push(read_post(connection).await);
        }
        assert!(received.contains(&rare), "{received:?}");
    }
}
