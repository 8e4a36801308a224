//! Rebuilds a corrupted member under its old ID, with an empty log.
//!
//! Once one file is corrupt, the remaining files cannot be trusted either. All of them are
//! quarantined, and the member starts with an empty log that the leader refills. The member does
//! not vote until the refill completes. [`Raft::is_refilling`](quoin_raft::Raft::is_refilling)
//! explains why.
//!
//! ```text
//! <data-dir>/member/rebuild          the rebuild marker: a rebuild is in progress
//! <data-dir>/member/rebuilt          empty file: an alarm from before the rebuild may be active
//! <data-dir>/member/wal.damaged/     the old WAL; next to the WAL directory if that is elsewhere
//! <data-dir>/member/store.damaged/   the old checkpoints
//! <data-dir>/member/snap.damaged/    the old etcd database and `.snap` files
//! <data-dir>/member/store/damage     the corruption marker: describes corruption found at runtime
//! <data-dir>/member/store/members    the member list, in case WAL and checkpoint are unreadable
//! ```
//!
//! The rebuild marker is text. Line 1 is the CRC-32C of the rest. Line 2 has the member ID, the
//! cluster ID and the latest known term, in hexadecimal. Each further line is a peer URL of another
//! member. The member list has the same format, with a member ID before each URL.
//!
//! Invariants:
//! - The rebuild marker is durable before any file is moved, and is removed only after the log is
//!   refilled. Every startup in between resumes the refill.
//! - The quarantined files are then renamed to `*.kept-<n>`, and only the operator deletes them. No
//!   member can prove that its peers have all their data. The [budget](crate::budget) bounds them.
//! - The WAL is the first directory to enter the quarantine, and the first to leave it. So
//!   `wal.damaged` distinguishes an unfinished rebuild from the leftovers of a finished one.
//!
//! Before starting a rebuild, the caller must verify that the cluster has a quorum without this
//! member.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use quoin_raft::{NodeId, SnapshotMeta, Term};
use quoin_store::{Checkpoint, EntryData, Member, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Wal, WalError, WalMetadata};
use thiserror::Error;

use crate::convert::meta_of;
use crate::files::{
    checked, is_empty_directory, keep, kept_versions, read_text, remove_file, sync_parent,
    with_checksum, with_suffix, write_text,
};
use crate::force_new_cluster::{MemberRole, members};
use crate::inventory::Phase;
use crate::{DataDir, Marker};

/// An error from starting, resuming or finishing a rebuild.
#[derive(Debug, Error)]
pub enum RebuildError {
    /// The WAL is locked by another process.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A file system operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// The identity and membership that can still be read from a corrupted member's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurvivingState {
    /// The member and cluster IDs, if known.
    pub metadata: Option<WalMetadata>,
    /// The latest known term.
    pub term: Term,
    /// The peer URLs of all members, by member ID. Empty if the membership is unknown.
    pub members: BTreeMap<u64, Vec<String>>,
    /// The members that are known to be learners.
    pub learners: BTreeSet<u64>,
}

/// The contents of the rebuild marker, which identify the member being rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebuild {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// The latest known term from before the corruption.
    pub term: Term,
    /// Peer URLs of other members.
    pub contacts: Vec<String>,
}

impl SurvivingState {
    /// Reads the identity and membership from the intact parts of the files in `dir`.
    #[must_use]
    pub fn read(fs: &dyn FileSystem, dir: &DataDir) -> Self {
        let log = quoin_wal::summarize_corrupt_log(fs, &dir.wal());
        // Distrust a WAL with mixed IDs: a rebuild under another member's ID would give it two
        // votes.
        let metadata = if log.is_mixed { None } else { log.metadata };
        let mut remains = Self { metadata, term: log.term, ..Self::default() };

        // Start with the member list, which may be the oldest source, and let newer sources
        // override it. Any source can be partial, such as a WAL that is corrupt among its initial
        // entries.
        if let Some((metadata, members)) = read_members(fs, dir) {
            remains.metadata = Some(metadata);
            remains.members = members;
        }

        let checkpoints = Checkpoint::list(fs, &dir.store()).unwrap_or_default();
        let mut newest_first = checkpoints.into_iter().rev();
        let loaded = newest_first.find_map(|id| Checkpoint::load(fs, &dir.store(), id).ok());
        let mut start = SnapshotMeta::default();
        if let Some(loaded) = loaded {
            start = meta_of(&loaded);
            remains.term = remains.term.max(Term(loaded.term));
            remains.add_members(&loaded.store);
        }

        // The WAL may have changes newer than any checkpoint. Skip those that fail to apply because
        // the start of the log is missing.
        let mut store = Store::new();
        for (index, entry) in (1..).zip(&log.conf_changes) {
            store.apply(index, entry.term.0, EntryData::ConfChange(&entry.data)).ok();
        }
        remains.add_members(&store);

        // `store` has skipped the removal of a member whose addition precedes the log.
        let roles = members(&start, &log.conf_changes);
        let before = members(&start, &[]);
        remains
            .members
            .retain(|id, _| roles.contains_key(&NodeId(*id)) || !before.contains_key(&NodeId(*id)));

        let learners = roles.into_iter().filter(|(_, role)| *role == MemberRole::Learner);
        remains.learners = learners.map(|(id, _)| id.0).collect();
        remains
    }

    fn add_members(&mut self, store: &Store) {
        let membership = store.membership();
        for member in membership.members() {
            self.members.insert(member.id, member.peer_urls.clone());
        }
        for removed in membership.removed() {
            self.members.remove(&removed);
        }
    }
}

impl Rebuild {
    /// Reads the rebuild marker. Returns `None` if no rebuild is in progress.
    ///
    /// If the marker is corrupt, or missing while the quarantined directories exist, the rebuild
    /// must still complete. The member's identity is then read from the WAL.
    ///
    /// # Errors
    /// Fails on an I/O error, or if no file identifies the member.
    pub fn read(fs: &dyn FileSystem, dir: &DataDir) -> Result<Option<Self>, RebuildError> {
        let path = Marker::Rebuild.path(dir);
        let failed = |source| RebuildError::Io { path: path.clone(), source };
        let bytes = read_text(fs, &path).map_err(failed)?;
        if let Some(marker) = bytes.as_deref().and_then(Self::decode) {
            return Ok(Some(marker));
        }
        if bytes.is_none() && !is_marker_lost(fs, dir).map_err(failed)? {
            return Ok(None);
        }

        // The old WAL may or may not have been quarantined yet.
        let logs = [quarantine_path(&dir.wal()), dir.wal()]
            .map(|wal| quoin_wal::summarize_corrupt_log(fs, &wal));
        let known = logs.iter().find_map(|log| Some((log.metadata?, log.term)));
        let unknown = || failed(io::Error::other("no file identifies the member to rebuild"));
        let (metadata, term) = known.ok_or_else(unknown)?;
        Ok(Some(Self { metadata, term, contacts: Vec::new() }))
    }

    /// Starts a rebuild by quarantining the member's files, so that the next startup refills an
    /// empty log.
    ///
    /// The other members must have a leader without this member. Otherwise the cluster may never
    /// elect one again.
    ///
    /// # Errors
    /// Fails if another process uses the files, or on an I/O error.
    pub fn start(&self, fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
        // A process running on these files would keep using them after the move.
        let _lock = Wal::lock(fs, &dir.wal())?;
        let path = Marker::Rebuild.path(dir);
        let is_rebuilding = fs.exists(&path).map_err(|source| failed(&path, source))?;
        if is_rebuilding {
            // Corruption occurred during a refill. The original files are already quarantined, so
            // discard the partial ones.
            for path in [dir.wal(), dir.store()] {
                discard(fs, &path).map_err(|source| failed(&path, source))?;
            }
            return Ok(());
        }

        clean_up(fs, dir)?;
        // Directories of unknown origin may already have the quarantine names. Preserve them.
        keep_quarantined(fs, dir)?;
        self.write_marker(fs, &path).map_err(|source| failed(&path, source))?;
        quarantine(fs, dir)
    }

    /// Completes a start of this rebuild that a crash interrupted.
    pub(crate) fn resume(&self, fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
        clean_up(fs, dir)?;

        let marker = Marker::Rebuild.path(dir);
        if !fs.exists(&marker).map_err(|source| failed(&marker, source))? {
            self.write_marker(fs, &marker).map_err(|source| failed(&marker, source))?;
        }

        // Write this before the refill completes, because completion may be detected only after
        // another restart.
        Marker::Rebuilt
            .set(fs, dir)
            .map_err(|source| failed(&Marker::Rebuilt.path(dir), source))?;
        quarantine(fs, dir)
    }

    fn write_marker(&self, fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
        write_text(fs, path, &self.encode())
    }

    /// Returns the text of the rebuild marker. The saved member list uses the same format.
    fn encode(&self) -> String {
        let WalMetadata { node, cluster } = self.metadata;
        let mut text = format!("{:x} {cluster:x} {:x}\n", node.0, self.term.0);
        for line in &self.contacts {
            text.push_str(line);
            text.push('\n');
        }
        with_checksum(&text)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let mut lines = checked(bytes)?.lines();
        let mut ids = lines.next()?.split(' ').map(number);
        let node = NodeId(ids.next()??);
        let cluster = ids.next()??;
        let term = Term(ids.next()??);
        let contacts = lines.map(str::to_owned).collect();
        Some(Self { metadata: WalMetadata { node, cluster }, term, contacts })
    }
}

/// Writes the member list, which a rebuild uses to find its peers if the WAL and checkpoints are
/// corrupt. Skips the write if the list is unchanged.
///
/// # Errors
/// Fails on an I/O error, which the caller need not treat as fatal.
pub fn save_member_list<'a>(
    fs: &dyn FileSystem,
    dir: &DataDir,
    metadata: WalMetadata,
    members: impl Iterator<Item = &'a Member>,
) -> io::Result<()> {
    let line = |member: &Member, url: &String| format!("{:x} {url}", member.id);
    let lines =
        members.flat_map(|member| member.peer_urls.iter().map(move |url| line(member, url)));
    // The list borrows the format of the rebuild marker, with a member ID before each URL.
    // It does not use the term.
    let list = Rebuild { metadata, term: Term::ZERO, contacts: lines.collect() };

    let path = dir.store().join(MEMBERS);
    let is_known =
        read_text(fs, &path).is_ok_and(|bytes| bytes == Some(list.encode().into_bytes()));
    if is_known || list.contacts.is_empty() { Ok(()) } else { list.write_marker(fs, &path) }
}

/// Returns the owner of the saved member list and the peer URLs by member ID, or `None` if it is
/// missing or unreadable. The list has the format of the rebuild marker.
pub(crate) fn read_members(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Option<(WalMetadata, BTreeMap<u64, Vec<String>>)> {
    let list = Rebuild::decode(&read_text(fs, &dir.store().join(MEMBERS)).ok()??)?;
    let mut members: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for line in &list.contacts {
        let (id, url) = line.split_once(' ')?;
        members.entry(u64::from_str_radix(id, 16).ok()?).or_default().push(url.to_owned());
    }
    Some((list.metadata, members))
}

/// Returns how far a rebuild from the peers has come, for a member that was not removed.
///
/// A rebuild moves the old directories aside (`Quarantining`), receives the data from the leader
/// (`Refilling`), and then renames the old files (`CleaningUp`).
pub(crate) fn phase(
    fs: &dyn FileSystem,
    dir: &DataDir,
    markers: &BTreeSet<Marker>,
) -> Result<Phase, RebuildError> {
    let count = |suffix| -> Result<usize, RebuildError> {
        let mut existing = 0;
        for name in directories(dir) {
            let path = with_suffix(&name, suffix);
            if fs.exists(&path).map_err(|source| failed(&path, source))? {
                existing += 1;
            }
        }
        Ok(existing)
    };

    let is_finishing = is_finishing(fs, dir).map_err(|source| failed(&dir.wal(), source))?;
    let has_leftovers = is_finishing
        || OLD_OUTCOMES.iter().any(|marker| markers.contains(marker))
        || count(REMOVED)? > 0;
    let Some(rebuild) = Rebuild::read(fs, dir)? else {
        return Ok(if has_leftovers { Phase::CleaningUp } else { Phase::Normal });
    };

    let is_quarantined = markers.contains(&Marker::Rebuild)
        && markers.contains(&Marker::Rebuilt)
        && count(QUARANTINED)? == directories(dir).len();
    if is_quarantined && !has_leftovers {
        Ok(Phase::Refilling(rebuild))
    } else {
        Ok(Phase::Quarantining(rebuild))
    }
}

/// Returns true if a rebuild is unfinished although its marker is missing. An operator might use
/// one of these names by chance, so three of the four paths that a rebuild creates must exist.
fn is_marker_lost(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<bool> {
    if !fs.exists(&quarantine_path(&dir.wal()))? {
        return Ok(false);
    }

    let mut signs = usize::from(Marker::Rebuilt.is_set(fs, dir)?);
    for path in directories(dir) {
        signs += usize::from(fs.exists(&quarantine_path(&path))?);
    }
    Ok(signs >= 3 && !has_old_outcome(fs, dir)?)
}

/// Returns true if a rebuild is complete, but some of its files are still in quarantine.
fn is_finishing(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<bool> {
    if Marker::Rebuild.is_set(fs, dir)? {
        return Ok(false);
    }
    if has_old_outcome(fs, dir)? {
        return Ok(true);
    }

    let is_quarantined = |path: PathBuf| fs.exists(&quarantine_path(&path));
    let has_rest = is_quarantined(dir.store())? || is_quarantined(dir.snap())?;
    Ok(has_rest && !is_quarantined(dir.wal())? && !kept_versions(fs, &dir.wal()).is_empty())
}

fn has_old_outcome(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<bool> {
    Ok(Marker::RebuildDone.is_set(fs, dir)? || Marker::RebuildKeep.is_set(fs, dir)?)
}

/// Marks the rebuild as complete, and renames the quarantined directories to `*.kept-<n>`, unless
/// all of them are empty.
///
/// # Errors
/// Fails on an I/O error. The next startup retries.
pub fn finish(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    // Durably remove the marker first. While it exists, startup would quarantine the current files
    // once the old ones are gone.
    let marker = Marker::Rebuild;
    marker.clear(fs, dir).map_err(|source| failed(&marker.path(dir), source))?;

    // A member that had lost its volume has only the placeholders of `quarantine`.
    let quarantined = directories(dir).map(|path| quarantine_path(&path));
    if !quarantined.iter().all(|path| is_empty_directory(fs, path)) {
        return keep_quarantined(fs, dir);
    }
    for path in quarantined {
        let removed = fs.remove(&path).and_then(|()| sync_parent(fs, &path));
        removed.map_err(|source| failed(&path, source))?;
    }
    Ok(())
}

/// Records that no CORRUPT alarm from before a rebuild is active any more.
///
/// # Errors
/// Fails on an I/O error.
pub fn end_rebuild_alarm(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Rebuilt.clear(fs, dir)
}

/// Aborts any rebuild in progress, and keeps its quarantined files.
pub(crate) fn abandon(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    clean_up(fs, dir)?;
    keep_quarantined(fs, dir)?;

    for path in [Marker::Rebuilt.path(dir), Marker::Rebuild.path(dir)] {
        remove_file(fs, &path).map_err(|source| failed(&path, source))?;
    }
    Ok(())
}

/// Atomically writes the corruption marker, so that the next startup rebuilds this member.
///
/// # Errors
/// Fails on an I/O error.
pub fn mark_corrupt(fs: &dyn FileSystem, dir: &DataDir, reason: &str) -> Result<(), RebuildError> {
    let path = Marker::Corrupt.path(dir);
    write_text(fs, &path, reason).map_err(|source| failed(&path, source))
}

/// Returns the text of the corruption marker, if it exists.
pub(crate) fn read_corruption_marker(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<Option<String>, RebuildError> {
    let path = Marker::Corrupt.path(dir);
    let bytes = read_text(fs, &path).map_err(|source| failed(&path, source))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Name of the member list in the checkpoint directory.
const MEMBERS: &str = "members";
/// Suffix of a quarantined directory.
const QUARANTINED: &str = ".damaged";
/// The markers in stored data that record that a rebuild is complete.
const OLD_OUTCOMES: [Marker; 2] = [Marker::RebuildDone, Marker::RebuildKeep];

fn failed(path: &Path, source: io::Error) -> RebuildError {
    RebuildError::Io { path: path.to_owned(), source }
}

fn directories(dir: &DataDir) -> [PathBuf; 3] {
    [dir.wal(), dir.store(), dir.snap()]
}

/// Returns `<path>.damaged`, where a corrupt member's directory stays during its rebuild.
fn quarantine_path(path: &Path) -> PathBuf {
    with_suffix(path, QUARANTINED)
}

/// Moves each directory to its `.damaged` name, unless that name already exists.
fn quarantine(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    for path in directories(dir) {
        let to = quarantine_path(&path);
        let moved = || {
            if fs.exists(&to)? {
                return Ok(());
            }

            // For a missing directory, create an empty placeholder. Otherwise the next startup
            // would quarantine the files that this one creates.
            if fs.exists(&path)? {
                fs.rename(&path, &to)?
            } else {
                fs.create_dir_all(&to)?
            }
            sync_parent(fs, &to)
        };
        moved().map_err(|source| failed(&path, source))?;
    }
    Ok(())
}

/// Completes a [`finish`] or a [`discard`] that a crash interrupted.
pub(crate) fn clean_up(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    if is_finishing(fs, dir).map_err(|source| failed(&dir.wal(), source))? {
        keep_quarantined(fs, dir)?;
    }

    for name in directories(dir) {
        let path = with_suffix(&name, REMOVED);
        remove_directory(fs, &path, &name).map_err(|source| failed(&path, source))?;
    }

    for marker in OLD_OUTCOMES {
        marker.clear(fs, dir).map_err(|source| failed(&marker.path(dir), source))?;
    }
    Ok(())
}

/// Renames the quarantined directories to `*.kept-<n>`, which quoin never deletes.
fn keep_quarantined(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    for path in directories(dir) {
        let from = quarantine_path(&path);
        if fs.exists(&from).map_err(|source| failed(&from, source))? {
            keep(fs, &from, &path).map_err(|source| failed(&from, source))?;
        }
    }
    Ok(())
}

/// Suffix of a directory that is being deleted.
const REMOVED: &str = ".removed";

/// Deletes a directory atomically with respect to crashes, by renaming it first.
pub(crate) fn discard(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    let removed = with_suffix(path, REMOVED);
    remove_directory(fs, &removed, path)?;
    if fs.exists(path)? {
        fs.rename(path, &removed)?;
        sync_parent(fs, &removed)?;
    }
    remove_directory(fs, &removed, path)
}

/// Durably deletes the member's own files in `path`, and then the directory. If it has others, they
/// belong to the operator, and the directory becomes `<name>.kept-<n>`.
fn remove_directory(fs: &dyn FileSystem, path: &Path, name: &Path) -> io::Result<()> {
    if !fs.exists(path)? {
        return Ok(());
    }

    // A store directory has a subdirectory if the member stopped during a state transfer.
    quoin_store::TransferReceiver::remove_unfinished(fs, path);
    let (own, others): (Vec<_>, Vec<_>) =
        fs.list(path)?.into_iter().partition(|it| is_own_file(it));
    for file in own {
        fs.remove(&path.join(file))?;
    }

    if !others.is_empty() {
        return keep(fs, path, name);
    }
    fs.remove(path)?;
    sync_parent(fs, path)
}

/// Returns whether quoin or etcd writes a file with this name in one of a member's directories.
fn is_own_file(name: &str) -> bool {
    /// `#` matches 16 hexadecimal digits.
    const PATTERNS: [&str; 21] = [
        "#-#.wal",
        "synced",
        "spare",
        "next",
        "probe",
        "first",
        "0",
        "1",
        "checkpoint-#",
        "segment-#",
        "values-#",
        "keys-#",
        "lineage-#",
        "received-#-#",
        "database-received",
        "times",
        MEMBERS,
        "log-begun",
        "damage",
        "#-#.snap",
        "#.snap.db",
    ];

    let is_number = |part: &str| part.len() == 16 && part.bytes().all(|it| it.is_ascii_hexdigit());
    let mut pattern = name.to_owned();
    for number in name.split(['-', '.']).filter(|part| is_number(part)) {
        pattern = pattern.replacen(number, "#", 1);
    }

    name == "db"
        || name.starts_with("db.tmp")
        || PATTERNS.contains(&pattern.trim_end_matches(".tmp"))
}
