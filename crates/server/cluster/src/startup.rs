//! The [survey] of a member whose start depends on the others.
//!
//! `quoin_node::startup` has the rules, and `routes` the requests that waiting members send to each
//! other.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use quoin_datadir::repeated_force::OwnAddress;
use quoin_log as log;
use quoin_node::life::{Life, LifeAction, LifeStage, LifeVerdict};
use quoin_node::startup::{StartCase, StartStep};
use quoin_node::survey::{Answer, PeerAnswer, PeerSurvey, Question, Rejections};
use quoin_peer::Dialer;
use quoin_raft::{EntryId, NodeId};

pub(crate) use self::routes::FOUNDING_PATH;
use crate::survey::{self, Surveyor, ask};
use crate::transport::peer_http::PeerPort;

mod routes;

/// A wait is logged once it is longer than this.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// A member whose start depends on the others.
#[derive(Debug)]
pub struct WaitingMember {
    case: StartCase,
    /// A random number, by which the member recognizes its own responses.
    process: u64,
    /// The members that have dialed this one.
    callers: Mutex<Rejections>,
    /// See [`PeerSurvey::short_logs`]. A member that has decided to start reports no more.
    short_logs: Mutex<BTreeMap<NodeId, EntryId>>,
}

/// A waiting member during its survey.
struct WaitingSurveyor<'a> {
    member: &'a WaitingMember,
    dialer: &'a Dialer,
    report: &'a (dyn Fn(String) + Sync),
    /// The last reason in the log.
    logged: Mutex<&'static str>,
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
        self.callers.lock().callers().cloned().collect()
    }

    /// Returns the first step other than a wait. `report` gets the reason for each wait.
    ///
    /// [`Self::handler`] must serve the peer port meanwhile.
    pub async fn wait(&self, dialer: &Dialer, report: impl Fn(String) + Sync) -> StartStep {
        let logged = Mutex::default();
        match survey::run(&WaitingSurveyor { member: self, dialer, report: &report, logged }).await
        {
            LifeAction::Start(step) => step,
            action => unreachable!("{action:?} does not start a member"),
        }
    }

    /// Asks a node at all of its `urls` together, so that a silent one delays a start only once.
    async fn ask(&self, dialer: &Dialer, urls: &[String]) -> Answer {
        let ask_at = async |url: &String| {
            let port = PeerPort::new(dialer, url);
            match ask::node_at(port).await {
                PeerAnswer::Starting => self.ask_waiting(port).await,
                answer => answer,
            }
        };
        ask::node(join_all(urls.iter().map(ask_at)).await)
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

        let silent = survey.nodes().filter(|(_, answer)| !answer.has_responded());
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
            StartCase::ShortLog(_) | StartCase::Corrupt(_) => {
                let id = self.case.metadata().unwrap_or_default().node.0;
                log::warn!(
                    "waiting to rebuild: the other members have no quorum without this member",
                    "local-member-id" => format!("{id:x}"));
            }
        }
    }
}

impl Surveyor for WaitingSurveyor<'_> {
    fn step(&self, life: &mut Life, survey: &mut PeerSurvey, now: Duration) -> LifeVerdict {
        let member = self.member;
        survey.rejected.clone_from(&member.callers.lock());
        survey.short_logs.clone_from(&member.short_logs.lock());
        let verdict = life.step(LifeStage::Starting(&member.case), survey, now);

        if let Some(LifeAction::Start(StartStep::Wait(reason))) = verdict.action {
            (self.report)(member.describe_wait(reason, survey));
            if now > SILENT_WAIT && std::mem::replace(&mut *self.logged.lock(), reason) != reason {
                member.log_wait(reason);
            }
        }
        verdict
    }

    fn answer<'a>(&'a self, question: &'a Question) -> BoxFuture<'a, Answer> {
        let Self { member, dialer, .. } = *self;
        let own = member.case.metadata().unwrap_or_default();
        Box::pin(async move {
            match question {
                Question::Node(urls) => member.ask(dialer, urls).await,
                Question::States(url) => {
                    ask::states(vec![PeerPort::new(dialer, url)], own.cluster, own.node.0).await
                }
                Question::Health(to, id) => ask::health(dialer, to, *id).await,
                Question::Read(to) => ask::read(dialer, to).await,
                Question::OwnAddress(urls) => {
                    Answer::OwnAddress(member.own_address(dialer, urls).await)
                }
                Question::Members(_) | Question::OwnRead(_) | Question::OwnDisk => {
                    unreachable!("only a running member asks {question:?}")
                }
            }
        })
    }
}
