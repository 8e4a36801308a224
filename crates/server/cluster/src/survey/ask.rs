//! The requests with which a survey gets its responses from other peer ports.

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use http::StatusCode;
use quoin_node::agreement::StateReport;
use quoin_node::survey::{Addressee, Answer, PeerAnswer};
use quoin_peer::Dialer;
use quoin_store::Member;

use crate::health::member_report;
use crate::integrity::state_check::report::fetch_state;
use crate::transport::peer_http::{PeerError, PeerPort, member_lists};

/// Returns what runs at `port`. A node of another history responds only to an anonymous dialer.
pub(crate) async fn node_at(port: PeerPort<'_>) -> PeerAnswer {
    match port.any_cluster().await {
        Ok(cluster) => PeerAnswer::Member(cluster),
        Err(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE)) => PeerAnswer::Starting,
        Err(PeerError::Refused(_)) => PeerAnswer::Stopped,
        Err(_) => PeerAnswer::Unavailable,
    }
}

/// Combines the responses at the URLs of one node. It has stopped only if each URL shows that.
pub(crate) fn node(answers: Vec<PeerAnswer>) -> Answer {
    let has_stopped = answers.iter().all(|answer| matches!(answer, PeerAnswer::Stopped));
    let silence = if has_stopped { PeerAnswer::Stopped } else { PeerAnswer::Unavailable };
    Answer::Node(answers.into_iter().find(PeerAnswer::has_responded).unwrap_or(silence))
}

/// Returns the member lists of `cluster` at every address of `url`.
pub(crate) async fn members(dialer: &Dialer, url: &String, cluster: u64) -> Answer {
    Answer::Members(member_lists(dialer, std::slice::from_ref(url), cluster).collect().await)
}

/// Returns the states of the nodes of `cluster` at `ports`, as they report them to member `asker`.
pub(crate) async fn states(ports: Vec<PeerPort<'_>>, cluster: u64, asker: u64) -> Answer {
    let fetches = ports.into_iter().map(|port| fetch_state(port, cluster, asker));
    let states: Vec<StateReport> = join_all(fetches).await.into_iter().flatten().collect();
    Answer::States(states)
}

/// Returns the report of member `id` about its health.
pub(crate) async fn health(dialer: &Dialer, to: &Addressee, id: u64) -> Answer {
    let member = Member { id, peer_urls: to.urls.clone(), ..Member::default() };
    let report = member_report::fetch(dialer, to.cluster, &member).await;
    Answer::Health(report.ok().map(|report| report.of_voter(id)))
}

/// Returns whether a node completes a linearizable read.
pub(crate) async fn read(dialer: &Dialer, to: &Addressee) -> Answer {
    let reads = to.urls.iter().map(|url| PeerPort::new(dialer, url).serves_reads(to.cluster));
    Answer::Read(join_all(reads).await.contains(&true))
}
