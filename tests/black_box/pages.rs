//! Runs the shell commands in the README and `docs/` pages, and checks the output that they show.
//!
//! Where possible, a page runs three ways: quoin's server with quoin's `etcdctl`, quoin's server
//! with the official `etcdctl`, and etcd 3.4 with its own. This shows that the documented output is
//! what etcd users expect.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quoin_tests::install::from_pypi;
use quoin_tests::pages::{self, Programs};
use quoin_tests::programs;
use quoin_tests::temp_dir::TempDir;

/// Wrapper script that gives etcd quoin's defaults, which the pages assume: the v2 API and JSON
/// logs. A config file overrides flags and environment variables, so the script also patches that
/// file.
const REFERENCE: &str = r#"#!/bin/bash
case ${1-} in
--config-file=*)
    file=${1#*=}
    printf 'enable-v2: true\n' | cat "$file" - > "$file.reference"
    grep -q '^logger:' "$file" || printf 'logger: zap\n' >> "$file.reference"
    exec ETCD --config-file="$file.reference"
    ;;
esac
exec ETCD --enable-v2 --logger=zap "$@"
"#;

fn page(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

/// Runs a page with the given `etcd` and `etcdctl` binaries.
fn check(name: &str, label: &str, etcd: PathBuf, etcdctl: PathBuf) {
    let built = [("etcd", etcd), ("etcdctl", etcdctl), ("etcdutl", programs::subject_etcdutl())];
    let programs = Programs {
        name: label.to_owned(),
        built: built.map(|(name, program)| (name.to_owned(), program)).into(),
        installed: vec![from_pypi("python")],
    };
    pages::run(&page(name), &programs).unwrap_or_else(|text| panic!("{text}"));
}

fn check_ours(name: &str) {
    check(name, "quoin", programs::subject_etcd(), programs::subject_etcdctl());
}

fn check_official_tool(name: &str) {
    let (etcd, etcdctl) = (programs::subject_etcd(), programs::reference_v2_etcdctl());
    check(name, "quoin with the official etcdctl", etcd, etcdctl);
}

fn check_reference(name: &str) {
    let dir = TempDir::new("reference");
    let etcd = dir.join("etcd");
    let program = programs::reference_v2_etcd();
    let script = REFERENCE.replace("ETCD", program.to_str().expect("the path is UTF-8"));
    std::fs::write(&etcd, script).expect("the directory exists");
    let executable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&etcd, executable).expect("the file exists");
    check(name, "etcd", etcd, programs::reference_v2_etcdctl());
}

/// The README runs only with quoin's `etcdctl`: the official one would need `ETCDCTL_API`.
/// `first-steps.md` has that variant.
#[test]
fn readme_with_quoin() {
    check_ours("README.md");
}

#[test]
fn first_steps_with_quoin() {
    check_ours("docs/guides/first-steps.md");
}

#[test]
fn first_steps_with_official_etcdctl() {
    check_official_tool("docs/guides/first-steps.md");
}

#[test]
fn first_steps_with_etcd() {
    check_reference("docs/guides/first-steps.md");
}

#[test]
fn recipes_with_quoin() {
    check_ours("docs/guides/recipes.md");
}

#[test]
fn recipes_with_official_etcdctl() {
    check_official_tool("docs/guides/recipes.md");
}

#[test]
fn recipes_with_etcd() {
    check_reference("docs/guides/recipes.md");
}

#[test]
fn members_with_quoin() {
    check_ours("docs/guides/members.md");
}

#[test]
fn members_with_official_etcdctl() {
    check_official_tool("docs/guides/members.md");
}

#[test]
fn members_with_etcd() {
    check_reference("docs/guides/members.md");
}

#[test]
fn autopilot_with_quoin() {
    check_ours("docs/guides/autopilot.md");
}

#[test]
fn day_two_with_quoin() {
    check_ours("docs/guides/day-two.md");
}

#[test]
fn disaster_recovery() {
    check_ours("docs/guides/disaster-recovery.md");
}

#[test]
fn undo_with_quoin() {
    check_ours("docs/guides/undo.md");
}

/// This page uses quoin-only commands, so the official `etcdctl` cannot run it.
#[test]
fn etcdctl_page_with_quoin() {
    check_ours("docs/reference/etcdctl.md");
}

#[test]
fn operations_with_quoin() {
    check_ours("docs/guides/operations.md");
}

#[test]
fn operations_with_official_etcdctl() {
    check_official_tool("docs/guides/operations.md");
}

/// An operator whose member has exited looks up its last log line in `docs/guides/operations.md`.
#[test]
fn every_fatal_line_has_a_remedy() {
    let read = |name| std::fs::read_to_string(page(name)).expect("the page exists");
    let (logs, operations) = (read("docs/appendix/logs.md"), read("docs/guides/operations.md"));
    let fatal: Vec<&str> = logs
        .lines()
        .filter(|row| row.contains("` | fatal"))
        .filter_map(|row| row.split('`').nth(1))
        .collect();
    assert!(fatal.contains(&"failed to save the Raft log"), "{fatal:?}");
    for line in fatal {
        assert!(operations.contains(&format!("\n| `{line}` |")), "no remedy for {line:?}");
    }
}
