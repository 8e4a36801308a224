//! Validates the data directory before it is opened: its contents, permissions and writability.
//!
//! The messages and their order match etcd's. The contents are checked before any port is bound,
//! and the permissions before the WAL is opened.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quoin_config::Config;
use quoin_datadir::inventory::Overview;
use quoin_datadir::{DataDir, Marker, RecoverError};
use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_vfs::{FileSystem, OsFs};
use rustix::fs::{Access, access};

use super::error::BootError;

/// The mode of data directories: accessible only to their owner.
const PRIVATE_DIR: u32 = 0o700;
const PRIVATE_FILE: u32 = 0o600;
/// The mask of the permission bits in a file mode.
const PERMISSIONS: u32 = 0o777;
/// The subdirectory used by etcd's v2 proxy, which is no longer supported.
const PROXY: &str = "proxy";
const MEMBER: &str = "member";

/// The data directory cannot be used for a member. The reason has already been logged.
pub(crate) struct InvalidDataDir;

/// Returns the directories that `config` selects.
pub(crate) fn of(config: &Config) -> DataDir {
    let wal = follow_links(config.wal_path());
    DataDir::new(Path::new(&config.data_dir)).with_wal(&wal)
}

/// Returns whether a member has run in the directories that `config` selects. Changes nothing.
pub(crate) fn holds_member(config: &Config) -> Result<bool, RecoverError> {
    holds_member_in(&OsFs, &of(config))
}

/// Like [`holds_member`], for the directories `dir` on `fs`.
pub(super) fn holds_member_in(fs: &dyn FileSystem, dir: &DataDir) -> Result<bool, RecoverError> {
    Ok(Overview::read(fs, dir)?.has_run())
}

/// Returns whether a member has run with exactly these directories. A WAL in a separate `wal-dir`
/// does not show that, because it may belong to another data directory.
pub(crate) fn holds_member_and_store(config: &Config) -> Result<bool, RecoverError> {
    let dir = of(config);
    let has_store = dir.store().exists() || dir.snap().join("db").exists();
    Ok(holds_member(config)? && (config.wal_dir.is_empty() || has_store))
}

/// Fails if the member has [`Marker::Conceded`]. Its old data would stop its former cluster.
pub(crate) fn check_not_conceded(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), BootError> {
    if Overview::read(fs, dir)?.has(Marker::Conceded) { Err(BootError::Conceded) } else { Ok(()) }
}

/// Checks the top-level entries of the data directory. A missing directory counts as empty.
pub(crate) fn check_contents(dir: &str) -> Result<(), InvalidDataDir> {
    let names = match list(Path::new(dir)) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            let error = format!("open {dir}: {}", system_error(&error));
            log::fatal!("failed to list data directory", "dir" => dir.to_owned(), "error" => error);
            return Err(InvalidDataDir);
        }
    };

    for name in names.iter().filter(|name| ![MEMBER, PROXY].contains(&name.as_str())) {
        log::warn!("found invalid file under data directory",
            "filename" => name, "data-dir" => dir.to_owned());
    }

    let has = |name: &str| names.iter().any(|known| known == name);
    match (has(MEMBER), has(PROXY)) {
        (true, true) => {
            log::fatal!("invalid datadir; both member and proxy directories exist");
            Err(InvalidDataDir)
        }
        (false, true) => {
            log::fatal!("v2 http proxy has already been deprecated in 3.6", "dir-type" => PROXY);
            Err(InvalidDataDir)
        }
        // Starting now would create an empty cluster in place of the restored one.
        (false, false) if has(quoin_backup::RESTORE_SCRATCH) => {
            log::fatal!("the restore of this data directory did not finish; run it again",
                "data-dir" => dir.to_owned());
            Err(InvalidDataDir)
        }
        (true | false, false) => Ok(()),
    }
}

/// Resolves symbolic links in the last component of a path, even if their target is missing.
///
/// Recovery renames the WAL directory, and renaming a link instead would move the WAL to another
/// disk.
fn follow_links(mut path: PathBuf) -> PathBuf {
    const LINKS_MAX: usize = 8;
    for _ in 0..LINKS_MAX {
        // A trailing slash would make `read_link` follow the link.
        path = path.components().collect();
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    path
}

/// Returns the reason, if any, that the member's directories cannot be renamed. A rebuild starts by
/// renaming them.
pub(super) fn rebuild_blocker(dir: &DataDir) -> Option<String> {
    for path in [dir.wal(), dir.store(), dir.snap()] {
        if let Some(reason) = rename_blocker(&path) {
            return Some(format!("{} {reason}, so it cannot be moved aside", path.display()));
        }
    }
    None
}

fn rename_blocker(path: &Path) -> Option<&'static str> {
    if path.is_symlink() {
        return Some("is a symbolic link");
    }
    if quoin_platform::is_mount_point(path) {
        return Some("is a mount point");
    }

    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let is_writable = access(parent.unwrap_or(Path::new(".")), Access::WRITE_OK).is_ok();
    (!is_writable).then_some("is in a directory that is not writable")
}

/// Returns the sorted entry names of a directory.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Creates the data and member directories if they are missing, and warns if they are not private.
///
/// # Errors
/// Fails if a directory is not writable.
pub(super) fn prepare(file_system: &dyn FileSystem, data_dir: &Path) -> Result<(), BootError> {
    touch(file_system, "data", data_dir)?;
    touch(file_system, "member", &data_dir.join(MEMBER))
}

/// Creates `dir` if it is missing, and checks that it is writable. Errors name it by its `role`.
fn touch(file_system: &dyn FileSystem, role: &'static str, dir: &Path) -> Result<(), BootError> {
    let failed = |operation, path: &Path, source| BootError::Directory {
        role,
        operation,
        path: path.to_owned(),
        source,
    };
    if let Ok(metadata) = fs::metadata(dir) {
        warn_unless_private(dir, &metadata);
    } else {
        file_system.create_dir_all(dir).map_err(|error| failed("mkdir", dir, error))?;
    }

    let probe = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()).join(".touch");
    let mut options = fs::OpenOptions::new();
    let opened = options.write(true).create(true).truncate(true).mode(PRIVATE_FILE).open(&probe);
    match opened {
        Ok(_) => fs::remove_file(&probe).map_err(|error| failed("remove", &probe, error)),
        // A full disk must not prevent a start.
        Err(error) if quoin_vfs::is_full(&error) => Ok(()),
        Err(error) => Err(failed("open", &probe, error)),
    }
}

fn warn_unless_private(dir: &Path, metadata: &fs::Metadata) {
    if metadata.mode() & PERMISSIONS == PRIVATE_DIR {
        return;
    }

    let error = format!(
        "directory \"{}\" exist, but the permission is \"{}\". The recommended permission is \
         \"{}\" to prevent possible unprivileged access to the data",
        dir.display(),
        mode_text(metadata.mode(), metadata.is_dir()),
        mode_text(PRIVATE_DIR, false),
    );
    log::warn!("check file permission", "error" => error);
}

/// Formats a file mode like Go's `FileMode.String`.
fn mode_text(mode: u32, is_dir: bool) -> String {
    const KINDS: [(u32, char); 3] = [(0o4000, 'u'), (0o2000, 'g'), (0o1000, 't')];

    let mut text = if is_dir { "d".to_owned() } else { String::new() };
    text.extend(KINDS.iter().filter(|(bit, _)| mode & bit != 0).map(|(_, letter)| letter));
    if text.is_empty() {
        text.push('-');
    }

    for (position, letter) in "rwxrwxrwx".chars().enumerate() {
        let is_set = mode & (0o400 >> position) != 0;
        text.push(if is_set { letter } else { '-' });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::mode_text;

    #[test]
    fn modes_are_formatted_as_in_go() {
        assert_eq!(mode_text(0o40755, true), "drwxr-xr-x");
        assert_eq!(mode_text(0o42750, true), "dgrwxr-x---");
        assert_eq!(mode_text(0o41777, true), "dtrwxrwxrwx");
        assert_eq!(mode_text(0o700, false), "-rwx------");
        assert_eq!(mode_text(0o500, true), "dr-x------");
    }
}
