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
use quoin_peer::{Dialer, StartupHandler};
use tokio::time::{Instant, sleep, timeout};

use crate::peer_http::{PeerError, PeerPort, identify};
use crate::state_check::NodeReport;

const PATH: &str = "/quoin/forced";

const PAUSE: Duration = Duration::from_millis(250);

/// How long the first forced start waits for a voter. It is usually lost, and clients are waiting.
const FIRST_WAIT: Duration = Duration::from_millis(500);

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
            let response = identify(Response::new(String::new()), cluster, Some(process));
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
        for port in urls.iter().map(|url| PeerPort::new(dialer, url)) {
            match port.get(PATH).await.and_then(|response| response.expect(own.cluster, None)) {
                Ok(_) => return VoterResponse::Ready,
                Err(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE)) => {
                    return VoterResponse::Starting;
                }
                Err(PeerError::Status(_)) => {}
                Err(_) => continue,
            }

            let Ok(cluster) = port.cluster(own.cluster).await else { continue };
            // A former member at the voter's address lists this member too.
            let lists = |id| cluster.members.iter().any(|member| member.id == id);
            if lists(own.node.0) && lists(voter) {
                return VoterResponse::Ready;
            }

            let superseding = NodeReport::of_superseding(port, own.cluster, own.node.0).await;
            if superseding.is_some_and(|report| report.state().history.is_declared()) {
                return VoterResponse::Superseding;
            }
        }
        VoterResponse::Absent
    }

    /// Finds out which process responds at the URLs that the membership has for this member.
    async fn own_address(&self, dialer: &Dialer) -> OwnAddress {
        let ports = self.force.listed_urls.iter().map(|url| PeerPort::new(dialer, url));
        let asked = ports.map(|port| join(port.get(PATH), port.any_cluster()));

        let mut address = OwnAddress::Silent;
        for (deciding, running) in join_all(asked).await {
            let cluster = self.force.metadata.cluster;
            if deciding.and_then(|it| it.expect(cluster, Some(self.process))).is_ok() {
                return OwnAddress::ThisProcess;
            }
            if running.is_ok() {
                address = OwnAddress::AnotherProcess;
            }
        }
        address
    }
}
