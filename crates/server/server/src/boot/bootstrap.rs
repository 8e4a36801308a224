//! Determines a member's identity on its first start, when it bootstraps a new cluster or joins an
//! existing one.

use quoin_cluster::join;
use quoin_config::{ClusterState, Config, InitialCluster, Url, url_strings};
use quoin_datadir::Bootstrap;
use quoin_datadir::plan::BlankRule;
use quoin_log as log;
use quoin_raft::NodeId;
use quoin_store::{Member, cluster_id, member_id};
use quoin_wal::WalMetadata;
use tokio::runtime::Runtime;

use super::error::BootError;
use super::listeners::PeerListeners;
use super::{discovery, srv, waiting};
use crate::network::{resolve_host, retrying_resolver};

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
        Err(reason) => {
            let reason = format!("error setting up initial cluster: {reason}");
            Err(BootError::Bootstrap(reason))
        }
    }
}

/// Returns the initial members of a member that has a log. Its log takes precedence over the flags,
/// so they are needed only if its first start crashed before it wrote any entry.
pub(super) fn restart(config: &Config, may_found: bool) -> Bootstrap {
    let metadata = WalMetadata { node: NodeId::NONE, cluster: 0 };
    if config.uses_v3_discovery() {
        log::warn!("discovery token is ignored since cluster already initialized; valid logs \
                    are found", "wal-dir" => config.wal_path().display().to_string());
    }

    // The discovered members are unknown now, and bootstrapping alone would create another cluster.
    let is_founder = may_found && !config.uses_v3_discovery();
    let initial_members = config.initial_cluster().ok().filter(|_| is_founder).unwrap_or_default();
    Bootstrap { metadata, members: members(&initial_members, &config.initial_cluster_token) }
}

/// Returns the initial members of a blank node, and the IDs and first entries that it would start
/// with if it had never run. A node that may not found a cluster learns those from its peers.
pub(super) fn plan(
    config: &Config,
    rule: BlankRule,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<(InitialCluster, Option<Bootstrap>), BootError> {
    match rule {
        BlankRule::New if config.uses_v3_discovery() => {
            let (own, planned) = configured_cluster(config)?;
            let NodeId(id) = planned.metadata.node;
            log::info!("Bootstrapping cluster using v3 discovery.");
            let joined = discovery::join(config, id, &own);
            let reason = waiting::because("too few members have registered for discovery");
            let found = waiting::wait(peer_listeners, runtime, None, reason, joined)?;
            let found = found.map_err(BootError::Discovery)?;
            let members = discovered(config, id, &found)?;
            Ok((found, Some(new_cluster(id, members))))
        }
        BlankRule::New | BlankRule::Permitted => {
            configured_cluster(config).map(|(initial, planned)| (initial, Some(planned)))
        }
        BlankRule::Existing => {
            let identified =
                join::identify(config, &peer_listeners.tls.dialer, retrying_resolver());
            let reason = waiting::because("no member of the cluster to join has responded");
            let metadata = waiting::wait(peer_listeners, runtime, None, reason, identified)?;
            let metadata = metadata.map_err(BootError::Bootstrap)?;
            let initial = config.check_join().map_err(BootError::Bootstrap)?;
            Ok((initial, Some(Bootstrap { metadata, members: Vec::new() })))
        }
        BlankRule::Forbidden => Ok((config.check_join().map_err(BootError::Bootstrap)?, None)),
    }
}

/// Validates the settings of a founder, and returns its `--initial-cluster` and first entries.
fn configured_cluster(config: &Config) -> Result<(InitialCluster, Bootstrap), BootError> {
    check_not_replica(config).map_err(BootError::Bootstrap)?;
    let initial_members = config.check_bootstrap(retrying_resolver()).map_err(|reason| {
        for hint in config.bootstrap_hints() {
            log::write(&hint);
        }
        BootError::Bootstrap(reason)
    })?;

    let members = members(&initial_members, &config.initial_cluster_token);
    let own = initial_members.0.get(&config.name).map(Vec::as_slice).unwrap_or_default();
    let id = member_id(&url_strings(own), &config.initial_cluster_token, None);
    Ok((initial_members, new_cluster(id, members)))
}

fn new_cluster(own: u64, members: Vec<Member>) -> Bootstrap {
    let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    let metadata = WalMetadata { node: NodeId(own), cluster: cluster_id(&ids) };
    Bootstrap { metadata, members }
}

/// Checks that a member that is about to bootstrap a cluster is not a read replica.
pub(crate) fn check_not_replica(config: &Config) -> Result<(), String> {
    if config.read_replica {
        let reason = "a read replica cannot bootstrap a cluster; run 'etcdctl member add \
                      --read-replica' and use the settings that it prints";
        return Err(reason.to_owned());
    }
    Ok(())
}

/// Validates the cluster returned by the discovery service and returns its members.
fn discovered(config: &Config, id: u64, found: &InitialCluster) -> Result<Vec<Member>, BootError> {
    if found.has_duplicate() {
        let reason = format!("discovery cluster {found} has duplicate url");
        return Err(BootError::Bootstrap(reason));
    }
    let members = members(found, &config.initial_cluster_token);
    // Members with the same name are merged into one with all their URLs, which changes the ID.
    if !members.iter().any(|member| member.id == id) {
        let name = &config.name;
        let reason = format!("discovery cluster {found} has another member with the name {name}");
        return Err(BootError::Bootstrap(reason));
    }
    Ok(members)
}

fn members(initial_members: &InitialCluster, token: &str) -> Vec<Member> {
    let member = |(name, urls): (&String, &Vec<Url>)| {
        let peer_urls = url_strings(urls);
        Member {
            id: member_id(&peer_urls, token, None),
            peer_urls,
            name: name.clone(),
            ..Member::default()
        }
    };
    initial_members.0.iter().map(member).collect()
}
