//! Checks the dependencies between crates against the table in ARCHITECTURE.md.
//!
//! Only normal dependencies count; dev and build dependencies are unrestricted.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::architecture::{ARCHITECTURE, MayUse, Table};
use super::finding::Finding;

/// Maps each package name to the names of its normal dependencies.
pub(super) type Packages = BTreeMap<String, BTreeSet<String>>;

/// Name prefix of the workspace's packages.
const PREFIX: &str = "quoin-";

/// Crates that may depend on networking, directly or transitively. All other crates are free of
/// network I/O, so tests and the simulator can drive them.
const NETWORKED: &[&str] = &[
    "api-v2",
    "auth",
    "backup",
    "bench",
    "client",
    "cluster",
    "console",
    "critical-task",
    "ctl",
    "embed",
    "frontend",
    "grpc",
    "multicall",
    "peer",
    "proxy",
    "response-budget",
    "runtime",
    "s3",
    "server",
    "socket",
    "telemetry",
    "tests",
    "tls",
    "trial",
    "utl",
    "witness",
];

/// External crates that provide networking or an async runtime.
const IMPURE: &[&str] = &["hyper", "tokio", "tonic"];

/// Reads the output of `cargo metadata --no-deps`.
pub(super) fn packages(metadata: &Value) -> Result<Packages, String> {
    let list = metadata["packages"].as_array().ok_or("cargo metadata has no packages")?;
    let mut packages = Packages::new();
    for package in list {
        let name = package["name"].as_str().ok_or("a package has no name")?;
        let edges = package["dependencies"].as_array().ok_or("a package has no dependencies")?;
        // `kind` is null for a normal dependency, and `dev` or `build` otherwise.
        let normal = edges.iter().filter(|edge| edge["kind"].is_null());
        let targets = normal.filter_map(|edge| edge["name"].as_str().map(str::to_owned));
        packages.insert(name.to_owned(), targets.collect());
    }
    Ok(packages)
}

/// Reports dependencies between workspace crates that the table does not allow.
pub(super) fn check_edges(packages: &Packages, table: &Table) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (package, edges) in packages {
        let row = crate_name(package).and_then(|name| table.get(name));
        let Some(MayUse::Only(names)) = row.map(|row| &row.may_use) else { continue };
        for target in edges.iter().filter(|edge| edge.starts_with(PREFIX)) {
            if crate_name(target).is_some_and(|name| !names.contains(name)) {
                let message = format!("must not depend on {target}: see {ARCHITECTURE}");
                findings.push(Finding::new(package, 0, message));
            }
        }
    }
    findings
}

/// Returns the directory name of a workspace package. Two packages keep their published names.
fn crate_name(package: &str) -> Option<&str> {
    Some(match package.strip_prefix(PREFIX)? {
        "ctl" => "etcdctl",
        "utl" => "etcdutl",
        name => name,
    })
}

/// Returns the workspace packages that must not depend on networking.
pub(super) fn offline(packages: &Packages) -> impl Iterator<Item = &str> {
    let is_offline = |package: &&String| {
        package.strip_prefix(PREFIX).is_some_and(|name| !NETWORKED.contains(&name))
    };
    packages.keys().filter(is_offline).map(String::as_str)
}

/// Reports the networking crates in `tree`, the output of `cargo tree --prefix none --format {p}`
/// for `package`.
pub(super) fn check_reach(package: &str, tree: &str) -> Vec<Finding> {
    let reached = tree.lines().filter_map(|line| line.split_whitespace().next());
    let reached: BTreeSet<&str> = reached.filter(|name| IMPURE.contains(name)).collect();
    let finding = |name| Finding::new(package, 0, format!("must not reach {name}"));
    reached.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::super::architecture::read_table;
    use super::*;

    fn graph(edges: &[(&str, &[&str])]) -> Packages {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        edges.iter().map(|(name, targets)| ((*name).to_owned(), owned(targets))).collect()
    }

    const PROSE: &str = "| crate | may use |\n|---|---|\n| `store` | api, bolt, vfs |\n\
        | `tests` | anything |\n";

    #[test]
    fn allowed_dependencies_pass() {
        let good = graph(&[
            ("quoin-store", &["quoin-api", "quoin-bolt", "quoin-vfs", "bytes"]),
            ("quoin-tests", &["quoin-server"]),
            ("xtask", &["serde_json"]),
        ]);
        assert_eq!(check_edges(&good, &read_table(PROSE)), []);
    }

    #[test]
    fn unlisted_dependency_is_reported() {
        let bad = graph(&[("quoin-store", &["quoin-raft"])]);
        let message = "must not depend on quoin-raft: see ARCHITECTURE.md";
        let expected = Finding::new("quoin-store", 0, message);
        assert_eq!(check_edges(&bad, &read_table(PROSE)), [expected]);
    }

    #[test]
    fn unlisted_crate_must_be_offline() {
        let packages = graph(&[("quoin-new", &[]), ("quoin-server", &[]), ("xtask", &[])]);
        assert_eq!(offline(&packages).collect::<Vec<_>>(), ["quoin-new"]);
    }

    #[test]
    fn only_normal_dependencies_count() {
        let metadata = r#"{"packages": [{"name": "quoin-raft", "dependencies": [
            {"name": "bytes", "kind": null},
            {"name": "quoin-store", "kind": "dev"},
            {"name": "quoin-api", "kind": "build"}]}]}"#;
        let read = packages(&serde_json::from_str(metadata).unwrap()).unwrap();
        assert_eq!(read, graph(&[("quoin-raft", &["bytes"])]));
        assert!(packages(&serde_json::json!({})).is_err());
    }

    #[test]
    fn transitive_forbidden_crate_is_reported() {
        let good = "quoin-wal v0.1.0 (/src/wal)\nbytes v1.11.0\ntokio-like v0.1.0\n";
        assert_eq!(check_reach("quoin-wal", good), []);
        let bad = "quoin-wal v0.1.0 (/src/wal)\nbytes v1.11.0\ntonic v0.14.0\ntokio v1.48.0 (*)\n";
        let found = check_reach("quoin-wal", bad);
        let expected = ["must not reach tokio", "must not reach tonic"];
        assert_eq!(found, expected.map(|message| Finding::new("quoin-wal", 0, message)));
    }
}
