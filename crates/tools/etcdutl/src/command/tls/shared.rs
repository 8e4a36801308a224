//! The flags, arguments and output that the certificate commands share.

use std::fs;
use std::path::{Path, PathBuf};

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use time::OffsetDateTime;

use crate::action::UtlInvocation;
use crate::command::cluster_init::DATA_DIR;
use crate::files::{failed, path_of};
use crate::new_files::{NewFile, create_all};
use crate::pki::{Authority, AuthorityKind, CertificateFile, Lifetime};

/// The default lifetimes of a CA and of the certificates that it signs.
pub(in crate::command) const CA_DAYS: &str = "3650";
pub(in crate::command) const CERTIFICATE_DAYS: &str = "365";

pub(super) const CA_FLAG: Flag =
    Flag::text("ca", "directory with the CA's ca.crt and ca.key (required)");

/// The levels of a directory that are searched: the output of `cluster init`, and its
/// subdirectories.
const SEARCH_DEPTH: usize = 2;

/// Returns the only argument, which names a directory to create.
pub(in crate::command) fn directory_argument(invocation: &UtlInvocation) -> Result<PathBuf, Exit> {
    match invocation.arguments.as_slice() {
        [dir] if !dir.is_empty() => Ok(path_of(dir)),
        _ => Err(Exit::bad_arguments("expected one argument: the directory to create")),
    }
}

/// Reads a lifetime in days from `flag`.
pub(in crate::command) fn lifetime(
    invocation: &UtlInvocation,
    flag: &str,
    now: OffsetDateTime,
) -> Result<Lifetime, Exit> {
    let lifetime = Lifetime::new(now, invocation.flags.int(flag));
    lifetime.map_err(|error| Exit::bad_arguments(format!("--{flag}: {error}")))
}

pub(super) fn create_and_list(dir: &Path, files: &[NewFile]) -> Result<(), Exit> {
    create_all(dir, files).map_err(Exit::failure)?;
    let line = |file: &NewFile| format!("Created {}\n", dir.join(&file.path).display());
    output::print(&files.iter().map(line).collect::<String>())
}

pub(super) fn load_authority(
    invocation: &UtlInvocation,
    kind: AuthorityKind,
) -> Result<Authority, Exit> {
    invocation.require(&["ca"])?;
    let dir = path_of(invocation.flags.text("ca").as_bytes());
    Authority::load(&dir, kind).map_err(Exit::failure)
}

/// Reads the certificates that the arguments name. A directory stands for those of its `*.crt`
/// files that `select` returns.
pub(super) fn read_certificates(
    invocation: &UtlInvocation,
    select: impl Fn(Vec<CertificateFile>) -> Result<Vec<CertificateFile>, String>,
) -> Result<Vec<CertificateFile>, Exit> {
    if invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("expected certificate files, or directories with them"));
    }
    let mut files = Vec::new();
    for path in invocation.arguments.iter().map(|argument| path_of(argument)) {
        if !path.is_dir() {
            files.push(CertificateFile::read(&path).map_err(Exit::failure)?);
            continue;
        }
        let found = search(&path, SEARCH_DEPTH).and_then(&select);
        let mut found = found.map_err(Exit::failure)?;
        if found.is_empty() {
            let path = path.display();
            return Err(Exit::failure(format!("no matching *.crt file in {path}; name the files")));
        }
        files.append(&mut found);
    }
    Ok(files)
}

fn search(dir: &Path, depth: usize) -> Result<Vec<CertificateFile>, String> {
    let paths = fs::read_dir(dir).and_then(|list| list.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(|error| failed("open", dir, &error))?;
    paths.sort();
    let mut found = Vec::new();
    for path in paths {
        // A member's data directory is often unreadable, and has no certificates.
        if path.is_dir() && depth > 1 && !path.ends_with(DATA_DIR) {
            found.append(&mut search(&path, depth - 1)?);
        } else if !path.is_dir() && path.extension().is_some_and(|it| it == "crt") {
            found.push(CertificateFile::read(&path)?);
        }
    }
    Ok(found)
}
