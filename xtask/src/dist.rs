//! Builds a release: tarballs, Debian packages, OCI images, SBOMs and their checksums.
//!
//! Invariants:
//! - The same programs, sources and Debian packages give the same bytes.
//! - Nothing needs root or a container daemon.
//! - A run that fails leaves the previous release in place.

mod architecture;
mod crates;
mod files;
mod notices;
mod oci;
mod options;
mod packages;
mod programs;
mod release;
mod rootfs;
mod sbom;
mod tools;
mod training;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::command::{capture, root};
use architecture::Architecture;
use options::{Format, Options};
use release::Release;
use rootfs::Variant;

pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    if matches!(args, ["--help" | "-h"]) {
        println!("{}", options::USAGE);
        return Ok(());
    }
    let options = Options::parse(args)?;
    tools::require(&options)?;
    let release = Release::prepare()?;
    if options.wants(Format::Image) {
        // Before the build, so that a download fails in seconds.
        for &architecture in &options.architectures {
            rootfs::fetch(&release, architecture, &options.debian_mirror)?;
        }
    }
    for &architecture in &options.architectures {
        build(&release, &options, architecture)?;
    }
    if options.wants(Format::Image) {
        oci::write(&release, &options.architectures)?;
    }
    write_checksums(&release.output())?;

    let published = release.target.join("dist-release");
    files::recreate(&published)?;
    fs::rename(release.output(), &published).map_err(files::at(&published))?;
    fs::remove_dir_all(&release.work).map_err(files::at(&release.work))?;
    for path in files::list(&published)? {
        let bytes = path.metadata().map_err(files::at(&path))?.len();
        println!("{bytes:>12}  {}", path.strip_prefix(root()).unwrap_or(&path).display());
    }
    Ok(())
}

/// Writes the files of one architecture, and stages its root file systems.
fn build(release: &Release, options: &Options, architecture: Architecture) -> Result<(), String> {
    let crates = crates::linked(architecture)?;
    notices::write(&release.licenses(architecture), &crates)?;
    programs::stage(release, options, architecture)?;
    if options.wants(Format::Tarball) {
        packages::tarball(release, architecture)?;
    }
    if options.wants(Format::Debian) {
        packages::debian(release, architecture)?;
    }
    let mut debian = Vec::new();
    if options.wants(Format::Image) {
        for variant in Variant::ALL {
            rootfs::stage(release, architecture, variant)?;
        }
        debian = rootfs::debian_packages(release, architecture)?;
    }
    sbom::write(release, architecture, &crates, &debian)
}

fn write_checksums(directory: &Path) -> Result<(), String> {
    let paths = files::list(directory)?;
    let names = paths.iter().filter_map(|path| path.file_name());
    let sums = capture(Command::new("sha256sum").args(names).current_dir(directory))?;
    files::write(&directory.join("SHA256SUMS"), sums)
}
