//! Mirrors the membership into the v2 store, at etcd's paths.
//!
//! | path | value |
//! |---|---|
//! | `/0/members/<ID>/raftAttributes` | JSON: peer URLs, learner |
//! | `/0/members/<ID>/attributes` | JSON: name, client URLs |
//! | `/0/removed_members/<ID>` | |
//! | `/0/version` | the cluster version |
//!
//! IDs are hexadecimal, without leading zeros.

use serde::Serialize;

use crate::membership::{ClusterVersion, Member, Membership, read_attributes, read_member};
use crate::v2::{V2Node, V2Store, V2View};

/// The v2 path of the cluster version.
pub(crate) const CLUSTER_VERSION_PATH: &str = "/0/version";
const MEMBERS: &str = "/0/members";
const REMOVED: &str = "/0/removed_members";
const RAFT_ATTRIBUTES: &str = "raftAttributes";
const ATTRIBUTES: &str = "attributes";

#[derive(Serialize)]
struct RaftAttributes<'a> {
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
}

#[derive(Serialize)]
struct AttributesValue<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

/// Parses the member ID from `/0/members/<ID>/attributes`. Returns `None` for any other path.
pub(crate) fn member_of_attributes_path(path: &str) -> Option<u64> {
    let id = path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
    // `from_str_radix` would also accept a leading `+`.
    if !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(id, 16).ok()
}

/// Builds a v2 store that contains only the membership. Its index equals the number of files.
pub(super) fn tree_of(membership: &Membership) -> V2Store {
    let mut v2 = V2Store::new();
    write_members(&mut v2, membership);
    if let Some(version) = membership.version() {
        write_version(&mut v2, version);
    }
    drop(v2.take_notices());
    v2
}

fn write_members(v2: &mut V2Store, membership: &Membership) {
    // The order must be deterministic: each file takes a v2 index, and members build this tree
    // independently.
    for member in membership.members() {
        write_new_member(v2, member);
        if !member.name.is_empty() || !member.client_urls.is_empty() {
            write_attributes(v2, member);
        }
    }
    for id in membership.removed() {
        ignore_result(v2.create_file(&format!("{REMOVED}/{id:x}"), ""));
    }
}

/// Replaces all member entries in `v2` with those of `membership`. Unlike [`replace_members`], also
/// writes the names, client URLs and removed IDs.
pub(super) fn mirror_members(v2: &mut V2Store, membership: &Membership) {
    ignore_result(v2.remove(MEMBERS));
    ignore_result(v2.remove(REMOVED));
    write_members(v2, membership);
}

/// Replaces all current and removed member entries in `v2` with the members of `membership`.
pub(super) fn replace_members(v2: &mut V2Store, membership: &Membership) {
    ignore_result(v2.remove(MEMBERS));
    ignore_result(v2.remove(REMOVED));
    for member in membership.members() {
        write_new_member(v2, member);
    }
}

pub(super) fn write_version(v2: &mut V2Store, version: ClusterVersion) {
    ignore_result(v2.set_file(CLUSTER_VERSION_PATH, &version.to_string()));
}

/// Mirrors a new member's peer URLs and learner flag into the v2 store, as etcd does.
pub(super) fn write_new_member(v2: &mut V2Store, member: &Member) {
    let path = format!("{MEMBERS}/{:x}/{RAFT_ATTRIBUTES}", member.id);
    ignore_result(v2.create_file(&path, &raft_attributes(member)));
}

/// Mirrors a promotion or a peer URL update into the v2 store, as etcd does.
pub(super) fn write_changed_member(v2: &mut V2Store, member: &Member) {
    let path = format!("{MEMBERS}/{:x}/{RAFT_ATTRIBUTES}", member.id);
    ignore_result(v2.update_file(&path, &raft_attributes(member)));
}

/// Mirrors a member's published name and client URLs into the v2 store, as etcd does.
pub(super) fn write_attributes(v2: &mut V2Store, member: &Member) {
    let Member { id, name, client_urls, .. } = member;
    ignore_result(v2.set_file(
        &format!("{MEMBERS}/{id:x}/{ATTRIBUTES}"),
        &json(&AttributesValue { name, client_urls }),
    ));
}

pub(super) fn write_removed(v2: &mut V2Store, id: u64) {
    ignore_result(v2.remove(&format!("{MEMBERS}/{id:x}")));
    ignore_result(v2.create_file(&format!("{REMOVED}/{id:x}"), ""));
}

/// Ignores the result of a v2 write, because only the membership decides whether a change is valid.
/// An imported v2 store may have conflicting entries under `/0`, and the write then fails
/// identically on every member.
fn ignore_result<E>(_outcome: Result<(), E>) {}

fn raft_attributes(member: &Member) -> String {
    json(&RaftAttributes { peer_urls: &member.peer_urls, is_learner: member.is_learner })
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a member has only strings and lists")
}

/// Derives the membership from the `/0` subtree of a v2 store. The error names the malformed entry.
pub(super) fn members_of(view: &V2View) -> Result<Membership, String> {
    let mut membership = Membership::default();
    // etcd 3.5 treats the v2 store as the source of truth for members and corrects its database to
    // match.
    let nodes = view.get(b"/0", true).map(|listing| listing.descendants).unwrap_or_default();
    let files = nodes.iter().filter(|node| !node.dir);
    for node in files {
        let path = String::from_utf8_lossy(&node.key);
        if path == CLUSTER_VERSION_PATH {
            let version = String::from_utf8_lossy(value(node));
            let parsed = version.parse();
            let bad = |()| format!("cluster version {version:?} is not readable");
            membership.version = Some(parsed.map_err(bad)?);
        } else if let Some(id) = below(&path, REMOVED) {
            let id = u64::from_str_radix(id, 16).map_err(|_| format!("{id:?} is not an ID"))?;
            membership.removed.insert(id);
        } else if let Some((id, name)) = below(&path, MEMBERS).and_then(|rest| rest.split_once('/'))
        {
            read_file(&mut membership, id, name, value(node))
                .ok_or_else(|| format!("member {id:?} is not readable"))?;
        }
    }

    // A member without peer URLs is unreachable. Fail the import instead of counting it as a voter.
    if let Some(unreachable) = membership.members().find(|member| member.peer_urls.is_empty()) {
        return Err(format!("member \"{:x}\" is not readable", unreachable.id));
    }
    Ok(membership)
}

fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    path.strip_prefix(directory)?.strip_prefix('/')
}

fn value(node: &V2Node) -> &[u8] {
    node.value.as_deref().unwrap_or_default()
}

/// Merges a member's `raftAttributes` or `attributes` file from the v2 store into `membership`.
/// Returns `None` if the hexadecimal `id` or the JSON is malformed.
fn read_file(membership: &mut Membership, id: &str, name: &str, json: &[u8]) -> Option<()> {
    let id = u64::from_str_radix(id, 16).ok()?;
    let member = membership.members.entry(id).or_default();
    member.id = id;

    match name {
        RAFT_ATTRIBUTES => {
            let (read, _) = read_member(json).ok()?;
            member.peer_urls = read.peer_urls;
            member.is_learner = read.is_learner;
        }
        ATTRIBUTES => (member.name, member.client_urls) = read_attributes(json)?,
        // Like etcd, quoin defines no other member files.
        _ => {}
    }
    Some(())
}
