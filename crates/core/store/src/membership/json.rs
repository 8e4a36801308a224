//! Encodes and decodes members as etcd's JSON. Fields are in Go's order and omitted when empty,
//! except that empty peer URLs are `null`.

use serde::{Deserialize, Deserializer, Serialize};

use super::{MalformedConfChange, Member};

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

/// Returns true if the proposer marked a new learner as within its limit.
pub(super) fn is_limit_checked(json: &[u8]) -> bool {
    serde_json::from_slice::<MemberJsonRow>(json).is_ok_and(|row| row.limit_checked)
}

/// Encodes a member as JSON.
pub(super) fn write_member(
    member: &Member,
    is_promote: Option<bool>,
    limit_checked: bool,
) -> String {
    let Member { id, peer_urls, is_learner, name, client_urls } = member.clone();
    // Go writes `null` for a nil slice, as in the change that promotes a learner.
    let peer_urls = Some(peer_urls).filter(|urls| !urls.is_empty());
    let row =
        MemberJsonRow { id, peer_urls, is_learner, name, client_urls, is_promote, limit_checked };
    serde_json::to_string(&row).expect("a member has only strings, numbers and lists")
}

/// Parses a member's name and client URLs from its attributes JSON.
pub(crate) fn read_attributes(json: &[u8]) -> Option<(String, Vec<String>)> {
    let attributes: AttributesJson = serde_json::from_slice(json).ok()?;
    Some((attributes.name, attributes.client_urls))
}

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
