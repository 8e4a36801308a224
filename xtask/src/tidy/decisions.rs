//! Decision notes that nobody finds: each must have its row in the table of `docs/README.md`.

use super::finding::Finding;

/// The page with the table.
pub(super) const PAGE: &str = "docs/README.md";

/// Compares the notes among some files with the links of the page, which has them by number.
pub(super) fn check(page: &str, paths: &[String]) -> Vec<Finding> {
    let notes = paths.iter().filter_map(|path| path.strip_prefix("docs/"));
    let notes = notes.filter(|path| path.starts_with("decisions/"));
    let mut findings = Vec::new();
    let mut above = 0;
    for note in notes {
        let link = format!("]({note})");
        match page.lines().position(|line| line.contains(&link)) {
            // The notes come by number, as their names begin with it.
            Some(row) if row < above => {
                findings.push(Finding::new(PAGE, row + 1, format!("{note} is out of order")));
            }
            Some(row) => above = row,
            None => findings.push(Finding::new(PAGE, 0, format!("{note} has no row"))),
        }
    }
    findings
}

#[cfg(test)]
mod tests {

    const PAGE: &str = "| [1](decisions/0001-a.md) |\n| [2](decisions/0002-b.md) |\n";

    fn check(page: &str) -> Vec<String> {
        let paths =
            ["docs/decisions/0001-a.md", "docs/decisions/0002-b.md", "docs/internals/formats.md"];
        let paths = paths.map(str::to_owned);
        super::check(page, &paths).iter().map(|finding| finding.message.clone()).collect()
    }

    #[test]
    fn a_note_needs_its_row_in_its_place() {
        assert_eq!(check(PAGE), [""; 0]);
        let swapped: Vec<&str> = PAGE.lines().rev().collect();
        assert_eq!(check(&swapped.join("\n")), ["decisions/0002-b.md is out of order"]);
        assert_eq!(check(""), ["decisions/0001-a.md has no row", "decisions/0002-b.md has no row"]);
    }
}
