//! Promotions that a follower passes on to the leader: `POST /members/promote/<id>` on the peer
//! port, with etcd's codes and texts in both directions.
//!
//! Not here: whether the learner is ready (`changes`).

use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use quoin_api::error::Error;
use quoin_log as log;
use quoin_peer::{CLUSTER_ID, Dialer, plain_text, wrong_method};
use quoin_store::Member;

use crate::changes::MemberChanges;
use crate::{ask, listed};

const PATH: &str = "/members/promote/";
/// How etcd calls a member that does not exist, among its own.
const NOT_FOUND: &str = "membership: ID not found";
/// The same for one that votes already.
const NOT_LEARNER: &str = "membership: can only promote a learner member";

/// Asks the member at a URL to promote a learner, for a client that has this token. Returns nothing
/// if another try may have another outcome.
pub(crate) async fn ask(
    dialer: &Dialer,
    url: &str,
    id: u64,
    token: Option<&str>,
    within: Duration,
) -> Option<Result<Vec<Member>, Error>> {
    let mut request = ask::bare(Method::POST, &format!("{PATH}{id}"));
    // What cannot be written in a header is no token that a member gave.
    if let Some(Ok(token)) = token.map(HeaderValue::from_str) {
        request.headers_mut().insert(AUTHORIZATION, token);
    }
    let (status, body) = ask::send(dialer, url, request, within).await.ok()?;
    let text = String::from_utf8_lossy(&body);
    match status {
        StatusCode::OK => listed::read_members(&body).ok().map(Ok),
        StatusCode::NOT_FOUND => Some(Err(Error::MemberNotFound)),
        // Both have one status, and one text is the beginning of the other.
        StatusCode::PRECONDITION_FAILED if text.contains(Error::LearnerNotReady.message()) => {
            Some(Err(Error::LearnerNotReady))
        }
        StatusCode::PRECONDITION_FAILED if text.contains(NOT_LEARNER) => {
            Some(Err(Error::MemberNotLearner))
        }
        _ => None,
    }
}

/// Answers a request to the peer port that is not the transport's. None comes before `changes` can
/// be made.
pub(crate) async fn answer<B>(
    changes: Option<MemberChanges>,
    cluster_id: u64,
    request: Request<B>,
) -> Option<Response<String>> {
    let id = request.uri().path().strip_prefix(PATH)?;
    if request.method() != Method::POST {
        return Some(wrong_method(Method::POST));
    }
    let mut response = match (id.parse(), changes) {
        (Ok(id), Some(changes)) => promote(&changes, id).await,
        (Ok(_), None) => failed(),
        (Err(_), _) => {
            let text = format!("member {id} not found in cluster");
            plain_text(StatusCode::NOT_FOUND, &text)
        }
    };
    ask::set_id(&mut response, CLUSTER_ID, cluster_id);
    Some(response)
}

async fn promote(changes: &MemberChanges, id: u64) -> Response<String> {
    // It is not passed on: members that disagree on who leads would ask each other in circles.
    let error = match changes.promote_here(id).await {
        Ok(members) => return json(listed::write(&members) + "\n"),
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
        _ => failed(),
    }
}

fn json(text: String) -> Response<String> {
    let mut response = Response::new(text);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// An error that whoever asks need not know: it tries again.
fn failed() -> Response<String> {
    let mut response = json(r#"{"message":"Internal Server Error"}"#.to_owned());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// With authentication on, an etcd that leads refused every promotion that came through a
    /// member of ours, because it looks for the token of the client.
    #[tokio::test]
    async fn the_leader_learns_the_token_of_the_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let leader = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a member asks");
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.expect("there is a head"));
            }
            let answer = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(answer).await.expect("the member listens");
            String::from_utf8(head).expect("it is text").to_lowercase()
        });
        let dialer = Dialer::default();
        let outcome = ask(&dialer, &url, 7, Some("Secret.5"), Duration::from_secs(10)).await;
        assert_eq!(outcome, Some(Err(Error::MemberNotFound)));
        let head = leader.await.expect("no panic");
        assert!(head.starts_with("post /members/promote/7 http/1.1\r\n"), "{head}");
        assert!(head.contains("\r\nauthorization: secret.5\r\n"), "{head}");
    }
}
