//! Polls the free disk space for the disk budget, and wakes the node when the pressure changes.
//!
//! See `quoin_datadir::budget` for the budget, its reserve and the levels of pressure.

use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::AlarmType;
use quoin_datadir::Marker;
use quoin_datadir::budget::{Budget, Writer};
use quoin_log as log;
use quoin_runtime::{NodeHandle, next_period};
use tokio::task::spawn_blocking;

/// How often the free space is measured while the member writes little.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two attempts to disarm the alarm of an earlier release.
const DISARM_INTERVAL: Duration = Duration::from_secs(5);

/// Polls the budget, which also maintains its reserve. Never returns.
pub(crate) async fn poll(member: Arc<NodeHandle>, budget: Arc<Budget>) {
    loop {
        let before = member.space.pressure();
        let budget = Arc::clone(&budget);
        let polled = spawn_blocking(move || budget.poll()).await;
        if polled.is_ok_and(|pressure| pressure != before) {
            member.wake();
        }
        next_period(POLL_INTERVAL).await;
    }
}

/// Disarms the NOSPACE alarm that an earlier release has stored for this member's disk, and then
/// removes the files that record it.
pub(crate) async fn retire_stored_alarm(member: Arc<NodeHandle>, budget: Arc<Budget>) {
    let fs = budget.fs(Writer::Store);
    let dir = budget.dir().clone();
    let is_recorded = move || Marker::NoSpace.is_set(fs.as_ref(), &dir).unwrap_or(false);
    if spawn_blocking(is_recorded).await.unwrap_or(false) {
        while !try_disarm(&member).await {
            tokio::time::sleep(DISARM_INTERVAL).await;
        }
        member.log_barrier.passed().await;
    }

    let forget = move || budget.forget_old_alarm();
    if let Ok(Err(error)) = spawn_blocking(forget).await {
        log::warn!("failed to update member/nospace", "error" => error.to_string());
    }
}

/// Proposes to disarm this member's alarm. Returns true if it is known to be inactive.
async fn try_disarm(member: &NodeHandle) -> bool {
    // A withdrawn member cannot confirm its view, but the others apply its proposal.
    let is_current = member.linearize().await.is_ok();
    let alarms = member.view().alarms(AlarmType::Nospace);
    if alarms.iter().all(|alarm| alarm.member_id != member.id) {
        return is_current;
    }

    let is_disarmed = member.disarm_no_space(member.id).await.is_ok();
    if is_disarmed {
        log::info!("disarmed the NOSPACE alarm of an earlier release");
    }
    is_disarmed
}
