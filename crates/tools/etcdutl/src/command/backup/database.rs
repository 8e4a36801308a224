//! Writes the database of a data directory copy, replacing the old members with the new one.
//!
//! | bucket | content in the copy |
//! |---|---|
//! | `members` | the new member |
//! | `members_removed`, `cluster` | empty |
//! | `meta` | unchanged, except that `confState`, if present, lists the new member |
//! | all others | unchanged, including rows unknown to this release |

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quoin_bbolt::{BboltError, BucketRow, Db, Layout, WriteError};
use quoin_raft::{Index, Term};
use quoin_store::{DbExport, View};
use quoin_vfs::{FileSystem, Lock};

use super::members::NewCluster;
use crate::database::{DatabaseError, META, bucket_rows, buckets};

const CLUSTER: &str = "cluster";
const KEY: &str = "key";
const MEMBERS: &str = "members";
const MEMBERS_REMOVED: &str = "members_removed";
const CONF_STATE: &str = "confState";
const CONSISTENT_INDEX: &str = "consistent_index";
const TERM: &str = "term";

/// The source of the v3 keys in the copy.
pub(super) enum Database {
    /// No v3 keys are copied.
    Empty,
    /// An etcd database file.
    File {
        path: PathBuf,
        /// Keeps the file from changing until it has been copied.
        _lock: Box<dyn Lock>,
    },
    /// The recovered state of a quoin member.
    State(Box<View>),
}

/// Returns the consistent index of an etcd database, or 0 if it has none.
pub(super) fn index(fs: &dyn FileSystem, path: &Path) -> Result<u64, String> {
    let read = || -> Result<Option<Bytes>, BboltError> {
        let db = Db::open(fs, path)?;
        let meta = db.bucket(META.as_bytes())?;
        meta.map_or(Ok(None), |meta| meta.get(CONSISTENT_INDEX.as_bytes()))
    };
    let Some(value) = read().map_err(|error| error.to_string())? else { return Ok(0) };
    let bytes = value.as_ref().try_into();
    let bytes = bytes.map_err(|_| format!("{} has an invalid consistent index", path.display()))?;
    Ok(u64::from_be_bytes(bytes))
}

/// Returns the chunks of a database that has no keys, at the given log index and term.
pub(super) fn empty(
    index: Index,
    term: Term,
    cluster: &NewCluster,
) -> Result<Vec<Result<Bytes, String>>, String> {
    let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let rows = [
        member_row(cluster),
        row(META, CONF_STATE, Bytes::from(conf_state(cluster))),
        row(META, CONSISTENT_INDEX, number(index.0)),
        row(META, TERM, number(term.0)),
    ];
    // etcd creates missing buckets, but a file without a `key` bucket is not recognized as a
    // database.
    let names = [CLUSTER, KEY, MEMBERS, MEMBERS_REMOVED, META];
    let layout: Result<Layout, WriteError> = Layout::of(&names, rows.iter().cloned().map(Ok));
    let layout = layout.map_err(|error| error.to_string())?;
    let chunks = layout.write(rows.into_iter().map(Ok));
    Ok(chunks.map(|chunk: Result<Bytes, WriteError>| chunk.map_err(|e| e.to_string())).collect())
}

/// Streams a copy of the database at `path`, with its membership replaced, to `write`.
pub(super) fn copy(
    fs: &dyn FileSystem,
    path: &Path,
    cluster: &NewCluster,
    write: impl FnOnce(&mut dyn Iterator<Item = Result<Bytes, String>>) -> Result<(), String>,
) -> Result<(), String> {
    let db = Db::open(fs, path).map_err(|error| error.to_string())?;
    let names = names(&db)?;
    let refs: Vec<&str> = names.iter().map(String::as_str).collect();
    let layout =
        Layout::of(&refs, rows(&db, &names, cluster)).map_err(|DatabaseError(text)| text)?;
    let chunks = layout.write(rows(&db, &names, cluster));
    write(&mut chunks.map(|chunk| chunk.map_err(|DatabaseError(text)| text)))
}

/// Returns the chunks of a database exported from a quoin member's state, with its membership
/// replaced.
pub(super) fn from_view(
    view: &View,
    cluster: &NewCluster,
) -> Result<impl Iterator<Item = Result<Bytes, String>> + use<>, String> {
    let view = view.clone().with_members(vec![cluster.member()]);
    let export = DbExport::new(view, &cluster.conf()).map_err(|error| error.to_string())?;
    Ok(export.map(|chunk| chunk.map_err(|error| error.to_string())))
}

/// Returns the bucket names of the copy, in ascending order.
fn names(db: &Db) -> Result<Vec<String>, String> {
    let mut names = buckets(db)?;
    names.extend([MEMBERS.to_owned(), META.to_owned()]);
    names.sort();
    names.dedup();
    Ok(names)
}

/// Returns the rows of the copy, in ascending order.
fn rows<'a>(
    db: &'a Db,
    names: &'a [String],
    cluster: &'a NewCluster,
) -> impl Iterator<Item = Result<BucketRow<String>, DatabaseError>> + 'a {
    names.iter().flat_map(
        move |name| -> Box<dyn Iterator<Item = Result<BucketRow<String>, DatabaseError>> + 'a> {
            match name.as_str() {
                MEMBERS => Box::new(std::iter::once(Ok(member_row(cluster)))),
                CLUSTER | MEMBERS_REMOVED => Box::new(std::iter::empty()),
                META => match meta(db, cluster) {
                    Ok(rows) => Box::new(rows.into_iter().map(Ok)),
                    Err(error) => Box::new(std::iter::once(Err(error))),
                },
                name => Box::new(bucket_rows(db, name)),
            }
        },
    )
}

fn meta(db: &Db, cluster: &NewCluster) -> Result<Vec<BucketRow<String>>, DatabaseError> {
    let mut rows = BTreeMap::new();
    for row in bucket_rows(db, META) {
        let BucketRow { key, value, .. } = row?;
        rows.insert(key, value);
    }
    if let Some(value) = rows.get_mut(CONF_STATE.as_bytes()) {
        *value = Bytes::from(conf_state(cluster));
    }
    Ok(rows
        .into_iter()
        .map(|(key, value)| BucketRow { bucket: META.to_owned(), key, value })
        .collect())
}

fn conf_state(cluster: &NewCluster) -> String {
    format!("{{\"voters\":[{}],\"auto_leave\":false}}", cluster.node)
}

fn member_row(cluster: &NewCluster) -> BucketRow<String> {
    let member = cluster.member();
    row(MEMBERS, &format!("{:x}", member.id), Bytes::from(member.to_json(None)))
}

fn row(bucket: &str, key: &str, value: Bytes) -> BucketRow<String> {
    BucketRow { bucket: bucket.to_owned(), key: Bytes::copy_from_slice(key.as_bytes()), value }
}
