//! Validates the data directory before it is opened: its contents, permissions and writability.
//!
//! The messages and their order match etcd's. The contents are checked before any port is bound,
//! and the permissions before the WAL is opened.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quoin_config::Config;
use quoin_datadir::inventory::Overview;
use quoin_datadir::{DataDir, RecoverError};
use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_vfs::{FileSystem, OsFs};
use rustix::fs::{Access, access};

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
pub(super) fn of(config: &Config) -> DataDir {
    DataDir::new(Path::new(&config.data_dir)).with_wal(&follow_links(config.wal_path()))
}

/// Returns whether a member has run in the directories that `config` selects. Changes nothing.
pub(crate) fn holds_member(config: &Config) -> Result<bool, RecoverError> {
    holds_member_in(&OsFs, &of(config))
}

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
    let has = |name: &str| names.iter().any(|known| known == name);
    for name in names.iter().filter(|name| ![MEMBER, PROXY].contains(&name.as_str())) {
        log::warn!("found invalid file under data directory",
            "filename" => name, "data-dir" => dir.to_owned());
    }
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
    [dir.wal(), dir.store(), dir.snap()].into_iter().find_map(|path| {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let reason = if path.is_symlink() {
            "is a symbolic link"
        } else if quoin_platform::is_mount_point(&path) {
            "is a mount point"
        } else if access(parent.unwrap_or(Path::new(".")), Access::WRITE_OK).is_err() {
            "is in a directory that is not writable"
        } else {
            return None;
        };
        Some(format!("{} {reason}, so it cannot be moved aside", path.display()))
    })
}

/// Returns the sorted entry names of a directory.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| {
        entry.map(|entry| entry.file_name().to_string_lossy().into_owned())
    };
    let mut names = fs::read_dir(dir)?.map(name).collect::<io::Result<Vec<String>>>()?;
    names.sort();
    Ok(names)
}

/// Creates the data and member directories if they are missing, and warns if they are not private.
///
/// # Errors
/// Returns a Go-style error message if a directory is not writable.
pub(super) fn prepare(data_dir: &Path) -> Result<(), String> {
    touch(data_dir).map_err(|reason| format!("cannot access data directory: {reason}"))?;
    let member_dir = data_dir.join(MEMBER);
    touch(&member_dir).map_err(|reason| format!("cannot access member directory: {reason}"))
}

fn touch(dir: &Path) -> Result<(), String> {
    let failed = |what: &str, path: &Path, error: io::Error| {
        format!("{what} {}: {}", path.display(), system_error(&error))
    };
    match fs::metadata(dir) {
        Ok(found) => {
            if found.mode() & PERMISSIONS != PRIVATE_DIR {
                let error = format!(
                    "directory \"{}\" exist, but the permission is \"{}\". The recommended \
                     permission is \"{}\" to prevent possible unprivileged access to the data",
                    dir.display(),
                    mode_text(found.mode(), found.is_dir()),
                    mode_text(PRIVATE_DIR, false),
                );
                log::warn!("check file permission", "error" => error);
            }
        }
        Err(_) => {
            let created = fs::DirBuilder::new().recursive(true).mode(PRIVATE_DIR).create(dir);
            created.map_err(|error| failed("mkdir", dir, error))?;
        }
    }
    let probe = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()).join(".touch");
    let mut options = fs::OpenOptions::new();
    let opened = options.write(true).create(true).truncate(true).mode(PRIVATE_FILE).open(&probe);
    match opened {
        Ok(_) => {}
        // A full disk must not prevent a start.
        Err(error) if quoin_vfs::is_full(&error) => return Ok(()),
        Err(error) => return Err(failed("open", &probe, error)),
    }
    fs::remove_file(&probe).map_err(|error| failed("remove", &probe, error))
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
