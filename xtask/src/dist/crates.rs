//! Lists the crates that are linked into the multicall binary.
//!
//! The graph comes from `cargo tree`, which resolves features for one package as the build does.
//! `cargo metadata` unifies them over the workspace, so it only supplies each crate's details.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::architecture::Architecture;
use super::files;
use crate::command::{capture, cargo, root};

pub(super) const ROOT_PACKAGE: &str = "quoin-multicall";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CrateId {
    pub(super) name: String,
    pub(super) version: String,
}

pub(super) struct LinkedCrate {
    pub(super) id: CrateId,
    /// An SPDX expression.
    pub(super) license: String,
    pub(super) authors: Vec<String>,
    pub(super) directory: PathBuf,
    /// The SHA-256 of the published crate, or `None` for a crate of the workspace.
    pub(super) checksum: Option<String>,
    pub(super) dependencies: BTreeSet<CrateId>,
}

/// Returns the crates, sorted by name.
pub(super) fn linked(architecture: Architecture) -> Result<Vec<LinkedCrate>, String> {
    let target = architecture.target();
    let mut tree = cargo(&["tree", "--locked", "--package", ROOT_PACKAGE, "--target", &target]);
    tree.args(["--edges=normal,no-proc-macro", "--prefix=depth", "--format= {p}", "--color=never"]);
    let graph = parse_tree(&capture(&mut tree)?)?;

    let mut metadata = cargo(&["metadata", "--locked", "--format-version=1"]);
    let metadata = capture(metadata.args(["--filter-platform", &target]))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|error| error.to_string())?;
    let packages = metadata["packages"].as_array().ok_or("cargo metadata lists no packages")?;
    let lock = files::read(&root().join("Cargo.lock"))?;

    let mut crates = Vec::new();
    for (id, dependencies) in graph {
        let lacks = |what| format!("the crate {} {} has no {what}", id.name, id.version);
        let is_it = |one: &&Value| one["name"] == id.name && one["version"] == id.version;
        let package = packages.iter().find(is_it).ok_or_else(|| lacks("metadata"))?;
        let license = match package["license"].as_str() {
            // Older crates separate alternatives with a slash.
            Some(names) => names.split('/').map(str::trim).collect::<Vec<_>>().join(" OR "),
            None if package["license_file"].is_string() => format!("LicenseRef-{}", id.name),
            None => return Err(lacks("license")),
        };
        let directory = package["manifest_path"].as_str().and_then(|at| Path::new(at).parent());
        let authors = package["authors"].as_array().into_iter().flatten();
        let checksum = checksum(&lock, &id);
        if checksum.is_none() && !package["source"].is_null() {
            return Err(lacks("checksum in Cargo.lock"));
        }
        crates.push(LinkedCrate {
            license,
            authors: authors.filter_map(Value::as_str).map(str::to_owned).collect(),
            directory: directory.ok_or_else(|| lacks("directory"))?.to_owned(),
            checksum,
            dependencies,
            id,
        });
    }
    Ok(crates)
}

/// Parses lines of the form `DEPTH NAME vVERSION ...` into each crate's direct dependencies.
fn parse_tree(tree: &str) -> Result<BTreeMap<CrateId, BTreeSet<CrateId>>, String> {
    let mut graph: BTreeMap<CrateId, BTreeSet<CrateId>> = BTreeMap::new();
    let mut ancestors: Vec<CrateId> = Vec::new();
    for line in tree.lines() {
        let parsed = || {
            let mut words = line.split(' ');
            let depth: usize = words.next()?.parse().ok()?;
            let (name, version) = (words.next()?, words.next()?.strip_prefix('v')?);
            Some((depth, CrateId { name: name.to_owned(), version: version.to_owned() }))
        };
        let (depth, id) = parsed().ok_or_else(|| format!("cargo tree printed {line:?}"))?;
        ancestors.truncate(depth);
        if let Some(parent) = ancestors.last() {
            graph.entry(parent.clone()).or_default().insert(id.clone());
        }
        graph.entry(id.clone()).or_default();
        ancestors.push(id);
    }
    Ok(graph)
}

fn checksum(lock: &str, id: &CrateId) -> Option<String> {
    let start = format!("\nname = \"{}\"\nversion = \"{}\"\n", id.name, id.version);
    let mut entry = lock.split_once(&start)?.1.lines().take_while(|line| !line.is_empty());
    Some(entry.find_map(|line| line.strip_prefix("checksum = "))?.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> CrateId {
        CrateId { name: name.to_owned(), version: "1.0.0".to_owned() }
    }

    #[test]
    fn repeated_crate_keeps_its_dependencies() {
        let tree = "0 a v1.0.0 (/a)\n1 b v1.0.0\n2 c v1.0.0\n1 d v1.0.0\n2 b v1.0.0 (*)\n";
        let expected = [("a", vec!["b", "d"]), ("b", vec!["c"]), ("c", vec![]), ("d", vec!["b"])];
        let expected = expected.map(|edges| (id(edges.0), edges.1.into_iter().map(id).collect()));
        assert_eq!(parse_tree(tree), Ok(expected.into()));
        assert!(parse_tree("warning").is_err());
    }

    #[test]
    fn workspace_crate_does_not_take_the_next_checksum() {
        let lock = "[[package]]\nname = \"a\"\nversion = \"1.0.0\"\n\n\
            [[package]]\nname = \"b\"\nversion = \"1.0.0\"\nchecksum = \"ff\"\n";
        assert_eq!(checksum(lock, &id("a")), None);
        assert_eq!(checksum(lock, &id("b")).as_deref(), Some("ff"));
    }
}
