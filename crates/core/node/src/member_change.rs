//! Changes of members as the entries that etcd writes.
//!
//! Not here: whether one is valid, which is decided when it is applied (`quoin_store`).

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_raft::NodeId;
use quoin_store::Member;

/// A change of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A new member, which has not started yet.
    Add(Member),
    /// A new learner that the proposer has checked against a limit above the default.
    AddCheckedLearner(Member),
    /// The member with this ID leaves for good.
    Remove(u64),
    /// A member can be reached elsewhere.
    Update {
        /// Its ID.
        id: u64,
        /// Where peers reach it from now on.
        peer_urls: Vec<String>,
    },
    /// The learner with this ID votes from now on.
    Promote(u64),
}

impl MemberChange {
    /// Returns the learner that this promotes, if it promotes one.
    #[must_use]
    pub fn promotes(&self) -> Option<NodeId> {
        match self {
            Self::Promote(id) => Some(NodeId(*id)),
            Self::Add(_) | Self::AddCheckedLearner(_) | Self::Remove(_) | Self::Update { .. } => {
                None
            }
        }
    }

    /// Returns the entry under a request ID.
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
            // A voter is added under the ID of the learner, with a mark that tells it apart.
            Self::Promote(id) => {
                (ConfChangeType::ConfChangeAddNode, *id, named(*id).to_json(Some(true)))
            }
        };
        let (kind, context) = (kind.into(), Bytes::from(context));
        ConfChange { id: request_id, r#type: kind, node_id, context }.encode_to_vec().into()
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
    fn changes_are_written_as_etcd_writes_them() {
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
