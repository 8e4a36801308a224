//! Runs the rule of `quoin_node::founding` against the members in `--initial-cluster`.
//!
//! A blank node with the permission to found a cluster responds to `GET /quoin/founding` with the
//! ID of that cluster. One without it also asks the members that dial it, because its cluster may
//! have grown or moved since `--initial-cluster` was written.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::Response;
use quoin_log as log;
use quoin_node::founding::{BlankNode, BlankStep, PeerAnswer};
use quoin_peer::{CLUSTER_ID, Dialer, StartupHandler, sender_url};
use tokio::time::{Instant, sleep};

use crate::join::fetch_cluster;
use crate::peer_http;
use crate::rebuild::has_peer_quorum;

const PATH: &str = "/quoin/founding";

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
        self.locked().iter().cloned().collect()
    }

    /// Remembers a member that has dialed this node, so that it can be asked for its cluster.
    fn add(&self, url: &str) {
        let mut urls = self.locked();
        if urls.len() < CALLERS_MAX {
            urls.insert(url.to_owned());
        }
    }

    fn locked(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the handler that must serve the peer port during [`wait_for_step`].
///
/// A node that may found a cluster responds with that cluster's ID, so that the founders can agree.
/// Any other node serves nothing, and records in `callers` the members that dial it.
#[must_use]
pub fn handler(node: &BlankNode, callers: Arc<PeerCallers>) -> StartupHandler {
    let Some(own) = node.permitted else {
        return Arc::new(move |request| {
            if let Some(url) = sender_url(request.headers()) {
                callers.add(url);
            }
            Box::pin(async { None })
        });
    };

    Arc::new(move |request| {
        let mut response = Response::new(String::new());
        peer_http::set_id(&mut response, CLUSTER_ID, own.cluster);
        let is_served = request.uri().path() == PATH;
        Box::pin(async move { if is_served { Some(response) } else { None } })
    })
}

/// Waits, without a time limit, until a node without data can found a cluster, join one or be
/// rebuilt.
///
/// It polls the other initial members, each at its URLs in `peers`, and the `callers` that have
/// dialed this node.
pub async fn wait_for_step(
    dialer: &Dialer,
    node: &BlankNode,
    peers: &[Vec<String>],
    callers: &PeerCallers,
) -> BlankStep {
    let started = Instant::now();
    let mut logged = "";
    loop {
        let mut members: BTreeSet<Vec<String>> = peers.iter().cloned().collect();
        members.extend(callers.urls().into_iter().map(|url| vec![url]));
        let answers = join_all(members.iter().map(|urls| ask(dialer, node, urls))).await;
        let step = confirm(dialer, node, &answers).await;
        let BlankStep::Wait(reason) = step else { return step };

        if reason != logged && started.elapsed() > PAUSE_MAX {
            log::warn!("this node has no data, and is waiting for its cluster", "reason" => reason);
            logged = reason;
        }
        sleep((started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Returns the next step of a node without data. A rebuild under its former ID waits until no other
/// process serves its peer URL, and the other voters have a quorum without it.
async fn confirm(dialer: &Dialer, node: &BlankNode, answers: &[PeerAnswer]) -> BlankStep {
    let step = node.step(answers);
    let BlankStep::Rebuild(metadata) = step else { return step };

    if let PeerAnswer::Member(_) = ask(dialer, node, &node.peer_urls).await {
        return BlankStep::Wait("another process responds at this node's peer URL");
    }

    for cluster in answers.iter().filter_map(PeerAnswer::cluster) {
        if has_peer_quorum(dialer, cluster, &metadata).await {
            return step;
        }
    }

    BlankStep::Wait(
        "this member has lost its data, and the others have no quorum without it; start them, or \
         run `etcdutl recover` on one",
    )
}

/// Asks the node at `urls` whether it is a member of a cluster, or a `Founder`: a node without data
/// that may found the same cluster as `node`.
async fn ask(dialer: &Dialer, node: &BlankNode, urls: &[String]) -> PeerAnswer {
    for url in urls {
        let is_founder = async {
            let Some(own) = node.permitted else { return false };
            let response = peer_http::get(dialer, url, PATH).await;
            response.is_some_and(|response| response.has_id(&CLUSTER_ID, own.cluster))
        };
        match join(fetch_cluster(dialer, url), is_founder).await {
            (Ok(cluster), _) => return PeerAnswer::Member(cluster),
            (Err(_), true) => return PeerAnswer::Founder,
            (Err(_), false) => {}
        }
    }
    PeerAnswer::Unavailable
}
