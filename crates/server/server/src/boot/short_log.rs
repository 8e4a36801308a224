//! Decides at startup whether a member whose log has lost its end starts without those entries.
//!
//! See `quoin_datadir::short_log` for the rule.

use std::sync::Arc;

use quoin_cluster::short_log::{ShortLogMember, ShortLogOutcome};
use quoin_datadir::short_log::ShortLog;
use quoin_datadir::{Budget, DataDir};
use quoin_log as log;
use quoin_peer::serve_starting;
use quoin_vfs::FileSystem;
use tokio::runtime::Runtime;

use super::data_dir::rebuild_blocker;
use super::error::BootError;
use super::host::Storage;
use super::listeners::PeerListeners;
use super::stop_source::unless_stopped;

/// Waits for the other voters, if a short log is the only fault of the files. Any other fault needs
/// a rebuild. Returns `None` if the member can neither start nor be rebuilt.
pub(super) fn decide(
    storage: &Storage,
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<Option<ShortLogOutcome>, BootError> {
    let Some(log) = ShortLog::read(fs.as_ref(), dir) else {
        return Ok(Some(ShortLogOutcome::Rebuild));
    };

    let shortfall = Budget::new(fs, dir, &storage.wal_options()).rebuild_shortfall();
    let member = ShortLogMember::new(log, shortfall == 0 && rebuild_blocker(dir).is_none());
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
