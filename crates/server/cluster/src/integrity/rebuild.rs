//! Decides whether a corrupted member can be rebuilt without the cluster losing quorum.
//!
//! The check must pass before the member discards its data. A rebuilding member cannot vote, so if
//! the others needed its vote, no leader could ever be elected again. The other healthy voters must
//! therefore be a quorum (`Assessment::can_spare`). A healthy voter serves linearizable reads, and
//! has no impairment such as a hung disk or a rebuild of its own. Two members that want to rebuild
//! at the same time do not count each other as healthy.
//!
//! See `quoin_datadir::rebuild` for the rebuild itself.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quoin_datadir::rebuild::end_rebuild_alarm;
use quoin_health::{Assessment, Obstacle, VoterReport, assess};
use quoin_log as log;
use quoin_peer::Dialer;
use quoin_raft::NodeId;
use quoin_runtime::{Halted, Input, next_period, restart_for_rebuild};
use quoin_store::Member as StoredMember;
use tokio::time::{Instant, sleep};

use crate::Peers;
use crate::health::member_report;
use crate::integrity::corruption::{clear_alarm, has_alarm};
use crate::transport::peer_http::PeerPort;

/// Delay between rounds of health checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of backoff slots. A member waits `id % BACKOFF_SLOTS` extra pauses between attempts, so
/// that two corrupted members do not keep blocking each other.
const BACKOFF_SLOTS: u64 = 7;

/// The longest time between two leadership transfers of a corrupted member. The time doubles up to
/// this, so that two corrupted members do not keep the cluster busy with transfers.
const TRANSFER_BACKOFF_MAX: Duration = Duration::from_secs(64);

/// Handles corruption that is detected at runtime. Returns only in an embedded member, which halts
/// instead of restarting.
///
/// A corrupted or diverged leader transfers leadership. If `can_rebuild` is set, the disk has space
/// for a second copy and the other voters form a healthy majority, a corrupted member restarts to
/// be rebuilt. Otherwise it keeps serving its intact data.
pub async fn monitor(peers: Arc<Peers>, dialer: Dialer, can_rebuild: bool) {
    let Peers { member, fs, dir, .. } = &*peers;
    let mut has_logged = false;
    let mut transfers = TransferBackoff::default();
    // Clear the alarm only once after a rebuild: any later alarm has a different cause.
    let mut may_have_alarm = true;

    loop {
        next_period(CHECK_INTERVAL).await;
        if may_have_alarm && member.corruption.was_rebuilt() {
            may_have_alarm = !clear_rebuild_alarm(&peers).await;
        }

        let reason = member.corruption.unrepairable();
        let has_diverged = member.service().to_leading == Some(Obstacle::Diverged);
        if reason.is_none() && !(has_diverged && member.is_leader()) {
            continue;
        }

        let view = member.view();
        let voters: Vec<&StoredMember> =
            view.membership().members().filter(|it| !it.is_learner).collect();
        let assess = || assess_peers(&dialer, member.cluster_id, &voters, Some(member.id));
        let shortfall = peers.budget.rebuild_shortfall();
        let is_corrupt = reason.is_some();
        let fits = is_corrupt && can_rebuild && shortfall == 0;
        let reason = reason.unwrap_or_default();

        let mut assessment = assess().await;
        if fits && assessment.can_spare(member.id) {
            // Announce the rebuild, then check again: a peer may be running the same check and must
            // not count on this member from now on. Announcing before the first check would let a
            // member that is needed for quorum block the rebuild of another corrupted member that
            // is down.
            member.corruption.set_leaving(true);
            assessment = assess().await;
        }

        let healthy: Vec<u64> = assessment.fit_voters().collect();
        match healthy.first() {
            // Transfer leadership first: a corrupted leader cannot send a snapshot, so no other
            // member could be rebuilt. Repeat as needed, because a transfer can fail or this member
            // can be reelected.
            Some(_) if member.is_leader() && transfers.is_due(Instant::now()) => {
                let target = transfers.next_target(&healthy, Instant::now());
                member.input(Input::TransferLeader(NodeId(target))).ok();
            }
            Some(_) if fits && assessment.can_spare(member.id) => {
                let Halted = restart_for_rebuild(fs.as_ref(), dir, &reason);
                return;
            }
            Some(_) | None if has_logged || !is_corrupt => {}
            Some(_) | None if !can_rebuild => {
                has_logged = true;
                log::error!("found corruption; replace this member", "error" => reason);
            }
            Some(_) | None if !fits => {
                has_logged = true;
                log::error!("found corruption; the affected data is not served, and the disk has \
                    no room for a rebuild", "error" => reason, "missing-bytes" => shortfall,
                    "kept-bytes" => peers.budget.kept_bytes());
            }
            Some(_) | None => {
                has_logged = true;
                log::error!("found corruption; the affected data is not served, and the other \
                    members have no quorum without this member", "error" => reason);
            }
        }

        member.corruption.set_leaving(false);
        // Stagger the attempts, so that two corrupted members do not keep blocking each other.
        sleep(CHECK_INTERVAL * u32::try_from(member.id % BACKOFF_SLOTS).unwrap_or(0)).await;
    }
}

/// Backoff state of a corrupted leader's leadership transfers.
#[derive(Default)]
struct TransferBackoff {
    count: u32,
    not_before: Option<Instant>,
}

impl TransferBackoff {
    /// Returns whether the corrupted leader may try another leadership transfer.
    fn is_due(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|at| now >= at)
    }

    /// Picks the next transfer target and doubles the backoff. Rotates through the candidates,
    /// because one of them may also be corrupted.
    fn next_target(&mut self, candidates: &[u64], now: Instant) -> u64 {
        let target = candidates[self.count as usize % candidates.len()];
        self.count = self.count.saturating_add(1);
        let pause = CHECK_INTERVAL.saturating_mul(2_u32.saturating_pow(self.count));
        self.not_before = Some(now + pause.min(TRANSFER_BACKOFF_MAX));
        target
    }
}

/// Clears the CORRUPT alarm raised for this member before its rebuild. All of its data now comes
/// from its peers, so it is consistent with them. Returns false if the caller should retry.
async fn clear_rebuild_alarm(peers: &Peers) -> bool {
    let Peers { member, fs, dir, .. } = peers;
    // Catch up first: the entry that raised the alarm may not be applied locally yet.
    if member.linearize().await.is_err() {
        return false;
    }
    if has_alarm(member, member.id) && !clear_alarm(member, member.id).await {
        return false;
    }

    if let Err(error) = end_rebuild_alarm(fs.as_ref(), dir) {
        log::warn!("failed to remove the rebuild marker", "error" => error.to_string());
    }
    true
}

/// Assesses the `voters` of `cluster` as they would be without member `own`. A voter counts as up
/// only if it completes a linearizable read, which is the only evidence that etcd gives.
pub(crate) async fn assess_peers(
    dialer: &Dialer,
    cluster: u64,
    voters: &[&StoredMember],
    own: Option<u64>,
) -> Assessment {
    let report = async |voter: &StoredMember| {
        if Some(voter.id) == own {
            return VoterReport { id: voter.id, ..VoterReport::default() };
        }
        report_of(dialer, cluster, voter).await
    };
    assess(&join_all(voters.iter().map(|voter| report(voter))).await)
}

async fn report_of(dialer: &Dialer, cluster: u64, voter: &StoredMember) -> VoterReport {
    let reads = voter.peer_urls.iter().map(|url| PeerPort::new(dialer, url).serves_reads(cluster));
    let (reads, report) = join(join_all(reads), member_report::fetch(dialer, cluster, voter)).await;

    let report = report.map(|report| report.of_voter(voter.id));
    let is_up = report.is_ok() && reads.contains(&true);
    VoterReport { id: voter.id, is_up, ..report.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A corrupted leader that is reelected must transfer leadership again. Otherwise a member that
    /// needs a snapshot waits forever.
    #[test]
    fn leadership_transfer_repeats_and_rotates_targets() {
        let (mut transfers, mut now) = (TransferBackoff::default(), Instant::now());
        for round in 0..100 {
            assert!(transfers.is_due(now));
            assert_eq!(transfers.next_target(&[0, 1], now), round % 2);
            assert!(!transfers.is_due(now + CHECK_INTERVAL));
            now += TRANSFER_BACKOFF_MAX;
        }
    }
}
