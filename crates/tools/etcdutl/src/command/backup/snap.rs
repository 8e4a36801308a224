//! Reads etcd `.snap` files and replaces their membership.
//!
//! A snap file holds the v2 store as JSON: `/0` has the members and the cluster version, `/1` the
//! clients' keys, and `/2` users and roles.
//!
//! Only the three JSON objects that enclose `/0` are parsed. Everything else is preserved byte for
//! byte, however deeply it is nested.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use quoin_raft::{ConfState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::SnapFile;
use quoin_vfs::{FileSystem, OpenMode};
use serde_json::value::RawValue;

use super::members::NewCluster;
use crate::files::failed;

/// The maximum size of a snap file.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Go's zero time, used for v2 nodes that never expire.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// A JSON object whose values are left unparsed.
type RawJsonObject = BTreeMap<String, Box<RawValue>>;

/// Reads a snap file. Returns `None` if it does not exist.
pub(super) fn read(fs: &dyn FileSystem, path: &Path) -> Result<Option<SnapFile>, String> {
    let file = match fs.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|error| failed("open", path, &error))?,
    };
    let length = file.len().map_err(|error| failed("read", path, &error))?;
    if length > FILE_BYTES_MAX {
        return Err("it is too large".to_owned());
    }
    let mut bytes = vec![0; usize::try_from(length).expect("the length was checked")];
    file.read_exact_at(&mut bytes, 0).map_err(|error| failed("read", path, &error))?;
    SnapFile::read(&bytes).map(Some)
}

/// Returns the snapshot's index, term and membership in the form used by the WAL.
pub(super) fn meta(snap: &SnapFile) -> SnapshotMeta {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    let conf = ConfState { voters: ids(&snap.conf.voters), learners: ids(&snap.conf.learners) };
    SnapshotMeta { index: Index(snap.index), term: Term(snap.term), conf }
}

/// Returns the snapshot with its membership replaced by that of `cluster`, and without a cluster
/// version.
pub(super) fn with_new_cluster(snap: SnapFile, cluster: &NewCluster) -> Result<SnapFile, String> {
    let v2_store = with_members(&snap.v2_store, cluster)
        .map_err(|error| format!("the v2 store in the snapshot cannot be read: {error}"))?;
    Ok(SnapFile { conf: cluster.conf(), v2_store: Bytes::from(v2_store), ..snap })
}

fn with_members(json: &[u8], cluster: &NewCluster) -> serde_json::Result<Vec<u8>> {
    let mut store: RawJsonObject = serde_json::from_slice(json)?;
    let mut root: RawJsonObject = inner(&store, "Root")?;
    // `Children` is null in an empty store.
    let children: Option<RawJsonObject> = inner(&root, "Children")?;
    let mut children = children.unwrap_or_default();
    children.insert("0".to_owned(), serde_json::value::to_raw_value(&cluster_node(cluster))?);
    root.insert("Children".to_owned(), serde_json::value::to_raw_value(&children)?);
    store.insert("Root".to_owned(), serde_json::value::to_raw_value(&root)?);
    serde_json::to_vec(&store)
}

fn inner<'a, T: serde::Deserialize<'a>>(
    object: &'a RawJsonObject,
    name: &str,
) -> serde_json::Result<T> {
    serde_json::from_str(object.get(name).map_or("null", |value| value.get()))
}

/// Builds the v2 directory `/0`, containing only the new member.
fn cluster_node(cluster: &NewCluster) -> serde_json::Value {
    let member = cluster.member();
    let id = format!("{:x}", member.id);
    let path = format!("/0/members/{id}");
    let attributes = serde_json::json!({"peerURLs": member.peer_urls}).to_string();
    let file = node(&format!("{path}/raftAttributes"), &attributes, None);
    let member = directory(&path, "raftAttributes", file);
    directory("/0", "members", directory("/0/members", &id, member))
}

/// Builds a v2 directory node with one child.
fn directory(path: &str, name: &str, child: serde_json::Value) -> serde_json::Value {
    node(path, "", Some(BTreeMap::from([(name, child)])))
}

/// Builds a v2 node: a directory if `children` is given, and a key otherwise.
fn node(
    path: &str,
    value: &str,
    children: Option<BTreeMap<&str, serde_json::Value>>,
) -> serde_json::Value {
    serde_json::json!({
        "Path": path,
        "CreatedIndex": 1,
        "ModifiedIndex": 1,
        "ExpireTime": NEVER,
        "Value": value,
        "Children": children,
    })
}
