//! Collects the histories behind all endpoints. The request needs no login, because another history
//! may have other passwords.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quoin_api::quoinpb::{HistoriesResponse, NodeHistory};
use quoin_client::Options;
use quoin_diagnose::{Observed, ObservedHistory};
use quoin_health::Obstacle;

use super::contact::connect;
use crate::globals::Globals;

/// Returns the responses of the endpoints. etcd gives none.
pub(super) async fn fetch(globals: &Globals) -> Vec<HistoriesResponse> {
    let options = Options { credentials: None, ..globals.options.clone() };
    let ask =
        async |endpoint: &String| connect(&options, endpoint).await.ok()?.histories().await.ok();
    join_all(globals.endpoints.iter().map(ask)).await.into_iter().flatten().collect()
}

/// Adds the responses that come from the observed cluster. `is_split` is true if the member lists
/// show two sides.
pub(super) fn add(observed: &mut Observed, mut responses: Vec<HistoriesResponse>, is_split: bool) {
    responses.retain(|it| it.header.is_some_and(|header| header.cluster_id == observed.cluster_id));
    for node in responses.iter().filter(|it| it.has_stale_v2).flat_map(|it| &it.local) {
        let members = observed.members.iter_mut().filter(|it| it.id == node.member_id);
        members.for_each(|member| member.has_stale_v2 = true);
    }

    // A node's own report is newer than another node's copy of it.
    let relayed = responses.iter().flat_map(|it| &it.conflicts);
    let nodes = relayed.chain(responses.iter().flat_map(|it| &it.local));
    let nodes: BTreeMap<u64, &NodeHistory> = nodes.map(|node| (node.process, node)).collect();
    let mut nodes: Vec<&NodeHistory> = nodes.into_values().collect();
    nodes.sort_by_key(|node| (node.id(), &node.name));

    // A reverted member keeps its history and its ID, so only its peers see the conflict.
    let has_rival = |node: &NodeHistory| nodes.iter().any(|it| node.conflicts_with(it));
    let is_split =
        is_split || responses.iter().flat_map(|it| &it.conflicts).any(|it| !has_rival(it));
    let conflicts = nodes.iter().filter(|node| is_split || has_rival(node));
    observed.conflicts = conflicts.map(|node| observed_history(node)).collect();
    if observed.conflicts.is_empty() {
        let named = nodes.iter().find(|node| node.id().name.is_some());
        observed.history = named.map(|node| node.history.clone());
    }
}

fn observed_history(node: &NodeHistory) -> ObservedHistory {
    let NodeHistory { history, member_id, name, peer_url, revision, keys, .. } = node.clone();
    let withdrawal = Obstacle::from_name(&node.withdrawal);
    ObservedHistory { history, member_id, name, peer_url, revision, keys, withdrawal }
}
