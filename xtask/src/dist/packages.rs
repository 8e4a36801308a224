//! Writes the tarball and the Debian packages of the staged programs.

use std::process::Command;

use super::architecture::Architecture;
use super::files;
use super::release::Release;
use crate::command::{root, succeed};

/// Writes a tarball with etcd's layout: one directory that holds the programs and a README.
pub(super) fn tarball(release: &Release, architecture: Architecture) -> Result<(), String> {
    let staged = release.staged(architecture);
    for (from, to) in [
        ("contrib/package/README.md", "README.md"),
        ("CHANGELOG.md", "CHANGELOG.md"),
        ("contrib/systemd/etcd.service", "etcd.service"),
    ] {
        files::copy(&root().join(from), &staged.join(to), 0o644)?;
    }
    let archive = release.output().join(format!("{}.tar", Release::stem(architecture)));
    files::tar(&archive, &release.work, &[staged], release.epoch)?;
    files::gzip(&archive).map(drop)
}

pub(super) fn debian(release: &Release, architecture: Architecture) -> Result<(), String> {
    let mut build = Command::new(root().join("contrib/debian/build"));
    build.env("SOURCE_DATE_EPOCH", release.epoch.to_string());
    build.args(["--no-strip", "--architecture", architecture.name()]);
    build.arg("--licenses").arg(release.licenses(architecture));
    if let Some(emulator) = architecture.emulator() {
        build.args(["--emulator", &emulator]);
    }
    succeed(build.arg(release.staged(architecture)).arg(release.output()))
}
