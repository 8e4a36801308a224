//! Expires v2 nodes: the leader proposes its clock in `SYNC` entries, so every member expires the
//! same nodes at the same log index.

use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::{AlarmType, Request};
use quoin_cluster::PeerView;
use quoin_log as log;

use super::render::now_ns;

/// The interval between `SYNC` proposals, as in etcd.
const INTERVAL: Duration = Duration::from_millis(500);

/// Proposes `SYNC` periodically while this member is the leader and any node has a TTL. Never
/// returns.
pub async fn run(peers: Arc<PeerView>) {
    let member = &peers.member;
    let mut poller = member.view_changes.poller(INTERVAL);
    loop {
        let has_expiring = member.peek().v2().has_expiring();
        poller.next(has_expiring).await;
        if !member.is_leader() || !member.view().v2().has_expiring() {
            continue;
        }
        // Expiry is a delete, so the CORRUPT alarm suspends it, as it does for leases.
        let is_corrupt = !member.view().alarms(AlarmType::Corrupt).is_empty();
        if is_corrupt || peers.v2_rejection().is_some() {
            continue;
        }
        let request = Request { method: "SYNC".to_owned(), time: now_ns(), ..Request::default() };
        // A lost proposal is harmless; the next one supersedes it.
        if let Err(error) = member.propose_v2(request).await {
            log::debug!("failed to propose a v2 SYNC request", "error" => error.to_string());
        }
    }
}
