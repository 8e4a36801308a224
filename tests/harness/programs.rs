//! Locates the binaries under test and the reference binaries, and queries their versions.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::install;

/// An etcd version, without the patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The major version.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
}

/// Returns the path of the `etcd` under test.
pub fn subject_etcd() -> PathBuf {
    chosen("QUOIN_ETCD", built("etcd"))
}

/// Returns the path of the `etcdctl` under test.
pub fn subject_etcdctl() -> PathBuf {
    chosen("QUOIN_ETCDCTL", built("etcdctl"))
}

/// Returns the path of the `etcdutl` under test.
pub fn subject_etcdutl() -> PathBuf {
    chosen("QUOIN_ETCDUTL", built("etcdutl"))
}

/// Returns the reference `etcd` and the one under test, each with its role.
pub fn both() -> [(&'static str, PathBuf); 2] {
    [("reference", reference_etcd()), ("subject", subject_etcd())]
}

/// Returns the path of the load generator.
pub fn bench() -> PathBuf {
    chosen("QUOIN_BENCH", built("quoin-bench"))
}

/// Returns the path of upstream `etcdutl`.
pub fn reference_etcdutl() -> PathBuf {
    upstream("QUOIN_REFERENCE_ETCDUTL", "etcdutl")
}

/// Returns the path of upstream `etcd`, by default the version pinned in
/// `tests/programs/etcd-3.7/go.mod`.
pub fn reference_etcd() -> PathBuf {
    upstream("QUOIN_REFERENCE_ETCD", "etcd")
}

/// Returns the path of the previous minor release of upstream `etcd`, pinned in
/// `tests/programs/etcd-3.6/go.mod`.
pub fn etcd_3_6() -> PathBuf {
    install::upstream_etcd("etcd-3.6").join("etcd")
}

/// Returns the path of upstream `etcd` 3.5, pinned in `tests/programs/etcd-3.5/go.mod`.
pub fn etcd_3_5() -> PathBuf {
    install::upstream_etcd("etcd-3.5").join("etcd")
}

/// Returns the path of a prerelease of the next minor version of upstream `etcd`, pinned in
/// `tests/programs/etcd-3.8/go.mod`.
pub fn etcd_3_8() -> PathBuf {
    install::upstream_etcd("etcd-3.8").join("etcd")
}

/// Returns the path of the `etcd` of an older release of quoin, if one is given.
pub fn older_etcd() -> Option<PathBuf> {
    const VARIABLE: &str = "QUOIN_OLDER_ETCD";
    std::env::var_os(VARIABLE).map(|_| chosen(VARIABLE, None))
}

/// Returns the path of the reference server for the v2 API. This is Debian's etcd 3.4 regardless of
/// the main reference version, because etcd 3.6 removed that API.
pub fn reference_v2_etcd() -> PathBuf {
    chosen("QUOIN_REFERENCE_V2_ETCD", on_path("etcd"))
}

/// Returns the path of an upstream `etcdctl` that still has the v2 commands (`ETCDCTL_API=2`).
pub fn reference_v2_etcdctl() -> PathBuf {
    chosen("QUOIN_REFERENCE_V2_ETCDCTL", on_path("etcdctl"))
}

/// Returns the path of upstream `etcdctl`.
pub fn reference_etcdctl() -> PathBuf {
    upstream("QUOIN_REFERENCE_ETCDCTL", "etcdctl")
}

/// Returns the path of the HTTP/2 conformance tester, pinned in `tests/programs/h2spec/go.mod`.
pub fn h2spec() -> PathBuf {
    install::go_program("programs/h2spec", "github.com/summerwind/h2spec/cmd/h2spec")
}

/// Returns the etcd version that a server binary reports.
///
/// # Panics
/// If the output of `--version` contains no etcd version.
pub fn etcd_version(program: &Path) -> Version {
    let text = output_of(program, "--version");
    let line = text.lines().find_map(|line| line.strip_prefix("etcd Version:"));
    parse_version(line.unwrap_or_default())
        .unwrap_or_else(|| panic!("{}: no etcd version in {text:?}", program.display()))
}

/// Returns whether a server binary is upstream etcd rather than quoin, judging by `--version`.
pub fn is_upstream(program: &Path) -> bool {
    !output_of(program, "--version").contains("quoin")
}

/// Returns Cargo's target directory for this workspace.
pub fn target_dir() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    target.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"))
}

/// Returns whether `SLOW_TESTS=1` enables the long test variants.
pub fn slow_tests() -> bool {
    std::env::var_os("SLOW_TESTS").is_some_and(|value| value == "1")
}

fn output_of(program: &Path, argument: &str) -> String {
    let output = Command::new(program).arg(argument).output();
    let output = output.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn chosen(variable: &str, default: Option<PathBuf>) -> PathBuf {
    let path = std::env::var_os(variable).map(PathBuf::from).or(default);
    let path = path.unwrap_or_else(|| panic!("{variable} is not set and nothing is on the PATH"));
    assert!(path.is_file(), "{variable}: {} does not exist", path.display());
    path
}

/// Returns the program that `variable` names, or else the pinned one, which is built on first use.
fn upstream(variable: &str, name: &str) -> PathBuf {
    let pinned = || install::upstream_etcd("etcd-3.7").join(name);
    chosen(variable, std::env::var_os(variable).is_none().then(pinned))
}

fn built(name: &str) -> Option<PathBuf> {
    Some(target_dir().join("debug").join(name))
}

fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())
}

fn parse_version(text: &str) -> Option<Version> {
    let mut parts = text.trim().split('.').map(|part| part.parse::<u32>().ok());
    Some(Version { major: parts.next()??, minor: parts.next()?? })
}

/// Returns a number of repetitions: the value of `variable` if it is set, and otherwise `slow` or
/// `quick`, depending on [`slow_tests`].
///
/// # Panics
/// If the variable is not a number.
pub fn repetitions(variable: &str, quick: usize, slow: usize) -> usize {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable}={text:?}")),
        Err(_) if slow_tests() => slow,
        Err(_) => quick,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_and_are_ordered() {
        let old = parse_version(" 3.4.23").unwrap();
        assert_eq!(old, Version { major: 3, minor: 4 });
        assert!(old < parse_version("3.7.1").unwrap());
        assert_eq!(parse_version("none"), None);
        assert_eq!(parse_version(""), None);
    }
}
