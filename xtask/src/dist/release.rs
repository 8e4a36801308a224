//! The identity of a release, and the directories in which it is assembled.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::architecture::Architecture;
use super::files;
use crate::command::{capture, cargo, root};

/// The workspace version.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) const PROGRAMS: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

const VERSION_SOURCE: &str = "crates/server/config/src/version.rs";

pub(super) struct Release {
    /// The etcd version that this release implements.
    pub(super) etcd_version: String,
    /// The source commit, followed by `-dirty` if the working tree differs from it.
    pub(super) commit: String,
    /// The modification time of every file, in seconds since the Unix epoch.
    pub(super) epoch: u64,
    /// The same time in RFC 3339.
    pub(super) created: String,
    /// Cargo's target directory.
    pub(super) target: PathBuf,
    /// Temporary files.
    pub(super) work: PathBuf,
    /// Keeps a second run out of the work directory.
    _lock: File,
}

impl Release {
    /// Reads the identity from the checkout, and empties the work directory.
    pub(super) fn prepare() -> Result<Self, String> {
        let git = |args: &[&str]| line(Command::new("git").args(args).current_dir(root()));
        let commit = git(&["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"])?;
        let epoch = std::env::var("SOURCE_DATE_EPOCH");
        let epoch = epoch.or_else(|_| git(&["log", "-1", "--format=%ct"]))?;
        let epoch = epoch.parse().map_err(|_| format!("invalid SOURCE_DATE_EPOCH {epoch:?}"))?;
        let created = line(Command::new("date").args(["-ud", &format!("@{epoch}"), "+%FT%TZ"]))?;

        let metadata = capture(&mut cargo(&["metadata", "--no-deps", "--format-version=1"]))?;
        let metadata: Value = serde_json::from_str(&metadata).map_err(|error| error.to_string())?;
        let target = metadata["target_directory"].as_str().ok_or("cargo named no target")?;
        let target = PathBuf::from(target);
        fs::create_dir_all(&target).map_err(files::at(&target))?;
        let lock = File::create(target.join("dist.lock")).map_err(files::at(&target))?;
        lock.try_lock().map_err(|error| format!("is another release being built? {error}"))?;
        let work = target.join("dist-work");
        files::recreate(&work)?;
        let etcd_version = etcd_version()?;
        let release = Self { etcd_version, commit, epoch, created, target, work, _lock: lock };
        files::directory(&release.output(), 0o755)?;
        Ok(release)
    }

    /// Returns the common prefix of an architecture's files, such as `quoin-v1.0.0-linux-amd64`.
    pub(super) fn stem(architecture: Architecture) -> String {
        format!("quoin-v{VERSION}-linux-{}", architecture.name())
    }

    /// Returns the directory of the finished files.
    pub(super) fn output(&self) -> PathBuf {
        self.work.join("output")
    }

    /// Returns the directory that becomes the tarball. The other formats copy from it.
    pub(super) fn staged(&self, architecture: Architecture) -> PathBuf {
        self.work.join(Self::stem(architecture))
    }

    pub(super) fn licenses(&self, architecture: Architecture) -> PathBuf {
        self.staged(architecture).join("licenses")
    }
}

/// Reads the constant from the source, because depending on its crate would slow down every task.
fn etcd_version() -> Result<String, String> {
    let source = files::read(&root().join(VERSION_SOURCE))?;
    let declaration = source.lines().find(|line| line.starts_with("pub const ETCD_VERSION:"));
    let version = declaration.and_then(|line| line.split('"').nth(1)).map(str::to_owned);
    version.ok_or_else(|| format!("{VERSION_SOURCE} does not declare ETCD_VERSION"))
}

fn line(command: &mut Command) -> Result<String, String> {
    Ok(capture(command)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    #[test]
    fn etcd_version_is_found() {
        let version = super::etcd_version().unwrap();
        assert_eq!(version.split('.').filter(|part| part.parse::<u32>().is_ok()).count(), 3);
    }
}
