//! Checks that the links, module paths and source paths in Markdown pages resolve.
//!
//! A module path is a code span that starts with a crate's name, such as `store::kv`. Its segments
//! name files or directories, and may end with items that appear in the last file.

use std::collections::BTreeMap;

use super::finding::Finding;

/// The top-level directories whose paths are checked in code spans.
const DIRECTORIES: [&str; 6] = ["crates/", "contrib/", "docs/", "tests/", "xtask/", ".ci/"];

/// The work tree: every path, and the content of the text files.
struct Tree<'a> {
    paths: &'a [String],
    texts: &'a BTreeMap<String, String>,
}

/// Checks all Markdown files among `texts`.
pub(super) fn check(paths: &[String], texts: &BTreeMap<String, String>) -> Vec<Finding> {
    let tree = Tree { paths, texts };
    let mut findings = Vec::new();
    for (page, text) in texts.iter().filter(|(path, _)| path.ends_with(".md")) {
        for (number, line) in prose_lines(text) {
            let spans = line.split('`').skip(1).step_by(2);
            let broken_spans = spans.filter(|span| !tree.has_span(span));
            let text = line.split('`').step_by(2).flat_map(|text| text.split("](").skip(1));
            let links = text.filter_map(|rest| rest.split(')').next());
            for broken in links.filter(|link| !tree.has_link(page, link)).chain(broken_spans) {
                findings.push(Finding::new(page, number, format!("{broken} does not resolve")));
            }
        }
    }
    findings
}

/// Returns the numbered lines outside fenced code blocks.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_block ^= is_fence;
        !in_block && !is_fence
    })
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

impl Tree<'_> {
    fn has_path(&self, path: &str) -> bool {
        let path = path.trim_end_matches('/');
        let rests = self.paths.iter().filter_map(|it| it.strip_prefix(path));
        rests.into_iter().any(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    fn has_link(&self, page: &str, link: &str) -> bool {
        if link.contains(':') {
            return true;
        }

        let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
        let mut parts: Vec<&str> = page.split('/').collect();
        if !file.is_empty() {
            parts.pop();
        }
        for part in file.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part != ".." {
                parts.push(part);
            } else if parts.pop().is_none() {
                return false;
            }
        }

        let target = parts.join("/");
        if fragment.is_empty() {
            return self.has_path(&target);
        }
        let lines = prose_lines(self.texts.get(&target).map_or("", String::as_str));
        lines.into_iter().any(|(_, line)| line.starts_with('#') && anchor(line) == fragment)
    }

    /// Returns false only for a span that looks like a path or a module path and is neither.
    fn has_span(&self, span: &str) -> bool {
        if !span.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:".contains(c)) {
            return true;
        }
        if DIRECTORIES.iter().any(|directory| span.starts_with(directory)) {
            return self.has_path(span);
        }

        let Some((name, rest)) = span.split_once("::") else { return true };
        let name = name.strip_prefix("quoin_").unwrap_or(name).replace('_', "-");
        let root = format!("/{name}/src/lib.rs");
        let Some(root) = self.paths.iter().find(|path| path.ends_with(&root)) else { return true };

        let mut file = root.clone();
        let mut module = root.trim_end_matches("/lib.rs").to_owned();
        rest.split("::").all(|segment| {
            let child = format!("{module}/{segment}");
            if self.has_path(&format!("{child}.rs")) {
                file = format!("{child}.rs");
                module = child;
                return true;
            }
            let lines = self.texts.get(&file).into_iter().flat_map(|text| text.lines());
            let code = lines.filter(|line| !line.trim_start().starts_with("//"));
            code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'))
                .any(|word| word == segment)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(line: &str) -> usize {
        let files = [
            ("crates/core/store/src/lib.rs", "// apply\npub use kv::Kv;"),
            ("crates/core/store/src/kv.rs", "fn put() {}"),
            ("docs/b.md", "# The `b` page\n```\n# comment\n```\n"),
            ("docs/guides/a.md", line),
        ];
        let texts = BTreeMap::from(files.map(|(path, text)| (path.to_owned(), text.to_owned())));
        check(&texts.keys().cloned().collect::<Vec<_>>(), &texts).len()
    }

    #[test]
    fn existing_targets_resolve() {
        let links = "[a](a.md) [`b`](../b.md#the-b-page) [c](https://x/y) [d](../../crates/core/)";
        assert_eq!(broken(links), 0);
        assert_eq!(broken("`store::kv` `store::Kv` `quoin_store::kv::put` `std::fs` `docs/`"), 0);
        assert_eq!(broken("```\n[a](missing.md)\n```"), 0);
    }

    #[test]
    fn missing_targets_are_reported() {
        for line in [
            "[b](b.md)",
            "[`b`](../b.md#comment)",
            "[a](#missing)",
            "[a](../../../docs/b.md)",
            "`store::apply`",
            "`store::kv::delete`",
            "`crates/core/sto`",
        ] {
            assert_eq!(broken(line), 1, "{line}");
        }
    }
}
