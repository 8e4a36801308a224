//! Starts a blank node without autopilot. A blank node is one whose directories hold no member,
//! either because this is its first start or because it has lost its data.
//!
//! `quoin_node::founding` decides whether the node bootstraps a cluster, joins one or is rebuilt.
//! This module supplies the settings and the peers' responses, and prepares the directory.

use std::collections::BTreeSet;

use quoin_cluster::join;
use quoin_cluster::startup::WaitingMember;
use quoin_config::{ClusterState, Config, InitialCluster, url_strings};
use quoin_datadir::choice::{discard_history, spend_force, withdraw_founding};
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::{BlankRule, FoundingFlags};
use quoin_datadir::{Bootstrap, DataDir, Rebuild, RecoverError};
use quoin_log as log;
use quoin_node::founding::BlankNode;
use quoin_node::startup::{Opening, StartCase, StartStep};
use quoin_raft::Term;
use quoin_runtime::{Halted, restart_member};
use quoin_vfs::{FileSystem, OsFs};
use quoin_wal::WalMetadata;

use super::bootstrap::{self, FirstStart};
use super::context::BootContext;
use super::data_dir::{self, rebuild_blocker};
use super::error::BootError;
use super::waiting;

/// Returns the settings that decide how a blank node starts.
pub(super) fn flags(config: &Config) -> FoundingFlags {
    FoundingFlags {
        is_new: config.initial_cluster_state == ClusterState::New,
        found_once: config.found_once,
        has_autopilot: config.autopilot_size > 0,
    }
}

/// Returns whether the settings and the operator allow a blank node to bootstrap a cluster.
pub(crate) fn may_found(config: &Config) -> bool {
    let flags = flags(config);
    match Overview::read(&OsFs, &data_dir::of(config)) {
        Ok(overview) => flags.may_found(&overview),
        // An unreadable directory is reported when the member opens it.
        Err(_) => flags.is_new && !flags.found_once,
    }
}

/// Waits until this node can bootstrap its cluster, join it or be rebuilt from it.
pub(super) fn find_cluster(
    context: &BootContext<'_>,
    rule: BlankRule,
) -> Result<Bootstrap, BootError> {
    let BootContext { config, fs, dir, .. } = *context;
    let FirstStart { cluster: InitialCluster(mut members), planned } =
        bootstrap::plan(context, rule)?;

    let own_urls = members.remove(&config.name).unwrap_or_default();
    let mut peer_urls = url_strings(&own_urls);
    peer_urls.extend(url_strings(&config.initial_advertise_peer_urls));
    let member = WaitingMember::new(StartCase::Blank(BlankNode {
        rule,
        needs_quorum: config.found_once,
        peer_urls,
        planned: planned.as_ref().map(|bootstrap| bootstrap.metadata),
        peers: members.values().map(|urls| url_strings(urls)).collect(),
    }));

    let metadata = match waiting::for_step(context, &member)? {
        StartStep::Open(Opening::Found) => {
            return Ok(planned.expect("only a node with a plan founds a cluster"));
        }
        StartStep::Open(Opening::Join(metadata)) => metadata,
        StartStep::Rebuild(metadata) => {
            start_rebuild(context, metadata, &member)?;
            metadata
        }
        StartStep::Refuse(reason) => return Err(BootError::Bootstrap(reason)),
        step @ (StartStep::Wait(_) | StartStep::Open(_)) => unreachable!("{step:?} without data"),
    };

    // Otherwise a restart before the first entry would bootstrap a cluster.
    withdraw_founding(fs.as_ref(), dir)?;
    Ok(Bootstrap { metadata, members: Vec::new() })
}

/// Marks the directory for a rebuild under the IDs that the member had before it lost its data.
fn start_rebuild(
    context: &BootContext<'_>,
    metadata: WalMetadata,
    member: &WaitingMember,
) -> Result<(), BootError> {
    let BootContext { config, fs, dir, .. } = *context;
    if config.force_new_cluster {
        spend_force(fs.as_ref(), dir)?;
    }

    let mut contacts = BTreeSet::from_iter(member.case().contacts().concat());
    contacts.extend(join::seed_urls(config));
    contacts.extend(member.callers());

    let rebuild = Rebuild { metadata, term: Term::ZERO, contacts: Vec::from_iter(contacts) };
    rebuild.start(fs.as_ref(), dir).map_err(RecoverError::from)?;
    log::warn!("this member has lost its data; rebuilding from the leader",
        "local-member-id" => format!("{:x}", metadata.node.0));
    Ok(())
}

/// Restarts a member that has stopped because it must discard its history.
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
