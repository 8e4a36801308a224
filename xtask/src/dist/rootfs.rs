//! Stages the root file systems of the images.
//!
//! The paths are those of etcd's image. Unlike there, every user can write to the data directories,
//! so the image also runs as non-root without a volume.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::architecture::Architecture;
use super::files;
use super::release::Release;
use crate::command::{capture, root, succeed};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variant {
    Plain,
    /// A layer on top of the plain one, with bash and BusyBox.
    Shell,
}

/// A Debian package whose programs or data an image contains.
pub(super) struct DebianPackage {
    pub(super) name: &'static str,
    pub(super) version: String,
    pub(super) architecture: String,
    pub(super) sha256: String,
    pub(super) is_shell_only: bool,
}

pub(super) const CA_BUNDLE: &str = "etc/ssl/certs/ca-certificates.crt";

const CERTIFICATES: &str = "ca-certificates";
const BASH: &str = "bash-static";
const BUSYBOX: &str = "busybox-static";
/// Supplies only the copyright file of the C library inside bash and BusyBox.
const GLIBC: &str = "libc6";
/// Supplies only the license texts that copyright files refer to.
const BASE: &str = "base-files";

const PASSWD: &str = "\
root:x:0:0:root:/root:/sbin/nologin
nobody:x:65534:65534:nobody:/nonexistent:/sbin/nologin
nonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin
";
const GROUP: &str = "root:x:0:\nnobody:x:65534:\nnonroot:x:65532:\n";
const NSSWITCH: &str = "passwd: files\ngroup: files\nhosts: files dns\n";

impl Variant {
    pub(super) const ALL: [Self; 2] = [Self::Plain, Self::Shell];

    /// Returns the suffix of the variant's tags and file name.
    pub(super) fn suffix(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Shell => "-shell",
        }
    }

    /// Returns the directory with the files that this variant adds.
    pub(super) fn layer(self, release: &Release, architecture: Architecture) -> PathBuf {
        release.work.join(format!("layer-{}{}", architecture.name(), self.suffix()))
    }
}

/// Downloads the Debian packages, unless an earlier run did, and unpacks them.
pub(super) fn fetch(
    release: &Release,
    architecture: Architecture,
    mirror: &str,
) -> Result<(), String> {
    let names = [CERTIFICATES, BASH, BUSYBOX, GLIBC, BASE];
    if !names.iter().all(|name| package(release, architecture, name).is_file()) {
        let mut fetch = Command::new(root().join("contrib/container/fetch-debian"));
        fetch.args([mirror, architecture.name()]).arg(downloads(release, architecture));
        succeed(fetch.args(names))?;
    }
    for name in names {
        let mut unpack = Command::new("dpkg-deb");
        unpack.arg("--extract").arg(package(release, architecture, name));
        succeed(unpack.arg(unpacked(release, architecture)))?;
    }
    Ok(())
}

pub(super) fn stage(
    release: &Release,
    architecture: Architecture,
    variant: Variant,
) -> Result<(), String> {
    let layer = variant.layer(release, architecture);
    let debian = unpacked(release, architecture);
    let (shipped, licenses): (&[&str], &[&str]) = match variant {
        Variant::Plain => {
            stage_plain(release, architecture, &layer)?;
            (&[CERTIFICATES], &["GPL-2", "MPL-2.0"])
        }
        Variant::Shell => {
            stage_shell(&debian, architecture, &layer)?;
            (&[BASH, BUSYBOX], &["GPL-3", "LGPL-2.1"])
        }
    };
    let copy = |path: String| files::copy(&debian.join(&path), &layer.join(&path), 0o644);
    for name in shipped {
        copy(format!("usr/share/doc/{name}/copyright"))?;
        // Vulnerability scanners read this directory. It also identifies the source packages.
        let control = field(&package(release, architecture, name), None)?;
        files::write(&layer.join("var/lib/dpkg/status.d").join(name), control + "\n")?;
    }
    licenses.iter().try_for_each(|name| copy(format!("usr/share/common-licenses/{name}")))
}

pub(super) fn debian_packages(
    release: &Release,
    architecture: Architecture,
) -> Result<Vec<DebianPackage>, String> {
    let describe = |name| {
        let path = package(release, architecture, name);
        Ok(DebianPackage {
            name,
            version: field(&path, Some("Version"))?,
            architecture: field(&path, Some("Architecture"))?,
            sha256: files::sha256(&path)?,
            is_shell_only: name != CERTIFICATES,
        })
    };
    [CERTIFICATES, BASH, BUSYBOX].into_iter().map(describe).collect()
}

fn stage_plain(release: &Release, architecture: Architecture, layer: &Path) -> Result<(), String> {
    let etcd = layer.join("usr/local/bin/etcd");
    files::copy(&release.staged(architecture).join("etcd"), &etcd, 0o755)?;
    // Hard links, because `COPY --from` and `docker cp` of a symlink can copy only the link.
    for name in ["etcdctl", "etcdutl", "quoin"] {
        fs::hard_link(&etcd, etcd.with_file_name(name)).map_err(files::at(&etcd))?;
    }
    for (name, text) in [("passwd", PASSWD), ("group", GROUP), ("nsswitch.conf", NSSWITCH)] {
        files::write(&layer.join("etc").join(name), text)?;
    }
    for path in ["tmp", "var/tmp", "var/etcd", "var/lib/etcd", "home/nonroot"] {
        files::directory(&layer.join(path), 0o1777)?;
    }
    files::directory(&layer.join("root"), 0o700)?;

    let mut bundle = String::new();
    let mozilla = unpacked(release, architecture).join("usr/share/ca-certificates/mozilla");
    for certificate in files::list(&mozilla)? {
        bundle += files::read(&certificate)?.trim_end();
        bundle += "\n";
    }
    files::write(&layer.join(CA_BUNDLE), bundle)?;
    for path in files::list(&release.licenses(architecture))? {
        let name = path.file_name().unwrap_or_default();
        files::copy(&path, &layer.join("usr/share/doc/quoin").join(name), 0o644)?;
    }
    Ok(())
}

fn stage_shell(debian: &Path, architecture: Architecture, layer: &Path) -> Result<(), String> {
    let bin = layer.join("usr/bin");
    let busybox = bin.join("busybox");
    files::copy(&debian.join("bin/bash-static"), &bin.join("bash"), 0o755)?;
    files::copy(&debian.join("bin/busybox"), &busybox, 0o755)?;
    let mut list = Command::new("env");
    let applets = capture(list.args(architecture.emulator()).arg(&busybox).arg("--list"))?;
    for applet in applets.lines().filter(|applet| *applet != "busybox") {
        symlink("busybox", bin.join(applet)).map_err(files::at(&bin.join(applet)))?;
    }
    symlink("usr/bin", layer.join("bin")).map_err(files::at(layer))?;
    let copyright = format!("usr/share/doc/{GLIBC}/copyright");
    files::copy(&debian.join(&copyright), &layer.join(&copyright), 0o644)
}

/// Returns one field of a package's control file, or all of them.
fn field(package: &Path, name: Option<&str>) -> Result<String, String> {
    let printed = capture(Command::new("dpkg-deb").arg("--field").arg(package).args(name))?;
    Ok(printed.trim_end().to_owned())
}

/// Returns the directory of the downloads. It outlives a run, so that a rebuild has the same input.
fn downloads(release: &Release, architecture: Architecture) -> PathBuf {
    release.target.join("dist-debian").join(architecture.name())
}

fn package(release: &Release, architecture: Architecture, name: &str) -> PathBuf {
    downloads(release, architecture).join(format!("{name}.deb"))
}

fn unpacked(release: &Release, architecture: Architecture) -> PathBuf {
    release.work.join(format!("debian-{}", architecture.name()))
}
