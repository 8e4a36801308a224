//! Asks a peer whether it accepts quoin's state transfer.

use std::sync::Arc;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use quoin_log::record;
use tokio::time::timeout;

use super::{SnapshotOffer, TRANSFER_PATH};
use crate::dial::{self, PeerConnection, PeerRequestError, ReadTimeout};
use crate::limits;
use crate::link::PeerLink;
use crate::urls::PeerUrl;

/// Requests the peer's offer.
pub(crate) async fn request_offer(link: Arc<PeerLink>) -> SnapshotOffer {
    let url = link.pick();
    let response = timeout(limits::POST_DEADLINE, get(&link, &url)).await;
    let error = match response {
        Ok(Ok((StatusCode::OK, body))) => return SnapshotOffer::Transfer(body),
        Ok(Ok((StatusCode::SERVICE_UNAVAILABLE, _))) => return SnapshotOffer::Unavailable,
        // Usually 404. If the peer rejects this member, the upload gets the same response and
        // handles it as etcd does.
        Ok(Ok(_)) => return SnapshotOffer::DatabaseOnly,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {:?}", limits::POST_DEADLINE),
    };

    link.log(record!(Warn, "failed to negotiate the form of a snapshot", "error" => error));
    link.url_failed(&url);
    SnapshotOffer::Unreachable
}

async fn get(link: &PeerLink, url: &PeerUrl) -> Result<(StatusCode, Bytes), PeerRequestError> {
    let shared = &*link.shared;
    let PeerConnection { mut sender, mut driver } =
        dial::connect(shared, url, ReadTimeout::Disabled).await?;
    let request = dial::request(shared, url, Method::GET, TRANSFER_PATH, dial::fixed(Bytes::new()));

    dial::drive(&mut driver, async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = dial::read_body(response).await?;
        Ok((status, body))
    })
    .await
}
