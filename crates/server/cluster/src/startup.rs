//! Surveys the other nodes for a start that depends on them, until `quoin_node::startup` decides.
//!
//! A node whose files name no member also asks the members that dial it, because its cluster may
//! have grown or moved since `--initial-cluster` was written. `routes` has the requests that
//! waiting members send to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::StatusCode;
use parking_lot::Mutex;
use quoin_datadir::repeated_force::{OwnAddress, RepeatedForce};
use quoin_log as log;
use quoin_node::startup::{ExistingCluster, PeerAnswer, PeerSurvey, StartCase, StartStep, Startup};
use quoin_peer::Dialer;
use quoin_raft::{EntryId, NodeId};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::routes::FOUNDING_PATH;
use crate::integrity::rebuild::assess_peers;
use crate::integrity::state_check::NodeReport;
use crate::transport::peer_http::{PeerError, PeerPort};

mod routes;

/// The bounds of the pause between two rounds, which grows with the wait. A wait is logged once it
/// is longer than the longest pause.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long the first forced start waits for a voter. It is usually lost, and clients are waiting.
const FIRST_FORCE_WAIT: Duration = Duration::from_millis(500);

/// The maximum number of callers, and of listed voters, to ask.
const DISCOVERED_MAX: usize = 32;

/// A member whose start depends on the others.
#[derive(Debug)]
pub struct WaitingMember {
    case: StartCase,
    /// A random number, by which the member recognizes its own responses.
    process: u64,
    /// The peer URLs of the members that have dialed this one.
    callers: Mutex<BTreeSet<String>>,
    /// See [`PeerSurvey::short_logs`]. A member that has decided to start reports no more.
    short_logs: Mutex<BTreeMap<NodeId, EntryId>>,
}

impl WaitingMember {
    /// Creates a member that has not asked any peer yet.
    #[must_use]
    pub fn new(case: StartCase) -> Arc<Self> {
        let process = RandomState::new().hash_one(());
        Arc::new(Self { case, process, callers: Mutex::default(), short_logs: Mutex::default() })
    }

    /// Returns why the start depends on the others.
    pub fn case(&self) -> &StartCase {
        &self.case
    }

    /// Returns the peer URLs of the members that have dialed this one.
    pub fn callers(&self) -> Vec<String> {
        self.callers.lock().iter().cloned().collect()
    }

    /// Returns the first step other than a wait. `report` gets the reason for each wait.
    ///
    /// [`Self::handler`] must serve the peer port meanwhile.
    pub async fn wait(&self, dialer: &Dialer, report: impl Fn(String)) -> StartStep {
        let started = Instant::now();
        let mut startup = Startup::new(self.case.clone());
        let mut survey = PeerSurvey::default();
        let mut logged = "";

        loop {
            survey = self.survey(dialer, self.contacts(&survey)).await;
            let mut step = startup.step(&survey, started.elapsed());
            if matches!(step, StartStep::Wait(_)) {
                self.assess(dialer, &mut survey).await;
                step = startup.step(&survey, started.elapsed());
            }
            let StartStep::Wait(reason) = step else { return step };

            report(self.describe_wait(reason, &survey));
            if reason != logged && started.elapsed() > PAUSE_MAX {
                self.log_wait(reason);
                logged = reason;
            }
            sleep((started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Returns the peer URLs of each node to ask in the round after `previous`.
    fn contacts(&self, previous: &PeerSurvey) -> BTreeSet<Vec<String>> {
        let mut contacts = BTreeSet::from_iter(self.case.contacts());
        if let StartCase::Blank(node) | StartCase::Conceded { node, .. } = &self.case {
            contacts.extend(self.callers().into_iter().map(|url| vec![url]));
            let voters = node.listed_voters(previous).take(DISCOVERED_MAX);
            contacts.extend(voters.map(|voter| voter.peer_urls.clone()));
        }
        contacts
    }

    /// Asks each of `contacts` once.
    async fn survey(&self, dialer: &Dialer, contacts: BTreeSet<Vec<String>>) -> PeerSurvey {
        let force = if let StartCase::Forced(force) = &self.case { Some(force) } else { None };
        let is_first_force = force.is_some_and(|force| !force.is_repeated);
        let limit = if is_first_force { FIRST_FORCE_WAIT } else { Duration::MAX };

        let ask = async |urls: &Vec<String>| {
            let superseding = async { is_superseded_at(dialer, force?, urls).await.then_some(()) };
            timeout(limit, join(self.ask(dialer, urls), superseding)).await
        };
        let listed_urls = force.map_or(&[][..], |force| &force.listed_urls);
        let own_address = timeout(limit, self.own_address(dialer, listed_urls));
        let (responses, own_address) = join(join_all(contacts.iter().map(ask)), own_address).await;

        let mut survey = PeerSurvey {
            short_logs: self.short_logs.lock().clone(),
            own_address: own_address.unwrap_or(OwnAddress::Silent),
            ..PeerSurvey::default()
        };
        for (urls, response) in contacts.into_iter().zip(responses) {
            let (answer, superseding) = response.unwrap_or((PeerAnswer::Unavailable, None));
            survey.answers.insert(urls, answer);
            survey.is_superseded |= superseding.is_some();
        }
        survey
    }

    /// Adds the facts that only a rebuild needs.
    async fn assess(&self, dialer: &Dialer, survey: &mut PeerSurvey) {
        let mut clusters: Vec<ExistingCluster> = Vec::new();
        for cluster in survey.clusters() {
            if !clusters.contains(cluster) {
                clusters.push(cluster.clone());
            }
        }

        match &self.case {
            StartCase::Forced(_) => return,
            _ if clusters.is_empty() => return,
            StartCase::Blank(node) | StartCase::Conceded { node, .. } => {
                survey.own_address = self.own_address(dialer, &node.peer_urls).await;
            }
            StartCase::ShortLog(_) | StartCase::Corrupt(_) => {}
        }

        let own = self.case.metadata().map(|own| own.node.0);
        let assess = async |cluster: &ExistingCluster| {
            assess_peers(dialer, cluster.id, &Vec::from_iter(cluster.voters()), own).await
        };
        let assessments = join_all(clusters.iter().map(assess)).await;
        survey.assessments = clusters.into_iter().zip(assessments).collect();
    }

    /// Asks a node at all of its `urls` together, so that a silent one delays a start only once.
    async fn ask(&self, dialer: &Dialer, urls: &[String]) -> PeerAnswer {
        let ask_at = async |url: &String| {
            let port = PeerPort::new(dialer, url);
            match port.any_cluster().await {
                Ok(cluster) => Some(PeerAnswer::Member(cluster)),
                Err(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE)) => {
                    Some(self.ask_waiting(port).await)
                }
                Err(_) => None,
            }
        };
        let answers = join_all(urls.iter().map(ask_at)).await;
        answers.into_iter().flatten().next().unwrap_or(PeerAnswer::Unavailable)
    }

    /// Finds out which process responds at `urls`, which are this member's own.
    async fn own_address(&self, dialer: &Dialer, urls: &[String]) -> OwnAddress {
        let ports = urls.iter().map(|url| PeerPort::new(dialer, url));
        let responses =
            join_all(ports.map(|port| join(self.is_at(port), port.any_cluster()))).await;

        if responses.iter().any(|(is_own, _)| *is_own) {
            OwnAddress::ThisProcess
        } else if responses.iter().any(|(_, cluster)| cluster.is_ok()) {
            OwnAddress::AnotherProcess
        } else {
            OwnAddress::Silent
        }
    }

    /// Returns the case and `reason`, with the URLs of the nodes that do not respond.
    fn describe_wait(&self, reason: &str, survey: &PeerSurvey) -> String {
        let mut text = format!("{}: {reason}", self.case.description());

        let answers = survey.answers.iter();
        let silent = answers.filter(|(_, answer)| matches!(answer, PeerAnswer::Unavailable));
        let urls: Vec<&str> = silent.flat_map(|(urls, _)| urls).map(String::as_str).collect();
        if !urls.is_empty() {
            text += &format!("; no response from {}", urls.join(" "));
        }
        text
    }

    fn log_wait(&self, reason: &'static str) {
        match &self.case {
            StartCase::Blank(_) => {
                log::warn!("this node has no data, and is waiting for its cluster",
                    "reason" => reason);
            }
            StartCase::Forced(_) => {
                log::warn!("waiting for the other voters before forcing a new cluster again");
            }
            StartCase::Conceded { .. } => {
                log::warn!("this member was forced while its cluster worked, and looks for it");
            }
            StartCase::ShortLog(_) | StartCase::Corrupt(_) => {
                let id = self.case.metadata().unwrap_or_default().node.0;
                log::warn!(
                    "waiting to rebuild: the other members have no quorum without this member",
                    "local-member-id" => format!("{id:x}"));
            }
        }
    }
}

/// Returns whether the voter at `urls` was forced, and has removed the member of `force`.
async fn is_superseded_at(dialer: &Dialer, force: &RepeatedForce, urls: &[String]) -> bool {
    let own = force.metadata;
    let ports = urls.iter().map(|url| PeerPort::new(dialer, url));
    let reports = ports.map(|port| NodeReport::of_superseding(port, own.cluster, own.node.0));
    join_all(reports).await.into_iter().flatten().any(|it| it.state().history.is_declared())
}
