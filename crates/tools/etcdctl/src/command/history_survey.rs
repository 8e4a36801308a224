//! Collects the histories behind all endpoints. The request needs no login, because another history
//! may have other passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quoin_api::quoinpb::{HistoriesResponse, NodeHistory};
use quoin_client::certificate_of;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::globals::Globals;

/// The histories that the nodes of one cluster ID report.
#[derive(Debug, Default)]
pub(crate) struct SurveyedHistories {
    /// The nodes that responded, and those that they conflict with, sorted by history and name.
    pub(crate) nodes: Vec<NodeHistory>,
    /// The names of the members that reject v2 requests.
    pub(crate) stale_v2: BTreeSet<String>,
}

/// The requests in flight.
#[derive(Default)]
pub(crate) struct HistoryRequests {
    tasks: JoinSet<Option<HistoriesResponse>>,
}

impl HistoryRequests {
    /// Asks `endpoint` in the background.
    pub(crate) fn ask(&mut self, globals: &Globals, endpoint: &str, limit: Duration) {
        let globals = globals.clone();
        let endpoint = endpoint.to_owned();
        self.tasks.spawn(async move {
            // Fail at once if nothing listens. An RPC would redial until its timeout.
            certificate_of(&endpoint, globals.tls().as_ref(), limit).await.ok()?;
            globals.anonymous_client(vec![endpoint], Some(limit)).ok()?.histories().await.ok()
        });
    }

    /// Waits up to `limit` for the responses from cluster `cluster_id`.
    pub(crate) async fn finish(mut self, cluster_id: u64, limit: Duration) -> SurveyedHistories {
        let deadline = Instant::now() + limit;
        let mut responses = Vec::new();
        while let Ok(Some(joined)) = timeout_at(deadline, self.tasks.join_next()).await {
            responses.extend(joined.ok().flatten());
        }
        responses.retain(|it| it.header.is_some_and(|header| header.cluster_id == cluster_id));

        // A node's own report is newer than another node's copy of it.
        let relayed = responses.iter().flat_map(|it| &it.conflicts);
        let nodes = relayed.chain(responses.iter().flat_map(|it| &it.local));
        let nodes: BTreeMap<u64, &NodeHistory> = nodes.map(|node| (node.process, node)).collect();
        let mut nodes: Vec<NodeHistory> = nodes.into_values().cloned().collect();
        nodes.sort_by_key(|node| (node.id(), node.name.clone()));

        let stale = responses.iter().filter(|it| it.has_stale_v2).flat_map(|it| &it.local);
        SurveyedHistories { nodes, stale_v2: stale.map(|node| node.name.clone()).collect() }
    }
}

impl SurveyedHistories {
    /// Returns the nodes that conflict with another.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = &NodeHistory> {
        self.nodes.iter().filter(|node| self.nodes.iter().any(|other| node.conflicts_with(other)))
    }

    /// Returns the cluster's history, if it has exactly one.
    pub(crate) fn agreed(&self) -> Option<&str> {
        let named = self.nodes.iter().find(|node| node.id().name.is_some())?;
        if self.conflicts().next().is_some() { None } else { Some(&named.history) }
    }
}
