//! Runs the rule of `quoin_datadir::repeated_force` against the other voters.
//!
//! All members may have the flag, as with a shared configuration. One that is deciding therefore
//! responds to `GET /quoin/forced`, with its cluster ID and a random number for its process.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::{Response, StatusCode};
use quoin_datadir::repeated_force::{ForceEffect, ForceSurvey, OwnAddress, RepeatedForce};
use quoin_log as log;
use quoin_peer::{CLUSTER_ID, Dialer, SERVER_FROM, StartupHandler};
use tokio::time::{Instant, sleep};

use crate::join::fetch_cluster;
use crate::peer_http::{self, get_with_status};

const PATH: &str = "/quoin/forced";

const PAUSE: Duration = Duration::from_millis(250);

/// A member that starts with `--force-new-cluster` a second time.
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
        let (cluster, process) = (self.force.metadata.cluster, self.process);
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
        let voters = self.force.other_voters.iter().map(|urls| self.ask(dialer, urls));
        let (responses, address) = join(join_all(voters), self.own_address(dialer)).await;
        let count = |wanted| responses.iter().filter(|response| **response == wanted).count();
        let (ready, starting) = (count(VoterResponse::Ready), count(VoterResponse::Starting));
        ForceSurvey { ready, starting, address }
    }

    async fn ask(&self, dialer: &Dialer, urls: &[String]) -> VoterResponse {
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
            if cluster.id == own.cluster && cluster.members.iter().any(|it| it.id == own.node.0) {
                return VoterResponse::Ready;
            }
        }
        VoterResponse::Absent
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
