//! Stages and archives files so that the result does not depend on the user, umask or clock.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::command::{capture, succeed};

/// Returns a function that adds `path` to an error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Reads text, replacing invalid UTF-8.
pub(super) fn read(path: &Path) -> Result<String, String> {
    Ok(String::from_utf8_lossy(&fs::read(path).map_err(at(path))?).into_owned())
}

/// Writes a world-readable file, and creates its parents.
pub(super) fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), String> {
    create_parents(path)?;
    fs::write(path, contents).map_err(at(path))?;
    set_mode(path, 0o644)
}

/// Copies a file, and creates the parents of the copy.
pub(super) fn copy(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    create_parents(to)?;
    fs::copy(from, to).map_err(at(from))?;
    set_mode(to, mode)
}

/// Creates a directory and its parents.
pub(super) fn directory(path: &Path, mode: u32) -> Result<(), String> {
    create_parents(path)?;
    fs::create_dir_all(path).map_err(at(path))?;
    set_mode(path, mode)
}

/// Replaces a directory with an empty one.
pub(super) fn recreate(path: &Path) -> Result<(), String> {
    if path.exists() {
        fs::remove_dir_all(path).map_err(at(path))?;
    }
    directory(path, 0o755)
}

/// Returns the sorted entries of a directory.
pub(super) fn list(path: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(path).map_err(at(path))?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<io::Result<Vec<_>>>().map_err(at(path))?;
    paths.sort();
    Ok(paths)
}

/// Archives `members`, which are entries of `parent`, as files of root with the time `epoch`.
pub(super) fn tar(
    archive: &Path,
    parent: &Path,
    members: &[PathBuf],
    epoch: u64,
) -> Result<(), String> {
    let mut tar = Command::new("tar");
    tar.env_remove("TAR_OPTIONS").args(["--create", "--format=ustar", "--sort=name"]);
    tar.args(["--owner=0", "--group=0", "--numeric-owner", &format!("--mtime=@{epoch}")]);
    tar.arg("--file").arg(archive).current_dir(parent);
    succeed(tar.args(members.iter().filter_map(|member| member.file_name())))
}

/// Replaces a file with its compressed form, and returns the path of that.
pub(super) fn gzip(path: &Path) -> Result<PathBuf, String> {
    succeed(Command::new("gzip").env_remove("GZIP").arg("--no-name").arg(path))?;
    let mut compressed = path.as_os_str().to_owned();
    compressed.push(".gz");
    Ok(compressed.into())
}

/// Returns the SHA-256 of a file in hexadecimal.
pub(super) fn sha256(path: &Path) -> Result<String, String> {
    let file = fs::File::open(path).map_err(at(path))?;
    Ok(capture(Command::new("sha256sum").stdin(file))?.chars().take(64).collect())
}

fn create_parents(path: &Path) -> Result<(), String> {
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(|up| !up.exists()).collect();
    for parent in missing.into_iter().rev() {
        fs::create_dir(parent).map_err(at(parent))?;
        set_mode(parent, 0o755)?;
    }
    Ok(())
}

fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(at(path))
}
