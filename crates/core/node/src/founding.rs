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
//!
//! With `--found-once` and no permission to found a cluster, their responses decide:
//!
//! | the other members | the node |
//! |---|---|
//! | do not list it | waits for `member add` |
//! | list it as not started | joins |
//! | list it as started, and have a quorum without it | is rebuilt under its old ID |
//! | have no quorum, or do not respond | waits |
//!
//! The permission is a file in the data directory, so a member whose `data-dir` changes before its
//! first start needs `etcdutl cluster found` again.

use quoin_api::history::HistoryId;
use quoin_api::replica::is_replica_id;
use quoin_datadir::plan::BlankRule;
use quoin_datadir::repeated_force::OwnAddress;
use quoin_raft::{NodeId, majority};
use quoin_store::Member;
use quoin_wal::WalMetadata;

use crate::startup::{Opening, StartStep};
use crate::survey::{ExistingCluster, PeerAnswer, PeerSurvey};

#[cfg(test)]
mod tests;

/// The reason why a node that must be rebuilt waits.
pub const NO_QUORUM: &str = "this member has lost its data, and the others have no quorum without \
                             it; start them, or run `etcdutl recover` on one";

/// A blank node, as its configuration describes it.
#[derive(Clone, Debug)]
pub struct BlankNode {
    /// The operator's intent.
    pub rule: BlankRule,
    /// Whether it leaves a lost quorum to the operator, as with `--found-once`.
    pub needs_quorum: bool,
    /// Its advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The IDs that it would found a cluster with or has been added under. `None` if it is
    /// [forbidden](BlankRule::Forbidden) to found one.
    pub planned: Option<WalMetadata>,
    /// The peer URLs of each other initial member.
    pub peers: Vec<Vec<String>>,
}

impl BlankNode {
    /// Decides whether this node, which has no data, founds a cluster, joins one, is rebuilt or
    /// waits.
    ///
    /// `survey` has one response from each of the other initial members, from the members that
    /// those list, and from the nodes that have dialed this one.
    pub(crate) fn step(&self, survey: &PeerSurvey) -> StartStep {
        let mut clusters: Vec<&ExistingCluster> = survey.clusters().collect();
        match (self.rule, self.planned) {
            (BlankRule::New, Some(own)) if !self.peers.is_empty() => {
                let obstacle = clusters.iter().find_map(|it| it.founding_obstacle(own));
                return obstacle.map_or(StartStep::Open(Opening::Found), StartStep::Refuse);
            }
            // The first member of a grown cluster lists only itself, and is found by its peers.
            (BlankRule::New | BlankRule::Existing, Some(own)) => {
                clusters.retain(|it| it.id == own.cluster && self.seat(it).is_some());
            }
            (BlankRule::Permitted | BlankRule::Forbidden, _) | (_, None) => {}
        }

        if clusters.is_empty() {
            self.step_without_cluster(survey)
        } else {
            self.step_in_cluster(&clusters, survey)
        }
    }

    /// Returns the ID of the cluster that this node has the operator's permission to found.
    #[must_use]
    pub fn permitted_cluster(&self) -> Option<u64> {
        self.planned.filter(|_| self.rule == BlankRule::Permitted).map(|own| own.cluster)
    }

    /// Returns the other voters of the reported clusters that list this node.
    pub(crate) fn listed_voters<'a>(
        &self,
        survey: &'a PeerSurvey,
    ) -> impl Iterator<Item = &'a Member> {
        let is_planned = |id| self.planned.is_none_or(|own| own.cluster == id);
        let clusters = survey.clusters().filter(move |it| is_planned(it.id));
        let seated = clusters.filter_map(|it| Some((it, self.seat(it)?.id)));
        seated.flat_map(|(cluster, own)| cluster.voters().filter(move |voter| voter.id != own))
    }

    /// Decides the step if no peer reports a cluster.
    fn step_without_cluster(&self, survey: &PeerSurvey) -> StartStep {
        let all_agree = survey.nodes().all(|(_, answer)| matches!(answer, PeerAnswer::Founder));
        let has_cluster = survey.clusters().next().is_some();
        match self.rule {
            BlankRule::New => StartStep::Open(Opening::Found),
            BlankRule::Existing if has_cluster => StartStep::Refuse(
                "the cluster no longer lists this member; run `etcdctl member add`, and start it \
                 with the settings that the command prints"
                    .to_owned(),
            ),
            BlankRule::Existing => StartStep::Wait("no member responds"),
            BlankRule::Permitted if all_agree => StartStep::Open(Opening::Found),
            BlankRule::Permitted => {
                StartStep::Wait("all initial members must run, and be allowed to bootstrap")
            }
            BlankRule::Forbidden => StartStep::Wait(
                "no member responds; start one, restore a backup, or allow an empty cluster with \
                 `etcdutl cluster found`",
            ),
        }
    }

    /// Decides the step from the reports of one or more members.
    fn step_in_cluster(&self, clusters: &[&ExistingCluster], survey: &PeerSurvey) -> StartStep {
        let differs = |one: &&ExistingCluster| {
            clusters
                .iter()
                .any(|other| one.id != other.id || one.history.conflicts_with(other.history))
        };
        if clusters.iter().any(differs) {
            return StartStep::Wait(
                "the other members have different histories; run \
                 `etcdctl --endpoints=URL diagnose`",
            );
        }

        let seats: Vec<&Member> = clusters.iter().filter_map(|it| self.seat(it)).collect();
        let Some(seat) = seats.first() else {
            return StartStep::Wait(
                "the cluster does not list this node; run `etcdctl --endpoints=URL member add`",
            );
        };
        if seats.iter().any(|other| other.id != seat.id) {
            return StartStep::Wait("the other members list this node under different IDs");
        }

        let metadata = WalMetadata { node: NodeId(seat.id), cluster: clusters[0].id };
        let is_restored = clusters.iter().any(|it| it.history.conflicts_with(HistoryId::FOUNDING));
        let is_founder = self.rule == BlankRule::Permitted && self.planned == Some(metadata);
        // A member that has published client URLs has run before, so it has lost its log and votes.
        if seats.iter().any(|seat| !seat.client_urls.is_empty()) {
            self.step_after_loss(metadata, clusters, survey)
        } else if is_founder && !is_restored {
            StartStep::Open(Opening::Found)
        } else {
            StartStep::Open(Opening::Join(metadata))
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
        survey: &PeerSurvey,
    ) -> StartStep {
        if self.needs_quorum {
            return rebuild_step(own, survey);
        }
        if is_replica_id(own.node.0) {
            return StartStep::Open(Opening::Join(own));
        }

        let counts: Vec<VoterResponses> = clusters.iter().map(|it| it.count(own, survey)).collect();
        if counts.iter().any(|count| count.intact >= majority(count.all)) {
            rebuild_step(own, survey)
        } else if counts.iter().all(|count| count.silent == 0 && count.intact > 0) {
            StartStep::Open(Opening::Join(own))
        } else {
            StartStep::Wait(NO_QUORUM)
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

/// Decides the step of a node that may return only through a rebuild, as member `own`.
fn rebuild_step(own: WalMetadata, survey: &PeerSurvey) -> StartStep {
    if survey.own_address() == OwnAddress::AnotherProcess {
        StartStep::Wait("another process responds at this node's peer URL")
    } else if survey.can_spare(own) {
        StartStep::Rebuild(own)
    } else {
        StartStep::Wait(NO_QUORUM)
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

    fn count(&self, own: WalMetadata, survey: &PeerSurvey) -> VoterResponses {
        let voters: Vec<&Member> = self.voters().collect();
        let mut count = VoterResponses { all: voters.len(), intact: 0, silent: 0 };

        for voter in voters.iter().filter(|voter| voter.id != own.node.0) {
            match survey.answer(&voter.peer_urls) {
                answer if answer.cluster().is_some() => count.intact += 1,
                PeerAnswer::Blank | PeerAnswer::Founder | PeerAnswer::Member(_) => {}
                PeerAnswer::Unavailable
                | PeerAnswer::Stopped
                | PeerAnswer::Starting
                | PeerAnswer::Forcing => {
                    count.silent += 1;
                }
            }
        }
        count
    }
}
