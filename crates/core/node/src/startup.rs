//! Decides each step of a start that depends on the other members.
//!
//! Most starts need no peer. The others have a [`StartCase`], which comes from the files and the
//! flags. The server surveys the peers in rounds, and after each one [`life`](crate::life) asks
//! whether to wait, to open the files, to be rebuilt, or to refuse.
//!
//! | case | rule |
//! |---|---|
//! | blank | [`founding`](crate::founding) |
//! | forced | `quoin_datadir::repeated_force` |
//! | short log | `quoin_datadir::short_log` |
//! | corrupt | is rebuilt once the others can spare it |
//!
//! Invariant: a member is rebuilt only if the other voters are a healthy quorum. It does not vote
//! meanwhile, so a cluster that needed it could never elect a leader again.

use std::collections::BTreeSet;
use std::time::Duration;

use quoin_datadir::Rebuild;
use quoin_datadir::repeated_force::{ForceEffect, ForceSurvey, RepeatedForce};
use quoin_datadir::short_log::{ShortLog, VoterSurvey};
use quoin_health::{VoterReport, assess};
use quoin_wal::WalMetadata;

use crate::founding::BlankNode;
use crate::survey::{ExistingCluster, PeerAnswer, PeerSurvey, Question};

#[cfg(test)]
pub(crate) mod tests;

/// The longest wait for the other voters to become a healthy quorum. Members that lost power
/// together restart together, and one of them may have to be rebuilt first.
pub const QUORUM_WAIT_MAX: Duration = Duration::from_mins(5);

/// The maximum number of voters to ask because a peer lists them.
const LISTED_MAX: usize = 32;

const NO_QUORUM: &str = "the other members have no quorum without this member";

const NEVER_JOINED: &str =
    "this member has never joined the working cluster, which may have other data";

/// The reason why a start depends on the other members.
#[derive(Clone, Debug)]
pub enum StartCase {
    /// The node has no data.
    Blank(BlankNode),
    /// The member has `--force-new-cluster`, and its last start had the flag too.
    Forced(RepeatedForce),
    /// Its log has lost its end.
    ShortLog(ShortLog),
    /// Its files are corrupt.
    Corrupt(Rebuild),
}

/// The next step of a start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartStep {
    /// Ask again. The text is the reason, for the operator.
    Wait(&'static str),
    /// Start on the member's own directory.
    Open(Opening),
    /// Set the files aside, and get the data from the leader as this member.
    Rebuild(WalMetadata),
    /// Exit with this message.
    Refuse(String),
}

/// How a member starts on its own directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// It writes the first entries of a new cluster.
    Found,
    /// It starts with an empty log, as a member that has never run.
    Join(WalMetadata),
    /// `--force-new-cluster` has this effect.
    Force(ForceEffect),
    /// It uses its files as they are.
    Unchanged,
}

impl StartCase {
    /// Returns the peer URLs of each other member that the files or the flags name.
    #[must_use]
    pub fn contacts(&self) -> Vec<Vec<String>> {
        match self {
            Self::Blank(node) => node.peers.clone(),
            Self::Forced(force) => force.other_voters.values().cloned().collect(),
            Self::ShortLog(log) => log.other_voters.values().cloned().collect(),
            Self::Corrupt(rebuild) => rebuild.contacts.iter().map(|it| vec![it.clone()]).collect(),
        }
    }

    /// Returns the member and cluster IDs, if the files have them.
    #[must_use]
    pub fn metadata(&self) -> Option<WalMetadata> {
        match self {
            Self::Blank(_) => None,
            Self::Forced(force) => Some(force.metadata),
            Self::ShortLog(log) => Some(log.metadata),
            Self::Corrupt(rebuild) => Some(rebuild.metadata),
        }
    }

    /// Describes the case for the operator.
    #[must_use]
    pub fn description(&self) -> &'static str {
        match self {
            Self::Blank(_) => "it has no data",
            Self::Forced(_) => "it has --force-new-cluster",
            Self::ShortLog(_) => "its log has lost entries",
            Self::Corrupt(_) => "its files are corrupt",
        }
    }

    /// Returns the first questions of a round.
    ///
    /// A node whose files name no member also asks the members that dial it or that a peer lists,
    /// because its cluster may have grown or moved since `--initial-cluster` was written.
    pub(crate) fn questions(&self, survey: &PeerSurvey) -> Vec<Question> {
        let mut questions: Vec<Question> =
            self.contacts().into_iter().map(Question::Node).collect();
        match self {
            Self::Blank(node) => {
                let callers = survey.rejected.callers().map(|url| vec![url.clone()]);
                let listed = node.listed_voters(survey).map(|voter| voter.peer_urls.clone());
                let listed = BTreeSet::from_iter(listed).into_iter().take(LISTED_MAX);
                questions.extend(callers.chain(listed).map(Question::Node));
            }
            Self::Forced(force) => {
                let urls = force.other_voters.values().flatten();
                questions.extend(urls.cloned().map(Question::States));
                questions.push(Question::OwnAddress(force.listed_urls.clone()));
            }
            Self::ShortLog(_) | Self::Corrupt(_) => {}
        }
        questions
    }

    /// Returns the questions that only a rebuild needs.
    pub(crate) fn health_questions(&self, survey: &PeerSurvey) -> BTreeSet<Question> {
        let own = self.metadata().unwrap_or_default().node.0;
        let mut questions: BTreeSet<Question> =
            survey.clusters().flat_map(|cluster| cluster.fitness_questions(own)).collect();
        match self {
            Self::Forced(_) => questions.clear(),
            Self::Blank(node) if !questions.is_empty() => {
                questions.insert(Question::OwnAddress(node.peer_urls.clone()));
            }
            Self::Blank(_) | Self::ShortLog(_) | Self::Corrupt(_) => {}
        }
        questions
    }

    /// Returns the next step. `waited` is the time since the first round. With a short log,
    /// `quorum_since` keeps the time since which enough voters for a quorum have responded.
    pub(crate) fn step(
        &self,
        survey: &PeerSurvey,
        quorum_since: &mut Option<Duration>,
        waited: Duration,
    ) -> StartStep {
        let step = match self {
            Self::Blank(node) => node.step(survey),
            Self::Forced(force) => forced_step(force, survey, waited),
            Self::ShortLog(log) => short_log_step(log, quorum_since, survey, waited),
            Self::Corrupt(rebuild) => repair_step(rebuild.metadata, survey, waited),
        };

        if let StartStep::Rebuild(own) = step {
            assert!(survey.can_spare(own), "a rebuild needs a quorum without the member");
        }
        step
    }
}

fn forced_step(force: &RepeatedForce, survey: &PeerSurvey, waited: Duration) -> StartStep {
    let own = force.metadata;
    let mut voters = ForceSurvey {
        ready: 0,
        starting: 0,
        is_superseded: survey.states().any(|(_, state)| state.supersedes_asker),
        address: survey.own_address(),
    };

    for (id, urls) in &force.other_voters {
        match survey.answer(urls) {
            PeerAnswer::Forcing => voters.ready += 1,
            // A former member at the voter's address lists this member too.
            PeerAnswer::Member(cluster) => {
                voters.ready += usize::from(cluster.has(own) && cluster.lists(*id));
            }
            PeerAnswer::Starting | PeerAnswer::Blank | PeerAnswer::Founder => voters.starting += 1,
            PeerAnswer::Unavailable | PeerAnswer::Stopped => {}
        }
    }

    match force.effect(&voters, waited) {
        Some(effect) => StartStep::Open(Opening::Force(effect)),
        None => StartStep::Wait("the other voters may still boot"),
    }
}

fn short_log_step(
    log: &ShortLog,
    quorum_since: &mut Option<Duration>,
    survey: &PeerSurvey,
    waited: Duration,
) -> StartStep {
    let is_running = |urls| survey.answer(urls).member_of(log.metadata.cluster).is_some();
    let running = log.other_voters.iter().filter(|(_, urls)| is_running(urls));
    let voters = VoterSurvey {
        short: survey.short_logs.clone(),
        running: running.map(|(id, _)| *id).collect(),
    };

    let repair = repair_step(log.metadata, survey, waited);
    let Some(delay) = log.start_delay(&voters) else {
        *quorum_since = None;
        return repair;
    };

    let is_due = waited.saturating_sub(*quorum_since.get_or_insert(waited)) >= delay;
    match repair {
        StartStep::Wait(_) if !is_due => repair,
        StartStep::Rebuild(_) => repair,
        StartStep::Wait(_) | StartStep::Open(_) | StartStep::Refuse(_) => {
            StartStep::Open(Opening::Unchanged)
        }
    }
}

/// Decides whether member `own`, whose files are unusable, is rebuilt from the others.
fn repair_step(own: WalMetadata, survey: &PeerSurvey, waited: Duration) -> StartStep {
    if survey.can_spare(own) {
        // Members that have lost their data and have bootstrapped again list this one too.
        let mut seats = survey.working_clusters().flat_map(|cluster| &cluster.members);
        let has_joined = seats.any(|seat| seat.id == own.node.0 && !seat.client_urls.is_empty());
        return if has_joined {
            StartStep::Rebuild(own)
        } else {
            StartStep::Refuse(NEVER_JOINED.to_owned())
        };
    }

    // The list of a peer that is being rebuilt proves nothing, because it is incomplete.
    if let Some(cluster) = survey.working_clusters().find(|it| !it.has(own)) {
        return StartStep::Refuse(if cluster.id == own.cluster {
            "this member was removed from the cluster".to_owned()
        } else {
            format!("the peers belong to cluster {:x}, not {:x}", cluster.id, own.cluster)
        });
    }

    let largest = survey.clusters().filter(|it| it.has(own)).max_by_key(|it| it.voters().count());
    if let Some(reason) = largest.and_then(|cluster| too_few_voters(cluster, own)) {
        StartStep::Refuse(reason)
    } else if waited >= QUORUM_WAIT_MAX {
        StartStep::Refuse(NO_QUORUM.to_owned())
    } else {
        StartStep::Wait(NO_QUORUM)
    }
}

/// Returns the reason if `cluster` could not spare `own` even with all voters healthy.
fn too_few_voters(cluster: &ExistingCluster, own: WalMetadata) -> Option<String> {
    let healthy = |id| VoterReport { id, is_up: true, ..VoterReport::default() };
    let reports: Vec<VoterReport> = cluster.voters().map(|voter| healthy(voter.id)).collect();
    if assess(&reports).can_spare(own.node.0) {
        return None;
    }

    let others = reports.iter().filter(|voter| voter.id != own.node.0).count();
    Some(format!("the other {others} of {} voters do not form a majority", reports.len()))
}
