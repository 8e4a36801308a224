//! Makes a member whose log has lost its end wait for the other voters at startup.
//!
//! See `quoin_datadir::short_log` for the rule.

use quoin_cluster::short_log::{ShortLogMember, ShortLogOutcome};
use quoin_datadir::short_log::ShortLog;
use quoin_log as log;
use quoin_peer::serve_starting;
use tokio::runtime::Runtime;

use super::error::BootError;
use super::listeners::PeerListeners;
use super::stop_source::unless_stopped;

/// Waits until a quorum needs the member or can spare it. Returns `None` if neither happens.
pub(super) fn wait(
    log: ShortLog,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<Option<ShortLogOutcome>, BootError> {
    let member = ShortLogMember::new(log);
    let outcome = runtime.block_on(async {
        let serving = serve_starting(peer_listeners.open()?, Some(member.handler()));
        tokio::select! {
            outcome = unless_stopped(member.wait(&peer_listeners.tls.dialer)) => outcome,
            never = serving => match never {},
        }
    })?;

    if let Err(reason) = &outcome {
        log::error!("cannot rebuild this member from its peers", "error" => reason);
    }
    Ok(outcome.ok())
}
