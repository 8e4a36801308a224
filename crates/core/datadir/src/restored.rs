//! Writes the files for a member of a restored cluster: a checkpoint, then a WAL with one entry per
//! member.
//!
//! Invariants:
//! - All members of one restored cluster get the same log, wherever they are restored. Its index,
//!   term and entries match those of etcd's etcdutl.
//! - Restores of different states get different WALs, so their files cannot be mixed.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quoin_raft::{ConfState, Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{CheckpointId, Member, Store};
use quoin_vfs::{FileSystem, OpenMode, Threshold};
use quoin_wal::{Wal, WalMetadata, WalOptions};

use crate::DataDir;
use crate::error::{RecoverError, io_error};
use crate::files::create_durably;
use crate::lineage;

/// Buffer size for checksumming the checkpoint.
const READ_BYTES: Threshold = Threshold::new("datadir: checksum buffer", 256 << 10, 100);

/// Writes the checkpoint of a store restored with [`Store::into_new_cluster`]. Gives it a new
/// history ID first, so that peers with other data are rejected.
///
/// # Errors
/// Fails on an I/O error.
pub fn write_store(
    fs: &dyn FileSystem,
    dir: &DataDir,
    store: &mut Store,
) -> Result<(), RecoverError> {
    create_durably(fs, &dir.store()).map_err(io_error(&dir.store()))?;
    store.start_history();
    let conf = store.view().conf();
    store.checkpoint(conf).write(fs, &dir.store())?;
    Ok(())
}

/// Writes the WAL that continues the checkpoint from [`write_store`].
///
/// # Errors
/// Fails if a WAL already exists, or on an I/O error.
pub fn write_log(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    options: &WalOptions,
    metadata: WalMetadata,
    members: &[Member],
) -> Result<(), RecoverError> {
    let (state, entries) = first_entries(members);
    let voters = members.iter().map(|member| NodeId(member.id)).collect();
    let conf = ConfState { voters, learners: Vec::new() };
    let meta = SnapshotMeta { index: state.commit, term: state.term, conf };

    // The checkpoint holds the checksums of its segments, so this covers the values too.
    let store = dir.store();
    let checkpoint = CheckpointId { index: meta.index.0 }.path(&store);
    let digest = checksum(fs.as_ref(), &checkpoint).map_err(io_error(&checkpoint))?;

    let parent = dir.wal().parent().map(Path::to_owned).unwrap_or_default();
    create_durably(fs.as_ref(), &parent).map_err(io_error(&parent))?;
    let mut wal = Wal::create(Arc::clone(fs), &dir.wal(), &metadata, options)?;
    wal.append(None, &entries)?;
    // A snapshot record is valid only once a later hard state commits its index.
    wal.append_restored(&meta, digest)?;
    wal.append(Some(&state), &[])?;
    wal.sync()?;

    lineage::write(fs.as_ref(), &store, meta.index, wal.position()).map_err(io_error(&store))
}

/// Returns the initial entries of a new or restored cluster, one addition per member, and the hard
/// state that commits them in term 1.
pub(crate) fn first_entries(members: &[Member]) -> (HardState, Vec<Entry>) {
    // Sort the members: each member's flags may list them in a different order, but all logs must
    // start with the same entries.
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by_key(|member| member.id);

    let commit = Index(members.len() as u64);
    let entries = (1..).zip(members).map(|(index, member)| addition(index, member));
    (HardState { term: Term(1), vote: NodeId::NONE, commit }, entries.collect())
}

/// Returns a term 1 entry at `index` that adds `member` as a voter.
#[must_use]
pub fn addition(index: u64, member: &Member) -> Entry {
    let data = crate::convert::addition(member);
    Entry { kind: EntryKind::ConfChange, term: Term(1), index: Index(index), data }
}

/// Returns the CRC-32C of a file.
fn checksum(fs: &dyn FileSystem, path: &Path) -> io::Result<u32> {
    let file = fs.open(path, OpenMode::Read)?;
    let len = file.len()?;

    let mut buffer = vec![0; READ_BYTES.value()];
    let mut sum = 0;
    for offset in (0..len).step_by(buffer.len()) {
        let rest = usize::try_from(len - offset).unwrap_or(usize::MAX);
        let part = &mut buffer[..READ_BYTES.cap(rest)];
        file.read_exact_at(part, offset)?;
        sum = crc32c::crc32c_append(sum, part);
    }
    Ok(sum)
}
