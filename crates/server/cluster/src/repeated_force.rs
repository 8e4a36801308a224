//! Runs the rule of `quoin_datadir::repeated_force` against the other voters.
//!
//! All members may have the flag, as with a shared configuration. One that is deciding therefore
//! responds to `GET /quoin/forced`, with its cluster ID and a random number for its process.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::{Response, StatusCode};
use quoin_api::history::HistoryId;
use quoin_datadir::repeated_force::{ForceEffect, ForceSurvey, OwnAddress, RepeatedForce};
use quoin_log as log;
use quoin_peer::{CLUSTER_ID, Dialer, HISTORY_PATH, SERVER_FROM, StartupHandler};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::join::fetch_cluster;
use crate::peer_http::{self, get_with_status};

const PATH: &str = "/quoin/forced";

const PAUSE: Duration = Duration::from_millis(250);

/// How long the first forced start waits for a voter. It is usually lost, and clients are waiting.
const FIRST_WAIT: Duration = Duration::from_millis(500);

/// The fields of a node's report at [`HISTORY_PATH`] that matter here.
#[derive(Deserialize)]
struct SupersedingReport {
    history: String,
    #[serde(default)]
    supersedes: bool,
}

/// A member that starts with `--force-new-cluster`.
#[derive(Debug)]
pub struct ForcedMember {
    force: RepeatedForce,
    process: u64,
}

/// The response of another voter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VoterResponse {
    /// It lists this member, or is deciding like it.
    Ready,
    Starting,
    /// It was forced, has served, and has removed this member.
    Superseding,
    /// It is down, or is no longer in one cluster with this member.
    Absent,
}

impl ForcedMember {
    /// Creates a member that has not asked any voter yet.
    #[must_use]
    pub fn new(force: RepeatedForce) -> Self {
        Self { process: RandomState::new().hash_one(force.metadata.node.0), force }
    }

    /// Returns the handler that must serve the peer port during [`Self::wait`].
    #[must_use]
    pub fn handler(&self) -> StartupHandler {
        let cluster = self.force.metadata.cluster;
        let process = self.process;
        Arc::new(move |request| {
            let mut response = Response::new(String::new());
            peer_http::set_id(&mut response, CLUSTER_ID, cluster);
            peer_http::set_id(&mut response, SERVER_FROM, process);
            let is_served = request.uri().path() == PATH;
            Box::pin(async move { is_served.then_some(response) })
        })
    }

    /// Asks the other voters until the rule decides, which it does within a fixed time.
    pub async fn wait(&self, dialer: &Dialer) -> ForceEffect {
        let started = Instant::now();
        let mut has_logged = false;
        loop {
            let survey = self.survey(dialer).await;
            if let Some(effect) = self.force.effect(&survey, started.elapsed()) {
                return effect;
            }

            if !has_logged {
                has_logged = true;
                log::warn!("waiting for the other voters before forcing a new cluster again");
            }
            sleep(PAUSE).await;
        }
    }

    async fn survey(&self, dialer: &Dialer) -> ForceSurvey {
        let limit = if self.force.is_repeated { Duration::MAX } else { FIRST_WAIT };
        let voters = self.force.other_voters.iter();
        let voters = voters.map(|(id, urls)| timeout(limit, self.ask(dialer, *id, urls)));
        let (responses, address) =
            join(join_all(voters), timeout(limit, self.own_address(dialer))).await;

        let count = |wanted| responses.iter().flatten().filter(|it| **it == wanted).count();
        ForceSurvey {
            ready: count(VoterResponse::Ready),
            starting: count(VoterResponse::Starting),
            is_superseded: count(VoterResponse::Superseding) > 0,
            address: address.unwrap_or(OwnAddress::Silent),
        }
    }

    async fn ask(&self, dialer: &Dialer, voter: u64, urls: &[String]) -> VoterResponse {
        let own = self.force.metadata;
        for url in urls {
            let Some((status, response)) = get_with_status(dialer, url, PATH).await else {
                continue;
            };
            if status == StatusCode::SERVICE_UNAVAILABLE {
                return VoterResponse::Starting;
            }
            if status.is_success() && response.has_id(&CLUSTER_ID, own.cluster) {
                return VoterResponse::Ready;
            }

            let Ok(cluster) = fetch_cluster(dialer, url).await else { continue };
            if cluster.id != own.cluster {
                continue;
            }
            // A former member at the voter's address lists this member too.
            let lists = |id| cluster.members.iter().any(|member| member.id == id);
            if lists(own.node.0) && lists(voter) {
                return VoterResponse::Ready;
            }
            if self.is_superseded_at(dialer, url).await {
                return VoterResponse::Superseding;
            }
        }
        VoterResponse::Absent
    }

    /// Returns whether the node at `url` supersedes this member, and may have been forced.
    async fn is_superseded_at(&self, dialer: &Dialer, url: &str) -> bool {
        let path = format!("{HISTORY_PATH}?{:x}", self.force.metadata.node.0);
        let Some(response) = peer_http::get(dialer, url, &path).await else { return false };
        let Ok(report) = serde_json::from_slice::<SupersedingReport>(&response.body) else {
            return false;
        };

        let history: HistoryId = report.history.parse().unwrap_or_default();
        report.supersedes && history.origin == Some(HistoryId::DECLARED_ORIGIN)
    }

    /// Finds out which process responds at the URLs that the membership has for this member.
    async fn own_address(&self, dialer: &Dialer) -> OwnAddress {
        let probes =
            join_all(self.force.listed_urls.iter().map(|url| get_with_status(dialer, url, PATH)))
                .await;
        let responses: Vec<_> = probes.into_iter().flatten().collect();
        if responses.iter().any(|(_, response)| response.has_id(&SERVER_FROM, self.process)) {
            return OwnAddress::ThisProcess;
        }

        for url in &self.force.listed_urls {
            if !responses.is_empty() && fetch_cluster(dialer, url).await.is_ok() {
                return OwnAddress::AnotherProcess;
            }
        }
        OwnAddress::Silent
    }
}
