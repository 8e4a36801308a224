//! Beginning again after damage, with the identity of before and none of its promises.
//!
//! Files that were damaged cannot be trusted, and neither can what is left of them. So all of them
//! are put aside, and the member begins with an empty log that the leader refills. Until that is
//! done it gives no vote; [`Raft::is_refilling`](quoin_raft::Raft::is_refilling) says why.
//!
//! ```text
//! <data-dir>/member/rebuild          a note: the member is being rebuilt
//! <data-dir>/member/rebuild.done     the note after the rebuild, until the old files are deleted
//! <data-dir>/member/rebuild.keep     the same, until they are renamed to `*.kept-<n>`
//! <data-dir>/member/rebuilt          an empty file: an alarm for this member may stand since then
//! <data-dir>/member/wal.damaged/     the log of before; beside the log if that is elsewhere
//! <data-dir>/member/store.damaged/   its checkpoints
//! <data-dir>/member/snap.damaged/    what an etcd had left
//! <data-dir>/member/store/damage     a text: damage was found while the member ran
//! <data-dir>/member/store/members    who the members are, if neither log nor checkpoint can tell
//! ```
//!
//! The note is text: a line with the CRC-32C of the rest; a line with the IDs of member and cluster
//! and the latest term that was known, in hexadecimal digits; and a line for each peer URL of
//! another member. So is the list of members, where each line has the ID of a member before its
//! URL.
//!
//! Invariants:
//! - The note is durable before anything is moved, and is removed only when the log is there again.
//!   In between every start refills.
//! - What was put aside stays until then, for an operator who has lost the other members too.
//! - It is deleted only on evidence that the member has all of it again. If the member had another
//!   history than the others, or more than they have, it may be the only good copy and is kept.
//!
//! Not here: whether the others can do without this member, which must be known before.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use quoin_raft::{Index, NodeId, Term};
use quoin_store::{Checkpoint, EntryData, Member, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Metadata, Wal, WalError};
use thiserror::Error;

use super::files::{
    checked, keep, read_text, remove_file, sync_name, touch, with_checksum, with_ending, write_text,
};
use crate::DataDir;

/// The suffix of the reason for a rebuild if the files are intact but disagree with each other or
/// with the other members. [`finish`] then keeps them, because the majority may be the one that
/// lost data.
pub const DIVERGED: &str = "the files are kept after the rebuild";

/// Why the files of a damaged member cannot be put aside.
#[derive(Debug, Error)]
pub enum RebuildError {
    /// The log is in use.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The file system failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// What a damaged member still knows of itself and of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// Who it is.
    pub metadata: Option<Metadata>,
    /// The latest term that is known.
    pub term: Term,
    /// The peer URLs of all members, by their IDs. Empty if nothing is known of them.
    pub members: BTreeMap<u64, Vec<String>>,
}

/// A member that is being rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebuild {
    /// Who it is.
    pub metadata: Metadata,
    /// The latest term before the damage that is known.
    pub term: Term,
    /// Peer URLs of other members.
    pub contacts: Vec<String>,
}

impl Remains {
    /// Reads what is intact.
    #[must_use]
    pub fn read(fs: &dyn FileSystem, dir: &DataDir) -> Self {
        let log = quoin_wal::remains(fs, &dir.wal());
        // A rebuild under the ID of another member would give that member two votes.
        let metadata = log.metadata.filter(|_| !log.is_mixed);
        let mut remains = Self { metadata, term: log.term, ..Self::default() };
        // First the list, which may be the oldest: what is known of changes since is more. Each
        // source may be only a part, as when the log is damaged between the first members.
        if let Some((metadata, members)) = read_members(fs, dir) {
            remains.metadata = Some(metadata);
            remains.members = members;
        }
        let checkpoints = Checkpoint::list(fs, &dir.store()).unwrap_or_default();
        let mut newest_first = checkpoints.into_iter().rev();
        let loaded = newest_first.find_map(|id| Checkpoint::load(fs, &dir.store(), id).ok());
        if let Some(loaded) = loaded {
            remains.term = remains.term.max(Term(loaded.term));
            remains.add_members(&loaded.store);
        }
        // The log may have changes that no checkpoint has yet. Those that do not fit to a log
        // without its beginning are passed over.
        let mut store = Store::new();
        for (index, entry) in (1..).zip(&log.conf_changes) {
            store.apply(index, entry.term.0, EntryData::ConfChange(&entry.data)).ok();
        }
        remains.add_members(&store);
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
    /// Reads the note, if there is one. If it is corrupt, or missing while the directories are
    /// aside, the rebuild still has to be completed, and the logs identify the member.
    ///
    /// # Errors
    /// If the file system failed, or nothing says who the member is.
    pub fn read(fs: &dyn FileSystem, dir: &DataDir) -> Result<Option<Self>, RebuildError> {
        let path = note_path(dir);
        let failed = |source| RebuildError::Io { path: path.clone(), source };
        let bytes = read_text(fs, &path).map_err(failed)?;
        if let Some(note) = bytes.as_deref().and_then(Self::decode) {
            return Ok(Some(note));
        }
        if bytes.is_none() && !is_note_lost(fs, dir).map_err(failed)? {
            return Ok(None);
        }
        // The old log, wherever it is by now.
        let logs = [aside(&dir.wal()), dir.wal()].map(|wal| quoin_wal::remains(fs, &wal));
        let known = logs.iter().find_map(|log| Some((log.metadata?, log.term)));
        let unknown = || failed(io::Error::other("it does not say which member is to be rebuilt"));
        let (metadata, term) = known.ok_or_else(unknown)?;
        Ok(Some(Self { metadata, term, contacts: Vec::new() }))
    }

    /// Puts the files of the member aside, so that the next start refills an empty log. The others
    /// must have a leader without this member, or the cluster may never have one again.
    ///
    /// # Errors
    /// If another process uses the files, or the file system failed.
    pub fn begin(&self, fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
        // Whoever runs on these files would go on in those that are moved.
        let _lock = Wal::lock(fs, &dir.wal())?;
        let path = note_path(dir);
        let is_again = fs.exists(&path).map_err(|source| failed(&path, source))?;
        if is_again {
            // Damage while it was refilled: the files of before are aside, and these are worth
            // nothing.
            for path in [dir.wal(), dir.store()] {
                discard(fs, &path).map_err(|source| failed(&path, source))?;
            }
            return Ok(());
        }
        clean_up(fs, dir)?;
        // Directories of unknown origin may occupy the names.
        keep_aside(fs, dir)?;
        self.write_note(fs, &path).map_err(|source| failed(&path, source))?;
        put_aside(fs, dir)
    }

    fn write_note(&self, fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
        write_text(fs, path, &self.encode())
    }

    fn encode(&self) -> String {
        let Metadata { node, cluster } = self.metadata;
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
        let (node, cluster) = (NodeId(ids.next()??), ids.next()??);
        let term = Term(ids.next()??);
        let contacts = lines.map(str::to_owned).collect();
        Some(Self { metadata: Metadata { node, cluster }, term, contacts })
    }
}

/// Writes down who the members are, for the day on which the files that say so are damaged. It is
/// written again only if it is another list.
///
/// # Errors
/// If the file system failed, which is no reason to stop.
pub fn remember<'a>(
    fs: &dyn FileSystem,
    dir: &DataDir,
    metadata: Metadata,
    members: impl Iterator<Item = &'a Member>,
) -> io::Result<()> {
    let line = |member: &Member, url: &String| format!("{:x} {url}", member.id);
    let lines =
        members.flat_map(|member| member.peer_urls.iter().map(move |url| line(member, url)));
    // The term is not known here, and is not needed.
    let list = Rebuild { metadata, term: Term::ZERO, contacts: lines.collect() };
    let path = dir.store().join(MEMBERS);
    let is_known =
        read_text(fs, &path).is_ok_and(|bytes| bytes == Some(list.encode().into_bytes()));
    if is_known || list.contacts.is_empty() { Ok(()) } else { list.write_note(fs, &path) }
}

pub(super) fn read_members(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Option<(Metadata, BTreeMap<u64, Vec<String>>)> {
    let list = Rebuild::decode(&read_text(fs, &dir.store().join(MEMBERS)).ok()??)?;
    let mut members: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for line in &list.contacts {
        let (id, url) = line.split_once(' ')?;
        members.entry(u64::from_str_radix(id, 16).ok()?).or_default().push(url.to_owned());
    }
    Some((list.metadata, members))
}

/// Finishes what a crash has cut off: putting the files aside, or the cleanup after a rebuild.
pub(super) fn settle(fs: &dyn FileSystem, dir: &DataDir) -> Result<Option<Rebuild>, RebuildError> {
    clean_up(fs, dir)?;
    let Some(rebuild) = Rebuild::read(fs, dir)? else { return Ok(None) };
    let note = note_path(dir);
    if !fs.exists(&note).map_err(|source| failed(&note, source))? {
        rebuild.write_note(fs, &note).map_err(|source| failed(&note, source))?;
    }
    // Before the log is complete again, which may be known only after another stop.
    touch(fs, &alarm_path(dir)).map_err(|source| failed(&alarm_path(dir), source))?;
    put_aside(fs, dir)?;
    // Damage was found while the member was refilled, and a stop came when its log was gone and
    // its checkpoints were not.
    if !Wal::exists(fs, &dir.wal())? {
        discard(fs, &dir.store()).map_err(|source| failed(&dir.store(), source))?;
    }
    Ok(Some(rebuild))
}

/// Whether a rebuild never finished, although there is no note. The operator may have chosen one
/// of these names, so that takes three of the four paths that a rebuild creates.
fn is_note_lost(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<bool> {
    let mut signs = usize::from(fs.exists(&alarm_path(dir))?);
    for path in directories(dir) {
        signs += usize::from(fs.exists(&aside(&path))?);
    }
    if signs < 3 {
        return Ok(false);
    }
    let note = note_path(dir);
    Ok(!fs.exists(&with_ending(&note, DONE))? && !fs.exists(&with_ending(&note, KEEP))?)
}

/// Records that the member is whole again, and deletes or keeps what was put aside.
///
/// # Errors
/// If the file system failed. The next start does the same again.
pub fn finish(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    let path = note_path(dir);
    let outcome = with_ending(&path, if is_superseded(fs, dir) { DONE } else { KEEP });
    // First and for good: with the note, what is in use now would be taken for what is to be put
    // aside.
    let renamed = fs.rename(&path, &outcome).and_then(|()| sync_name(fs, &path));
    renamed.map_err(|source| failed(&path, source))?;
    clean_up(fs, dir)
}

/// Whether the refilled log has everything that the files which are aside knew to be committed.
fn is_superseded(fs: &dyn FileSystem, dir: &DataDir) -> bool {
    let store = aside(&dir.store());
    let Ok(reason) = read_text(fs, &store.join(DAMAGE)) else { return false };
    let checkpoints = Checkpoint::list(fs, &store).unwrap_or_default();
    let applied = checkpoints.last().map_or(Index::ZERO, |id| Index(id.index));
    let committed = quoin_wal::remains(fs, &aside(&dir.wal())).commit.max(applied);
    !reason.is_some_and(|reason| reason.ends_with(DIVERGED.as_bytes()))
        && committed <= quoin_wal::remains(fs, &dir.wal()).last
}

/// Whether an alarm may stand that was raised for this member before it was rebuilt. Nobody else
/// clears it.
#[must_use]
pub fn may_have_alarm(fs: &dyn FileSystem, dir: &DataDir) -> bool {
    fs.exists(&alarm_path(dir)).unwrap_or(false)
}

/// Takes note that no such alarm stands any more.
///
/// # Errors
/// If the file system failed.
pub fn forget_alarm(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    remove_file(fs, &alarm_path(dir))
}

fn alarm_path(dir: &DataDir) -> PathBuf {
    dir.store().with_file_name("rebuilt")
}

/// Leaves word that the files of this member are damaged, so that its next start rebuilds it.
///
/// # Errors
/// If the file system failed.
pub fn condemn(fs: &dyn FileSystem, dir: &DataDir, reason: &str) -> Result<(), RebuildError> {
    let path = dir.store().join(DAMAGE);
    let written = || {
        let file = fs.create(&path)?;
        file.write_at(reason.as_bytes(), 0)?;
        file.sync_all()?;
        fs.sync_dir(&dir.store())
    };
    written().map_err(|source| failed(&path, source))
}

/// Returns what was found damaged while the member ran, and the file that says so.
pub(super) fn condemned(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<Option<(PathBuf, String)>, RebuildError> {
    let path = dir.store().join(DAMAGE);
    let bytes = read_text(fs, &path).map_err(|source| failed(&path, source))?;
    Ok(bytes.map(|bytes| (path, String::from_utf8_lossy(&bytes).into_owned())))
}

/// The endings that [`finish`] gives the note.
const DONE: &str = ".done";
const KEEP: &str = ".keep";
/// The list of members, in the directory of checkpoints.
const MEMBERS: &str = "members";
/// The text about damage, in the directory of checkpoints, with which it is put aside.
const DAMAGE: &str = "damage";

pub(super) fn note_path(dir: &DataDir) -> PathBuf {
    dir.store().with_file_name("rebuild")
}

fn failed(path: &Path, source: io::Error) -> RebuildError {
    RebuildError::Io { path: path.to_owned(), source }
}

/// The directories of a member.
fn directories(dir: &DataDir) -> [PathBuf; 3] {
    [dir.wal(), dir.store(), dir.snap()]
}

fn aside(path: &Path) -> PathBuf {
    with_ending(path, ".damaged")
}

/// Moves the directories that are not aside yet.
fn put_aside(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    for path in directories(dir) {
        let to = aside(&path);
        let moved = || {
            if fs.exists(&to)? {
                return Ok(());
            }
            // Where there was nothing, something must stand for it, or the next start would move
            // what this one makes.
            if fs.exists(&path)? {
                fs.rename(&path, &to)?
            } else {
                fs.create_dir_all(&to)?
            }
            sync_name(fs, &to)
        };
        moved().map_err(|source| failed(&path, source))?;
    }
    Ok(())
}

/// Does with the directories that are aside what [`finish`] decided, if it did.
fn clean_up(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    let [done, kept] = [DONE, KEEP].map(|ending| with_ending(&note_path(dir), ending));
    let exists = |path: &Path| fs.exists(path).map_err(|source| failed(path, source));
    // A new note makes an older decision void.
    if !exists(&note_path(dir))? {
        if exists(&kept)? {
            keep_aside(fs, dir)?;
        } else if exists(&done)? {
            for name in directories(dir) {
                let path = aside(&name);
                let removed = match remove_directory(fs, &path) {
                    // A member writes no subdirectory, so this one is the operator's.
                    Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
                        keep(fs, &path, &name)
                    }
                    other => other.and_then(|()| sync_name(fs, &path)),
                };
                removed.map_err(|source| failed(&path, source))?;
            }
        }
    }
    for path in directories(dir).map(|path| with_ending(&path, REMOVED)) {
        remove_directory(fs, &path).map_err(|source| failed(&path, source))?;
    }
    [done, kept].iter().try_for_each(|path| remove_file(fs, path).map_err(|why| failed(path, why)))
}

/// Renames the directories that are aside to names that are never deleted.
fn keep_aside(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RebuildError> {
    for path in directories(dir) {
        let from = aside(&path);
        let kept = || if fs.exists(&from)? { keep(fs, &from, &path) } else { Ok(()) };
        kept().map_err(|source| failed(&from, source))?;
    }
    Ok(())
}

/// The end of the name of a directory whose files are being removed.
const REMOVED: &str = ".removed";

/// Removes a directory in one step, as far as a crash can see.
fn discard(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    let removed = with_ending(path, REMOVED);
    remove_directory(fs, &removed)?;
    if fs.exists(path)? {
        fs.rename(path, &removed)?;
        sync_name(fs, &removed)?;
    }
    remove_directory(fs, &removed)
}

fn remove_directory(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if !fs.exists(path)? {
        return Ok(());
    }
    for name in fs.list(path)? {
        fs.remove(&path.join(name))?;
    }
    fs.remove(path)
}

#[cfg(test)]
mod tests;
