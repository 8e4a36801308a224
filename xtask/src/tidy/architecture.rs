//! Parses and checks the crate table in ARCHITECTURE.md.
//!
//! The table is the only definition of which workspace crates each crate may depend on. Columns are
//! located by their headings.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;

/// Path of the page, relative to the workspace root.
pub(super) const ARCHITECTURE: &str = "ARCHITECTURE.md";

/// Heading of the crate name column.
const CRATE: &str = "crate";
const MAY_USE: &str = "may use";

/// Crates outside `crates/` that the table may list.
const OUTSIDE: &[&str] = &["tests"];

/// The workspace crates that a crate may depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MayUse {
    Only(BTreeSet<String>),
    Anything,
}

/// A row of the crate table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) line: usize,
    pub(super) may_use: MayUse,
}

/// Rows of the crate table, keyed by crate name without the `quoin-` prefix.
pub(super) type Table = BTreeMap<String, Row>;

/// Returns the names of the directories in `crates/` that contain a `Cargo.toml`.
pub(super) fn crates_of(paths: &[String]) -> BTreeSet<String> {
    let crates = paths.iter().filter_map(|path| group_and_crate(path));
    crates.map(|(_group, name)| name.to_owned()).collect()
}

/// Parses a path of the form `crates/GROUP/CRATE/Cargo.toml`.
pub(super) fn group_and_crate(path: &str) -> Option<(&str, &str)> {
    let directory = path.strip_prefix("crates/")?.strip_suffix("/Cargo.toml")?;
    directory.split_once('/').filter(|(_group, name)| !name.contains('/'))
}

/// Parses the table whose first column has the heading `crate`. Returns an empty table if there is
/// none.
pub(super) fn read_table(prose: &str) -> Table {
    let mut table = Table::new();
    // Index of the "may use" column, or `None` outside the crate table.
    let mut may_use_column = None;
    for (index, line) in prose.lines().enumerate() {
        let Some(row) = line.trim().strip_prefix('|') else {
            may_use_column = None;
            continue;
        };
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        if cells[0] == CRATE {
            may_use_column = cells.iter().position(|cell| *cell == MAY_USE);
        } else if let (Some(column), Some(name)) = (may_use_column, cells[0].split('`').nth(1)) {
            let may_use = read_may_use(cells.get(column).unwrap_or(&""));
            table.insert(name.to_owned(), Row { line: index + 1, may_use });
        }
    }
    table
}

/// Parses a cell such as `node, store (views), api`. A dash means no dependencies.
fn read_may_use(cell: &str) -> MayUse {
    if cell == "anything" {
        return MayUse::Anything;
    }
    let names = cell.split(',').filter_map(|name| name.split('(').next());
    let names = names.map(|name| name.trim().trim_matches('`'));
    MayUse::Only(names.filter(|name| !matches!(*name, "" | "-")).map(str::to_owned).collect())
}

/// Reports crates without a row, rows without a crate, and allowed dependencies that have no row.
pub(super) fn check(table: &Table, crates: &BTreeSet<String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for name in crates.iter().filter(|name| !table.contains_key(*name)) {
        let message = format!("has no row for `{name}` in its table of crates");
        findings.push(Finding::new(ARCHITECTURE, 0, message));
    }
    for (name, row) in table {
        if !crates.contains(name) && !OUTSIDE.contains(&name.as_str()) {
            let message = format!("names the crate `{name}`, which does not exist");
            findings.push(Finding::new(ARCHITECTURE, row.line, message));
        }
        let MayUse::Only(names) = &row.may_use else { continue };
        for unknown in names.iter().filter(|name| !table.contains_key(*name)) {
            let message = format!("`{name}` may use `{unknown}`, which has no row");
            findings.push(Finding::new(ARCHITECTURE, row.line, message));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROSE: &str = "# Map\n\n| crate | what it is | may use | must not know |\n\
        |---|---|---|---|\n| `raft` | `log` | - | files |\n| `api` | messages | - | |\n\
        | `server` | the process | raft (messages), api | |\n| `tests` | black box | anything | |\n\
        \n| thread |\n|---|\n| `log` |\n";

    fn names(list: &[&str]) -> BTreeSet<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn columns_are_located_by_heading() {
        let row = |line, may_use| Row { line, may_use };
        let expected = [
            ("raft", row(5, MayUse::Only(names(&[])))),
            ("api", row(6, MayUse::Only(names(&[])))),
            ("server", row(7, MayUse::Only(names(&["api", "raft"])))),
            ("tests", row(8, MayUse::Anything)),
        ];
        let expected = expected.map(|(name, row)| (name.to_owned(), row));
        assert_eq!(read_table(PROSE), Table::from(expected));
        assert_eq!(read_table(&PROSE.replace("may use", "uses")), Table::new());
    }

    #[test]
    fn consistent_table_passes() {
        assert_eq!(check(&read_table(PROSE), &names(&["api", "raft", "server"])), []);
    }

    #[test]
    fn crate_without_row_is_reported() {
        let found = check(&read_table(PROSE), &names(&["api", "raft", "server", "wal"]));
        let message = "has no row for `wal` in its table of crates";
        assert_eq!(found, [Finding::new(ARCHITECTURE, 0, message)]);
    }

    #[test]
    fn row_without_crate_is_reported() {
        let found = check(&read_table(PROSE), &names(&["api", "server"]));
        let message = "names the crate `raft`, which does not exist";
        assert_eq!(found, [Finding::new(ARCHITECTURE, 5, message)]);
    }

    #[test]
    fn unknown_dependency_is_reported() {
        let prose = PROSE.replace("raft (messages)", "rafts");
        let found = check(&read_table(&prose), &names(&["api", "raft", "server"]));
        let message = "`server` may use `rafts`, which has no row";
        assert_eq!(found, [Finding::new(ARCHITECTURE, 7, message)]);
    }

    #[test]
    fn crates_are_directories_with_manifest() {
        let paths = [
            "crates/core/api/Cargo.toml",
            "crates/core/api/src/lib.rs",
            "xtask/Cargo.toml",
            "crates/core/api/fuzz/Cargo.toml",
        ]
        .map(str::to_owned);
        assert_eq!(crates_of(&paths), names(&["api"]));
    }
}
