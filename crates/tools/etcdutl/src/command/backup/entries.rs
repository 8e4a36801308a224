//! Rewrites WAL entries for a data directory copy.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, Request};
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_cli::output::eprint;
use quoin_log::capnslog_line;
use quoin_raft::{ConfState, Entry, EntryKind, NodeId};

use super::members::NewCluster;

/// Replaces with no-ops the entries that the new cluster must not apply: membership changes, member
/// attribute updates and, unless `with_v3` is set, all v3 requests. Prints etcd's message for each.
///
/// If the copy has no snapshot to define its membership, the first membership change is instead
/// replaced with the addition of the new member.
pub(super) fn translate(
    entries: &mut [Entry],
    has_snapshot: bool,
    with_v3: bool,
    cluster: &NewCluster,
) -> Result<(), String> {
    let mut is_member_missing = !has_snapshot;
    for entry in entries {
        let ignored = match entry.kind {
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                Some("ignoring EntryConfChange raft entry".to_owned())
            }
            EntryKind::Normal => ignored(&entry.data, with_v3)
                .map_err(|error| format!("entry {} is not readable: {error}", entry.index))?,
        };
        let Some(message) = ignored else { continue };
        eprint(&capnslog_line(&message));
        if entry.kind != EntryKind::Normal && is_member_missing {
            is_member_missing = false;
            (entry.kind, entry.data) = (EntryKind::ConfChange, cluster.addition());
        } else {
            (entry.kind, entry.data) = (EntryKind::Normal, Bytes::new());
        }
    }
    Ok(())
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

/// Returns whether `node` is the only voter after applying the membership changes in `entries`. If
/// so, its whole log is committed, regardless of the stored commit index.
pub(super) fn is_sole_voter(
    node: NodeId,
    conf: &ConfState,
    entries: &[Entry],
) -> Result<bool, prost::DecodeError> {
    let mut voters: BTreeSet<u64> = conf.voters.iter().map(|id| id.0).collect();
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange) {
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
