//! Checks that no dependency between groups of crates points upward.
//!
//! A group is a directory in `crates/`. This rule checks the table in ARCHITECTURE.md, and `edges`
//! checks the manifests against that table.

use std::collections::BTreeMap;

use super::architecture::{ARCHITECTURE, MayUse, Table, group_and_crate};
use super::finding::Finding;

/// The groups, lowest first. A crate may use its own group and those before it.
const GROUPS: &[&str] = &["support", "core", "net", "clients", "server", "tools", "dev"];

/// Reports crates in an unknown group, and crates that the table allows to use a higher group.
pub(super) fn check(table: &Table, paths: &[String]) -> Vec<Finding> {
    let mut findings = Vec::new();

    let mut layers = BTreeMap::new();
    for path in paths {
        let Some((group, name)) = group_and_crate(path) else { continue };
        if let Some(layer) = GROUPS.iter().position(|known| *known == group) {
            layers.insert(name, layer);
        } else {
            findings.push(Finding::new(path, 0, format!("`{group}` is not a group of crates")));
        }
    }

    for (&name, &layer) in &layers {
        let Some(row) = table.get(name) else { continue };
        for (&used, &used_layer) in &layers {
            let is_allowed = match &row.may_use {
                MayUse::Only(names) => names.contains(used),
                MayUse::Anything => true,
            };
            if is_allowed && used_layer > layer {
                let group = GROUPS[used_layer];
                let message = format!("`{name}` must not use `{used}` of the higher group {group}");
                findings.push(Finding::new(ARCHITECTURE, row.line, message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::architecture::read_table;
    use super::*;

    fn check_row(row: &str) -> Vec<Finding> {
        let crates = ["support/log", "core/raft", "core/wal", "server/grpc"];
        let paths = crates.map(|path| format!("crates/{path}/Cargo.toml"));
        check(&read_table(&format!("| crate | may use |\n|---|---|\n{row}\n")), &paths)
    }

    #[test]
    fn own_and_lower_groups_pass() {
        assert_eq!(check_row("| `wal` | log, raft |"), []);
    }

    #[test]
    fn higher_group_is_reported() {
        let message = "`wal` must not use `grpc` of the higher group server";
        let expected = [Finding::new(ARCHITECTURE, 3, message)];
        assert_eq!(check_row("| `wal` | grpc, raft |"), expected);
        assert_eq!(check_row("| `wal` | anything |"), expected);
    }

    #[test]
    fn unknown_group_is_reported() {
        let path = "crates/misc/util/Cargo.toml";
        let expected = Finding::new(path, 0, "`misc` is not a group of crates");
        assert_eq!(check(&Table::new(), &[path.to_owned()]), [expected]);
    }
}
