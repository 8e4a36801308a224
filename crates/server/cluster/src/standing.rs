//! Runs the rules of `quoin_node::standing` against the nodes that the transport has rejected, or
//! that have rejected it.
//!
//! A round asks each node for its members and for a linearizable read, without stating a history.
//! etcd and older releases respond to both. A member without such nodes runs no rounds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quoin_api::history::HistoryId;
use quoin_datadir::choice::{concede, concession, end_concession, end_discard, requested_discard};
use quoin_log as log;
use quoin_node::standing::{Arbiter, LISTENING_TIME, OtherSide, Sighting, Standing};
use quoin_peer::Dialer;
use quoin_runtime::Input;
use tokio::time::{Instant, sleep};

use crate::Peers;
use crate::peer_http::PeerPort;
use crate::state_check::{NodeReport, own_side};

/// The pause after a round that has asked a node.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between the rounds of a member that concedes.
const CONCEDING_PAUSE: Duration = Duration::from_secs(1);

/// The facts about a start that the first round needs.
#[derive(Clone, Copy, Debug)]
pub struct StandingStart {
    /// See [`Arbiter::new`].
    pub has_own_vote: bool,
    /// See [`Arbiter::must_listen`].
    pub is_remote: bool,
}

/// Keeps the member's standing up to date. Never returns. The node must start as
/// [`Standing::Untried`].
pub async fn monitor(peers: Arc<Peers>, dialer: Dialer, start: StandingStart) {
    let member = &peers.member;
    let dialer = dialer.anonymous();
    let started = Instant::now();

    let view = member.view();
    let own = own_side(member, &view, false);
    let mut arbiter = Arbiter::new(&own, start.has_own_vote, stored_rival(&peers));
    let must_listen = arbiter.must_listen(&own, start.is_remote);
    drop(view);

    let mut published = Standing::Untried;
    publish(&peers, &arbiter, &mut published);
    if must_listen {
        sleep(LISTENING_TIME).await;
    }

    loop {
        let urls = peers.strangers.take();
        let before = arbiter.standing();
        let asked = urls.iter().map(|(url, has_dialed)| {
            sight(&peers, PeerPort::new(&dialer, url), before, *has_dialed)
        });
        let sightings = join_all(asked).await;
        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        judge(&peers, &mut arbiter, &sightings, now_ms).await;

        if let Err(error) = update_files(&peers, before, &mut arbiter, &sightings) {
            log::warn!("failed to follow the choice of a history", "error" => error.to_string());
        }
        publish(&peers, &arbiter, &mut published);

        if arbiter.rival().is_some() || arbiter.standing() != published {
            urls.iter().for_each(|(url, has_dialed)| peers.strangers.add(url, *has_dialed));
            sleep(CONCEDING_PAUSE).await;
            continue;
        }
        if !urls.is_empty() {
            sleep(PAUSE).await;
        }
        peers.strangers.wait().await;
    }
}

/// Returns the history to which an earlier process of this forced member has conceded.
fn stored_rival(peers: &Peers) -> Option<HistoryId> {
    let fs = peers.fs.as_ref();
    let dir = &peers.dir;
    match concession(fs, dir) {
        Ok(None) => None,
        Ok(Some([own, rival])) if own == peers.member.peek().history_id() => Some(rival),
        Ok(Some(_)) => {
            // The record is void, so it does no harm if it stays.
            end_concession(fs, dir).ok();
            None
        }
        // The file exists, so a concession is the safe reading.
        Err(_) => Some(HistoryId::UNKNOWN),
    }
}

/// Stores or removes a premature member's concession, and follows `etcdutl cluster keep` on it.
fn update_files(
    peers: &Peers,
    before: Standing,
    arbiter: &mut Arbiter,
    sightings: &[Sighting],
) -> io::Result<()> {
    let fs = peers.fs.as_ref();
    let dir = &peers.dir;
    if let (Standing::Premature, Some(rival)) = (arbiter.standing(), arbiter.rival()) {
        if before != Standing::Premature {
            return concede(fs, dir, peers.member.peek().history_id(), rival);
        }
        if requested_discard(fs, dir)?.iter().all(|chosen| chosen.conflicts_with(rival)) {
            return Ok(());
        }

        arbiter.keep_own_side();
        // Otherwise `state_check` passes the choice on, and then removes it.
        if sightings.iter().all(|sighting| sighting.side().is_none()) {
            end_discard(fs, dir)?;
        }
    }

    if before == Standing::Premature { end_concession(fs, dir) } else { Ok(()) }
}

/// Passes a new standing to the node. `published` stays unchanged if its queue is full.
fn publish(peers: &Peers, arbiter: &Arbiter, published: &mut Standing) {
    let standing = arbiter.standing();
    if standing == *published || peers.member.input(Input::Standing(standing)).is_err() {
        return;
    }

    *published = standing;
    if let (Some(reason), Some(rival)) = (standing.concession(), arbiter.rival()) {
        log::warn!("this member stays out of elections", "reason" => reason,
            "other-history" => rival.to_string());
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

/// Asks the node at `port` about its side.
async fn sight(
    peers: &Peers,
    port: PeerPort<'_>,
    standing: Standing,
    has_dialed: bool,
) -> Sighting {
    let member = &peers.member;
    let cluster = match port.cluster(member.cluster_id).await {
        Ok(cluster) => cluster,
        Err(_) if port.get("/quoin/founding").await.is_ok() => return Sighting::Blank,
        Err(_) => return Sighting::Silent,
    };

    let view = member.view();
    let has_other_history = cluster.history.conflicts_with(view.history_id());
    let mut others = view.membership().members().filter(|other| other.id != member.id);
    let is_at_peer_url = others.any(|other| other.peer_urls.iter().any(|url| url == port.url));
    let mut side = OtherSide { cluster, has_dialed, is_working: false, superseding: None };

    // A forced clone at another address supersedes no member.
    if has_other_history && is_at_peer_url {
        let report = NodeReport::of_superseding(port, member.cluster_id, member.id).await;
        side.superseding = report.map(|report| report.member);
    }
    if Arbiter::needs_read(standing, &own_side(member, &member.view(), false), &side) {
        side.is_working = port.serves_reads(member.cluster_id).await;
    }
    Sighting::Member(side)
}
