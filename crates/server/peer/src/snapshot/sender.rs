//! The sending side of a snapshot transfer.
//!
//! Each upload has its own connection. It has no overall deadline, and times out only if it stops
//! making progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use quoin_api::raftpb::Message;
use quoin_log::record;
use tokio::time::timeout;

use super::{SnapshotForm, SnapshotSource, index};
use crate::dial::{self, PeerConnection, PeerRequestError, ReadTimeout, RequestBody};
use crate::link::PeerLink;
use crate::pipeline::{self, PostError};
use crate::urls::PeerUrl;
use crate::{codec, headers, limits};

/// Sends one snapshot and reports the result to Raft.
pub(crate) async fn send(
    link: Arc<PeerLink>,
    header: Message,
    form: SnapshotForm,
    database: SnapshotSource,
) {
    let index = index(&header);
    let url = link.pick();
    link.log(record!(Info, "sending database snapshot", "snapshot-index" => index));

    // The connection owns the body, so track the upload's progress in a shared counter.
    let progress = Arc::new(AtomicU64::new(0));
    let body = body(&header, database, Arc::clone(&progress));

    match upload(&link, &url, form, body, &progress).await {
        Ok(()) => {
            link.activate();
            let bytes = progress.load(Ordering::Relaxed);
            link.traffic.sent(bytes);
            link.shared.inbound.snapshot_status(link.id, true);
            link.log(record!(
                Info, "sent database snapshot", "snapshot-index" => index, "bytes" => bytes,
            ));
        }
        Err(error) => {
            link.log(record!(
                Warn, "failed to send database snapshot",
                "snapshot-index" => index,
                "bytes" => progress.load(Ordering::Relaxed),
                "error" => error.to_string(),
            ));
            link.url_failed(&url);
            link.post_failed("sendMsgSnap", "post", &error);
            link.report_send_failure(true);
        }
    }
}

/// Posts `body` on a new connection and checks the peer's response.
async fn upload(
    link: &PeerLink,
    url: &PeerUrl,
    form: SnapshotForm,
    body: RequestBody,
    progress: &AtomicU64,
) -> Result<(), PostError> {
    let request = dial::post(&link.shared, url, form.path(), "application/octet-stream", body);
    let mut connection = dial::connect(&link.shared, url, ReadTimeout::Disabled).await?;
    let PeerConnection { sender, driver } = &mut connection;

    let exchange = async {
        let sending = sender.send_request(request);
        let response = while_progressing(progress, sending).await??;
        let status = response.status();
        let cluster = headers::text(response.headers(), &headers::CLUSTER_ID).to_owned();

        // The peer responds after it has stored the database, so only a short body remains.
        let read = timeout(limits::IO_DEADLINE, dial::read_body(response)).await;
        let response_body = read.map_err(|_| timeout_error(limits::IO_DEADLINE))??;
        Ok((status, cluster, response_body))
    };
    let (status, cluster, response_body) = dial::drive(driver, exchange).await?;

    pipeline::check_response(link, form.path(), status, &cluster, &response_body)
}

/// Awaits `future` for as long as `progress` keeps advancing. A large database may take arbitrarily
/// long, but a peer that neither reads nor responds times out.
async fn while_progressing<F: Future>(
    progress: &AtomicU64,
    future: F,
) -> Result<F::Output, PeerRequestError> {
    let mut future = std::pin::pin!(future);
    let mut seen = progress.load(Ordering::Relaxed);
    loop {
        if let Ok(output) = timeout(limits::SNAPSHOT_RESPONSE_DEADLINE, &mut future).await {
            return Ok(output);
        }

        // Time out only if no bytes were sent during the whole period.
        let now = progress.load(Ordering::Relaxed);
        if now == seen {
            return Err(timeout_error(limits::SNAPSHOT_RESPONSE_DEADLINE));
        }
        seen = now;
    }
}

fn timeout_error(limit: Duration) -> PeerRequestError {
    PeerRequestError::ReadResponse(format!("timed out after {limit:?}"))
}

/// Builds the request body of a snapshot upload. Adds the size of each chunk to `progress` as it is
/// consumed.
fn body(header: &Message, database: SnapshotSource, progress: Arc<AtomicU64>) -> RequestBody {
    let mut envelope = BytesMut::new();
    codec::encode_message(header, &mut envelope);
    let chunks = stream::once(async { Ok(envelope.freeze()) }).chain(database);

    let frames = chunks.map(move |chunk| {
        chunk.map(|bytes| {
            progress.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            Frame::data(bytes)
        })
    });
    StreamBody::new(frames).boxed_unsync()
}
