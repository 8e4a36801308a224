//! Client and server of `POST /members/promote/<id>` on the peer port, which forwards a learner
//! promotion to the leader. Status codes and messages are etcd's.
//!
//! See `changes` for the checks that precede a promotion.

use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use quoin_api::error::Error;
use quoin_log as log;
use quoin_peer::{plain_text, wrong_method};
use quoin_store::Member;

use crate::membership::changes::MemberChanges;
use crate::membership::member_list;
use crate::transport::peer_http::{PeerPort, PeerResponse, empty_request, identify};

const PATH: &str = "/members/promote/";
/// etcd's internal error message for an unknown member.
const NOT_FOUND: &str = "membership: ID not found";
/// etcd's internal error message for a member that is already a voter.
const NOT_LEARNER: &str = "membership: can only promote a learner member";

/// Asks the member at `port` to promote learner `id`, passing on the client's auth token. Returns
/// `None` if the failure is retryable.
pub(crate) async fn forward(
    port: PeerPort<'_>,
    id: u64,
    token: Option<&str>,
    timeout: Duration,
) -> Option<Result<Vec<Member>, Error>> {
    let mut request = empty_request(Method::POST, &format!("{PATH}{id}"));
    // A token that is not a valid header value cannot have been issued by a member, so omit it.
    if let Some(Ok(token)) = token.map(HeaderValue::from_str) {
        request.headers_mut().insert(AUTHORIZATION, token);
    }

    let PeerResponse { status, body, .. } = port.send(request, timeout).await.ok()?;
    let text = String::from_utf8_lossy(&body);
    match status {
        StatusCode::OK => member_list::read_members(&body).ok().map(Ok),
        StatusCode::NOT_FOUND => Some(Err(Error::MemberNotFound)),
        // These two errors share a status, and one message is a prefix of the other, so check the
        // longer one first.
        StatusCode::PRECONDITION_FAILED if text.contains(Error::LearnerNotReady.message()) => {
            Some(Err(Error::LearnerNotReady))
        }
        StatusCode::PRECONDITION_FAILED if text.contains(NOT_LEARNER) => {
            Some(Err(Error::MemberNotLearner))
        }
        _ => None,
    }
}

/// Handles a forwarded promotion. Returns `None` if the path does not match. Responds with status
/// 500 if `changes` is not available yet.
pub(crate) async fn reply<B>(
    changes: Option<MemberChanges>,
    cluster_id: u64,
    request: Request<B>,
) -> Option<Response<String>> {
    let id = request.uri().path().strip_prefix(PATH)?;
    if request.method() != Method::POST {
        return Some(wrong_method(Method::POST));
    }

    let response = match (id.parse(), changes) {
        (Ok(id), Some(changes)) => promote(&changes, id).await,
        (Ok(_), None) => internal_error(),
        (Err(_), _) => {
            let text = format!("member {id} not found in cluster");
            plain_text(StatusCode::NOT_FOUND, &text)
        }
    };
    Some(identify(response, cluster_id, None))
}

async fn promote(changes: &MemberChanges, id: u64) -> Response<String> {
    // Never forward again: members that disagree about the leader would forward in a loop.
    let error = match changes.promote_locally(id).await {
        Ok(members) => return json(member_list::write(&members) + "\n"),
        Err(error) => error,
    };

    log::warn!("failed to promote a member", "member-id" => format!("{id:x}"),
        "error" => error.to_string());
    match error {
        Error::MemberNotFound => plain_text(StatusCode::NOT_FOUND, NOT_FOUND),
        Error::MemberNotLearner => plain_text(StatusCode::PRECONDITION_FAILED, NOT_LEARNER),
        Error::LearnerNotReady => {
            plain_text(StatusCode::PRECONDITION_FAILED, Error::LearnerNotReady.message())
        }
        _ => internal_error(),
    }
}

fn json(text: String) -> Response<String> {
    let mut response = Response::new(text);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Returns a generic 500 response, which makes the forwarding member retry.
fn internal_error() -> Response<String> {
    let mut response = json(r#"{"message":"Internal Server Error"}"#.to_owned());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// With auth enabled, an etcd leader rejects a forwarded promotion that lacks the client's
    /// token.
    #[tokio::test]
    async fn forwarded_promotion_carries_client_token() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
        let leader = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("the follower connects");
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.expect("the request head arrives"));
            }
            let reply = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(reply).await.expect("the connection is open");
            String::from_utf8(head).expect("the request head is UTF-8").to_lowercase()
        });
        let dialer = quoin_peer::Dialer::default();
        let port = PeerPort::new(&dialer, &url);
        let outcome = forward(port, 7, Some("Secret.5"), Duration::from_secs(10)).await;
        assert_eq!(outcome, Some(Err(Error::MemberNotFound)));
        let head = leader.await.expect("no panic");
        assert!(head.starts_with("post /members/promote/7 http/1.1\r\n"), "{head}");
        assert!(head.contains("\r\nauthorization: secret.5\r\n"), "{head}");
    }
}
