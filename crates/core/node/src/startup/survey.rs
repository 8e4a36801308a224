//! A starting member's knowledge of the other nodes after one round.

use std::collections::BTreeMap;

use quoin_api::history::HistoryId;
use quoin_datadir::repeated_force::OwnAddress;
use quoin_health::Assessment;
use quoin_raft::{EntryId, NodeId};
use quoin_store::Member;
use quoin_wal::WalMetadata;

/// The responses of the other nodes to a starting member.
#[derive(Clone, Debug, Default)]
pub struct PeerSurvey {
    /// The response of each node, by its peer URLs.
    pub answers: BTreeMap<Vec<String>, PeerAnswer>,
    /// The last entry of each voter that has reported a short log, even if it has started since.
    pub short_logs: BTreeMap<NodeId, EntryId>,
    /// Whether a voter serves as a forced member that has removed this one.
    pub is_superseded: bool,
    /// The process at the member's own peer URLs.
    pub own_address: OwnAddress,
    /// The health of the reported clusters without this member. Finding that out can take
    /// seconds, so it is empty until a step without it has been to wait.
    pub assessments: Vec<(ExistingCluster, Assessment)>,
}

/// The response of another node to a starting member.
#[derive(Clone, Debug)]
pub enum PeerAnswer {
    /// It does not respond.
    Unavailable,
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
    /// Returns the response of the node at `urls`.
    #[must_use]
    pub fn answer(&self, urls: &[String]) -> &PeerAnswer {
        self.answers.get(urls).unwrap_or(&PeerAnswer::Unavailable)
    }

    /// Returns the cluster of each member that has reported one.
    pub fn clusters(&self) -> impl Iterator<Item = &ExistingCluster> {
        self.answers.values().filter_map(PeerAnswer::cluster)
    }

    /// Returns the clusters that can commit.
    pub(super) fn working_clusters(&self) -> impl Iterator<Item = &ExistingCluster> {
        let working = self.assessments.iter().filter(|(_, health)| health.tolerance().is_some());
        working.map(|(cluster, _)| cluster)
    }

    /// Returns whether the other voters of a cluster that lists `own` are a healthy quorum.
    pub(crate) fn can_spare(&self, own: WalMetadata) -> bool {
        let mut listing = self.assessments.iter().filter(|(cluster, _)| cluster.has(own));
        listing.any(|(_, health)| health.can_spare(own.node.0))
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

    fn reported(&self) -> Option<&ExistingCluster> {
        match self {
            Self::Member(cluster) => Some(cluster),
            Self::Unavailable | Self::Starting | Self::Forcing | Self::Blank | Self::Founder => {
                None
            }
        }
    }
}

impl ExistingCluster {
    /// Returns the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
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
}
