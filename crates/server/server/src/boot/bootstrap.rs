//! Determines a member's identity on its first start, when it bootstraps a new cluster or joins an
//! existing one.
//!
//! The initial members come from `--initial-cluster`, DNS (`srv`) or a discovery service
//! (`discovery`). Their IDs are hashes of the peer URLs and the cluster token, as in etcd, so all
//! members compute the same IDs without communicating.

use quoin_cluster::join;
use quoin_config::{ClusterState, Config, InitialCluster, url_strings};
use quoin_datadir::Bootstrap;
use quoin_datadir::plan::BlankRule;
use quoin_log as log;
use quoin_raft::NodeId;
use quoin_store::{Member, cluster_id, member_id};
use quoin_wal::WalMetadata;
use tokio::runtime::Runtime;

use super::context::BootContext;
use super::error::{BootError, SettingError};
use super::{discovery, srv, waiting};
use crate::network::{resolve_host, retrying_resolver};

/// The cluster that a blank node's settings describe.
pub(super) struct FirstStart {
    /// The initial members.
    pub(super) cluster: InitialCluster,
    /// The IDs and first entries that the node starts with if it has never run. `None` if it may
    /// not bootstrap a cluster, and so learns them from its peers.
    pub(super) planned: Option<Bootstrap>,
}

/// Resolves the initial cluster from the DNS SRV records of the `--discovery-srv` domain.
pub(super) fn cluster_from_srv(
    config: &Config,
    has_run: bool,
    runtime: &Runtime,
) -> Result<String, BootError> {
    // A restarted member has the membership in its log, unless it was stopped while joining an
    // existing cluster.
    if has_run && config.initial_cluster_state == ClusterState::New {
        return Ok(String::new());
    }

    match runtime.block_on(srv::initial_cluster(config, resolve_host)) {
        Ok(cluster) => Ok(cluster),
        Err(_) if has_run => Ok(String::new()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the initial members of a member that has a log. Its log takes precedence over the flags,
/// so they are needed only if its first start crashed before it wrote any entry.
pub(super) fn restart(config: &Config, may_found: bool) -> Bootstrap {
    if config.uses_v3_discovery() {
        log::warn!("discovery token is ignored since cluster already initialized; valid logs \
                    are found", "wal-dir" => config.wal_path().display().to_string());
    }

    // The discovered members are unknown now, and bootstrapping alone would create another cluster.
    let is_founder = may_found && !config.uses_v3_discovery();
    let cluster = match config.initial_cluster() {
        Ok(cluster) if is_founder => cluster,
        Ok(_) | Err(_) => InitialCluster::default(),
    };

    let metadata = WalMetadata { node: NodeId::NONE, cluster: 0 };
    Bootstrap { metadata, members: members(&cluster, &config.initial_cluster_token) }
}

/// Returns the cluster of a blank node. This may wait for a discovery service or for a member.
pub(super) fn plan(context: &BootContext<'_>, rule: BlankRule) -> Result<FirstStart, BootError> {
    let config = context.config;
    match rule {
        BlankRule::New if config.uses_v3_discovery() => plan_by_discovery(context),
        BlankRule::New | BlankRule::Permitted => {
            let cluster = configured_cluster(config)?;
            let members = members(&cluster, &config.initial_cluster_token);
            let planned = new_cluster(own_id(config, &cluster), members);
            Ok(FirstStart { cluster, planned: Some(planned) })
        }
        BlankRule::Existing => plan_join(context),
        BlankRule::Forbidden => {
            let cluster = config.check_join().map_err(BootError::Bootstrap)?;
            Ok(FirstStart { cluster, planned: None })
        }
    }
}

/// Registers with the discovery service, and waits until it lists all initial members.
fn plan_by_discovery(context: &BootContext<'_>) -> Result<FirstStart, BootError> {
    let config = context.config;
    let own = configured_cluster(config)?;
    let id = own_id(config, &own);

    log::info!("Bootstrapping cluster using v3 discovery.");
    let joined = discovery::join(config, id, &own);
    let reason = waiting::because("too few members have registered for discovery");
    let cluster = waiting::wait(context, None, reason, joined)??;

    let members = discovered(config, id, &cluster)?;
    Ok(FirstStart { cluster, planned: Some(new_cluster(id, members)) })
}

/// Asks the existing cluster for the ID under which it has added this node.
fn plan_join(context: &BootContext<'_>) -> Result<FirstStart, BootError> {
    let config = context.config;
    let identified = join::identify(config, context.dialer(), retrying_resolver());
    let reason = waiting::because("no member of the cluster to join has responded");
    let metadata = waiting::wait(context, None, reason, identified)??;

    let cluster = config.check_join().map_err(BootError::Bootstrap)?;
    Ok(FirstStart { cluster, planned: Some(Bootstrap { metadata, members: Vec::new() }) })
}

/// Validates the settings of a node that bootstraps a cluster, and returns its `--initial-cluster`.
fn configured_cluster(config: &Config) -> Result<InitialCluster, BootError> {
    check_not_replica(config)?;
    config.check_bootstrap(retrying_resolver()).map_err(|reason| {
        for hint in config.bootstrap_hints() {
            log::write(&hint);
        }
        BootError::Bootstrap(reason)
    })
}

/// Returns the ID of this member in a new `cluster`.
fn own_id(config: &Config, cluster: &InitialCluster) -> u64 {
    let InitialCluster(members) = cluster;
    let urls = members.get(&config.name).map(Vec::as_slice).unwrap_or_default();
    member_id(&url_strings(urls), &config.initial_cluster_token, None)
}

fn new_cluster(own: u64, members: Vec<Member>) -> Bootstrap {
    let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    let metadata = WalMetadata { node: NodeId(own), cluster: cluster_id(&ids) };
    Bootstrap { metadata, members }
}

/// Checks that a member that is about to bootstrap a cluster is not a read replica.
pub(crate) fn check_not_replica(config: &Config) -> Result<(), BootError> {
    if config.read_replica { Err(SettingError::ReplicaBootstrap.into()) } else { Ok(()) }
}

/// Validates the cluster returned by the discovery service and returns its members.
fn discovered(config: &Config, id: u64, found: &InitialCluster) -> Result<Vec<Member>, BootError> {
    if found.has_duplicate() {
        let reason = format!("discovery cluster {found} has duplicate url");
        return Err(BootError::Bootstrap(reason));
    }

    // Members with the same name are merged into one with all their URLs, which changes the ID.
    let members = members(found, &config.initial_cluster_token);
    if !members.iter().any(|member| member.id == id) {
        let name = &config.name;
        let reason = format!("discovery cluster {found} has another member with the name {name}");
        return Err(BootError::Bootstrap(reason));
    }
    Ok(members)
}

/// Returns the members of a new `cluster`, with their IDs.
fn members(cluster: &InitialCluster, token: &str) -> Vec<Member> {
    let InitialCluster(urls_by_name) = cluster;
    let mut members = Vec::new();
    for (name, urls) in urls_by_name {
        let peer_urls = url_strings(urls);
        let id = member_id(&peer_urls, token, None);
        members.push(Member { id, peer_urls, name: name.clone(), ..Member::default() });
    }
    members
}
