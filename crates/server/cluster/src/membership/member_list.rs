//! The JSON member list of the peer port, in the format of etcd's Go encoder.

use quoin_store::Member;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct MemberJson {
    id: u64,
    /// Go encodes a nil slice as `null`.
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

/// Encodes a member list as JSON.
pub(crate) fn write<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let listed = members.into_iter().cloned().map(|member| {
        let Member { id, peer_urls, is_learner, name, client_urls } = member;
        MemberJson { id, peer_urls: Some(peer_urls), is_learner, name, client_urls }
    });
    let listed: Vec<MemberJson> = listed.collect();
    serde_json::to_string(&listed).expect("a member list serializes to JSON")
}

/// Decodes a peer's JSON member list.
///
/// # Errors
/// Fails if `json` is not a valid member list.
pub fn read_members(json: &[u8]) -> Result<Vec<Member>, serde_json::Error> {
    let listed: Vec<MemberJson> = serde_json::from_slice(json)?;
    let member = |listed: MemberJson| {
        let MemberJson { id, peer_urls, is_learner, name, client_urls } = listed;
        Member { id, peer_urls: peer_urls.unwrap_or_default(), is_learner, name, client_urls }
    };
    Ok(listed.into_iter().map(member).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_list_round_trips_in_go_format() {
        let first = r#"{"id":1,"peerURLs":["http://a:1"],"name":"a","clientURLs":["http://a:2"]}"#;
        let second = r#"{"id":2,"peerURLs":["http://b:1"],"isLearner":true}"#;
        let text = format!("[{first},{second}]");
        let members = read_members(text.as_bytes()).unwrap();
        assert!(members[1].is_learner && members[1].name.is_empty());
        assert_eq!(write(&members), text);
        assert_eq!(read_members(br#"[{"id":3,"peerURLs":null}]"#).unwrap()[0].id, 3);
    }
}
