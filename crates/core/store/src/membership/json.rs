//! Encodes and decodes members, Raft's configuration and the downgrade state as etcd's JSON. Fields
//! are in Go's order and omitted when empty, except that empty peer URLs are `null`.

use quoin_api::encodings::LIMIT_CHECKED_KEY;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Downgrade, MalformedConfChange, Member, StoredConfState};
use crate::private_keys::read_private;

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct MemberJsonRow {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", skip_serializing_if = "is_false")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty", deserialize_with = "or_null")]
    name: String,
    #[serde(
        rename = "clientURLs",
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "or_null"
    )]
    client_urls: Vec<String>,
    #[serde(rename = "isPromote", skip_serializing_if = "Option::is_none")]
    is_promote: Option<bool>,
    /// Serde takes only a literal for [`LIMIT_CHECKED_KEY`].
    #[serde(rename = "limitChecked", skip_serializing_if = "is_false")]
    limit_checked: bool,
}

/// A member's published attributes in the v2 JSON form.
#[derive(Deserialize, Default)]
#[serde(default)]
struct AttributesJson {
    #[serde(deserialize_with = "or_null")]
    name: String,
    #[serde(rename = "clientURLs", deserialize_with = "or_null")]
    client_urls: Vec<String>,
}

/// The `confState` row: Raft's voters and learners in Go's JSON encoding.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct ConfStateRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    voters: Option<Vec<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    learners: Option<Vec<u64>>,
    #[serde(skip_serializing)]
    voters_outgoing: Option<Vec<u64>>,
    #[serde(skip_serializing)]
    learners_next: Option<Vec<u64>>,
    auto_leave: bool,
}

/// The `downgrade` row, in Go's JSON encoding.
#[derive(Debug, Deserialize, Serialize)]
struct DowngradeRow {
    #[serde(rename = "target-version")]
    target_version: String,
    enabled: bool,
}

impl StoredConfState {
    /// Parses the `confState` row of an etcd database. The error describes what is invalid.
    pub(crate) fn from_json(json: &[u8]) -> Result<Self, &'static str> {
        // Go encodes an empty list as `null` or omits it.
        let row: ConfStateRow = serde_json::from_slice(json)
            .map_err(|_| "confState is not valid JSON of the expected form")?;

        let is_empty = |ids: &Option<Vec<u64>>| ids.as_ref().is_none_or(Vec::is_empty);
        // A joint configuration requires two majorities. Ignoring one could elect a second leader.
        if !is_empty(&row.voters_outgoing) || !is_empty(&row.learners_next) {
            return Err("confState is a joint configuration, which etcd never writes");
        }

        Ok(Self {
            voters: row.voters.unwrap_or_default(),
            learners: row.learners.unwrap_or_default(),
        })
    }

    /// Encodes the `confState` row of an etcd database.
    pub(crate) fn to_json(&self) -> String {
        let ids = |ids: &[u64]| if ids.is_empty() { None } else { Some(ids.to_vec()) };
        let voters = ids(&self.voters);
        let learners = ids(&self.learners);
        encode(&ConfStateRow { voters, learners, ..ConfStateRow::default() })
    }
}

impl Downgrade {
    /// Parses the `downgrade` row of an etcd database. Returns `None` if it is malformed.
    pub(crate) fn from_json(json: &[u8]) -> Option<Self> {
        // Canceling a downgrade keeps the row and sets `enabled` to false.
        let row: DowngradeRow = serde_json::from_slice(json).ok()?;
        let target_version = if row.enabled { Some(row.target_version) } else { None };
        Some(Self { target_version })
    }

    /// Encodes the `downgrade` row of an etcd database, if a downgrade is in progress.
    pub(crate) fn to_json(&self) -> Option<String> {
        Some(encode(&DowngradeRow { target_version: self.target_version.clone()?, enabled: true }))
    }
}

fn encode(row: &impl Serialize) -> String {
    serde_json::to_string(row).expect("the row has only strings, numbers and lists")
}

/// Parses a member. Also returns whether `isPromote` is set.
pub(crate) fn read_member(json: &[u8]) -> Result<(Member, bool), MalformedConfChange> {
    let row: MemberJsonRow = serde_json::from_slice(json)
        .map_err(|error| MalformedConfChange::Context(error.to_string()))?;
    let MemberJsonRow { id, peer_urls, is_learner, name, client_urls, is_promote, .. } = row;
    // Go treats `null` as an empty list.
    let peer_urls = peer_urls.unwrap_or_default();
    let member = Member { id, peer_urls, is_learner, name, client_urls };
    Ok((member, is_promote.unwrap_or(false)))
}

/// Returns whether the proposer marked a new learner's JSON as within its `--max-learners`. Without
/// the mark, apply enforces the default limit.
pub(super) fn is_limit_checked(json: &[u8]) -> bool {
    read_private(json, LIMIT_CHECKED_KEY) == Some(true)
}

/// Encodes a member as etcd's JSON. `None` omits `isPromote`. `limit_checked` adds quoin's mark
/// that the proposer has checked its learner limit, so that apply does not.
pub(super) fn write_member(
    member: &Member,
    is_promote: Option<bool>,
    limit_checked: bool,
) -> String {
    let Member { id, peer_urls, is_learner, name, client_urls } = member.clone();
    // Go writes `null` for a nil slice, as in the change that promotes a learner.
    let peer_urls = if peer_urls.is_empty() { None } else { Some(peer_urls) };
    let row =
        MemberJsonRow { id, peer_urls, is_learner, name, client_urls, is_promote, limit_checked };
    encode(&row)
}

/// Parses a member's name and client URLs from its attributes JSON.
pub(crate) fn read_attributes(json: &[u8]) -> Option<(String, Vec<String>)> {
    let attributes: AttributesJson = serde_json::from_slice(json).ok()?;
    Some((attributes.name, attributes.client_urls))
}

/// Deserializes `null` as the default value, as Go does.
fn or_null<'de, D, T>(source: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(source).map(Option::unwrap_or_default)
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
fn is_false(value: &bool) -> bool {
    !value
}
