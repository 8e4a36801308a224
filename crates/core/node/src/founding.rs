//! Decides how a blank node starts if it needs permission to found a cluster.
//!
//! A node without data cannot tell a first start from the loss of its disk, and its configuration
//! is the same in both cases.
//!
//! Invariants:
//! - A cluster is founded only while all initial members are blank and have the permission. A
//!   majority is not enough, because their files may have been installed a second time.
//! - A node never votes under an ID that has had a log, until it has been rebuilt.

use quoin_api::history::HistoryId;
use quoin_raft::NodeId;
use quoin_store::Member;
use quoin_wal::WalMetadata;

/// A blank node, as its configuration describes it.
#[derive(Clone, Debug)]
pub struct BlankNode {
    /// Its advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The IDs that it would found a cluster with, if it has the permission.
    pub permitted: Option<WalMetadata>,
}

/// The response of another initial member to a blank node.
#[derive(Clone, Debug)]
pub enum PeerAnswer {
    /// It is down, starting, or blank without the permission.
    Unavailable,
    /// It is blank and has the permission.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlankStep {
    /// Ask again later. The text is the reason, for the operator.
    Wait(&'static str),
    /// Write the first entries of a new cluster.
    Found,
    /// Start with an empty log, as a member that has never run.
    Join(WalMetadata),
    /// Be rebuilt as this member, once the others have a quorum without it.
    Rebuild(WalMetadata),
}

impl BlankNode {
    /// Decides whether this node, which has no data, founds a cluster, joins one, is rebuilt or
    /// waits. `answers` has one response from each of the other initial members.
    #[must_use]
    pub fn step(&self, answers: &[PeerAnswer]) -> BlankStep {
        let clusters: Vec<&ExistingCluster> =
            answers.iter().filter_map(PeerAnswer::cluster).collect();
        let Some(first) = clusters.first() else { return self.step_without_cluster(answers) };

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

        let metadata = WalMetadata { node: NodeId(seat.id), cluster: first.id };
        let is_restored = clusters.iter().any(|it| it.history.conflicts_with(HistoryId::FOUNDING));
        // A member that has published client URLs has run before, so it has lost its log and votes.
        if seats.iter().any(|seat| !seat.client_urls.is_empty()) {
            BlankStep::Rebuild(metadata)
        } else if self.permitted == Some(metadata) && !is_restored {
            BlankStep::Found
        } else {
            BlankStep::Join(metadata)
        }
    }

    /// Decides the step if no peer reports a cluster. A first start looks like a lost disk, so
    /// founding needs every initial member to be empty and to have the operator's permission.
    fn step_without_cluster(&self, answers: &[PeerAnswer]) -> BlankStep {
        if self.permitted.is_none() {
            return BlankStep::Wait(
                "no member responds; start one, restore a backup, or allow an empty cluster with \
                 `etcdutl cluster found`",
            );
        }
        if answers.iter().all(|answer| matches!(answer, PeerAnswer::Founder)) {
            return BlankStep::Found;
        }
        BlankStep::Wait("all initial members must run, and be allowed to found the cluster")
    }

    /// Returns this node's entry in the member list of `cluster`, matched by peer URL.
    fn seat<'a>(&self, cluster: &'a ExistingCluster) -> Option<&'a Member> {
        let is_own =
            |member: &&Member| member.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        cluster.members.iter().find(is_own)
    }
}

impl ExistingCluster {
    /// Returns why a node without data must not bootstrap a new cluster under the IDs in `own`, or
    /// `None` if this report from a peer shows no reason.
    #[must_use]
    pub fn founding_obstacle(&self, own: WalMetadata) -> Option<String> {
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
}

impl PeerAnswer {
    /// Returns the reported cluster. A member that has no log yet knows none.
    #[must_use]
    pub fn cluster(&self) -> Option<&ExistingCluster> {
        match self {
            Self::Member(cluster) if !cluster.members.is_empty() => Some(cluster),
            Self::Member(_) | Self::Unavailable | Self::Founder => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PeerAnswer::{Founder, Unavailable};
    use super::*;

    const OWN: WalMetadata = WalMetadata { node: NodeId(1), cluster: 7 };

    /// Returns a member that lists this node as `id`, with `client_urls` once it has started.
    fn listing(history: &str, id: u64, client_urls: &[&str]) -> PeerAnswer {
        let client_urls = client_urls.iter().map(ToString::to_string).collect();
        let own =
            Member { id, peer_urls: vec!["own".to_owned()], client_urls, ..Member::default() };
        PeerAnswer::Member(ExistingCluster {
            id: 7,
            history: history.parse().unwrap(),
            members: vec![own],
        })
    }

    /// Returns the steps with and without the permission, or `None` for a wait.
    fn steps(answers: &[PeerAnswer]) -> [Option<BlankStep>; 2] {
        [Some(OWN), None].map(|permitted| {
            let step = BlankNode { peer_urls: vec!["own".to_owned()], permitted }.step(answers);
            Some(step).filter(|step| !matches!(step, BlankStep::Wait(_)))
        })
    }

    #[test]
    fn founding_needs_every_member_and_the_permission() {
        assert_eq!(steps(&[]), [Some(BlankStep::Found), None]);
        assert_eq!(steps(&[Founder, Founder]), [Some(BlankStep::Found), None]);
        assert_eq!(steps(&[Founder, Unavailable]), [None, None]);
        let begun = [listing("0-x", 1, &[]), Unavailable];
        assert_eq!(steps(&begun), [Some(BlankStep::Found), Some(BlankStep::Join(OWN))]);
    }

    #[test]
    fn node_joins_a_restored_cluster_with_an_empty_log() {
        assert_eq!(steps(&[listing("5-x", 1, &[]), Founder]), [Some(BlankStep::Join(OWN)); 2]);
    }

    #[test]
    fn node_that_has_run_is_rebuilt() {
        let answers = [listing("0-a", 1, &[]), listing("0-a", 1, &["client"])];
        assert_eq!(steps(&answers), [Some(BlankStep::Rebuild(OWN)); 2]);
    }

    #[test]
    fn node_waits_while_the_members_disagree() {
        assert_eq!(steps(&[listing("0-a", 1, &[]), listing("0-b", 1, &[])]), [None, None]);
        assert_eq!(steps(&[listing("0-a", 1, &[]), listing("0-a", 2, &[])]), [None, None]);
    }
}
