//! Runs the rules of `quoin_node::standing` against the nodes that the transport has rejected, or
//! that have rejected it.
//!
//! A round asks each node for its members and for a linearizable read, without stating a history.
//! etcd and older releases respond to both. A member without such nodes runs no rounds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use quoin_log as log;
use quoin_node::standing::{Arbiter, LISTENING_TIME, OtherSide, OwnSide, Sighting, Standing};
use quoin_peer::Dialer;
use quoin_runtime::{Input, NodeHandle};
use quoin_store::View;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::join::fetch_cluster;
use crate::rebuild::is_healthy;
use crate::{Peers, founding};

/// The pause after a round that has asked a node.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between the rounds of a member that concedes.
const CONCEDING_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of nodes to ask in one round.
const NODES_MAX: usize = 16;

/// The facts about a start that the first round needs.
#[derive(Clone, Copy, Debug)]
pub struct StandingStart {
    /// See [`Arbiter::new`].
    pub has_own_vote: bool,
    /// See [`Arbiter::must_listen`].
    pub is_remote: bool,
}

/// The nodes to ask in the next round.
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    /// By peer URL, whether the node has dialed this member.
    urls: Mutex<BTreeMap<String, bool>>,
    added: Notify,
}

impl Strangers {
    /// Includes the node at `url` in the next round.
    pub(crate) fn add(&self, url: &str, has_dialed: bool) {
        let mut urls = self.locked();
        if urls.len() < NODES_MAX || urls.contains_key(url) {
            *urls.entry(url.to_owned()).or_default() |= has_dialed;
        }
        self.added.notify_one();
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<String, bool>> {
        self.urls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the member's standing up to date. Never returns. The node must start as
/// [`Standing::Listening`].
pub async fn monitor(peers: Arc<Peers>, dialer: Dialer, start: StandingStart) {
    let member = &peers.member;
    let dialer = dialer.anonymous();
    let started = Instant::now();

    let mut arbiter = Arbiter::new(&own_side(member, &member.view(), false), start.has_own_vote);
    if arbiter.must_listen(&own_side(member, &member.view(), false), start.is_remote) {
        sleep(LISTENING_TIME).await;
    }

    let mut published = Standing::Listening;
    loop {
        let urls = std::mem::take(&mut *peers.strangers.locked());
        let asked = urls.iter().map(|(url, has_dialed)| sight(&peers, &dialer, url, *has_dialed));
        let sightings: Vec<Sighting> = join_all(asked).await.into_iter().flatten().collect();
        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        judge(&peers, &mut arbiter, &sightings, now_ms).await;

        let standing = arbiter.standing();
        if standing != published && member.input(Input::Standing(standing)).is_ok() {
            if let Some(reason) = standing.concession() {
                log::warn!("this member stays out of elections", "reason" => reason,
                    "peer-urls" => Vec::from_iter(urls.keys().cloned()));
            }
            published = standing;
        }

        if standing.concession().is_some() || standing != published {
            urls.iter().for_each(|(url, has_dialed)| peers.strangers.add(url, *has_dialed));
            sleep(CONCEDING_PAUSE).await;
            continue;
        }
        if !urls.is_empty() {
            sleep(PAUSE).await;
        }
        peers.strangers.added.notified().await;
    }
}

/// Passes a round to `arbiter`, and accepts the members that this one has missed.
async fn judge(peers: &Peers, arbiter: &mut Arbiter, sightings: &[Sighting], now_ms: u64) {
    let member = &peers.member;
    let sides = || sightings.iter().filter_map(Sighting::side);
    let has_unknown = sides().any(|side| side.has_unknown_members(member.peek().membership()));
    let is_current = has_unknown && member.leader() != 0 && member.linearize().await.is_ok();

    let view = member.view();
    let own = own_side(member, &view, is_current);
    arbiter.round(&own, sightings, now_ms);
    if arbiter.standing() == Standing::Uncontested {
        sides().for_each(|side| peers.introduce(own.missed_members(side)));
    }
}

fn own_side<'a>(member: &NodeHandle, view: &'a View, is_current: bool) -> OwnSide<'a> {
    OwnSide {
        id: member.id,
        history: view.history_id(),
        membership: view.membership(),
        is_refilling: !member.is_intact(),
        has_leader: member.leader() != 0,
        has_had_leader: member.metrics.consensus.leader_changes.load() > 0,
        is_current,
    }
}

/// Asks the node at `url` about its side. Returns `None` if it is silent or of another cluster.
async fn sight(peers: &Peers, dialer: &Dialer, url: &str, has_dialed: bool) -> Option<Sighting> {
    let member = &peers.member;
    let Ok(cluster) = fetch_cluster(dialer, url).await else {
        return founding::is_blank(dialer, url).await.then_some(Sighting::Blank);
    };
    if cluster.id != member.cluster_id {
        return None;
    }

    let has_other_history = cluster.history.conflicts_with(member.peek().history_id());
    let superseding = if has_other_history { peers.monitor.superseding(url).await } else { None };
    // The read waits for a leader, which would delay the concession.
    let is_working =
        has_dialed && superseding.is_none() && is_healthy(dialer, url, cluster.id).await;
    Some(Sighting::Member(OtherSide { cluster, has_dialed, is_working, superseding }))
}
