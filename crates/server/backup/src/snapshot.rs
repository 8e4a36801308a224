//! Backup snapshots: an etcd database file split into parts, plus a manifest that is written last.
//!
//! A snapshot is staged in a local file before the upload. The server therefore pins the old state
//! only for the duration of a local write, however slow the object store is.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::digest;
use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::history::HistoryId;
use quoin_store::{AppliedEntry, ClusterReplay, DbExport, DbImport, SnapFile, Store, View};
use quoin_vfs::{FileSystem, OpenMode};

use crate::clock::Timestamp;
use crate::error::Error;
use crate::names::{Point, TimelineId};
use crate::repository::Repository;
use crate::scratch::{Scratch, failed};

const PART_BYTES: u64 = 4 << 20;
/// Number of keys read per page when computing a digest. It is small because each value can be
/// megabytes long.
const DIGEST_PAGE_KEYS: i64 = 16;
/// The file names differ because a state loaded from the received file can be exported while that
/// file is in use.
const RECEIVED: &str = "received.db";
const EXPORTED: &str = "exported.db";

/// A snapshot staged in a scratch directory.
#[derive(Debug)]
pub struct SnapshotFile {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    pub(crate) point: Point,
    pub(crate) manifest: Manifest,
}

/// Snapshot metadata that is not in the database file. This protobuf message is the payload of the
/// manifest object.
#[derive(Clone, Message)]
pub(crate) struct Manifest {
    #[prost(uint64, tag = "1")]
    database_bytes: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    /// See [`digest()`].
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) digest: Vec<u8>,
    /// The v2 store as JSON. Empty if the server does not expose it.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) v2_store: Bytes,
    // Tag 5 is reserved: older manifests have a learner limit there.
    /// The running WAL checksum at the snapshot's index, if the WAL still contained that entry.
    #[prost(fixed32, optional, tag = "6")]
    pub(crate) log_checksum: Option<u32>,
    /// The text of a [`HistoryId`]. Empty for etcd and in older manifests.
    #[prost(string, tag = "7")]
    history: String,
    /// The members' names by ID, for display. Empty in older manifests.
    #[prost(btree_map = "uint64, string", tag = "8")]
    pub(crate) member_names: BTreeMap<u64, String>,
}

impl SnapshotFile {
    /// Exports `view` to a file in the scratch directory.
    ///
    /// # Errors
    /// Fails if the state cannot be read or the file cannot be written.
    pub fn from_view(scratch: &Scratch, view: &View) -> Result<Self, Error> {
        let AppliedEntry { index, term } = view.applied();
        let point = Point { time: Timestamp::now(), index, revision: view.revision() };

        let export = DbExport::with_v2(view.clone(), &view.conf()).map_err(Error::local)?;
        scratch.check_space(export.file_bytes())?;

        let manifest = Manifest {
            database_bytes: export.file_bytes(),
            term,
            digest: digest(view)?,
            v2_store: view.v2().to_json().into(),
            log_checksum: None,
            history: view.history_id().to_string(),
            member_names: member_names(view),
        };
        let path = scratch.write(EXPORTED, export.map(|chunk| chunk.map_err(Error::local)))?;
        Ok(Self { fs: Arc::clone(scratch.fs()), path, point, manifest })
    }

    /// Saves a database streamed from a server that has applied at least index `applied`.
    ///
    /// # Errors
    /// Fails if the stream is incomplete or the file cannot be written.
    pub fn from_stream(
        scratch: &Scratch,
        applied: u64,
        chunks: impl Iterator<Item = Result<Bytes, Error>>,
    ) -> Result<Self, Error> {
        let path = scratch.write(RECEIVED, chunks)?;
        let time = Timestamp::now();
        let fs = Arc::clone(scratch.fs());
        let file_bytes = fs.open(&path, OpenMode::Read).and_then(|file| file.len());

        let import = DbImport::read(fs.as_ref(), &path).map_err(Error::local)?;
        let import = import.with_min_index(applied);
        let index = import.index();
        let term = import.term().unwrap_or(0);
        let view = import.into_loaded(term).store.view();

        let manifest = Manifest {
            database_bytes: file_bytes.map_err(|error| failed(&path, &error))?,
            term,
            digest: digest(&view)?,
            member_names: member_names(&view),
            ..Manifest::default()
        };
        let point = Point { time, index, revision: view.revision() };
        Ok(Self { fs, path, point, manifest })
    }

    /// Uploads the parts, then the manifest. Returns the total stored size in bytes.
    pub(crate) fn upload(&self, repository: &Repository, id: TimelineId) -> Result<u64, Error> {
        let io = |error| failed(&self.path, &error);
        let file = self.fs.open(&self.path, OpenMode::Read).map_err(io)?;

        let mut part = Vec::new();
        let mut stored_bytes = 0;
        for number in 0..self.manifest.parts() {
            let offset = number * PART_BYTES;
            let length = PART_BYTES.min(self.manifest.database_bytes - offset);
            part.resize(length as usize, 0);
            file.read_exact_at(&mut part, offset).map_err(io)?;
            stored_bytes += repository.put(&id.part(self.point, number), &part)?;
        }

        let manifest = self.manifest.encode_to_vec();
        stored_bytes += repository.put(&id.manifest(self.point), &manifest)?;
        Ok(stored_bytes)
    }

    /// Verifies a snapshot by reading all its objects, which checks their hashes.
    pub(crate) fn check(repository: &Repository, id: TimelineId, at: Point) -> Result<(), Error> {
        let parts = Manifest::read(repository, id, at)?.parts();
        let names = (0..parts).map(|number| id.part(at, number));
        repository.read_all(names).try_for_each(|part| part.map(drop))
    }

    pub(crate) fn download(
        repository: &Repository,
        scratch: &Scratch,
        id: TimelineId,
        point: Point,
    ) -> Result<Self, Error> {
        let manifest = Manifest::read(repository, id, point)?;
        scratch.check_space(manifest.database_bytes)?;

        let names = (0..manifest.parts()).map(|number| id.part(point, number));
        let path = scratch.write(RECEIVED, repository.read_all(names))?;
        Ok(Self { fs: Arc::clone(scratch.fs()), path, point, manifest })
    }

    /// Loads the snapshot and checks it against the manifest. The returned store reads its values
    /// from the file.
    pub(crate) fn load(&self) -> Result<Store, String> {
        let Manifest { term, v2_store, .. } = &self.manifest;
        let import =
            DbImport::read(self.fs.as_ref(), &self.path).map_err(|error| error.to_string())?;
        let import = import.with_min_index(self.point.index);

        let mut store = if v2_store.is_empty() {
            import.into_loaded(*term).store
        } else {
            let snap_file = SnapFile { v2_store: v2_store.clone(), ..SnapFile::default() };
            import.into_loaded_with_exact_v2(*term, ClusterReplay::new(&snap_file)?)?.store
        };

        let found = digest(&store.view()).map_err(|error| error.to_string())?;
        if found != self.manifest.digest || store.applied().index != self.point.index {
            return Err("it differs from the state that was saved".to_owned());
        }

        store.set_history_id(self.manifest.history_id());
        Ok(store)
    }
}

impl Manifest {
    pub(crate) fn read(repository: &Repository, id: TimelineId, at: Point) -> Result<Self, Error> {
        let name = id.manifest(at);
        let payload = repository.read(&name)?;
        Self::decode(payload).map_err(|_| Error::corrupt(name, "is not a valid manifest"))
    }

    pub(crate) fn history_id(&self) -> HistoryId {
        self.history.parse().unwrap_or_default()
    }

    fn parts(&self) -> u64 {
        self.database_bytes.div_ceil(PART_BYTES)
    }
}

fn member_names(view: &View) -> BTreeMap<u64, String> {
    view.membership().members().map(|member| (member.id, member.name.clone())).collect()
}

/// Returns the SHA-256 hash of the revision and of all live keys with their values, revisions and
/// leases. Unlike etcd's `HashKV`, the result does not depend on compaction progress.
pub(crate) fn digest(view: &View) -> Result<Vec<u8>, Error> {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(&view.revision().to_be_bytes());

    // The range from "\0" to "\0" covers all keys.
    let mut page = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        limit: DIGEST_PAGE_KEYS,
        ..RangeRequest::default()
    };
    loop {
        let keys = view.range(&page).map_err(Error::local)?.kvs;
        let Some(last) = keys.last() else { return Ok(hash.finish().as_ref().to_vec()) };

        for key in &keys {
            hash.update(&key.encode_length_delimited_to_vec());
        }
        // Continue at the smallest key after the last one.
        page.key = [last.key.as_ref(), &[0]].concat().into();
    }
}
