//! Starts a blank node without autopilot, by the rule of `quoin_node::founding`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quoin_cluster::founding::{self, PeerCallers};
use quoin_cluster::join;
use quoin_config::{ClusterState, Config, url_strings};
use quoin_datadir::choice::{discard_history, spend_force, withdraw_founding};
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::{BlankRule, FoundingFlags};
use quoin_datadir::{Bootstrap, DataDir, Rebuild, RecoverError};
use quoin_log as log;
use quoin_node::founding::{BlankNode, BlankStep};
use quoin_node::standing::LISTENING_TIME;
use quoin_raft::Term;
use quoin_runtime::{Halted, restart_member};
use quoin_vfs::{FileSystem, OsFs};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::bootstrap;
use super::data_dir::{self, rebuild_blocker};
use super::error::BootError;
use super::listeners::PeerListeners;
use super::waiting;
use crate::network::has_remote_peer_url;

/// Returns the settings that decide how a blank node starts.
pub(super) fn flags(config: &Config) -> FoundingFlags {
    FoundingFlags {
        is_new: config.initial_cluster_state == ClusterState::New,
        found_once: config.found_once,
        has_autopilot: config.autopilot_size > 0,
    }
}

/// Returns whether the settings and the operator allow a blank node to found a cluster.
pub(crate) fn may_found(config: &Config) -> bool {
    let flags = flags(config);
    // An unreadable directory is reported when the member opens it.
    Overview::read(&OsFs, &data_dir::of(config))
        .map_or(flags.is_new && !flags.found_once, |overview| flags.may_found(&overview))
}

/// Waits until this node can found its cluster, join it or be rebuilt from it.
pub(super) fn find_cluster(
    config: &Config,
    rule: BlankRule,
    fs: &dyn FileSystem,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<Bootstrap, BootError> {
    let (initial, planned) = bootstrap::plan(config, rule, peer_listeners, runtime)?;
    let mut initial = initial.0;
    let mut peer_urls = url_strings(&initial.remove(&config.name).unwrap_or_default());
    peer_urls.extend(url_strings(&config.initial_advertise_peer_urls));
    let peers: Vec<Vec<String>> = initial.values().map(|urls| url_strings(urls)).collect();
    let metadata = planned.as_ref().map(|it| it.metadata);
    let node = BlankNode { rule, peer_urls, planned: metadata, is_alone: peers.is_empty() };

    let listens = rule == BlankRule::New && node.is_alone && has_remote_peer_url(config);
    let callers = Arc::new(PeerCallers::default());
    let handler = founding::handler(&node, Arc::clone(&callers));
    let (report, reason) = watch::channel("it has no data, and looks for its cluster".to_owned());
    let search = async {
        tokio::time::sleep(if listens { LISTENING_TIME } else { Duration::ZERO }).await;
        let dialer = &peer_listeners.tls.dialer;
        let report = |reason| drop(report.send_replace(reason));
        founding::wait_for_step(dialer, &node, &peers, &callers, report).await
    };
    let step = waiting::wait(peer_listeners, runtime, Some(handler), reason, search)?;

    let metadata = match step {
        BlankStep::Wait(_) => unreachable!("the wait is over"),
        BlankStep::Refuse(reason) => return Err(BootError::Bootstrap(reason)),
        BlankStep::Found => return Ok(planned.expect("only a node with a plan founds a cluster")),
        BlankStep::Join(metadata) => metadata,
        BlankStep::Rebuild(metadata) => {
            if config.force_new_cluster {
                spend_force(fs, dir)?;
            }
            let contacts = [peers.concat(), join::seed_urls(config), callers.urls()].concat();
            let contacts = Vec::from_iter(BTreeSet::from_iter(contacts));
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
