//! Finds, reads and replaces the context file.
//!
//! A change locks the file's directory, reads the file, and renames a synced copy with mode 0600
//! over it. Concurrent changes therefore lose no entry, and readers need no lock.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path, PathBuf};

use quoin_cli::exit::Exit;
use quoin_cli::password_file::PasswordFile;
use quoin_gocompat::{read_file, system_error};
use quoin_yaml::YamlError;
use rustix::fs::{FlockOperation, flock};

use super::edit;
use super::model::{Context, ContextList, FIELDS, FieldKind};
use super::syntax;

/// The environment variable that overrides the location of the file.
pub(crate) const FILE_VARIABLE: &str = "ETCDCTL_CONTEXT_FILE";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A parsed context file.
#[derive(Default)]
pub(crate) struct ContextFile {
    pub(crate) path: PathBuf,
    pub(crate) list: ContextList,
    text: String,
    current_line: usize,
}

/// Returns the path of the user's context file, or `None` if there is no home directory.
pub(crate) fn location() -> Option<PathBuf> {
    path_variable(FILE_VARIABLE)
        .or_else(|| Some(user_directory("XDG_CONFIG_HOME", ".config")?.join("etcd/contexts.yaml")))
}

/// Returns the directory in `variable`, or else `default` in the home directory.
pub(super) fn user_directory(variable: &str, default: &str) -> Option<PathBuf> {
    let directory = |name| path_variable(name).filter(|path| path.is_absolute());
    directory(variable).or_else(|| Some(directory("HOME")?.join(default)))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

impl ContextFile {
    /// Reads the user's file. A missing file has no contexts.
    pub(crate) fn load() -> Result<Self, Exit> {
        let Some(path) = location() else { return Ok(Self::default()) };
        // After `su`, `HOME` can be another user's directory, which this user cannot search.
        if path_variable(FILE_VARIABLE).is_none() && fs::symlink_metadata(&path).is_err() {
            return Ok(Self { path, ..Self::default() });
        }
        Self::read_if_present(path)
    }

    /// Like `load`, but a file that the user named must exist. Otherwise a typo in its path would
    /// send commands to the default endpoint.
    pub(super) fn load_required() -> Result<Self, Exit> {
        path_variable(FILE_VARIABLE).map_or_else(Self::load, Self::read)
    }

    fn read_if_present(path: PathBuf) -> Result<Self, Exit> {
        match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Ok(Self { path, ..Self::default() })
            }
            Ok(_) | Err(_) => Self::read(path),
        }
    }

    /// Reads a file that must exist.
    pub(crate) fn read(path: PathBuf) -> Result<Self, Exit> {
        let bytes =
            read_file(&path, FILE_BYTES_MAX).map_err(|error| failed("read", &path, &error))?;
        let text = syntax::decode(&bytes).map_err(|error| at_line(&path, &error))?;
        let (list, layout) = ContextList::parse(&text).map_err(|error| at_line(&path, &error))?;
        Ok(Self { path, list, text, current_line: layout.current.unwrap_or(1) })
    }

    /// Returns the context called `name`, with absolute paths.
    pub(crate) fn named(&self, name: &str) -> Result<Context, Exit> {
        let context = self.list.find(name).map_err(Exit::bad_arguments)?;
        self.resolve(context)
    }

    /// Returns the current context, with absolute paths.
    pub(crate) fn current(&self) -> Result<Option<Context>, Exit> {
        let Some(name) = &self.list.current else { return Ok(None) };
        let found = self.list.find(name);
        let invalid = |message| at_line(&self.path, &YamlError::new(self.current_line, message));
        self.resolve(found.map_err(invalid)?).map(Some)
    }

    /// Returns a context of this file with absolute paths.
    pub(crate) fn resolve(&self, context: &Context) -> Result<Context, Exit> {
        // A pipe has no directory, so its paths are relative to the working directory.
        let real = fs::canonicalize(&self.path).ok().filter(|path| path.is_file());
        context.relative_to(real.as_deref().and_then(Path::parent).unwrap_or(Path::new("")))
    }
}

impl Context {
    /// Returns a copy whose paths are absolute. `~/` is the home directory.
    pub(crate) fn relative_to(&self, directory: &Path) -> Result<Self, Exit> {
        let mut context = self.clone();
        for (field, _) in FIELDS.iter().filter(|(_, kind)| *kind == FieldKind::Path) {
            let Some(value) = context.values.get_mut(field) else { continue };
            let path = match (value.strip_prefix("~/"), path_variable("HOME")) {
                (Some(rest), Some(home)) => home.join(rest),
                _ => directory.join(&*value),
            };
            let absolute = path::absolute(&path).map_err(|error| failed("find", &path, &error))?;
            *value = absolute.into_os_string().into_string().map_err(|_| {
                Exit::failure(format!("the path {} is not UTF-8; rename it", path.display()))
            })?;
        }
        Ok(context)
    }

    /// Returns the password, from the context or from its password file.
    pub(crate) fn password(&self) -> Result<Option<String>, Exit> {
        let Some(path) = self.value("password-file").map(Path::new) else {
            return Ok(self.value("password").map(str::to_owned));
        };
        let password = PasswordFile::read(path).and_then(PasswordFile::into_only_line);
        password.map(Some).map_err(|reason| {
            Exit::failure(format!("cannot read the password file {}: {reason}", path.display()))
        })
    }
}

/// Applies `change` to the list in the file at `path`. The file stays as it is if `change` fails.
pub(crate) fn update<T>(
    path: &Path,
    change: impl FnOnce(&ContextFile, &mut ContextList) -> Result<T, Exit>,
) -> Result<T, Exit> {
    let write_error = |error: io::Error| failed("write", path, &error);
    // Replace the target of a symbolic link, not the link.
    let real = fs::canonicalize(path).or_else(|_| path::absolute(path)).map_err(write_error)?;
    if fs::metadata(&real).is_ok_and(|found| !found.is_file()) {
        return Err(write_error(io::Error::other("not a regular file")));
    }

    let parent = real.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(write_error)?;
    let directory = File::open(parent).map_err(write_error)?;
    flock(&directory, FlockOperation::LockExclusive).map_err(|error| write_error(error.into()))?;

    let file = ContextFile::read_if_present(path.to_owned())?;
    let mut list = file.list.clone();
    let result = change(&file, &mut list)?;
    if list == file.list {
        return Ok(result);
    }

    let text = edit::rewrite(&file.text, &list)
        .ok_or_else(|| write_error(io::Error::other("a value cannot be written as YAML")))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        let reason = format!("it would exceed {FILE_BYTES_MAX} bytes; remove some contexts");
        return Err(write_error(io::Error::other(reason)));
    }

    let replace = || {
        let mut copy = tempfile::NamedTempFile::new_in(parent)?;
        copy.write_all(text.as_bytes())?;
        copy.as_file().sync_all()?;
        copy.persist(&real)?;
        directory.sync_all()
    };
    replace().map_err(write_error)?;
    Ok(result)
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> Exit {
    Exit::failure(format!("cannot {verb} {}: {}", path.display(), system_error(error)))
}

fn at_line(path: &Path, error: &YamlError) -> Exit {
    Exit::failure(format!("{}: {error}", path.display()))
}
