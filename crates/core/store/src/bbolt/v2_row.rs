//! Embeds the v2 store in a row of the `meta` bucket, so that a snapshot contains all data.
//!
//! | bytes | content |
//! |---|---|
//! | 8 + 8 | index and revision of the file, big-endian |
//! | n | the protobuf message `Nodes`; in version 1, etcd's JSON, which starts with `{` |
//!
//! In version 3, a zero byte precedes the message, and the message continues in the values of the
//! bucket `quoinV2Nodes`. `member/snap/db` has that form, so that a change rewrites only one page.
//!
//! The JSON form is read but never written: it replaces bytes that are not UTF-8, and it includes
//! recent events with their values, which the quota does not count.
//!
//! etcd ignores the row and preserves it when it restores the database. The index and revision
//! reveal whether the row has become stale.

use bytes::Bytes;
use prost::Message;

use super::export::DbExport;
use super::export_error::ExportError;
use super::rows::{DbRow, DbRows};
use crate::membership::StoredConfState;
use crate::v2::{V2Event, V2Row, V2Store};
use crate::view::View;

pub(super) const V2_STORE: &[u8] = b"quoinV2Store";
pub(super) const V2_NODES: &str = "quoinV2Nodes";
/// The first byte of version 3. No protobuf message starts with it.
pub(super) const CONTINUED: u8 = 0;
/// A path can be longer than a key. Nodes share a row if this much of their paths is equal.
const NODE_KEY_BYTES: usize = quoin_bbolt::KEY_BYTES_MAX - 1;

/// The v2 store without its events and statistics.
#[derive(Message)]
struct Nodes {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(message, repeated, tag = "2")]
    nodes: Vec<StoredNode>,
}

#[derive(Message)]
struct StoredNode {
    #[prost(bytes = "bytes", tag = "1")]
    path: Bytes,
    #[prost(uint64, tag = "2")]
    created_index: u64,
    #[prost(uint64, tag = "3")]
    modified_index: u64,
    #[prost(int64, optional, tag = "4")]
    expiration_ns: Option<i64>,
    /// Absent for a directory.
    #[prost(bytes = "bytes", optional, tag = "5")]
    value: Option<Bytes>,
}

impl DbExport {
    /// Like [`Self::new`], but also embeds the v2 keys, users and roles if the v2 API has been
    /// used.
    ///
    /// # Errors
    /// Fails if a row exceeds the limits of the format.
    pub fn with_v2(view: View, conf: &StoredConfState) -> Result<Self, ExportError> {
        Self::from_rows(DbRows::with_v2(view, conf))
    }
}

impl DbRows {
    /// Like `new`, but if the v2 store has been used, embeds it in a `meta` row that etcd ignores.
    pub(super) fn with_v2(view: View, conf: &StoredConfState) -> Self {
        let mut rows = Self::new(view.clone(), conf);
        if view.v2().is_used() {
            let nodes = view.v2().rows(None).map(StoredNode::from).collect();
            rows.extra_meta = Some(meta_row(&view, &[], nodes));
        }
        rows
    }

    /// Returns the rows of a file that also has the [`node_rows`], and whose last finished
    /// compaction is `finished`.
    pub(super) fn for_update(view: &View, finished: i64) -> Self {
        let mut rows = Self::new(view.clone(), &view.conf());
        rows.finished = finished;
        rows.extra_meta = view.v2().is_used().then(|| meta_row(view, &[CONTINUED], Vec::new()));
        rows
    }
}

impl From<V2Row> for StoredNode {
    fn from(V2Row { path, created_index, modified_index, expiration_ns, value }: V2Row) -> Self {
        Self { path, created_index, modified_index, expiration_ns, value }
    }
}

fn meta_row(view: &View, version: &[u8], nodes: Vec<StoredNode>) -> (&'static [u8], Bytes) {
    let mut row = row_header(view.applied().index, view.revision());
    row.extend(version);
    row.extend(Nodes { index: view.v2().index(), nodes }.encode_to_vec());
    (V2_STORE, row.into())
}

/// Returns the key of the row that has the node with `node_key`.
pub(super) fn row_key(node_key: &[u8]) -> Vec<u8> {
    // The root's key is empty, which bbolt does not allow.
    [b"/", &node_key[..node_key.len().min(NODE_KEY_BYTES)]].concat()
}

/// Returns the rows of the bucket `quoinV2Nodes` from the key `from` on. An unused v2 store has
/// none.
pub(super) fn node_rows<'a>(view: &'a View, from: &[u8]) -> impl Iterator<Item = DbRow> + use<'a> {
    let is_used = view.v2().is_used();
    let nodes = view.v2().keyed_rows(from.get(1..).unwrap_or_default());
    let nodes = nodes.take_while(move |_| is_used);
    let keyed = nodes.map(|(key, row)| (row_key(&key), StoredNode::from(row)));

    let mut keyed = keyed.peekable();
    std::iter::from_fn(move || {
        let (key, first) = keyed.next()?;
        let mut nodes = vec![first];
        while let Some((_, node)) = keyed.next_if(|(next, _)| *next == key) {
            nodes.push(node);
        }
        let value = Nodes { index: 0, nodes }.encode_to_vec().into();
        Some(DbRow { bucket: V2_NODES, key: key.into(), value })
    })
}

/// Returns the payload of the v2 store row, or `None` if the database has changed since the row was
/// written.
pub(super) fn current_content(row: &Bytes, index: u64, revision: i64) -> Option<Bytes> {
    row.strip_prefix(row_header(index, revision).as_slice()).map(|content| row.slice_ref(content))
}

/// Builds a v2 store from a row's payload, taking the event history and statistics from `rest`.
pub(super) fn decode(content: Bytes, rest: &V2Store) -> Result<V2Store, String> {
    // Version 1 of the row is etcd's JSON, which has its own events and statistics.
    if content.starts_with(b"{") {
        return V2Store::from_json(&content);
    }

    // Decoding from a slice copies the bytes, so a single key cannot pin the whole row in memory.
    let Nodes { index, nodes } = Nodes::decode(&content[..]).map_err(|error| error.to_string())?;
    let row = |StoredNode { path, created_index, modified_index, expiration_ns, value }| V2Row {
        path,
        created_index,
        modified_index,
        expiration_ns,
        value,
    };

    let rest = rest.view();
    let history = rest.history().map(|event| V2Event::clone(event)).collect();
    V2Store::restored(index, rest.stats(), nodes.into_iter().map(row), history)
}

/// Returns the prefix of the v2 store's row: the database's applied index and revision. etcd keeps
/// the row without updating it, so a mismatch shows that the row is stale.
fn row_header(index: u64, revision: i64) -> Vec<u8> {
    [index.to_be_bytes(), revision.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoin_api::etcdserverpb::{InternalRaftRequest, Request};
    use quoin_vfs::{FileSystem, MemFs};

    use super::*;
    use crate::{ClusterReplay, DbImport, EntryData, SnapFile, Store};

    fn put(store: &mut Store, path: &'static [u8], value: Vec<u8>) {
        let (method, path, val) = ("PUT".to_owned(), Bytes::from_static(path), value.into());
        let v2 = Some(Request { method, path, val, ..Request::default() });
        let entry = Bytes::from(InternalRaftRequest { v2, ..Default::default() }.encode_to_vec());
        store.apply(store.applied().index + 1, 1, EntryData::Normal(&entry)).unwrap();
    }

    fn export(store: &Store) -> DbExport {
        DbExport::with_v2(store.view(), &store.view().conf()).unwrap()
    }

    fn rows(store: &Store) -> Vec<V2Row> {
        store.view().v2().rows(None).collect()
    }

    #[test]
    fn non_utf8_keys_and_values_are_preserved() {
        let (mut store, fs, path) = (Store::new(), MemFs::new(), Path::new("db"));
        put(&mut store, b"/1/\xff", vec![0xff, 0xfe]);
        put(&mut store, b"/1/\xfe", Vec::new());
        assert_eq!(rows(&store).iter().filter(|row| row.value.is_some()).count(), 2);
        let chunks: Vec<Bytes> = export(&store).map(Result::unwrap).collect();
        fs.create(path).unwrap().write_at(&chunks.concat(), 0).unwrap();
        let import = || DbImport::read(&fs, path).unwrap();
        assert_eq!(rows(&import().into_loaded_with_v2(1).unwrap().store), rows(&store));

        // A continuous backup restores the event history from etcd's JSON.
        let json = SnapFile { v2_store: store.view().v2().to_json().into(), ..SnapFile::default() };
        let found = ClusterReplay::new(&json).unwrap();
        let restored = import().into_loaded_with_exact_v2(1, found).unwrap().store;
        assert_eq!(rows(&restored), rows(&store));
        assert_eq!(restored.view().v2().history().count(), store.view().v2().history().count());
    }

    #[test]
    fn overwritten_values_take_no_space() {
        let mut store = Store::new();
        (0..20).for_each(|_| put(&mut store, b"/1/k", vec![b'x'; 100_000]));
        assert!((100_000..200_000).contains(&export(&store).file_bytes()));
    }

    #[test]
    fn version_1_stays_readable() {
        let mut store = Store::new();
        put(&mut store, b"/1/k", b"v".to_vec());
        let decoded = decode(store.view().v2().to_json().into(), &V2Store::new()).unwrap();
        assert_eq!(Vec::from_iter(decoded.view().rows(None)), rows(&store));
    }
}
