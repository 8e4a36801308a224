//! Runs the rule of `quoin_node::founding` against the other members.
//!
//! A blank node responds to `GET /quoin/founding`, with the ID of its cluster if it has the
//! permission to found one. One without it also asks the members that dial it, because its cluster
//! may have grown or moved since `--initial-cluster` was written.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::Response;
use parking_lot::Mutex;
use quoin_datadir::plan::BlankRule;
use quoin_log as log;
use quoin_node::founding::{BlankNode, BlankStep, PeerAnswer, PeerAnswers};
use quoin_peer::{Dialer, StartupHandler, sender_url};
use tokio::time::{Instant, sleep};

use crate::peer_http::{BLANK_PATH, PeerPort, identify};
use crate::rebuild::has_peer_quorum;

/// The bounds of the pause between two rounds, which grows with the wait. A wait is logged once it
/// is longer than the longest pause.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The maximum number of callers to remember.
const CALLERS_MAX: usize = 32;

/// The peer URLs of the members that have dialed a blank node.
#[derive(Debug, Default)]
pub struct PeerCallers(Mutex<BTreeSet<String>>);

impl PeerCallers {
    /// Returns the peer URLs of the members that have dialed this node while it has no data.
    pub fn urls(&self) -> Vec<String> {
        self.0.lock().iter().cloned().collect()
    }

    /// Remembers a member that has dialed this node, so that it can be asked for its cluster.
    fn add(&self, url: &str) {
        let mut urls = self.0.lock();
        if urls.len() < CALLERS_MAX {
            urls.insert(url.to_owned());
        }
    }
}

/// Returns the handler that must serve the peer port during [`wait_for_step`].
///
/// A node with the permission to found a cluster responds with that cluster's ID, so that the
/// founders can agree. Any other node records in `callers` the members that dial it.
#[must_use]
pub fn handler(node: &BlankNode, callers: Arc<PeerCallers>) -> StartupHandler {
    let permitted = permitted_cluster(node);
    Arc::new(move |request| {
        let mut response = Response::new(String::new());
        match (permitted, sender_url(request.headers())) {
            (Some(cluster), _) => response = identify(response, cluster, None),
            (None, Some(url)) => callers.add(url),
            (None, None) => {}
        }

        let is_served = request.uri().path() == BLANK_PATH;
        Box::pin(async move { is_served.then_some(response) })
    })
}

/// Waits, without a time limit, until a node without data can found a cluster, join one or be
/// rebuilt, or must exit.
///
/// It polls the other initial members, each at its URLs in `peers`, the `callers` that have dialed
/// this node, and the members that any of them list. `report` gets the reason for each wait.
pub async fn wait_for_step(
    dialer: &Dialer,
    node: &BlankNode,
    peers: &[Vec<String>],
    callers: &PeerCallers,
    report: impl Fn(String),
) -> BlankStep {
    let started = Instant::now();
    let mut logged = "";
    let mut listed = BTreeSet::new();
    loop {
        let mut members: BTreeSet<Vec<String>> = peers.iter().cloned().collect();
        members.extend(callers.urls().into_iter().map(|url| vec![url]));
        members.append(&mut listed);
        let answers = join_all(members.iter().map(|urls| ask(dialer, node, urls))).await;
        let answers: PeerAnswers = members.into_iter().zip(answers).collect();

        let step = confirm(dialer, node, &answers).await;
        let BlankStep::Wait(reason) = step else { return step };
        listed = listed_voters(node, &answers);
        report(describe_wait(reason, &answers));

        if reason != logged && started.elapsed() > PAUSE_MAX {
            log::warn!("this node has no data, and is waiting for its cluster", "reason" => reason);
            logged = reason;
        }
        sleep((started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Returns `reason`, with the URLs of the nodes that do not respond.
fn describe_wait(reason: &str, answers: &PeerAnswers) -> String {
    let silent = answers.iter().filter(|(_, answer)| matches!(answer, PeerAnswer::Unavailable));
    let urls: Vec<&str> = silent.flat_map(|(urls, _)| urls).map(String::as_str).collect();
    if urls.is_empty() {
        format!("it has no data: {reason}")
    } else {
        format!("it has no data: {reason}; no response from {}", urls.join(" "))
    }
}

/// Returns the peer URLs of the other voters in the lists that have `node`'s planned cluster ID.
fn listed_voters(node: &BlankNode, answers: &PeerAnswers) -> BTreeSet<Vec<String>> {
    let Some(own) = node.planned else { return BTreeSet::new() };
    let clusters = answers.values().filter_map(PeerAnswer::cluster);
    let members = clusters.filter(|it| it.id == own.cluster).flat_map(|it| &it.members);
    let voters = members.filter(|member| !member.is_learner && member.id != own.node.0);
    voters.take(CALLERS_MAX).map(|voter| voter.peer_urls.clone()).collect()
}

/// Returns the next step of a node without data. A rebuild under its former ID waits until no other
/// process serves its peer URL, and the other voters have a quorum without it.
async fn confirm(dialer: &Dialer, node: &BlankNode, answers: &PeerAnswers) -> BlankStep {
    let step = node.step(answers);
    let BlankStep::Rebuild(metadata) = step else { return step };

    if let PeerAnswer::Member(_) = ask(dialer, node, &node.peer_urls).await {
        return BlankStep::Wait("another process responds at this node's peer URL");
    }

    for cluster in answers.values().filter_map(PeerAnswer::cluster) {
        if has_peer_quorum(dialer, cluster, &metadata).await {
            return step;
        }
    }
    BlankStep::NO_QUORUM
}

/// Asks the node at `urls` whether it is a member of a cluster, or blank.
async fn ask(dialer: &Dialer, node: &BlankNode, urls: &[String]) -> PeerAnswer {
    // A member's URLs are asked together, so that a silent one delays a start only once.
    let ports = urls.iter().map(|url| PeerPort::new(dialer, url));
    for responses in join_all(ports.map(|port| join(port.any_cluster(), port.blank()))).await {
        match responses {
            (Ok(cluster), _) => return PeerAnswer::Member(cluster),
            (Err(_), Ok(blank)) => {
                let agrees =
                    permitted_cluster(node).is_some_and(|id| blank.expect(id, None).is_ok());
                return if agrees { PeerAnswer::Founder } else { PeerAnswer::Blank };
            }
            (Err(_), Err(_)) => {}
        }
    }
    PeerAnswer::Unavailable
}

/// Returns the ID of the cluster that `node` has the operator's permission to found.
fn permitted_cluster(node: &BlankNode) -> Option<u64> {
    node.planned.filter(|_| node.rule == BlankRule::Permitted).map(|own| own.cluster)
}
