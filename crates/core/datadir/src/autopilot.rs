//! The files with which autopilot turns a blank node into a member, and a removed member back into
//! a blank node.
//!
//! ```text
//! <data-dir>/member/newcomer   a blank node's future identity, after a line with its CRC-32C
//! <data-dir>/member/removed    empty file: the member was removed, and its data is being set aside
//! ```
//!
//! Invariants:
//! - `newcomer` is deleted before the member first votes, so no ID is used with two logs.
//! - A removed member's data is renamed, never deleted. It may be newer than the cluster's if an
//!   operator forced a new cluster on a stale member.

use std::io;

use quoin_vfs::FileSystem;

use crate::error::{RecoverError, io_error};
use crate::files::{checked, create_durably, keep, read_text};
use crate::rebuild;
use crate::{DataDir, Marker};

/// Returns the identity that a node without a log has saved for joining a cluster under autopilot,
/// if any.
///
/// # Errors
/// Fails if the file is corrupt or unreadable.
pub fn load_newcomer(fs: &dyn FileSystem, dir: &DataDir) -> Result<Option<String>, RecoverError> {
    let path = Marker::Newcomer.path(dir);
    let Some(bytes) = read_text(fs, &path).map_err(io_error(&path))? else { return Ok(None) };
    let Some(text) = checked(&bytes) else {
        let source = io::Error::other("the checksum is wrong; delete this file");
        return Err(RecoverError::Io { path, source });
    };
    Ok(Some(text.to_owned()))
}

/// Stores a blank node's future identity durably.
///
/// A blank node has no log yet, and waits for autopilot to make it a member.
///
/// # Errors
/// Fails on an I/O error.
pub fn save_newcomer(fs: &dyn FileSystem, dir: &DataDir, text: &str) -> Result<(), RecoverError> {
    let path = Marker::Newcomer.path(dir);
    if let Some(parent) = path.parent() {
        create_durably(fs, parent).map_err(io_error(&path))?;
    }
    Marker::Newcomer.write(fs, dir, text).map_err(io_error(&path))
}

/// Records that the cluster has removed this member, so that its next start sets its files aside.
///
/// # Errors
/// Fails on an I/O error.
pub fn record_removal(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Removed.set(fs, dir)
}

/// Renames the directories of a removed member to `*.kept-<n>`, which leaves a blank node. Resumes
/// after a crash.
pub(crate) fn set_aside(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    rebuild::abandon(fs, dir)?;
    for path in [dir.wal(), dir.store(), dir.snap()] {
        if fs.exists(&path).map_err(io_error(&path))? {
            keep(fs, &path, &path).map_err(io_error(&path))?;
        }
    }
    Marker::Removed.clear(fs, dir).map_err(io_error(&Marker::Removed.path(dir)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoin_vfs::{CrashMode, MemFs};

    use super::*;
    use crate::files::touch;
    use crate::{kept_directories, set_aside_if_removed};

    #[test]
    fn data_is_kept_whole_after_a_crash_at_any_point() {
        let dir = DataDir::new(Path::new("/data"));
        let mut crashes = 0;
        for (operations, seed) in (0..60).flat_map(|count| (0..4).map(move |seed| (count, seed))) {
            let fs = MemFs::new();
            for path in [dir.wal(), dir.store(), dir.snap()] {
                create_durably(&fs, &path).unwrap();
                touch(&fs, &path.join("file")).unwrap();
            }
            assert!(!set_aside_if_removed(&fs, &dir, true).unwrap());
            Marker::Removed.set(&fs, &dir).unwrap();
            fs.stop_after(fs.ops() + operations);
            crashes += u32::from(set_aside_if_removed(&fs, &dir, true).is_err());
            let fs = fs.crash(CrashMode::Subset { seed });
            set_aside_if_removed(&fs, &dir, true).unwrap();
            let kept = kept_directories(&fs, &dir);
            assert_eq!(kept.len(), 3, "after {operations} operations");
            assert!(kept.iter().all(|path| fs.exists(&path.join("file")).unwrap()));
            assert_eq!(fs.list(Path::new("/data/member")).unwrap().len(), 3);
        }
        assert!((1..240).contains(&crashes), "{crashes} runs crashed");
    }
}
