//! Rewrites WAL entries for a data directory copy.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, Request};
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_raft::{ConfState, Entry, EntryKind, NodeId};
use quoin_vfs::FileSystem;
use quoin_wal::LoggedEntries;

use super::members::NewCluster;

/// An entry of the copy.
pub(super) struct TranslatedEntry {
    pub(super) entry: Entry,
    /// etcd's message, if the source's entry is omitted.
    pub(super) ignored: Option<String>,
}

/// Reads `entries`, and replaces with no-ops those that the new cluster must not apply: membership
/// changes, member attribute updates and, unless `with_v3` is set, all v3 requests.
///
/// If the copy has no snapshot to define its membership, the first membership change is instead
/// replaced with the addition of the new member.
pub(super) fn translate(
    fs: &dyn FileSystem,
    entries: &LoggedEntries,
    has_snapshot: bool,
    with_v3: bool,
    cluster: &NewCluster,
) -> impl Iterator<Item = Result<TranslatedEntry, String>> {
    let mut is_member_missing = !has_snapshot;
    entries.read(fs).map(move |entry| {
        let mut entry = entry.map_err(|error| error.to_string())?;
        let ignored = match entry.kind {
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                Some("ignoring EntryConfChange raft entry".to_owned())
            }
            EntryKind::Normal => ignored(&entry.data, with_v3)
                .map_err(|error| format!("entry {} is not readable: {error}", entry.index))?,
        };

        if entry.kind != EntryKind::Normal && is_member_missing {
            is_member_missing = false;
            entry.kind = EntryKind::ConfChange;
            entry.data = cluster.addition();
        } else if ignored.is_some() {
            entry.kind = EntryKind::Normal;
            entry.data = Bytes::new();
        }
        Ok(TranslatedEntry { entry, ignored })
    })
}

/// Decodes an entry into its v2 request and its `InternalRaftRequest` envelope. Either may be
/// absent.
pub(super) fn decode(
    data: &Bytes,
) -> Result<(Option<Request>, Option<InternalRaftRequest>), prost::DecodeError> {
    Ok(match InternalRaftRequest::decode(data.clone()) {
        Ok(mut envelope) => (envelope.v2.take(), Some(envelope)),
        // An entry that is not an envelope is a bare v2 request.
        Err(_) => (Some(Request::decode(data.clone())?), None),
    })
}

/// Returns the message to print if the entry must be omitted, or `None` to keep it.
fn ignored(data: &Bytes, with_v3: bool) -> Result<Option<String>, prost::DecodeError> {
    let (request, envelope) = decode(data)?;
    if let Some(request) = request {
        let path = String::from_utf8_lossy(&request.path);
        let is_ignored = request.method == "PUT" && is_attributes(&path);
        return Ok(is_ignored.then(|| format!("ignoring member attribute update on {path}")));
    }
    let Some(envelope) = envelope else { return Ok(None) };
    if envelope.cluster_member_attr_set.is_some() {
        return Ok(Some("ignoring cluster_member_attr_set".to_owned()));
    }
    // An entry without a header is not a client request.
    let is_ignored = !with_v3 && envelope.header.is_some();
    Ok(is_ignored.then(|| "ignoring v3 raft entry".to_owned()))
}

/// Returns whether a v2 path has the form `/0/members/<id>/attributes`.
fn is_attributes(path: &str) -> bool {
    let id = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    id.is_some_and(|id| {
        (1..=16).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Returns whether `node` is the only voter after the `ConfChange` entries `changes`. If so,
/// its whole log is committed, regardless of the stored commit index.
pub(super) fn is_sole_voter(
    node: NodeId,
    conf: &ConfState,
    changes: &[Entry],
) -> Result<bool, prost::DecodeError> {
    let mut voters: BTreeSet<u64> = conf.voters.iter().map(|id| id.0).collect();
    for entry in changes {
        let change = ConfChange::decode(entry.data.clone())?;
        match change.r#type() {
            ConfChangeType::ConfChangeAddNode => voters.insert(change.node_id),
            ConfChangeType::ConfChangeRemoveNode | ConfChangeType::ConfChangeAddLearnerNode => {
                voters.remove(&change.node_id)
            }
            ConfChangeType::ConfChangeUpdateNode => false,
        };
    }
    Ok(voters.len() == 1 && voters.contains(&node.0))
}
