//! Client and server of `GET /members/hashkv` on the peer port, with etcd's status codes and
//! messages.
//!
//! See `corruption` for how the hashes are compared.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Body;
use quoin_api::error::Error;
use quoin_log as log;
use quoin_peer::{CLUSTER_ID, Dialer, limits, plain_text, wrong_method};
use quoin_runtime::NodeHandle;
use quoin_store::{HashKv, Member as StoredMember};
use serde::{Deserialize, Serialize};

use crate::transport::peer_http::{PeerPort, PeerResponse};

pub(crate) const PATH: &str = "/members/hashkv";
const MISMATCH: &str = "cluster ID mismatch";
/// etcd's internal mvcc error messages, which peers match on.
const COMPACTED: &str = "mvcc: required revision has been compacted";
const FUTURE: &str = "mvcc: required revision is a future revision";
/// Maximum size of the request body, which holds a single number.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The JSON body of a hash request.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct HashKvPeerRequest {
    revision: i64,
}

/// The JSON body of a hash response. As in Go, an omitted number means zero.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct HashKvPeerResponse {
    header: HashKvPeerHeader,
    #[serde(skip_serializing_if = "is_zero")]
    hash: u32,
    #[serde(skip_serializing_if = "is_zero")]
    compact_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    hash_revision: i64,
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct HashKvPeerHeader {
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
}

/// Lets serde omit a zero field, like Go's `omitempty`.
fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The KV hash reported by a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerHash {
    pub(crate) hash: u32,
    pub(crate) compact_revision: i64,
    /// The peer's current revision.
    pub(crate) revision: i64,
}

/// Requests a peer's KV hash up to `revision`, trying each of its peer URLs in turn.
///
/// # Errors
/// Returns [`Error::Compacted`], [`Error::FutureRevision`] or [`Error::ClusterIdMismatch`] if the
/// peer reports that error, and `Error::Unhealthy` for any other failure. Each failure is logged.
pub(crate) async fn fetch(
    dialer: &Dialer,
    cluster_id: u64,
    member: &StoredMember,
    revision: i64,
    timeout: Duration,
) -> Result<PeerHash, Error> {
    let mut last_error = Error::Unhealthy;
    for url in &member.peer_urls {
        match fetch_from(PeerPort::new(dialer, url), cluster_id, revision, timeout).await {
            Ok(hash) => return Ok(hash),
            Err((error, reason)) => {
                log::warn!("failed hash kv request", "requested-revision" => revision,
                    "remote-peer-endpoint" => url, "error" => reason);
                last_error = error;
            }
        }
    }
    Err(last_error)
}

/// Requests the KV hash at one peer URL. An error has the text to log, and its kind is `Unhealthy`
/// unless the response has one of etcd's known messages.
async fn fetch_from(
    port: PeerPort<'_>,
    cluster_id: u64,
    revision: i64,
    timeout: Duration,
) -> Result<PeerHash, (Error, String)> {
    let request_body =
        serde_json::to_vec(&HashKvPeerRequest { revision }).expect("an integer serializes to JSON");
    let request = Request::get(PATH).header(CONTENT_TYPE, "application/json");
    let request = request.header(CLUSTER_ID, format!("{cluster_id:x}"));
    let request = request.body(Full::from(request_body)).expect("the header values are ASCII");

    let unknown = |reason: String| (Error::Unhealthy, reason);
    let response = port.send(request, timeout).await;
    let PeerResponse { status, body, .. } = response.map_err(|error| unknown(error.to_string()))?;
    if status == StatusCode::OK {
        let reply: HashKvPeerResponse =
            serde_json::from_slice(&body).map_err(|error| unknown(error.to_string()))?;
        let HashKvPeerResponse { header, hash, compact_revision, hash_revision: _ } = reply;
        return Ok(PeerHash { hash, compact_revision, revision: header.revision });
    }

    let text = String::from_utf8_lossy(&body).trim_end().to_owned();
    let known = [
        (COMPACTED, Error::Compacted),
        (FUTURE, Error::FutureRevision),
        (MISMATCH, Error::ClusterIdMismatch),
    ];
    let error = known.into_iter().find(|(known, _)| text.contains(known));
    Err((error.map_or(Error::Unhealthy, |(_, error)| error), format!("{status}: {text}")))
}

/// Handles a peer's `GET /members/hashkv` request.
pub(crate) async fn reply<B>(member: &NodeHandle, request: Request<B>) -> Response<String>
where
    B: Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if request.method() != Method::GET {
        return wrong_method(Method::GET);
    }

    let cluster_id = format!("{:x}", member.cluster_id);
    let stated = request.headers().get(&CLUSTER_ID).map(HeaderValue::as_bytes).unwrap_or_default();
    if !stated.is_empty() && stated != cluster_id.as_bytes() {
        return plain_text(StatusCode::PRECONDITION_FAILED, MISMATCH);
    }

    let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect();
    // Without a timeout, an unfinished request body would hold a peer connection permit forever.
    let Ok(Ok(body)) = tokio::time::timeout(limits::IO_DEADLINE, body).await else {
        return plain_text(StatusCode::BAD_REQUEST, "error reading body");
    };
    let Ok(HashKvPeerRequest { revision }) = serde_json::from_slice(&body.to_bytes()) else {
        return plain_text(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };

    let (hash, view) = match member.hash_kv(revision).await {
        Ok(hashed) => hashed,
        Err(error) => {
            log::warn!("failed to get hashKV", "requested-revision" => revision,
                "error" => error.to_string());
            let text = match error {
                Error::Compacted => COMPACTED,
                Error::FutureRevision => FUTURE,
                other => other.message(),
            };
            return plain_text(StatusCode::BAD_REQUEST, text);
        }
    };

    let mut response = Response::new(write(hash, view.revision()));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Ok(value) = HeaderValue::from_str(&cluster_id) {
        headers.insert(CLUSTER_ID, value);
    }
    response
}

/// Encodes the JSON response body. `revision` is this member's current revision.
fn write(hash: HashKv, revision: i64) -> String {
    let HashKv { hash, compact_revision, hash_revision } = hash;
    let reply = HashKvPeerResponse {
        header: HashKvPeerHeader { revision },
        hash,
        compact_revision,
        hash_revision,
    };
    serde_json::to_string(&reply).expect("integers serialize to JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_response_matches_go_json() {
        let hash = HashKv { hash: 7, compact_revision: -1, hash_revision: 3 };
        let text = r#"{"header":{"revision":4},"hash":7,"compact_revision":-1,"hash_revision":3}"#;
        assert_eq!(write(hash, 4), text);
        let hash = HashKv { hash: 0, compact_revision: 0, hash_revision: 3 };
        assert_eq!(write(hash, 4), r#"{"header":{"revision":4},"hash_revision":3}"#);
    }
}
