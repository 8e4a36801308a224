//! The clock of the v2 store: the leader says through the log what time it is, so that every member
//! ends the same nodes at the same entry.

use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::{AlarmType, Request};
use quoin_cluster::PeerVersions;
use quoin_log as log;

use super::render::now_ns;

/// How often the leader looks whether some node may end, as in etcd.
const INTERVAL: Duration = Duration::from_millis(500);

/// Proposes the time as long as some node ends by itself and this member leads. Never ends.
pub async fn run(peer_versions: Arc<PeerVersions>) {
    let member = &peer_versions.member;
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if !member.is_leader() || !member.view().v2().has_expiring() {
            continue;
        }
        // Expiry is a delete, which CORRUPT stops, as it does for leases.
        let is_corrupt = !member.view().alarms(AlarmType::Corrupt).is_empty();
        if is_corrupt || peer_versions.refusal().is_some() {
            continue;
        }
        let request = Request { method: "SYNC".to_owned(), time: now_ns(), ..Request::default() };
        // If it is lost the next one makes up for it.
        if let Err(error) = member.propose_v2(request).await {
            log::debug!("failed to propose the time", "error" => error.to_string());
        }
    }
}
