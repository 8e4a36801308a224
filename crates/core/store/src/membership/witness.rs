//! The cluster's witness, and the log entry that changes it. `docs/internals/witness.md` defines
//! the witness and its record.
//!
//! The entry is an update of member 0, which etcd rejects without any effect.
//!
//! Invariants:
//! - Only such an entry introduces a record. A change of the voters drops it.
//! - Members that have applied the same entries never have different records, even if one of them
//!   lost the setting in a snapshot from etcd: each entry either sets its record or drops any.

use quoin_api::encodings::WITNESS_KEY;
use serde::{Deserialize, Serialize};

use crate::private_keys::{read_private, write_private};

/// The cluster's witness setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// Where the records are stored.
    pub url: String,
    /// The name of the record for the current voters. Without one, the witness is not used.
    pub record: Option<u64>,
}

/// Adds, replaces or removes the witness, or gives it a new record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessChange {
    /// The new witness. Its record must be new, and exist.
    pub to: Option<Witness>,
    /// If set, the change applies only to the witness with this URL, or to none if it is empty.
    /// An automatic change must not undo an operator's.
    #[serde(rename = "ifURL")]
    pub if_url: Option<String>,
}

impl WitnessChange {
    /// Encodes the change as the context of a `ConfChange` that updates member 0. No member has
    /// that ID, so etcd rejects the entry without any effect.
    pub fn to_json(&self) -> String {
        write_private(WITNESS_KEY, self)
    }

    /// Parses the context of a `ConfChange`. Returns `None` if it holds no valid witness change.
    pub(super) fn from_json(json: &[u8]) -> Option<Self> {
        read_private(json, WITNESS_KEY)
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::raftpb::{ConfChange, ConfChangeType};

    use super::*;
    use crate::cluster::ClusterMetadata;
    use crate::membership::Member;

    fn apply(cluster: &mut ClusterMetadata, kind: ConfChangeType, node_id: u64, context: String) {
        let change = ConfChange { id: 1, r#type: kind.into(), node_id, context: context.into() };
        assert_eq!(cluster.apply_conf_change(&change), Ok(Ok(())));
    }

    fn add(cluster: &mut ClusterMetadata, id: u64, is_learner: bool) {
        let context = Member { id, is_learner, ..Member::default() }.to_json(None);
        let kinds = [ConfChangeType::ConfChangeAddNode, ConfChangeType::ConfChangeAddLearnerNode];
        apply(cluster, kinds[usize::from(is_learner)], id, context);
    }

    fn set(cluster: &mut ClusterMetadata, url: &str, record: u64, if_url: Option<&str>) {
        let to = (!url.is_empty()).then(|| Witness { url: url.to_owned(), record: Some(record) });
        let change = WitnessChange { to, if_url: if_url.map(str::to_owned) };
        apply(cluster, ConfChangeType::ConfChangeUpdateNode, 0, change.to_json());
    }

    fn witness(cluster: &ClusterMetadata) -> Option<(&str, Option<u64>)> {
        cluster.membership().witness().map(|witness| (witness.url.as_str(), witness.record))
    }

    #[test]
    fn record_belongs_to_one_even_set_of_voters() {
        let cluster = &mut ClusterMetadata::default();
        add(cluster, 1, false);
        set(cluster, "a", 7, None);
        add(cluster, 2, false);
        assert_eq!(witness(cluster), Some(("a", None)));
        set(cluster, "a", 8, Some("a"));
        add(cluster, 3, true);
        assert_eq!(witness(cluster), Some(("a", Some(8))));
        add(cluster, 4, false);
        apply(cluster, ConfChangeType::ConfChangeRemoveNode, 4, String::new());
        assert_eq!(witness(cluster), Some(("a", None)));
    }

    #[test]
    fn automatic_change_does_not_undo_another_one() {
        let cluster = &mut ClusterMetadata::default();
        add(cluster, 1, false);
        add(cluster, 2, false);
        set(cluster, "a", 7, Some(""));
        set(cluster, "b", 8, None);
        set(cluster, "a", 9, Some("a"));
        assert_eq!(witness(cluster), Some(("b", None)));
        set(cluster, "", 0, None);
        set(cluster, "b", 10, Some("b"));
        assert_eq!(witness(cluster), None);
    }

    #[test]
    fn entry_format_is_stable() {
        let to = Some(Witness { url: "s3://b".to_owned(), record: Some(7) });
        let json = WitnessChange { to, if_url: None }.to_json();
        assert_eq!(json, r#"{"witness":{"to":{"url":"s3://b","record":7},"ifURL":null}}"#);
    }
}
