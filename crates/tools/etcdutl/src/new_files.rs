//! Writes a set of private files, either all of them or none.
//!
//! Invariants:
//! - An existing file is never replaced.
//! - Files have mode 0600 and directories mode 0700 from the moment they are created.
//! - A failure removes everything that was created. If the target directory is absent, it is built
//!   under a temporary name and renamed, so that not even a crash leaves it incomplete.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quoin_cli::process::Signal;
use quoin_vfs::OsFs;

use crate::created::{Created, LOST_AND_FOUND};
use crate::files::{failed, parent_of, sync_name};

/// A file to create.
#[derive(Clone, Debug)]
pub(crate) struct NewFile {
    /// The path, relative to the target directory.
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl NewFile {
    pub(crate) fn new(path: impl Into<PathBuf>, text: impl Into<String>) -> Self {
        Self { path: path.into(), text: text.into() }
    }

    /// Places the file in the subdirectory `dir`.
    pub(crate) fn inside(self, dir: &str) -> Self {
        Self { path: Path::new(dir).join(self.path), text: self.text }
    }
}

/// Fails unless `dir` is absent or empty.
pub(crate) fn check_empty(dir: &Path) -> Result<(), String> {
    let mut entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(|error| failed("open", dir, &error))?,
    };
    if entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)) {
        return Ok(());
    }
    Err(format!("{} is not empty; choose another directory", dir.display()))
}

/// Durably creates `files` in `dir`, and `dir` itself if it is absent.
pub(crate) fn create_all(dir: &Path, files: &[NewFile]) -> Result<(), String> {
    // The write takes milliseconds, and a signal would skip the cleanup.
    let _signals = [Signal::Interrupt.intercept(), Signal::Terminate.intercept()];
    let dir: PathBuf = dir.components().collect();

    let mut created = Created::default();
    let written = write(&dir, files, &mut created);
    if written.is_err() {
        created.remove(&OsFs);
    }
    written
}

fn write(dir: &Path, files: &[NewFile], created: &mut Created) -> Result<(), String> {
    if dir.symlink_metadata().is_ok() {
        return create_files(dir, files, created);
    }

    let draft = draft_path(dir);
    create_dirs(&parent_of(dir), created)?;
    create_dir(&draft, created)?;
    create_files(&draft, files, created)?;

    // The rename fails if another process has put anything at `dir` in the meantime.
    fs::rename(&draft, dir).map_err(|error| failed("create", dir, &error))?;
    sync_name(&OsFs, dir)
}

/// Returns the temporary name under which `path` is written.
pub(crate) fn draft_path(path: &Path) -> PathBuf {
    let mut draft = path.as_os_str().to_owned();
    draft.push(format!(".unfinished-{}", std::process::id()));
    draft.into()
}

fn create_files(dir: &Path, files: &[NewFile], created: &mut Created) -> Result<(), String> {
    files.iter().try_for_each(|file| create_file(&dir.join(&file.path), &file.text, created))
}

fn create_file(path: &Path, text: &str, created: &mut Created) -> Result<(), String> {
    create_dirs(&parent_of(path), created)?;

    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = opened.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            format!("{} already exists; choose another directory", path.display())
        }
        _ => failed("create", path, &error),
    })?;
    created.paths.push(path.to_owned());

    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.map_err(|error| failed("write", path, &error))?;
    sync_name(&OsFs, path)
}

/// Creates `path` and its ancestors, where they are missing.
fn create_dirs(path: &Path, created: &mut Created) -> Result<(), String> {
    let mut dir = PathBuf::new();
    for component in path.components() {
        dir.push(component);
        if !dir.exists() {
            create_dir(&dir, created)?;
        }
    }
    Ok(())
}

fn create_dir(path: &Path, created: &mut Created) -> Result<(), String> {
    let made = DirBuilder::new().mode(0o700).create(path);
    made.map_err(|error| failed("mkdir", path, &error))?;
    created.paths.push(path.to_owned());
    sync_name(&OsFs, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn files_are_private_and_never_replaced() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b/");
        create_all(&dir, &[NewFile::new("key", "first").inside("m1")]).unwrap();
        let mode = |path| dir.join(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(""), mode("m1"), mode("m1/key")], [0o700, 0o700, 0o600]);
        assert!(check_empty(&dir).unwrap_err().contains("is not empty"));

        let again = [NewFile::new("m2/key", "second"), NewFile::new("m1/key", "second")];
        assert!(create_all(&dir, &again).unwrap_err().contains("m1/key already exists"));
        assert_eq!(fs::read_to_string(dir.join("m1/key")).unwrap(), "first");
        assert!(!dir.join("m2").exists());
    }

    #[test]
    fn a_failure_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let files = [NewFile::new("m1/key", "key"), NewFile::new("x".repeat(300), "too long")];
        create_all(&root.path().join("a/b"), &files).unwrap_err();
        assert_eq!(check_empty(root.path()), Ok(()));
    }
}
