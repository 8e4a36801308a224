//! Decides how a blank node starts, unless autopilot gives it a new ID.
//!
//! A node without data cannot tell a first start from the loss of its disk, and its configuration
//! is the same in both cases. It therefore asks the other members.
//!
//! Invariants:
//! - With `--found-once`, a cluster is founded only while all initial members are blank and have
//!   the permission. A majority is not enough, because their files may have been installed again.
//! - A node does not vote under an ID that is known to have had a log, while a silent voter may
//!   hold entries that this log had too.

use std::collections::BTreeMap;

use quoin_api::history::HistoryId;
use quoin_api::replica::is_replica_id;
use quoin_datadir::plan::BlankRule;
use quoin_raft::{NodeId, majority};
use quoin_store::Member;
use quoin_wal::WalMetadata;

#[cfg(test)]
mod tests;

const NO_QUORUM: &str = "this member has lost its data, and the others have no quorum without it; \
                         start them, or run `etcdutl recover` on one";

/// A blank node, as its configuration describes it.
#[derive(Clone, Debug)]
pub struct BlankNode {
    /// The operator's intent.
    pub rule: BlankRule,
    /// Its advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The IDs that it would found a cluster with or has been added under. `None` if it is
    /// [forbidden](BlankRule::Forbidden) to found one.
    pub planned: Option<WalMetadata>,
    /// Whether it is the only initial member.
    pub is_alone: bool,
}

/// The responses of the other nodes, by their peer URLs.
pub type PeerAnswers = BTreeMap<Vec<String>, PeerAnswer>;

/// The response of another node to a blank node.
#[derive(Clone, Debug)]
pub enum PeerAnswer {
    /// It is down or starting.
    Unavailable,
    /// It is blank, and has no permission to found the same cluster.
    Blank,
    /// It is blank and has that permission.
    Founder,
    /// It is a member of a cluster.
    Member(ExistingCluster),
}

/// A cluster, as one of its members reports it.
#[derive(Clone, Debug)]
pub struct ExistingCluster {
    /// The cluster ID.
    pub id: u64,
    /// The reporting member's history.
    pub history: HistoryId,
    /// The members.
    pub members: Vec<Member>,
}

/// The next step of a blank node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlankStep {
    /// Ask again later. The text is the reason, for the operator.
    Wait(&'static str),
    /// Exit with this message, as etcd does.
    Refuse(String),
    /// Write the first entries of a new cluster.
    Found,
    /// Start with an empty log, as a member that has never run.
    Join(WalMetadata),
    /// Be rebuilt as this member, once the others have a quorum without it.
    Rebuild(WalMetadata),
}

impl BlankStep {
    /// The step of a node that must be rebuilt, while the others have no quorum without it.
    pub const NO_QUORUM: Self = Self::Wait(NO_QUORUM);
}

impl BlankNode {
    /// Decides whether this node, which has no data, founds a cluster, joins one, is rebuilt or
    /// waits.
    ///
    /// `answers` has one response from each of the other initial members, from the members that
    /// those list, and from the nodes that have dialed this one.
    #[must_use]
    pub fn step(&self, answers: &PeerAnswers) -> BlankStep {
        let mut clusters: Vec<&ExistingCluster> =
            answers.values().filter_map(PeerAnswer::cluster).collect();
        match (self.rule, self.planned) {
            (BlankRule::New, Some(own)) if !self.is_alone => {
                let obstacle = clusters.iter().find_map(|it| it.founding_obstacle(own));
                return obstacle.map_or(BlankStep::Found, BlankStep::Refuse);
            }
            // The first member of a grown cluster lists only itself, and is found by its peers.
            (BlankRule::New | BlankRule::Existing, Some(own)) => {
                clusters.retain(|it| it.id == own.cluster && self.seat(it).is_some());
            }
            (BlankRule::Permitted | BlankRule::Forbidden, _) | (_, None) => {}
        }

        if clusters.is_empty() {
            self.step_without_cluster(answers)
        } else {
            self.step_in_cluster(&clusters, answers)
        }
    }

    /// Decides the step if no peer reports a cluster.
    fn step_without_cluster(&self, answers: &PeerAnswers) -> BlankStep {
        let all_agree = answers.values().all(|answer| matches!(answer, PeerAnswer::Founder));
        let has_cluster = answers.values().any(|answer| answer.cluster().is_some());
        match self.rule {
            BlankRule::New => BlankStep::Found,
            BlankRule::Existing if has_cluster => BlankStep::Refuse(
                "the cluster no longer lists this member; run `etcdctl member add`, and start it \
                 with the settings that the command prints"
                    .to_owned(),
            ),
            BlankRule::Existing => BlankStep::Wait("no member responds"),
            BlankRule::Permitted if all_agree => BlankStep::Found,
            BlankRule::Permitted => {
                BlankStep::Wait("all initial members must run, and be allowed to bootstrap")
            }
            BlankRule::Forbidden => BlankStep::Wait(
                "no member responds; start one, restore a backup, or allow an empty cluster with \
                 `etcdutl cluster found`",
            ),
        }
    }

    /// Decides the step from the reports of one or more members.
    fn step_in_cluster(&self, clusters: &[&ExistingCluster], answers: &PeerAnswers) -> BlankStep {
        let differs = |one: &&ExistingCluster| {
            clusters
                .iter()
                .any(|other| one.id != other.id || one.history.conflicts_with(other.history))
        };
        if clusters.iter().any(differs) {
            return BlankStep::Wait(
                "the other members have different histories; run \
                 `etcdctl --endpoints=URL diagnose`",
            );
        }

        let seats: Vec<&Member> = clusters.iter().filter_map(|it| self.seat(it)).collect();
        let Some(seat) = seats.first() else {
            return BlankStep::Wait(
                "the cluster does not list this node; run `etcdctl --endpoints=URL member add`",
            );
        };
        if seats.iter().any(|other| other.id != seat.id) {
            return BlankStep::Wait("the other members list this node under different IDs");
        }

        let metadata = WalMetadata { node: NodeId(seat.id), cluster: clusters[0].id };
        let is_restored = clusters.iter().any(|it| it.history.conflicts_with(HistoryId::FOUNDING));
        let is_founder = self.rule == BlankRule::Permitted && self.planned == Some(metadata);
        // A member that has published client URLs has run before, so it has lost its log and votes.
        if seats.iter().any(|seat| !seat.client_urls.is_empty()) {
            self.step_after_loss(metadata, clusters, answers)
        } else if is_founder && !is_restored {
            BlankStep::Found
        } else {
            BlankStep::Join(metadata)
        }
    }

    /// Decides the step of a member that has lost its log.
    ///
    /// If the intact voters are no majority and none is silent, waiting saves no entry. The member
    /// then votes, as in etcd. The survivor of two voters has every entry.
    fn step_after_loss(
        &self,
        own: WalMetadata,
        clusters: &[&ExistingCluster],
        answers: &PeerAnswers,
    ) -> BlankStep {
        if matches!(self.rule, BlankRule::Permitted | BlankRule::Forbidden) {
            return BlankStep::Rebuild(own);
        }
        if is_replica_id(own.node.0) {
            return BlankStep::Join(own);
        }

        let counts: Vec<VoterResponses> =
            clusters.iter().map(|it| it.count(own, answers)).collect();
        if counts.iter().any(|count| count.intact >= majority(count.all)) {
            BlankStep::Rebuild(own)
        } else if counts.iter().all(|count| count.silent == 0 && count.intact > 0) {
            BlankStep::Join(own)
        } else {
            BlankStep::NO_QUORUM
        }
    }

    /// Returns this node's entry in the member list of `cluster`.
    fn seat<'a>(&self, cluster: &'a ExistingCluster) -> Option<&'a Member> {
        // The flags of an added member may name its address in another way than the list does.
        let added = self.planned.filter(|_| self.rule == BlankRule::Existing);
        let is_own = |member: &&Member| match added {
            Some(own) => member.id == own.node.0,
            None => member.peer_urls.iter().any(|url| self.peer_urls.contains(url)),
        };
        cluster.members.iter().find(is_own)
    }
}

/// The voters of a cluster, and how those other than the blank node have responded.
struct VoterResponses {
    all: usize,
    intact: usize,
    silent: usize,
}

impl ExistingCluster {
    /// Returns why a node without data must not bootstrap a new cluster under the IDs in `own`, or
    /// `None` if this report from a peer shows no reason.
    fn founding_obstacle(&self, own: WalMetadata) -> Option<String> {
        let NodeId(id) = own.node;
        // The member has lost its data, including its votes.
        if self.members.iter().any(|member| member.id == id && !member.client_urls.is_empty()) {
            return Some(format!("member {id:x} has already been bootstrapped"));
        }

        // The peer's log does not start from the empty state, as after a restore or a forced start.
        if self.id == own.cluster && self.history.conflicts_with(HistoryId::FOUNDING) {
            return Some(format!(
                "cluster {:x} already has data on another member; start this member with \
                 --initial-cluster-state=existing, or restore it from the same snapshot",
                self.id
            ));
        }
        None
    }

    fn count(&self, own: WalMetadata, answers: &PeerAnswers) -> VoterResponses {
        let voters: Vec<&Member> = self.members.iter().filter(|it| !it.is_learner).collect();
        let mut count = VoterResponses { all: voters.len(), intact: 0, silent: 0 };

        for voter in voters.iter().filter(|voter| voter.id != own.node.0) {
            match answers.get(&voter.peer_urls) {
                Some(answer) if answer.cluster().is_some() => count.intact += 1,
                Some(PeerAnswer::Blank | PeerAnswer::Founder | PeerAnswer::Member(_)) => {}
                Some(PeerAnswer::Unavailable) | None => count.silent += 1,
            }
        }
        count
    }
}

impl PeerAnswer {
    /// Returns the reported cluster. A member that has no log yet knows none.
    #[must_use]
    pub fn cluster(&self) -> Option<&ExistingCluster> {
        match self {
            Self::Member(cluster) if !cluster.members.is_empty() => Some(cluster),
            Self::Member(_) | Self::Unavailable | Self::Blank | Self::Founder => None,
        }
    }
}
