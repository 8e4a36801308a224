//! The table of crates in ARCHITECTURE.md: which crates exist, and which of ours each may use.
//!
//! The page is the only place that says it. Its columns are found by their headings.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;

/// The page, relative to the root of the work tree.
pub(super) const ARCHITECTURE: &str = "ARCHITECTURE.md";

/// Headings of the columns that are read.
const CRATE: &str = "crate";
const MAY_USE: &str = "may use";

/// Crates outside `crates/` that the table may list.
const OUTSIDE: &[&str] = &["tests"];

/// What a crate may use of ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MayUse {
    Only(BTreeSet<String>),
    Anything,
}

/// One row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    line: usize,
    pub(super) may_use: MayUse,
}

/// The rows by the name of their crate, without the prefix that all our packages share.
pub(super) type Table = BTreeMap<String, Row>;

/// The names of the directories below `crates/` that hold a manifest.
pub(super) fn crates_of(paths: &[String]) -> BTreeSet<String> {
    let manifest = |path: &String| {
        let directory = path.strip_prefix("crates/")?.strip_suffix("/Cargo.toml")?;
        let (_group, name) = directory.split_once('/')?;
        (!name.contains('/')).then(|| name.to_owned())
    };
    paths.iter().filter_map(manifest).collect()
}

/// Reads the table whose first column is headed `crate`. Without it nothing is allowed.
pub(super) fn read_table(prose: &str) -> Table {
    let mut table = Table::new();
    // The column of what a crate may use, while the lines belong to the table.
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

/// Reads a cell like `node, store (views), api`; a dash stands for nothing.
fn read_may_use(cell: &str) -> MayUse {
    if cell == "anything" {
        return MayUse::Anything;
    }
    let names = cell.split(',').filter_map(|name| name.split('(').next());
    let names = names.map(|name| name.trim().trim_matches('`'));
    MayUse::Only(names.filter(|name| !matches!(*name, "" | "-")).map(str::to_owned).collect())
}

/// Finds crates without a row, rows without a crate, and names in a row that no row explains.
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
    fn the_table_is_read_by_its_headings() {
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
    fn a_table_that_agrees_passes() {
        assert_eq!(check(&read_table(PROSE), &names(&["api", "raft", "server"])), []);
    }

    #[test]
    fn a_crate_without_its_row_is_found() {
        let found = check(&read_table(PROSE), &names(&["api", "raft", "server", "wal"]));
        let message = "has no row for `wal` in its table of crates";
        assert_eq!(found, [Finding::new(ARCHITECTURE, 0, message)]);
    }

    #[test]
    fn a_row_without_its_crate_is_found() {
        let found = check(&read_table(PROSE), &names(&["api", "server"]));
        let message = "names the crate `raft`, which does not exist";
        assert_eq!(found, [Finding::new(ARCHITECTURE, 5, message)]);
    }

    #[test]
    fn an_edge_to_nowhere_is_found() {
        let prose = PROSE.replace("raft (messages)", "rafts");
        let found = check(&read_table(&prose), &names(&["api", "raft", "server"]));
        let message = "`server` may use `rafts`, which has no row";
        assert_eq!(found, [Finding::new(ARCHITECTURE, 7, message)]);
    }

    #[test]
    fn crates_are_directories_with_a_manifest() {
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
