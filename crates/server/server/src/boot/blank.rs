//! Starts a blank node that needs permission to found a cluster: one with `--found-once`, or one
//! whose history the operator has discarded.

use std::sync::Arc;

use quoin_cluster::founding::{self, PeerCallers};
use quoin_cluster::join;
use quoin_config::{ClusterState, Config, url_strings};
use quoin_datadir::choice::{discard_history, withdraw_founding};
use quoin_datadir::{Bootstrap, DataDir, Marker, Rebuild, RecoverError};
use quoin_log as log;
use quoin_node::founding::{BlankNode, BlankStep};
use quoin_peer::serve_starting;
use quoin_raft::Term;
use quoin_runtime::{Halted, restart_member};
use quoin_vfs::{FileSystem, OsFs};
use tokio::runtime::Runtime;

use super::bootstrap::configured_cluster;
use super::data_dir::{self, rebuild_blocker};
use super::error::BootError;
use super::listeners::PeerListeners;
use super::stop_source::unless_stopped;

/// Returns whether a blank node needs the permission of `etcdutl cluster found`.
pub(super) fn needs_permission(config: &Config) -> bool {
    config.found_once || has(config, Marker::Discarded)
}

/// Returns whether the settings and the operator allow a blank node to found a cluster.
pub(crate) fn may_found(config: &Config) -> bool {
    config.initial_cluster_state == ClusterState::New
        && (!needs_permission(config) || has(config, Marker::Founding))
}

/// An unreadable directory is reported when the member opens it.
fn has(config: &Config, marker: Marker) -> bool {
    marker.is_set(&OsFs, &data_dir::of(config)).unwrap_or(false)
}

/// Waits until this node can found its cluster, join it or be rebuilt from it.
pub(super) fn find_cluster(
    config: &Config,
    fs: &dyn FileSystem,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<Bootstrap, BootError> {
    let planned = if may_found(config) { Some(configured_cluster(config)?.1) } else { None };
    let mut initial = config.check_join().map_err(BootError::Bootstrap)?.0;
    let mut peer_urls = url_strings(&initial.remove(&config.name).unwrap_or_default());
    peer_urls.extend(url_strings(&config.initial_advertise_peer_urls));
    let node = BlankNode { peer_urls, permitted: planned.as_ref().map(|it| it.metadata) };
    let peers: Vec<Vec<String>> = initial.values().map(|urls| url_strings(urls)).collect();

    let callers = Arc::new(PeerCallers::default());
    let handler = founding::handler(&node, Arc::clone(&callers));
    let step = runtime.block_on(async {
        let serving = serve_starting(peer_listeners.open()?, Some(handler));
        let waiting = founding::wait_for_step(&peer_listeners.tls.dialer, &node, &peers, &callers);
        tokio::select! {
            step = unless_stopped(waiting) => step,
            never = serving => match never {},
        }
    })?;

    let metadata = match step {
        BlankStep::Wait(_) => unreachable!("the wait is over"),
        BlankStep::Found => return Ok(planned.expect("only a permitted node founds a cluster")),
        BlankStep::Join(metadata) => metadata,
        BlankStep::Rebuild(metadata) => {
            let contacts = [join::seed_urls(config), callers.urls()].concat();
            let rebuild = Rebuild { metadata, term: Term::ZERO, contacts };
            rebuild.start(fs, dir).map_err(RecoverError::from)?;
            log::warn!("this member has lost its data; rebuilding from the leader",
                "local-member-id" => format!("{:x}", metadata.node.0));
            metadata
        }
    };
    // Otherwise a restart before the first entry would found a cluster.
    withdraw_founding(fs, dir)?;
    Ok(Bootstrap { metadata, members: Vec::new() })
}

/// Restarts a member that has stopped because its history was discarded.
pub(super) fn discard(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), BootError> {
    if let Some(obstacle) = rebuild_blocker(dir) {
        return Err(BootError::Bootstrap(format!(
            "cannot discard this member's history, because {obstacle}; empty its directories"
        )));
    }
    discard_history(fs, dir)?;
    let Halted = restart_member("join the history that the operator has kept");
    Ok(())
}
