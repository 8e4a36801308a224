//! Checks that the configured files can be read and the directories can be written, without
//! changing any.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quoin_config::Config;
use quoin_config::ProblemSeverity::Error;
use quoin_gocompat::{read_file, system_error};
use quoin_log::LogOutput;
use quoin_vfs::OsFs;
use rustix::fs::{Access, access};

use super::capture::Report;
use crate::boot::data_dir;

/// The size limit of certificate files at startup.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The start of PEM data, plain and in base64.
const PEM_STARTS: [&str; 2] = ["-----BEGIN", "LS0tLS1CRUdJTi"];
/// Replaces a path that is really a key.
const HIDDEN: &str = "(hidden)";

/// The reason why a member could not write to a path.
#[derive(Debug, thiserror::Error)]
enum UnwritableError {
    #[error("{0} is not a directory")]
    NotDirectory(PathBuf),
    #[error("{0} is a directory")]
    Directory(PathBuf),
    #[error("the directory of {0} does not exist")]
    NoParent(PathBuf),
    #[error("cannot use {path}: {}", system_error(.source))]
    Metadata { path: PathBuf, source: io::Error },
    #[error("cannot write to {path}: {}", system_error(.source))]
    Denied { path: PathBuf, source: io::Error },
}

/// Returns the settings that name files which every start may read.
fn input_files(config: &mut Config) -> [(&'static str, &mut String); 14] {
    [
        ("cert-file", &mut config.cert_file),
        ("key-file", &mut config.key_file),
        ("trusted-ca-file", &mut config.trusted_ca_file),
        ("client-crl-file", &mut config.client_crl_file),
        ("peer-cert-file", &mut config.peer_cert_file),
        ("peer-key-file", &mut config.peer_key_file),
        ("peer-client-cert-file", &mut config.peer_client_cert_file),
        ("peer-client-key-file", &mut config.peer_client_key_file),
        ("peer-trusted-ca-file", &mut config.peer_trusted_ca_file),
        ("peer-crl-file", &mut config.peer_crl_file),
        ("discovery-cert", &mut config.discovery_cert),
        ("discovery-key", &mut config.discovery_key),
        ("discovery-cacert", &mut config.discovery_cacert),
        ("backup-key-file", &mut config.backup_key_file),
    ]
}

/// Reports and replaces each path that is a file's content, which later messages would print.
pub(super) fn hide_inline_secrets(config: &mut Config, report: &mut Report) {
    for (flag, path) in input_files(config) {
        if is_content(path) {
            report.add(Error, &[flag], format!("{flag} must be a file's path, not its content"));
            HIDDEN.clone_into(path);
            report.bad_files.push(HIDDEN.to_owned());
        }
    }
}

/// Returns whether the value of a setting looks like a certificate or a key, and not like a path.
fn is_content(value: &str) -> bool {
    let has_several_lines = value.trim_end().contains('\n');
    let is_pem = PEM_STARTS.iter().any(|start| value.contains(start));
    let is_backup_key = value.len() == 64 && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    has_several_lines || is_pem || (is_backup_key && !Path::new(value).exists())
}

/// Reports every unreadable file. Startup stops at the first.
pub(super) fn check_files(config: &Config, report: &mut Report) {
    let mut bad_files = Vec::new();
    for (flag, path) in input_files(&mut config.clone()) {
        if !path.is_empty()
            && let Err(error) = read_file(&*path, FILE_BYTES_MAX)
        {
            let message = format!("cannot read {path}: {}", system_error(&error));
            report.add(report.mistake(), &[flag], message);
            bad_files.push(path.clone());
        }
    }
    report.bad_files.extend(bad_files);
}

/// Checks the data directory and the other places to which a member writes.
pub(super) fn check_directories(config: &Config, report: &mut Report) {
    check_member_directories(config, report);

    if !config.backup_scratch_dir.is_empty() {
        report.step(&["backup-scratch-dir"], can_create_in(Path::new(&config.backup_scratch_dir)));
    }
    if let Some(dir) = config.backup_to.strip_prefix("file://")
        && dir.starts_with('/')
    {
        report.step(&["backup-to"], can_create_in(Path::new(dir)));
    }

    if !config.audit_log.is_empty() {
        report.step(&["audit-log"], can_append(Path::new(&config.audit_log), true));
    }

    let Ok(log_settings) = config.log_settings() else { return };
    for output in log_settings.outputs {
        let LogOutput::File(path) = output else { continue };
        let text = path.to_string_lossy();
        let path = Path::new(text.strip_prefix("file://").unwrap_or(&text));
        report.step(&["log-outputs"], can_append(path, config.enable_log_rotation));
    }
}

/// Checks the data directory and the WAL directory, and then their contents.
fn check_member_directories(config: &Config, report: &mut Report) {
    let has_data_dir = report.step(&["data-dir"], can_create_in(&config.member_dir())).is_some();
    // The default WAL directory is in the data directory, and would repeat its error.
    if !has_data_dir && config.wal_dir.is_empty() {
        return;
    }

    let has_wal_dir = report.step(&["wal-dir"], can_create_in(&config.wal_path())).is_some();
    if !has_data_dir || !has_wal_dir {
        return;
    }

    // This logs its findings, which the next step collects.
    data_dir::check_contents(&config.data_dir).ok();
    if report.step(&["data-dir", "wal-dir"], data_dir::holds_member(config)).is_some() {
        report.step(&["data-dir"], data_dir::check_not_conceded(&OsFs, &data_dir::of(config)));
    }
}

/// Checks that `dir` is a writable directory, or that its closest existing ancestor is.
fn can_create_in(dir: &Path) -> Result<(), UnwritableError> {
    let mut ancestors = dir.ancestors().map(or_current);
    let existing = ancestors.find(|path| path.symlink_metadata().is_ok()).unwrap_or(dir);
    match fs::metadata(existing) {
        Ok(found) if !found.is_dir() => Err(UnwritableError::NotDirectory(existing.to_owned())),
        Ok(_) => is_permitted(existing, Access::WRITE_OK | Access::EXEC_OK),
        Err(source) => Err(UnwritableError::Metadata { path: existing.to_owned(), source }),
    }
}

/// Checks that `file` can be written. `creates_dir` is true if startup creates its directory.
fn can_append(file: &Path, creates_dir: bool) -> Result<(), UnwritableError> {
    let dir = or_current(file.parent().unwrap_or(file));
    match fs::metadata(file) {
        Ok(found) if found.is_dir() => Err(UnwritableError::Directory(file.to_owned())),
        Ok(_) => is_permitted(file, Access::WRITE_OK),
        Err(_) if creates_dir || dir.exists() => can_create_in(dir),
        Err(_) => Err(UnwritableError::NoParent(file.to_owned())),
    }
}

fn is_permitted(path: &Path, wanted: Access) -> Result<(), UnwritableError> {
    access(path, wanted)
        .map_err(|error| UnwritableError::Denied { path: path.to_owned(), source: error.into() })
}

/// Returns `.` for the empty path, which is the parent of a bare file name.
fn or_current(path: &Path) -> &Path {
    if path.as_os_str().is_empty() { Path::new(".") } else { path }
}
