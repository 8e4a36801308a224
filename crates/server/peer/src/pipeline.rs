//! The pipeline: sends each message as a POST request. Used while a peer has no stream attached.
//!
//! A few workers share one queue. Each reuses its connection for as long as the peer keeps it open.
//! If a reused connection fails, [`may_resend`] decides whether the message is posted again.
//!
//! Each message takes a worker for a round trip, so heartbeats alone can keep all of them busy: a
//! leader sends one for every read round. Half of the workers therefore prefer the bulk lane. A
//! joining member would otherwise get no entries, and it opens its streams only once it has some.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hyper::StatusCode;
use prost::Message as _;
use quoin_api::raftpb::Message;
use quoin_api::resend::{Delivery, may_resend};
use quoin_api::rpc::is_append;
use quoin_log::record;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dial::{self, IdleConnection, PeerConnection, PeerRequestError, ReadTimeout};
use super::link::PeerLink;
use super::queue::Lane;
use super::shared::TransportContext;
use super::urls::PeerUrl;
use super::{codec, headers, id_text, limits, queue};

/// Name of the pipeline in log messages.
const SOURCE: &str = "pipeline";

/// Handle to the POST workers of one peer.
pub(super) struct Pipeline {
    queue: queue::Sender,
    shared: Arc<TransportContext>,
}

impl Pipeline {
    /// Spawns the workers into `tasks`.
    pub(super) fn start(link: &Arc<PeerLink>, tasks: &mut JoinSet<()>) -> Self {
        let options = &link.shared.options;
        let (queue, messages) = queue::bounded(options.pipeline_queue);
        let messages = Arc::new(Mutex::new(messages));

        let alternating_lanes = [Lane::Urgent, Lane::Bulk].into_iter().cycle();
        for preferred in alternating_lanes.take(limits::PIPELINE_WORKERS) {
            let worker = work(Arc::clone(link), Arc::clone(&messages), preferred);
            tasks.spawn_on(quoin_critical_task::guarded(worker), &link.shared.runtime);
        }
        Self { queue, shared: Arc::clone(&link.shared) }
    }

    /// Queues a message. Returns false if it was dropped because the queue is full.
    pub(super) fn offer(&self, message: Message) -> bool {
        let bytes_max = self.shared.stream_bytes() / 2;
        matches!(self.queue.offer(message, bytes_max), queue::OfferResult::Queued)
    }
}

/// An error in posting a message or snapshot to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum PostError {
    #[error("{0}")]
    Dial(#[from] PeerRequestError),
    #[error("no response within {:?}", limits::POST_DEADLINE)]
    Timeout,
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("{}", headers::INCOMPATIBLE_VERSION)]
    Version,
    #[error("{}", headers::CLUSTER_ID_MISMATCH)]
    ClusterId,
    #[error("unhandled error {0:?} when precondition failed")]
    Precondition(String),
    #[error("unexpected http status {0} while posting to {1:?}")]
    Status(StatusCode, &'static str),
}

/// A connection failure before the response to a POST was complete.
struct ConnectionFailure {
    error: PeerRequestError,
    delivery: Delivery,
}

/// Posts messages from the queue until it closes.
async fn work(link: Arc<PeerLink>, messages: Arc<Mutex<queue::Receiver>>, preferred: Lane) {
    let mut kept = None;
    loop {
        // One worker waits on the queue while the others wait for the lock.
        let Some(message) = messages.lock().await.recv(preferred).await else { return };
        send(&link, &mut kept, &message).await;
    }
}

/// Posts one message, and reports the outcome to the link and to Raft.
async fn send(link: &PeerLink, kept: &mut Option<IdleConnection>, message: &Message) {
    let was_snapshot = codec::is_snapshot(message);
    let was_append = is_append(message);
    let started = Instant::now();
    let body = Bytes::from(message.encode_to_vec());
    let length = body.len() as u64;

    let url = link.pick();
    let posted = timeout(limits::POST_DEADLINE, post(link, &url, kept, message, body)).await;

    match posted.unwrap_or(Err(PostError::Timeout)) {
        Ok(()) => {
            link.activate();
            link.traffic.sent(length);
            if was_append {
                link.append_sent(Some(started.elapsed()));
            }
            if was_snapshot {
                // The peer has accepted the snapshot, so the leader can resume replication after
                // it.
                link.shared.inbound.snapshot_status(link.id, true);
            }
        }
        Err(error) => {
            // After any error, use a new connection for the next message.
            *kept = None;
            link.url_failed(&url);
            link.post_failed(SOURCE, "write", &error);
            if was_append {
                link.append_sent(None);
            }
            link.report_send_failure(was_snapshot);
        }
    }
}

/// Posts `message`, encoded as `body`, over the `kept` connection. Uses a new connection if there
/// is none, or if the kept one fails and the message may be resent.
async fn post(
    link: &PeerLink,
    url: &PeerUrl,
    kept: &mut Option<IdleConnection>,
    message: &Message,
    body: Bytes,
) -> Result<(), PostError> {
    if let Some(mut idle) = kept.take()
        && idle.url == *url
    {
        match exchange(link, url, &mut idle.connection, body.clone()).await {
            Ok(result) => {
                if idle.connection.is_reusable() {
                    *kept = Some(idle);
                }
                return result;
            }
            Err(failure) if may_resend(message, failure.delivery) => {}
            Err(failure) => return Err(failure.error.into()),
        }
    }

    let mut connection = dial::connect(&link.shared, url, ReadTimeout::Disabled).await?;
    let exchanged = exchange(link, url, &mut connection, body).await;
    let result = exchanged.map_err(|failure| failure.error)?;
    if connection.is_reusable() {
        *kept = Some(IdleConnection { url: url.clone(), connection });
    }
    result
}

/// Sends one request. The outer error is a connection failure, and the inner one the peer's
/// rejection.
async fn exchange(
    link: &PeerLink,
    url: &PeerUrl,
    connection: &mut PeerConnection,
    body: Bytes,
) -> Result<Result<(), PostError>, ConnectionFailure> {
    const PATH: &str = "/raft";
    let PeerConnection { sender, driver } = connection;
    let content = "application/protobuf";
    let request = dial::post(&link.shared, url, PATH, content, dial::fixed(body));

    let mut delivery = Delivery::NotSent;
    let exchanged = dial::drive(driver, async {
        sender.ready().await?;
        delivery = Delivery::Unknown;
        let response = sender.try_send_request(request).await.map_err(|error| {
            // hyper returns the request only if it found the connection closed before writing.
            if error.message().is_some() {
                delivery = Delivery::NotSent;
            }
            error.into_error()
        })?;

        let status = response.status();
        let cluster = headers::text(response.headers(), &headers::CLUSTER_ID).to_owned();
        let response_body = dial::read_body(response).await?;
        Ok(check_response(link, PATH, status, &cluster, &response_body))
    })
    .await;
    exchanged.map_err(|error| ConnectionFailure { error, delivery })
}

/// Converts a peer's response to a POST into a result. A 403 also reports this member's removal.
pub(super) fn check_response(
    link: &PeerLink,
    path: &'static str,
    status: StatusCode,
    remote_cluster: &str,
    response_body: &[u8],
) -> Result<(), PostError> {
    let text = String::from_utf8_lossy(response_body);
    match (status, text.trim_end_matches('\n')) {
        (StatusCode::NO_CONTENT, _) => Ok(()),
        (StatusCode::FORBIDDEN, _) => {
            // A member that was down when it was removed never sees the removal in its own log.
            link.shared.inbound.removed_by(link.id);
            Err(PostError::Removed)
        }
        (StatusCode::PRECONDITION_FAILED, headers::INCOMPATIBLE_VERSION) => {
            link.log(record!(Error, "request sent was ignored by peer"));
            Err(PostError::Version)
        }
        (StatusCode::PRECONDITION_FAILED, headers::CLUSTER_ID_MISMATCH) => {
            link.log(record!(
                Error, "request sent was ignored due to cluster ID mismatch",
                "remote-peer-cluster-id" => remote_cluster.to_owned(),
                "local-member-cluster-id" => id_text(link.shared.options.cluster_id),
            ));
            Err(PostError::ClusterId)
        }
        (StatusCode::PRECONDITION_FAILED, other) => Err(PostError::Precondition(other.to_owned())),
        (other, _) => Err(PostError::Status(other, path)),
    }
}
