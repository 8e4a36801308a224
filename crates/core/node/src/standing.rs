//! Decides which side serves when two sides have one cluster ID.
//!
//! | this member | the other side | result |
//! |---|---|---|
//! | was removed by it | was forced, and runs | exits, as in etcd |
//! | has founded its history after it lost its data | lists it, and has more data | rejoins |
//! | does not know all its members | is larger, lists it, and can commit | [`Standing::Outsider`] |
//!
//! An outsider *concedes*: it keeps its data, stays out of elections, and is withdrawn while it has
//! no leader. The rule compares member lists, so it also applies to etcd members. The concession
//! is over once the member catches up. If every voter of the other side has stopped, the member
//! exits, as etcd's has by then, and its supervisor decides whether it serves.
//!
//! Invariants:
//! - Silence lifts no concession, and nothing about one is stored.
//! - A member that merely lags never concedes, and of two sides only the smaller has outsiders.
//! - A forced member never concedes to its former peers, so a forced start never stops both sides.
//! - A member rejoins only if it had no data when its process started, and still has less.
//!
//! A forced read replica is a standby at another site. It stops only the members that start without
//! a leader.

use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_api::replica::is_replica_id;
use quoin_health::{VoterReport, assess, majority};
use quoin_raft::Term;
use quoin_store::{Member, Membership};

use crate::agreement::StateReport;
use crate::life::{Departure, OwnSide};
use crate::survey::{ExistingCluster, PeerAnswer, PeerSurvey, Question};

#[cfg(test)]
mod tests;

/// How long a node that could serve alone first waits to be dialed. Members redial every 100 ms.
pub const DIAL_WAIT: Duration = Duration::from_millis(250);

/// The revision of a store to which no key has been written.
const FIRST_REVISION: i64 = 1;

/// A member's claim to serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// No other side has a better claim.
    #[default]
    Uncontested,
    /// The first round is not over. As the only voter, the member does not lead yet.
    Pending,
    /// A working cluster has dialed the member, whose files are restored or reverted.
    Outsider,
}

/// A member's [`Standing`], with its evidence.
#[derive(Debug, Default)]
pub(crate) enum Claim {
    #[default]
    Pending,
    Uncontested,
    /// The member has conceded to this cluster.
    Conceded(ExistingCluster),
}

/// A node that has dialed this member, and was rejected. A clone at another address is never
/// dialed.
#[derive(Clone, Copy)]
struct RejectedCaller<'a> {
    url: &'a String,
    cluster: &'a ExistingCluster,
    own: &'a OwnSide<'a>,
    survey: &'a PeerSurvey,
}

/// Returns whether a member with this state replaces member `id` of another history.
///
/// A stale member has removed IDs too, and a restore uses those again. Unless it may have been
/// forced, it counts only while it has a leader.
#[must_use]
pub fn supersedes(history: HistoryId, membership: &Membership, has_leader: bool, id: u64) -> bool {
    (history.is_declared() || has_leader) && membership.is_removed(id)
}

impl Claim {
    pub(crate) fn standing(&self) -> Standing {
        match self {
            Self::Pending => Standing::Pending,
            Self::Uncontested => Standing::Uncontested,
            Self::Conceded(_) => Standing::Outsider,
        }
    }

    /// Returns the questions about the other sides, and about members that this one has missed.
    pub(crate) fn questions(&self, own: &OwnSide<'_>, survey: &PeerSurvey) -> Vec<Question> {
        let mut questions = rejection_questions(own, survey);
        if let Self::Conceded(side) = self {
            let voters = side.voters_except(own.id());
            questions.extend(voters.map(|voter| Question::Node(voter.peer_urls.clone())));
        }

        // The configured URLs are trusted only until this member has applied its own addition.
        if !own.is_listed() {
            questions.extend(own.start.seed_urls.iter().cloned().map(Question::Members));
        }
        if !survey.rejected.senders.is_empty() {
            questions.extend(own.peer_urls().cloned().map(Question::Members));
        }
        questions
    }

    /// Updates the claim from the responses so far. Returns why the member must stop, if it must.
    pub(crate) fn step(
        &mut self,
        own: &OwnSide<'_>,
        survey: &PeerSurvey,
        now: Duration,
    ) -> Option<Departure> {
        if own.is_superseded(survey) {
            return Some(Departure::Superseded);
        }
        let mut checked = callers(own, survey).filter(RejectedCaller::is_checked);
        if own.start.can_rebuild && checked.clone().any(|caller| caller.is_original()) {
            return Some(Departure::Refounded);
        }

        if let Some(caller) = checked.find(RejectedCaller::excludes_own) {
            *self = Self::Conceded(caller.cluster.clone());
            return None;
        }
        let is_over = match self {
            Self::Uncontested => true,
            Self::Pending => {
                let is_answered = survey.unanswered(rejection_questions(own, survey)).is_empty();
                is_answered && now >= own.first_wait()
            }
            Self::Conceded(side) => side.unknown_to(own.membership).is_empty(),
        };
        if is_over {
            *self = Self::Uncontested;
        }

        let Self::Conceded(side) = self else { return None };
        own.has_outlasted(side, survey).then_some(Departure::Outlasted)
    }

    /// Returns the members that this one must accept in order to catch up.
    ///
    /// A member that was down may have missed the addition of its leader, which a peer then lists.
    /// If all its peers have been replaced, only the caller does. A joining member knows no peer.
    pub(crate) fn missed_members(&self, own: &OwnSide<'_>, survey: &PeerSurvey) -> Vec<Member> {
        let lists = survey.member_lists().filter(|it| !it.history.conflicts_with(own.history()));
        let mut missed: Vec<&Member> = lists.flat_map(|it| it.unknown_to(own.membership)).collect();
        missed.retain(|member| !own.is_listed() || survey.rejected.senders.contains(&member.id));

        let is_stranded = !own.has_leader() && !own.is_sole_voter();
        if is_stranded && self.standing() != Standing::Outsider {
            let own_side = callers(own, survey).filter(RejectedCaller::is_on_own_side);
            missed.extend(own_side.flat_map(|caller| caller.cluster.unknown_to(own.membership)));
        }
        missed.into_iter().filter(|member| member.id != own.id()).cloned().collect()
    }
}

impl OwnSide<'_> {
    /// Returns how long this member waits to be dialed, before it leads alone.
    ///
    /// The members that a forced start has removed may be serving. They must reach this one, and
    /// exit, before it acknowledges a write. etcd takes as long on average, for its election.
    pub(crate) fn first_wait(&self) -> Duration {
        let has_removed = self.membership.removed().next().is_some();
        if !self.is_sole_voter() {
            Duration::ZERO
        } else if has_removed && !self.start.has_voted {
            DIAL_WAIT.max(self.start.election_timeout.mul_f64(1.5))
        } else if self.start.is_remote {
            DIAL_WAIT
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether a node of another history, at the address of a peer, has removed this
    /// member.
    fn is_superseded(&self, survey: &PeerSurvey) -> bool {
        let is_standby = |state: &StateReport| {
            // A standby that has become a voter keeps its ID.
            let listed = self.membership.member(state.member);
            listed.is_some_and(|it| it.is_learner && is_replica_id(it.id))
        };

        let states = self.peer_urls().flat_map(|url| survey.states_at(url));
        let mut removers =
            states.filter(|it| it.supersedes_asker && it.history.conflicts_with(self.history()));
        removers.any(|state| !is_standby(state) || self.is_side_leaderless(survey))
    }

    /// Returns whether this member has had no leader, no peer reports one, and the voters that have
    /// yet to respond are too few to have one.
    fn is_side_leaderless(&self, survey: &PeerSurvey) -> bool {
        let cluster = self.cluster();
        let mut reports = self.peers().filter_map(|peer| survey.health(&cluster, peer));
        // etcd does not report its leader, so it may have one.
        let may_have_leader = self.has_had_leader || reports.any(|it| it.leader != Some(0));

        let questions = cluster.voters_except(self.id()).map(|it| cluster.health_question(it));
        !may_have_leader && survey.unanswered(questions).len() < majority(cluster.voters().count())
    }

    /// Returns whether each other voter of `side` has provably stopped, or has lost that side's
    /// data.
    fn has_outlasted(&self, side: &ExistingCluster, survey: &PeerSurvey) -> bool {
        side.voters_except(self.id()).all(|voter| match survey.answer(&voter.peer_urls) {
            PeerAnswer::Stopped => true,
            PeerAnswer::Member(now) => {
                now.id != side.id
                    || (!now.members.is_empty() && now.unknown_to(self.membership).is_empty())
            }
            PeerAnswer::Unavailable
            | PeerAnswer::Starting
            | PeerAnswer::Forcing
            | PeerAnswer::Blank
            | PeerAnswer::Founder => false,
        })
    }
}

/// Returns the questions about the nodes that the transport has rejected, or that have rejected it.
fn rejection_questions(own: &OwnSide<'_>, survey: &PeerSurvey) -> Vec<Question> {
    let states = survey.rejected.nodes.keys().cloned().map(Question::States);
    let nodes = survey.rejected.callers().map(|url| Question::Node(vec![url.clone()]));
    let checks = callers(own, survey).flat_map(|caller| caller.questions());
    states.chain(nodes).chain(checks).collect()
}

/// Returns the callers that have this member's cluster ID, and list it.
fn callers<'a>(
    own: &'a OwnSide<'a>,
    survey: &'a PeerSurvey,
) -> impl Iterator<Item = RejectedCaller<'a>> + Clone {
    survey.rejected.nodes.iter().filter_map(move |(url, has_dialed)| {
        let cluster = survey.answer(std::slice::from_ref(url)).member_of(own.start.cluster)?;
        let is_relevant = *has_dialed && cluster.lists(own.id());
        is_relevant.then_some(RejectedCaller { url, cluster, own, survey })
    })
}

impl RejectedCaller<'_> {
    /// Returns the questions that show whether its side can commit, if that matters, and whether
    /// this member merely lags.
    fn questions(&self) -> Vec<Question> {
        if !self.has_unknown_members() || self.is_forced_away() {
            return Vec::new();
        }

        let voters = self.cluster.voters_except(self.own.id());
        let mut questions: Vec<Question> =
            voters.map(|it| self.cluster.health_question(it)).collect();
        questions.push(self.read_question());
        if self.own.has_leader() && !self.has_other_history() {
            questions.push(Question::OwnRead(self.url.clone()));
        }
        questions
    }

    /// Returns whether the round has all responses about it.
    fn is_checked(&self) -> bool {
        let questions = self.questions().into_iter().chain([Question::States(self.url.clone())]);
        self.survey.unanswered(questions).is_empty()
    }

    /// Returns whether its member list proves that this member is not part of its side.
    fn excludes_own(&self) -> bool {
        // A current member of the same side would know every member of the earlier list.
        let own = self.own;
        let is_current = self.survey.has_read(&Question::OwnRead(self.url.clone()))
            || (own.is_sole_voter() && !own.has_leader());
        let is_apart = is_current || self.has_other_history();
        let is_larger = self.cluster.voters().count() > own.cluster().voters().count();

        is_apart && is_larger && self.has_unknown_members() && self.can_commit()
    }

    /// Returns whether this member must set its files aside and join the caller's side, because it
    /// has lost its data and has then founded a cluster again.
    ///
    /// Nothing in the files shows which of two histories is the older one. So a member that has led
    /// rejoins only in the process that has founded its cluster, and only a working cluster that
    /// has more data.
    fn is_original(&self) -> bool {
        // The first entries of a cluster have term 1, and those of its first leader a later one.
        let own = self.own;
        let was_empty = own.start.last_entry.term == Term(1) && own.history().is_founded();
        if !was_empty || own.is_refilling {
            return false;
        }

        // etcd reports no revision, and v2 keys have none.
        let mut revisions = self.survey.states_at(self.url).iter().map(|state| state.revision);
        let is_behind = own.state.revision == FIRST_REVISION
            || revisions.any(|revision| own.state.revision < revision);
        let is_sole_outsider = own.is_sole_voter() && self.excludes_own();

        (is_sole_outsider && is_behind && !own.uses_v2)
            || (!own.has_had_leader && self.has_other_history())
    }

    /// Returns whether it belongs to a working cluster with this member's history.
    fn is_on_own_side(&self) -> bool {
        !self.has_other_history() && self.can_commit()
    }

    /// Returns whether it serves linearizable reads, and enough voters of its side can store
    /// entries. A voter that is out of this member's reach may still take part, so it counts.
    fn can_commit(&self) -> bool {
        let report = |voter: &Member| {
            let is_up = voter.id != self.own.id();
            let unreached = VoterReport { id: voter.id, is_up, ..VoterReport::default() };
            self.survey.health(self.cluster, voter).filter(|_| is_up).cloned().unwrap_or(unreached)
        };
        let reports: Vec<VoterReport> = self.cluster.voters().map(report).collect();

        !self.is_forced_away()
            && self.survey.has_read(&self.read_question())
            && assess(&reports).tolerance().is_some()
    }

    fn read_question(&self) -> Question {
        self.cluster.read_question(std::slice::from_ref(self.url))
    }

    /// Only a forced start removes a member that another side still works with.
    fn is_forced_away(&self) -> bool {
        self.cluster.members.iter().any(|member| self.own.membership.is_removed(member.id))
    }

    fn has_unknown_members(&self) -> bool {
        !self.cluster.unknown_to(self.own.membership).is_empty()
    }

    fn has_other_history(&self) -> bool {
        self.cluster.history.conflicts_with(self.own.history())
    }
}
