//! Runs the shell commands in the README and `docs/` pages, and checks the output that they show.
//!
//! Where possible, a page runs three ways: quoin's server with quoin's `etcdctl`, quoin's server
//! with the official `etcdctl`, and etcd 3.4 with its own. This shows that the documented output is
//! what etcd users expect.
//!
//! `production.rs` follows the guides for three hosts. They use commands that only quoin has, so
//! the scripts in `pages/` repeat their procedures with etcd's commands.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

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

/// The guides' procedures for a cluster whose certificates come from OpenSSL.
pub(crate) const OWN_CA_CLUSTER: &[&str] = &["../../tests/black_box/shipping/pages/own-ca.md"];

/// The membership procedures that etcd has too.
const MEMBERS: &[&str] = &["../../tests/black_box/shipping/pages/members.md"];

/// Runs pages or sections with the given `etcd` and `etcdctl` binaries.
fn check(parts: &[&str], label: &str, etcd: PathBuf, etcdctl: PathBuf) {
    let built = [("etcd", etcd), ("etcdctl", etcdctl), ("etcdutl", programs::subject_etcdutl())];
    let programs = Programs {
        name: label.to_owned(),
        built: built.map(|(name, program)| (name.to_owned(), program)).into(),
        installed: vec![from_pypi("clients/python")],
    };
    pages::run(parts, &programs).unwrap_or_else(|text| panic!("{text}"));
}

fn check_ours(parts: &[&str]) {
    check(parts, "quoin", programs::subject_etcd(), programs::subject_etcdctl());
}

fn check_official_tool(parts: &[&str]) {
    let (etcd, etcdctl) = (programs::subject_etcd(), programs::reference_v2_etcdctl());
    check(parts, "quoin with the official etcdctl", etcd, etcdctl);
}

fn check_reference(parts: &[&str]) {
    let dir = TempDir::new("reference");
    let etcd = dir.join("etcd");
    let program = programs::reference_v2_etcd();
    let script = REFERENCE.replace("ETCD", program.to_str().expect("the path is UTF-8"));
    std::fs::write(&etcd, script).expect("the directory exists");
    let executable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&etcd, executable).expect("the file exists");
    check(parts, "etcd", etcd, programs::reference_v2_etcdctl());
}

/// The README runs only with quoin's `etcdctl`: the official one would need `ETCDCTL_API`.
/// `first-steps.md` has that variant.
#[test]
fn readme_with_quoin() {
    check_ours(&["../../README.md"]);
}

#[test]
fn readme_of_the_packages_with_quoin() {
    check_ours(&["../../contrib/package/README.md"]);
}

#[test]
fn first_steps_with_quoin() {
    check_ours(&["first-steps.md"]);
}

#[test]
fn first_steps_with_official_etcdctl() {
    check_official_tool(&["first-steps.md"]);
}

#[test]
fn first_steps_with_etcd() {
    check_reference(&["first-steps.md"]);
}

#[test]
fn recipes_with_quoin() {
    check_ours(&["recipes.md"]);
}

#[test]
fn recipes_with_official_etcdctl() {
    check_official_tool(&["recipes.md"]);
}

#[test]
fn recipes_with_etcd() {
    check_reference(&["recipes.md"]);
}

#[test]
fn members_with_official_etcdctl() {
    check_official_tool(MEMBERS);
}

#[test]
fn members_with_etcd() {
    check_reference(MEMBERS);
}

/// This page uses quoin-only commands, so the official `etcdctl` cannot run it.
#[test]
fn etcdctl_page_with_quoin() {
    check_ours(&["../reference/etcdctl.md"]);
}

#[test]
fn own_ca_cluster_with_official_etcdctl() {
    check_official_tool(OWN_CA_CLUSTER);
}

/// An operator whose member has exited looks up its last log line in one table.
#[test]
fn every_fatal_line_has_a_remedy() {
    let logs = include_str!("../../../docs/reference/logs.md");
    let section = logs.split("\n## ").find(|section| section.starts_with("Fatal errors"));
    let section = section.expect("the page has the section");
    assert!(section.contains("\n| `failed to save the Raft log` |"), "{section}");
    for row in section.lines().filter(|row| row.starts_with("| `")) {
        let remedy = row.split('|').nth(2).unwrap_or_default();
        assert!(!remedy.trim().is_empty(), "no remedy in {row:?}");
    }
}
