//! Encodes membership changes as etcd-compatible log entries.
//!
//! The store validates a change when it applies the entry.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::encodings::CLUSTER_SETTING_MEMBER;
use quoin_api::raftpb::{ConfChange, ConfChangeType};

use super::{Member, WitnessChange};
use crate::history_id::HistoryChange;

/// A change to one member of the cluster, or to its witness or history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that has not started yet.
    Add(Member),
    /// Adds a learner that the proposer has already checked against a learner limit above the
    /// default.
    AddCheckedLearner(Member),
    /// Permanently removes the member with this ID.
    Remove(u64),
    /// Changes a member's peer URLs.
    Update {
        /// The member ID.
        id: u64,
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Promotes the learner with this ID to a voter.
    Promote(u64),
    /// Changes the witness.
    Witness(WitnessChange),
    /// Names the history.
    History(HistoryChange),
}

impl MemberChange {
    /// Returns the learner's ID if this change is a promotion.
    #[must_use]
    pub fn promotes(&self) -> Option<u64> {
        match self {
            Self::Promote(id) => Some(*id),
            Self::Add(_)
            | Self::AddCheckedLearner(_)
            | Self::Remove(_)
            | Self::Update { .. }
            | Self::Witness(_)
            | Self::History(_) => None,
        }
    }

    /// Encodes the change as a `ConfChange` entry payload with the given request ID.
    #[must_use]
    pub fn encode(&self, request_id: u64) -> Bytes {
        let named = |id: u64| Member { id, ..Member::default() };
        let (kind, node_id, context) = match self {
            Self::Add(member) if member.is_learner => {
                (ConfChangeType::ConfChangeAddLearnerNode, member.id, member.to_json(None))
            }
            Self::Add(member) => {
                (ConfChangeType::ConfChangeAddNode, member.id, member.to_json(None))
            }
            Self::AddCheckedLearner(member) => (
                ConfChangeType::ConfChangeAddLearnerNode,
                member.id,
                member.to_json_limit_checked(),
            ),
            Self::Remove(id) => (ConfChangeType::ConfChangeRemoveNode, *id, String::new()),
            Self::Update { id, peer_urls } => {
                let member = Member { peer_urls: peer_urls.clone(), ..named(*id) };
                (ConfChangeType::ConfChangeUpdateNode, *id, member.to_json(None))
            }
            // Settings of the whole cluster are updates of a nonexistent member, which etcd rejects
            // without any effect.
            Self::Witness(change) => {
                (ConfChangeType::ConfChangeUpdateNode, CLUSTER_SETTING_MEMBER, change.to_json())
            }
            Self::History(change) => {
                (ConfChangeType::ConfChangeUpdateNode, CLUSTER_SETTING_MEMBER, change.to_json())
            }
            // etcd encodes a promotion as adding a voter with the learner's ID and `isPromote` set.
            Self::Promote(id) => {
                (ConfChangeType::ConfChangeAddNode, *id, named(*id).to_json(Some(true)))
            }
        };

        let change = ConfChange {
            id: request_id,
            r#type: kind.into(),
            node_id,
            context: Bytes::from(context),
        };
        change.encode_to_vec().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(change: &MemberChange, kind: ConfChangeType, context: &str) {
        let entry = ConfChange::decode(change.encode(9)).unwrap();
        let context = Bytes::from(context.to_owned());
        assert_eq!(entry, ConfChange { id: 9, r#type: kind.into(), node_id: 5, context });
    }

    #[test]
    fn encoding_matches_etcd() {
        let peer_urls = vec!["http://a:1".to_owned()];
        let voter = Member { id: 5, peer_urls: peer_urls.clone(), ..Member::default() };
        let learner = Member { is_learner: true, ..voter.clone() };
        let described = r#"{"id":5,"peerURLs":["http://a:1"]}"#;
        check(&MemberChange::Add(voter), ConfChangeType::ConfChangeAddNode, described);
        check(
            &MemberChange::Add(learner),
            ConfChangeType::ConfChangeAddLearnerNode,
            r#"{"id":5,"peerURLs":["http://a:1"],"isLearner":true}"#,
        );
        check(&MemberChange::Remove(5), ConfChangeType::ConfChangeRemoveNode, "");
        let update = MemberChange::Update { id: 5, peer_urls };
        check(&update, ConfChangeType::ConfChangeUpdateNode, described);
        check(
            &MemberChange::Promote(5),
            ConfChangeType::ConfChangeAddNode,
            r#"{"id":5,"peerURLs":null,"isPromote":true}"#,
        );
    }
}
