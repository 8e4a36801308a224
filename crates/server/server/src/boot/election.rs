//! Speeds up the first election after startup (`--initial-election-tick-advance`).
//!
//! By default, a starting member waits a full election timeout, although a starting cluster has no
//! leader. Once enough peers are connected for an existing leader's heartbeat to arrive, the
//! election timer is advanced to just before its expiry.
//!
//! A single-member cluster does not need this, because it campaigns immediately.

use std::sync::Arc;
use std::time::Duration;

use quoin_config::Config;
use quoin_gocompat::GoDuration;
use quoin_log as log;
use quoin_peer::Transport;
use quoin_runtime::{Input, NodeHandle};

/// The number of peers that must be connected before the timer is advanced, or all peers if there
/// are fewer.
const PEERS_REQUIRED: usize = 2;
/// How long to wait for peers to connect, as in etcd. After that, advancing the timer gains
/// nothing.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);
/// The ticks left on the election timer, so that a leader's heartbeat can still arrive, as in etcd.
const TICKS_LEFT: usize = 2;

/// Advances the election timer once enough peers are connected.
pub(super) async fn advance_ticks(
    member: Arc<NodeHandle>,
    transport: Arc<Transport>,
    config: Arc<Config>,
) {
    let election_ticks = config.election_ticks();
    if transport.peers().is_empty() {
        return;
    }
    if !config.initial_election_tick_advance {
        log::info!("skipping initial election tick advance", "election-ticks" => election_ticks);
        return;
    }

    log::info!("starting initial election tick advance", "election-ticks" => election_ticks);
    let Ok(active) = tokio::time::timeout(WAIT_MAX, wait_for_peers(&transport)).await else {
        return;
    };

    let ticks = u32::try_from(election_ticks.saturating_sub(TICKS_LEFT)).unwrap_or(u32::MAX);
    log::info!("initialized peer connections; fast-forwarding election ticks",
        "local-member-id" => format!("{:x}", member.id),
        "forward-ticks" => ticks,
        "forward-duration" => duration(ticks as usize * config.heartbeat_interval),
        "election-ticks" => election_ticks,
        "election-timeout" => duration(election_ticks * config.heartbeat_interval),
        "active-remote-members" => active);

    // This is only an optimization, so skip it if the input queue is full.
    member.input(Input::AdvanceElectionTimer(ticks)).ok();
}

/// Waits until enough peers are connected, and returns their number.
async fn wait_for_peers(transport: &Transport) -> usize {
    loop {
        let ids = transport.peers();
        let active = ids.iter().filter(|id| transport.active_since(**id).is_some()).count();
        if active >= PEERS_REQUIRED.min(ids.len()) {
            return active;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Formats milliseconds as a Go duration.
fn duration(milliseconds: usize) -> String {
    GoDuration::from_millis(i64::try_from(milliseconds).unwrap_or(i64::MAX)).to_string()
}
