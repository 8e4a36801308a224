//! Who this member is when it starts for the first time: one that founds a cluster, or one that
//! joins it.

use std::io;

use futures_util::future::join_all;
use quoin_cluster::{ask, join, read_members};
use quoin_config::{ClusterState, Config, InitialCluster, Url, texts};
use quoin_log as log;
use quoin_node::raft::NodeId;
use quoin_node::recover::Bootstrap;
use quoin_node::wal::Metadata;
use quoin_peer::{self as peer, Dialer};
use quoin_store::{Member, cluster_id, member_id};
use tokio::runtime::Runtime;

use super::error::BootError;
use super::listeners::PeerListeners;
use super::{discovery, srv};
use crate::configure::{resolve_host, retrying_resolver};

/// Returns the initial cluster as the domain of `--discovery-srv` has it.
pub(super) fn cluster_of_domain(
    config: &Config,
    has_run: bool,
    runtime: &Runtime,
) -> Result<String, BootError> {
    // The log knows the members, unless this one was stopped while it joined them.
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

/// Returns what a member without a log begins with. One that has a log needs nothing: whatever
/// the flags say about the initial cluster, the log decides. Only if a crash cut the first start
/// off before the log had begun, it still needs the founders.
pub(super) fn bootstrap(
    config: &Config,
    initialized: bool,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<Bootstrap, BootError> {
    if initialized {
        let metadata = Metadata { node: NodeId::NONE, cluster: 0 };
        let mut founds = config.initial_cluster_state == ClusterState::New;
        if config.asks_discovery() {
            log::warn!("discovery token is ignored since cluster already initialized; valid logs \
                        are found", "wal-dir" => config.wal_path().display().to_string());
            // The founders are not known any more, and this member alone would be another cluster.
            founds = false;
        }
        let founders = config.initial_cluster().ok().filter(|_| founds).unwrap_or_default();
        let members = members(&founders, &config.initial_cluster_token);
        return Ok(Bootstrap { metadata, members });
    }
    if config.initial_cluster_state == ClusterState::Existing {
        let identified = join::identify(config, &peer_listeners.tls.dialer, retrying_resolver());
        let metadata = runtime.block_on(while_answering(peer_listeners, identified))?;
        let metadata = metadata.map_err(BootError::Bootstrap)?;
        return Ok(Bootstrap { metadata, members: Vec::new() });
    }
    let founders = config.check_bootstrap(retrying_resolver()).map_err(|reason| {
        for hint in config.bootstrap_hints() {
            log::write(&hint);
        }
        BootError::Bootstrap(reason)
    })?;
    let mut members = members(&founders, &config.initial_cluster_token);
    let own = founders.0.get(&config.name).map(Vec::as_slice).unwrap_or_default();
    let id = member_id(&texts(own), &config.initial_cluster_token, None);
    let others = members.iter().filter(|member| member.id != id);
    let urls: Vec<&String> = others.flat_map(|member| &member.peer_urls).collect();
    // All are asked at once.
    let asked =
        join_all(urls.iter().map(|url| is_bootstrapped(&peer_listeners.tls.dialer, url, id)));
    if runtime.block_on(while_answering(peer_listeners, asked))?.contains(&true) {
        let reason = format!("member {id:x} has already been bootstrapped");
        return Err(BootError::Bootstrap(reason));
    }
    if config.asks_discovery() {
        log::info!("Bootstrapping cluster using v3 discovery.");
        let joined = discovery::join(config, id, &founders);
        let found = runtime.block_on(while_answering(peer_listeners, joined))?;
        members = discovered(config, id, &found.map_err(BootError::Discovery)?)?;
    }
    let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    let metadata = Metadata { node: NodeId(id), cluster: cluster_id(&ids) };
    Ok(Bootstrap { metadata, members })
}

/// Returns the members that a discovery service has named.
fn discovered(config: &Config, id: u64, found: &InitialCluster) -> Result<Vec<Member>, BootError> {
    if found.has_duplicate() {
        let reason = format!("discovery cluster {found} has duplicate url");
        return Err(BootError::Bootstrap(reason));
    }
    let members = members(found, &config.initial_cluster_token);
    // Members of one name are taken for one member with all their URLs.
    if !members.iter().any(|member| member.id == id) {
        let name = &config.name;
        let reason = format!("discovery cluster {found} has another member with the name {name}");
        return Err(BootError::Bootstrap(reason));
    }
    Ok(members)
}

fn members(founders: &InitialCluster, token: &str) -> Vec<Member> {
    let member = |(name, urls): (&String, &Vec<Url>)| {
        let peer_urls = texts(urls);
        Member {
            id: member_id(&peer_urls, token, None),
            peer_urls,
            name: name.clone(),
            ..Member::default()
        }
    };
    founders.0.iter().map(member).collect()
}

/// Asks others something. Meanwhile those who ask this member get an answer, because members that
/// start together would otherwise wait for each other.
pub(super) async fn while_answering<T>(
    peer_listeners: &PeerListeners,
    question: impl Future<Output = T>,
) -> io::Result<T> {
    let listeners = peer_listeners.open()?;
    tokio::select! {
        answer = question => Ok(answer),
        never = peer::answer_early(listeners) => match never {},
    }
}

/// Returns true if the cluster behind a peer knows this member as one that has run before. Its
/// data must have been lost then, and with it the votes that it gave.
async fn is_bootstrapped(dialer: &Dialer, peer_url: &str, id: u64) -> bool {
    let Some(answer) = ask::get(dialer, peer_url, "/members").await else { return false };
    let listed = read_members(&answer.body).unwrap_or_default();
    listed.iter().any(|member| member.id == id && !member.client_urls.is_empty())
}
