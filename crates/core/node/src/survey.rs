//! The questions that a member asks the other nodes in one round, and their responses.
//!
//! [`life`](crate::life) chooses the questions. The server asks them over the peer ports, and
//! the simulator looks at its machines.
//!
//! Invariant: a question is asked at most once per round, and always gets a response.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_datadir::repeated_force::OwnAddress;
use quoin_health::{Assessment, VoterReport, assess};
use quoin_raft::{EntryId, NodeId};
use quoin_store::{Member, Membership};
use quoin_wal::WalMetadata;

use crate::agreement::StateReport;

/// The maximum number of rejected nodes, and of unknown senders, in one round.
pub const REJECTED_MAX: usize = 16;

/// Everything that a member has learned in one round.
#[derive(Clone, Debug, Default)]
pub struct PeerSurvey {
    /// The number of earlier rounds.
    pub number: u64,
    /// When the round has started, counted from the first one.
    pub started_at: Duration,
    /// The responses so far.
    pub answers: BTreeMap<Question, Answer>,
    /// The nodes that have made contact by themselves.
    pub rejected: Rejections,
    /// The last entry of each voter that has reported a short log, even if it has started since.
    pub short_logs: BTreeMap<NodeId, EntryId>,
    /// Whether a caller waits for this round to compare the states.
    pub must_compare: bool,
}

/// The nodes that the transport has rejected, or that have rejected it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejections {
    /// By peer URL, whether the node has dialed this member.
    pub nodes: BTreeMap<String, bool>,
    /// The senders of Raft messages that the membership lacks.
    pub senders: BTreeSet<u64>,
}

/// A question of a round.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Question {
    /// Which kind of process runs at these peer URLs of one node?
    Node(Vec<String>),
    /// Which members do the nodes at this URL list? A name may resolve to several nodes.
    Members(String),
    /// Which states do the nodes at this URL have?
    States(String),
    /// How healthy is the member with this ID?
    Health(Addressee, u64),
    /// Does the node complete a linearizable read?
    Read(Addressee),
    /// Does this member complete one, now that the node at this URL has responded?
    OwnRead(String),
    /// Which process responds at these URLs, which are this member's own?
    OwnAddress(Vec<String>),
    /// Does this member's disk have space for a rebuild?
    OwnDisk,
}

/// The response to a [`Question`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The response to [`Question::Node`].
    Node(PeerAnswer),
    /// The response to [`Question::Members`].
    Members(Vec<ExistingCluster>),
    /// The response to [`Question::States`]. etcd reports none.
    States(Vec<StateReport>),
    /// The response to [`Question::Health`], if the member has responded.
    Health(Option<VoterReport>),
    /// Whether a read has completed.
    Read(bool),
    /// The response to [`Question::OwnAddress`].
    OwnAddress(OwnAddress),
    /// The response to [`Question::OwnDisk`].
    OwnDisk(RebuildRoom),
}

/// A node that is expected to belong to a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Addressee {
    /// The cluster ID.
    pub cluster: u64,
    /// The history of that cluster.
    pub history: HistoryId,
    /// The node's peer URLs.
    pub urls: Vec<String>,
}

/// The facts about a member's disk that limit a rebuild.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RebuildRoom {
    /// The bytes that are missing for a second copy of the data.
    pub missing_bytes: u64,
    /// The number of directories that earlier rebuilds have kept.
    pub kept_directories: usize,
}

/// The process at the peer URLs of a node.
#[derive(Clone, Debug)]
pub enum PeerAnswer {
    /// It does not respond, which proves nothing.
    Unavailable,
    /// Its host responds, and no process listens there.
    Stopped,
    /// It has yet to open its data.
    Starting,
    /// It has `--force-new-cluster` too, and is deciding on its effect.
    Forcing,
    /// It is blank, and has no permission to found the same cluster.
    Blank,
    /// It is blank and has that permission.
    Founder,
    /// It is a member of a cluster.
    Member(ExistingCluster),
}

/// A cluster, as one of its members reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExistingCluster {
    /// The cluster ID.
    pub id: u64,
    /// The reporting member's history.
    pub history: HistoryId,
    /// The members.
    pub members: Vec<Member>,
}

impl PeerSurvey {
    /// Returns those of `questions` that have no response yet.
    pub fn unanswered(&self, questions: impl IntoIterator<Item = Question>) -> BTreeSet<Question> {
        questions.into_iter().filter(|question| !self.answers.contains_key(question)).collect()
    }

    /// Returns the response of the node at `urls`.
    #[must_use]
    pub fn answer(&self, urls: &[String]) -> &PeerAnswer {
        match self.answers.get(&Question::Node(urls.to_vec())) {
            Some(Answer::Node(answer)) => answer,
            Some(_) | None => &PeerAnswer::Unavailable,
        }
    }

    /// Returns the peer URLs and the response of each node.
    pub fn nodes(&self) -> impl Iterator<Item = (&[String], &PeerAnswer)> {
        self.answers.iter().filter_map(|pair| {
            let (Question::Node(urls), Answer::Node(answer)) = pair else { return None };
            Some((urls.as_slice(), answer))
        })
    }

    /// Returns the cluster of each member that has reported one.
    pub fn clusters(&self) -> impl Iterator<Item = &ExistingCluster> {
        self.nodes().filter_map(|(_, answer)| answer.cluster())
    }

    /// Returns the clusters in the responses to [`Question::Members`].
    pub(crate) fn member_lists(&self) -> impl Iterator<Item = &ExistingCluster> {
        self.answers.values().flat_map(|answer| {
            let Answer::Members(clusters) = answer else { return &[][..] };
            clusters
        })
    }

    /// Returns the states of the nodes at `url`.
    pub(crate) fn states_at(&self, url: &str) -> &[StateReport] {
        match self.answers.get(&Question::States(url.to_owned())) {
            Some(Answer::States(states)) => states,
            Some(_) | None => &[],
        }
    }

    /// Returns each reported state, with the URL that it has come from.
    pub(crate) fn states(&self) -> impl Iterator<Item = (&String, &StateReport)> {
        let by_url = self.answers.iter().filter_map(|pair| {
            let (Question::States(url), Answer::States(states)) = pair else { return None };
            Some((url, states))
        });
        by_url.flat_map(|(url, states)| states.iter().map(move |state| (url, state)))
    }

    /// Returns the report of `member` of `cluster`, if it has responded.
    pub(crate) fn health(
        &self,
        cluster: &ExistingCluster,
        member: &Member,
    ) -> Option<&VoterReport> {
        match self.answers.get(&cluster.health_question(member)) {
            Some(Answer::Health(report)) => report.as_ref(),
            Some(_) | None => None,
        }
    }

    /// Returns whether the read that `question` asks for has completed.
    pub(crate) fn has_read(&self, question: &Question) -> bool {
        matches!(self.answers.get(question), Some(Answer::Read(true)))
    }

    /// Returns the process at the member's own peer URLs.
    pub(crate) fn own_address(&self) -> OwnAddress {
        let found = self.answers.values().find_map(|answer| {
            let Answer::OwnAddress(address) = answer else { return None };
            Some(*address)
        });
        found.unwrap_or_default()
    }

    /// Returns the space for a rebuild, if the round has asked for it.
    pub(crate) fn room(&self) -> Option<RebuildRoom> {
        let Some(Answer::OwnDisk(room)) = self.answers.get(&Question::OwnDisk) else { return None };
        Some(*room)
    }

    /// Assesses `cluster` from the responses to its
    /// [questions](ExistingCluster::fitness_questions). A voter counts as up only if it completes a
    /// read, which is the only evidence that etcd gives.
    pub(crate) fn assessment(&self, cluster: &ExistingCluster) -> Assessment {
        let report = |voter: &Member| match self.health(cluster, voter) {
            Some(report) if self.has_read(&cluster.read_question(&voter.peer_urls)) => {
                report.clone()
            }
            Some(_) | None => VoterReport { id: voter.id, ..VoterReport::default() },
        };
        assess(&cluster.voters().map(report).collect::<Vec<_>>())
    }

    /// Returns the reported clusters that can commit.
    pub(crate) fn working_clusters(&self) -> impl Iterator<Item = &ExistingCluster> {
        self.clusters().filter(|cluster| self.assessment(cluster).tolerance().is_some())
    }

    /// Returns whether the other voters of a cluster that lists `own` are a healthy quorum.
    pub(crate) fn can_spare(&self, own: WalMetadata) -> bool {
        let mut listing = self.clusters().filter(|cluster| cluster.has(own));
        listing.any(|cluster| self.assessment(cluster).can_spare(own.node.0))
    }
}

impl Rejections {
    /// Adds the node at `url`, unless there are too many.
    pub fn add_node(&mut self, url: &str, has_dialed: bool) {
        if self.nodes.len() < REJECTED_MAX || self.nodes.contains_key(url) {
            *self.nodes.entry(url.to_owned()).or_default() |= has_dialed;
        }
    }

    /// Adds a sender, unless there are too many.
    pub fn add_sender(&mut self, id: u64) {
        if self.senders.len() < REJECTED_MAX {
            self.senders.insert(id);
        }
    }

    /// Adds the nodes and the senders of `other`.
    pub fn add_all(&mut self, other: &Self) {
        other.nodes.iter().for_each(|(url, has_dialed)| self.add_node(url, *has_dialed));
        other.senders.iter().for_each(|id| self.add_sender(*id));
    }

    /// Returns the peer URLs of the nodes that have dialed this member.
    pub fn callers(&self) -> impl Iterator<Item = &String> {
        self.nodes.iter().filter(|(_, has_dialed)| **has_dialed).map(|(url, _)| url)
    }
}

impl PeerAnswer {
    /// Returns the reported cluster. A member that has no log yet knows none.
    #[must_use]
    pub fn cluster(&self) -> Option<&ExistingCluster> {
        self.reported().filter(|cluster| !cluster.members.is_empty())
    }

    /// Returns the report of a running member of cluster `id`, even if it has no log yet.
    #[must_use]
    pub fn member_of(&self, id: u64) -> Option<&ExistingCluster> {
        self.reported().filter(|cluster| cluster.id == id)
    }

    /// Returns whether a process has responded.
    #[must_use]
    pub fn has_responded(&self) -> bool {
        !matches!(self, Self::Unavailable | Self::Stopped)
    }

    fn reported(&self) -> Option<&ExistingCluster> {
        let Self::Member(cluster) = self else { return None };
        Some(cluster)
    }
}

impl ExistingCluster {
    /// Returns the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns the voters other than member `id`.
    pub(crate) fn voters_except(&self, id: u64) -> impl Iterator<Item = &Member> {
        self.voters().filter(move |voter| voter.id != id)
    }

    /// Returns whether this is the cluster of `own`, and lists it.
    #[must_use]
    pub fn has(&self, own: WalMetadata) -> bool {
        self.id == own.cluster && self.lists(own.node.0)
    }

    /// Returns whether member `id` is in the list.
    #[must_use]
    pub fn lists(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// Returns the members that `membership` neither lists nor has removed.
    pub(crate) fn unknown_to<'a>(&'a self, membership: &Membership) -> Vec<&'a Member> {
        let is_known = |id| membership.member(id).is_some() || membership.is_removed(id);
        self.members.iter().filter(|member| !is_known(member.id)).collect()
    }

    /// Returns the questions that show whether the voters other than member `own` are healthy.
    pub(crate) fn fitness_questions(&self, own: u64) -> impl Iterator<Item = Question> {
        let questions = |it: &Member| [self.health_question(it), self.read_question(&it.peer_urls)];
        self.voters_except(own).flat_map(questions)
    }

    pub(crate) fn health_question(&self, member: &Member) -> Question {
        Question::Health(self.addressee(&member.peer_urls), member.id)
    }

    pub(crate) fn read_question(&self, urls: &[String]) -> Question {
        Question::Read(self.addressee(urls))
    }

    fn addressee(&self, urls: &[String]) -> Addressee {
        Addressee { cluster: self.id, history: self.history, urls: urls.to_vec() }
    }
}
