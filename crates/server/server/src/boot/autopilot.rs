//! The steps of startup and shutdown that autopilot adds: a blank node finds its cluster, and a
//! removed member restarts as a blank node.

use quoin_cluster::autopilot::NewcomerRounds;
use quoin_config::Config;
use quoin_datadir::autopilot::record_removal;
use quoin_datadir::{Bootstrap, DataDir, set_aside_if_removed};
use quoin_log as log;
use quoin_runtime::{Halted, restart_member};
use quoin_vfs::FileSystem;
use tokio::runtime::Runtime;

use super::data_dir::rebuild_blocker;
use super::error::BootError;
use super::listeners::PeerListeners;
use super::waiting;

/// Waits until this blank node has founded a cluster or has been added to one.
pub(super) fn find_cluster(
    config: &Config,
    may_found: bool,
    fs: &dyn FileSystem,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<Bootstrap, BootError> {
    if config.found_once && !may_found {
        log::info!("this node may only join a cluster; etcdutl cluster found allows a new one");
    }
    let rounds = NewcomerRounds::new(config, may_found, fs, dir)?;
    let reason =
        waiting::because("it has no data, and autopilot has yet to found or join a cluster");
    let handler = rounds.handler();
    let search = rounds.run(&peer_listeners.tls.dialer);
    Ok(waiting::wait(peer_listeners, runtime, Some(handler), reason, search)??)
}

/// Returns whether the member restarts after its removal.
pub(super) fn rejoins(config: &Config) -> bool {
    config.autopilot_size > 0 && !config.autopilot_retire
}

/// Restarts a member that has stopped because it was removed, so that it rejoins under a new ID.
/// Returns unless it [`rejoins`].
pub(super) fn rejoin(config: &Config, fs: &dyn FileSystem, dir: &DataDir) -> Result<(), BootError> {
    if !rejoins(config) {
        return Ok(());
    }
    if let Some(obstacle) = rebuild_blocker(dir) {
        return Err(BootError::Bootstrap(format!(
            "this member was removed and cannot rejoin, because {obstacle}; empty its directories"
        )));
    }
    record_removal(fs, dir)?;
    let Halted = restart_member("rejoin the cluster, which has removed it");
    Ok(())
}

/// Completes [`rejoin`] at startup.
pub(super) fn set_aside(
    config: &Config,
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<(), BootError> {
    if set_aside_if_removed(fs, dir, config.autopilot_size > 0)? {
        log::warn!("moved the files of this removed member aside; rejoining as a new member");
    }
    Ok(())
}
