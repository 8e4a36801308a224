//! Loads a store from a checkpoint file.

use std::path::Path;

use bytes::Bytes;
use quoin_api::etcdserverpb::AlarmMember;
use quoin_api::history::HistoryId;
use quoin_vfs::FileSystem;

use super::blocks::BlockReader;
use super::format::{
    AUTH_SINCE, CheckpointForm, DEFERRED_SINCE, DELETE, END, HISTORY_SINCE, LEASE, MAGIC, PUT,
    V2_SINCE, WITNESS_SINCE,
};
use super::{auth, decode_index, v2};
use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::cluster::ClusterMetadata;
use crate::file_error::CheckpointError;
use crate::history::segment::{Segment, SegmentEntry};
use crate::history::{History, SegmentList};
use crate::index::{IndexBuilder, KeyChange, KeyState, LoadedIndex};
use crate::kv::{FIRST_REVISION, Kv, NEVER_COMPACTED};
use crate::lease::Leases;
use crate::membership::{ClusterVersion, Downgrade, Member, Membership, StoredConfState, Witness};
use crate::record;
use crate::revision::{MAX_REVISION, Revision};
use crate::store::Store;
use crate::tree::TreeValue;

/// The typical size in bytes of a key or a change in a row.
const CHANGE_BYTES: usize = 12;

/// A store loaded from disk, with its Raft position.
#[derive(Debug)]
pub struct LoadedStore {
    /// The restored store.
    pub store: Store,
    /// Index of the last applied entry.
    pub index: u64,
    /// Term of the last applied entry.
    pub term: u64,
    /// Voters and learners as of that entry.
    pub conf: StoredConfState,
}

/// Loads the checkpoint at `path`. Rejects the entire file if any part is invalid.
pub(super) fn load(fs: &dyn FileSystem, path: &Path) -> Result<LoadedStore, CheckpointError> {
    load_with(fs, path, Segment::open)
}

/// As [`load`], but accepts segments that are corrupt or missing.
pub(crate) fn load_unchecked(
    fs: &dyn FileSystem,
    path: &Path,
) -> Result<LoadedStore, CheckpointError> {
    load_with(fs, path, |fs, dir, entry| {
        let error = match Segment::open(fs, dir, entry) {
            Ok(segment) => return Ok(segment),
            Err(error) => error,
        };

        // Record the validation error in the segment, so that it can be reported later.
        let segment = Segment::open_unchecked(fs, dir, entry.number)?;
        segment.record_error(error);
        Ok(segment)
    })
}

/// Loads all state except the keys. The rest of the file may be corrupt.
pub(crate) fn load_head(fs: &dyn FileSystem, path: &Path) -> Result<Store, CheckpointError> {
    head(&mut BlockReader::open(fs, path)?).map(|(loaded, _)| loaded.store)
}

/// Loads the checkpoint at `path`. `open` opens each of its segments, and so decides whether a
/// corrupt or missing one is an error.
fn load_with(
    fs: &dyn FileSystem,
    path: &Path,
    open: fn(&dyn FileSystem, &Path, SegmentEntry) -> Result<Segment, CheckpointError>,
) -> Result<LoadedStore, CheckpointError> {
    let mut content = BlockReader::open(fs, path)?;
    let file_bytes = content.file_bytes();
    let (mut loaded, version) = head(&mut content)?;

    let Store { kv, leases, .. } = &mut loaded.store;
    let (index_of_keys, history) = match CheckpointForm::of_version(version) {
        CheckpointForm::Index => {
            // Segments are in the same directory as the index file.
            let dir = path.parent().unwrap_or(Path::new(""));
            let newest = kv.revision;
            let compacted = kv.compacted;
            let source = decode_index::IndexFile { fs, dir, version, newest, compacted };
            decode_index::load(&mut content, source, leases, |entry| open(fs, dir, entry))?
        }
        CheckpointForm::WholeState => {
            let (history, rows) = records(&mut content, kv.revision)?;
            (build_index(rows, leases), history)
        }
    };

    // Verify the trailer before using any data, because the file may be truncated.
    content.finish()?;
    *kv = Kv::restored(index_of_keys, history, kv.revision, kv.compacted);
    loaded.store.checkpoint_bytes = file_bytes;
    Ok(loaded)
}

/// Verifies the checkpoint at `path` and its key files without building the key index, and returns
/// its segments. Calls `pace` with the approximate size of each row.
pub(super) fn verify(
    fs: &dyn FileSystem,
    path: &Path,
    pace: &mut dyn FnMut(usize),
) -> Result<SegmentList, CheckpointError> {
    let mut content = BlockReader::open(fs, path)?;
    let (LoadedStore { store, .. }, version) = head(&mut content)?;
    if CheckpointForm::of_version(version) == CheckpointForm::WholeState {
        load(fs, path)?;
        return Ok(SegmentList::default());
    }

    let dir = path.parent().unwrap_or(Path::new(""));
    let Kv { revision, compacted, .. } = store.kv;
    let source = decode_index::IndexFile { fs, dir, version, newest: revision, compacted };
    let open = |entry| Segment::open(fs, dir, entry);
    let sink: &mut decode_index::KeySink<'_> =
        &mut |_, _, locations| pace(CHANGE_BYTES * (1 + locations.len()));
    let segments = decode_index::read(&mut content, source, open, sink)?;
    content.finish()?;
    Ok(segments)
}

/// Reads the format version of the checkpoint at `path`.
pub(super) fn format(fs: &dyn FileSystem, path: &Path) -> Result<u32, CheckpointError> {
    head(&mut BlockReader::open(fs, path)?).map(|(_, version)| version)
}

/// Reads all state except the keys, and returns it with the format version.
fn head(content: &mut BlockReader) -> Result<(LoadedStore, u32), CheckpointError> {
    if content.array()? != *MAGIC {
        return Err(content.corrupt("not a checkpoint"));
    }
    let version = content.u32()?;
    // Accept older versions, so that an upgraded member can start from its existing files.
    // Version 9 does not exist.
    if !matches!(version, 1..=8 | 10..=14) {
        return Err(CheckpointError::Version { path: content.path().to_owned(), version });
    }

    let index = content.u64()?;
    let term = content.u64()?;
    let conf = StoredConfState {
        voters: content.list(BlockReader::u64)?,
        learners: content.list(BlockReader::u64)?,
    };

    let revision = content.i64()?;
    let compacted = content.i64()?;
    // Range and compaction code relies on `compacted <= revision`.
    if !(FIRST_REVISION..=MAX_REVISION).contains(&revision)
        || !(NEVER_COMPACTED..=revision).contains(&compacted)
    {
        return Err(content.corrupt("an invalid current or compact revision"));
    }

    let mut membership = membership(content)?;
    if version >= DEFERRED_SINCE {
        membership.deferred = content.list(member)?;
    }

    // An optional number is stored as a list of at most one.
    let mut history_id = HistoryId::UNKNOWN;
    let mut has_witness = version >= WITNESS_SINCE;
    if version >= HISTORY_SINCE {
        history_id.origin = content.list(BlockReader::u64)?.pop();
        history_id.name = content.list(BlockReader::u64)?.pop();
        has_witness = content.bool()?;
    }
    if has_witness {
        let url = content.text()?;
        let record = content.list(BlockReader::u64)?.pop();
        membership.witness = Some(Witness { url, record });
    }

    let mut alarms = Alarms::default();
    for alarm in content.list(alarm)? {
        alarms.raise(alarm);
    }
    let auth = if version >= AUTH_SINCE { auth::read(content)? } else { Auth::default() };
    let leases = leases(content)?;

    // The v2 store also lists the members, for v2 API clients. Both copies must exist before any
    // membership entry is applied.
    let cluster = if version >= V2_SINCE {
        ClusterMetadata::from_parts(membership, v2::read(content)?)
    } else {
        ClusterMetadata::from_membership(membership)
    };

    let kv = Kv::restored(LoadedIndex::default(), History::default(), revision, compacted);
    let mut store = Store::restored(index, term, kv, leases, alarms, auth, cluster);
    store.history_id = history_id;
    Ok((LoadedStore { store, index, term, conf }, version))
}

fn membership(content: &mut BlockReader) -> Result<Membership, CheckpointError> {
    let mut membership = Membership::default();
    for member in content.list(member)? {
        membership.members.insert(member.id, member);
    }
    membership.removed = content.list(BlockReader::u64)?.into_iter().collect();

    if content.bool()? {
        let major = content.u64()?;
        let minor = content.u64()?;
        let patch = content.u64()?;
        membership.version = Some(ClusterVersion { major, minor, patch });
    }
    if content.bool()? {
        membership.downgrade = Downgrade { target_version: Some(content.text()?) };
    }
    Ok(membership)
}

fn member(content: &mut BlockReader) -> Result<Member, CheckpointError> {
    Ok(Member {
        id: content.u64()?,
        is_learner: content.bool()?,
        name: content.text()?,
        peer_urls: content.list(BlockReader::text)?,
        client_urls: content.list(BlockReader::text)?,
    })
}

fn alarm(content: &mut BlockReader) -> Result<AlarmMember, CheckpointError> {
    Ok(AlarmMember { alarm: content.i32()?, member_id: content.u64()? })
}

/// Reads the leases, each as ID, TTL and remaining TTL. Loading the keys attaches them later.
fn leases(content: &mut BlockReader) -> Result<Leases, CheckpointError> {
    let mut leases = Leases::default();
    loop {
        match content.u8()? {
            END => return Ok(leases),
            LEASE => leases.restore(content.i64()?, content.i64()?, content.i64()?),
            _ => return Err(content.corrupt("an unknown tag in the lease list")),
        }
    }
}

/// The fields of a record that are needed to build the key index.
struct RecordRow {
    key: Bytes,
    change: KeyChange,
    created: i64,
    version: i64,
    lease: i64,
}

/// Reads a checkpoint's inline records into a history, and returns it with the rows from which the
/// key index is built. `newest` is the checkpoint's current revision.
fn records(
    content: &mut BlockReader,
    newest: i64,
) -> Result<(History, Vec<RecordRow>), CheckpointError> {
    let mut history = History::default();
    let mut rows = Vec::new();
    let mut last = Revision::default();
    loop {
        let tombstone = match content.u8()? {
            END => return Ok((history, rows)),
            PUT => false,
            DELETE => true,
            _ => return Err(content.corrupt("an unknown tag in the record list")),
        };
        let revision = Revision { main: content.i64()?, sub: content.u32()? };
        // The history and the index assume ascending revisions and do not check them again.
        if revision <= last || revision.main > newest {
            return Err(content.corrupt("a record out of order"));
        }
        last = revision;

        let bytes = content.bytes()?;
        let Some(pair) = record::decode(&bytes) else {
            return Err(content.corrupt("a record that is not canonical"));
        };
        if !record::is_valid_for(&bytes, &pair, revision.main, tombstone) {
            return Err(content.corrupt("a record that does not match its revision"));
        }

        rows.push(RecordRow {
            key: pair.key,
            change: KeyChange { revision, tombstone },
            created: pair.create_revision,
            version: pair.version,
            lease: pair.lease,
        });
        history.append(revision, tombstone, bytes);
    }
}

/// Builds the key index from `rows`, which are in revision order, and attaches keys to leases.
fn build_index(mut rows: Vec<RecordRow>, leases: &mut Leases) -> LoadedIndex {
    // The stable sort keeps each key's changes in revision order.
    rows.sort_by(|left, right| left.key.cmp(&right.key));

    let mut builder = IndexBuilder::new();
    for changes in rows.chunk_by(|left, right| left.key == right.key) {
        let mut state = KeyState::default();
        for RecordRow { change, created, version, lease, .. } in changes {
            state.restore(*change, *created, *version, *lease);
        }

        let key = &changes[0].key;
        if state.is_live() && state.latest.lease != 0 {
            leases.attach(state.latest.lease, key);
        }
        builder.push(key.to_vec(), state);
    }
    builder.finish()
}
