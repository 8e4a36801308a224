//! Runs the rules of `quoin_node::standing` against the nodes that the transport has rejected, or
//! that have rejected it.
//!
//! A round asks each node for its members and for a linearizable read, without stating a history.
//! etcd and older releases respond to both. A member without such nodes runs no rounds.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quoin_health::{VoterReport, assess};
use quoin_log as log;
use quoin_node::standing::{Arbiter, OtherSide, OwnSide, OwnStart, Standing};
use quoin_node::startup::ExistingCluster;
use quoin_peer::Dialer;
use quoin_runtime::Input;
use quoin_store::Member;
use tokio::time::{Instant, sleep};

use crate::Peers;
use crate::health::member_report;
use crate::integrity::state_check::{NodeReport, own_side};
use crate::transport::peer_http::PeerPort;

/// The pause after a round that has asked a node.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between the rounds of a member that concedes.
const CONCEDING_PAUSE: Duration = Duration::from_secs(1);

/// The facts about a start that the rounds need.
#[derive(Clone, Copy, Debug)]
pub struct StandingStart {
    /// The member as it has started.
    pub own: OwnStart,
    /// Whether the member can set its files aside and restart.
    pub can_rebuild: bool,
}

/// Keeps the member's standing up to date. Returns only if the member must rejoin its cluster. The
/// node must start as [`Standing::Pending`].
pub async fn monitor(peers: Arc<Peers>, dialer: Dialer, start: StandingStart) {
    let member = &peers.member;
    let dialer = dialer.anonymous();
    let started = Instant::now();
    let mut arbiter = Arbiter::default();
    let mut published = arbiter.standing();

    let first_wait = own_side(member, &member.view(), false).first_wait(&start.own);
    if !first_wait.is_zero() {
        sleep(first_wait).await;
    }

    loop {
        let urls = peers.strangers.take();
        let asked = urls
            .iter()
            .map(|(url, has_dialed)| other_side(&peers, PeerPort::new(&dialer, url), *has_dialed));
        let sides: Vec<OtherSide> = join_all(asked).await.into_iter().flatten().collect();

        let is_current = is_current(&peers, &sides).await;
        let view = member.view();
        let own = own_side(member, &view, is_current);
        let must_rejoin = sides.iter().any(|side| own.must_rejoin(start.own.last_entry, side));
        if start.can_rebuild && must_rejoin {
            log::warn!("this member has lost its data, and has bootstrapped again; rejoining");
            peers.monitor.discarded.notify_one();
            return;
        }

        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        arbiter.round(&own, &sides, now_ms);
        act(&peers, &own, &sides, arbiter.standing(), &mut published);
        drop(view);

        if published.concession().is_some() || arbiter.standing() != published {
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

/// Returns whether this member is current although one of `sides` has a member that it lacks.
async fn is_current(peers: &Peers, sides: &[OtherSide]) -> bool {
    let member = &peers.member;
    let has_unknown = sides.iter().any(|it| it.has_unknown_members(member.peek().membership()));
    has_unknown && member.leader() != 0 && member.linearize().await.is_ok()
}

/// Accepts the members that this one has missed, and passes a new standing to the node.
/// `published` stays unchanged if the node's queue is full.
fn act(
    peers: &Peers,
    own: &OwnSide<'_>,
    sides: &[OtherSide],
    standing: Standing,
    published: &mut Standing,
) {
    if standing == Standing::Uncontested {
        sides.iter().for_each(|side| peers.introduce(own.missed_members(side)));
    }
    if standing == *published || peers.member.input(Input::Standing(standing)).is_err() {
        return;
    }

    *published = standing;
    if let Some(reason) = standing.concession() {
        log::warn!("this member stays out of elections", "reason" => reason.message());
    }
}

/// Asks the node at `port` about its side. Returns `None` unless it has this member's cluster ID.
async fn other_side(peers: &Peers, port: PeerPort<'_>, has_dialed: bool) -> Option<OtherSide> {
    let member = &peers.member;

    // Ask both at once, because this member acknowledges writes until it has the responses.
    let (cluster, superseding) =
        join(port.cluster(member.cluster_id), superseding(peers, port)).await;
    let cluster = cluster.ok()?;

    let view = member.view();
    let superseding = superseding.filter(|_| cluster.history.conflicts_with(view.history_id()));
    let mut side = OtherSide { cluster, has_dialed, can_commit: false, superseding };
    if side.needs_check(&own_side(member, &view, false)) {
        let disks = has_working_disks(port.dialer, &side.cluster, member.id);
        let (serves_reads, has_disks) = join(port.serves_reads(member.cluster_id), disks).await;
        side.can_commit = serves_reads && has_disks;
    }
    Some(side)
}

/// Returns the ID of the node at `port`, if it reports that it has replaced this member.
async fn superseding(peers: &Peers, port: PeerPort<'_>) -> Option<u64> {
    let member = &peers.member;
    let is_peer_at_url =
        |it: &Member| it.id != member.id && it.peer_urls.iter().any(|url| url == port.url);

    // A forced clone at another address supersedes no member.
    if !member.view().membership().members().any(is_peer_at_url) {
        return None;
    }
    let report = NodeReport::of_superseding(port, member.cluster_id, member.id).await?;
    Some(report.member)
}

/// Returns whether enough voters of `cluster` other than `own` can store entries, which a read does
/// not show. A voter that is out of this member's reach may still take part, so it counts.
async fn has_working_disks(dialer: &Dialer, cluster: &ExistingCluster, own: u64) -> bool {
    let report = async |voter: &Member| {
        let mut report = VoterReport { id: voter.id, is_up: voter.id != own, ..Default::default() };
        if report.is_up
            && let Ok(fetched) = member_report::fetch(dialer, cluster.id, voter).await
        {
            report = fetched.of_voter(voter.id);
        }
        report
    };
    let voters: Vec<&Member> = cluster.voters().collect();
    assess(&join_all(voters.into_iter().map(report)).await).tolerance().is_some()
}
