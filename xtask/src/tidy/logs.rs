//! Checks that the log reference page matches the code.
//!
//! Every message that the server logs must be on the page, either explained or listed as etcd's.
//! Every message on the page must occur in the code. Only string literals passed directly to a
//! logging call at level info or above are checked.

use std::collections::BTreeMap;

use super::finding::Finding;
use super::text::lines_without_tests;

/// Path of the log reference, relative to the workspace root.
pub(super) const PAGE: &str = "docs/reference/logs.md";

/// Heading of the first column in tables that list log messages.
const COLUMN: &str = "message";
/// Opening fence of the code block that lists etcd's messages, one per line.
const BLOCK: &str = "```messages";
/// Prefixes of logging calls. The message follows, optionally after a level.
const CALLS: &[&str] =
    &["log::info!(", "log::warn!(", "log::error!(", "log::fatal!(", "record!(", "die("];
const LEVELS: &[&str] = &["Info", "Warn", "Error", "Fatal"];

/// Directories of the command-line tools, whose output is not part of the server log.
const TOOLS: &[&str] = &["crates/tools/etcdctl/", "crates/tools/etcdutl/"];

/// Returns true if the log messages in the file at `path` are checked.
pub(super) fn is_source(path: &str) -> bool {
    let is_code = path.starts_with("crates/") && path.ends_with(".rs") && path.contains("/src/");
    let is_tool = TOOLS.iter().any(|tool| path.starts_with(tool));
    is_code && !is_tool && !path.ends_with("/tests.rs") && !path.contains("/tests/")
}

/// Reports messages that are in only one of `page` and `sources`, which maps paths to source text.
pub(super) fn check(page: &str, sources: &BTreeMap<String, String>) -> Vec<Finding> {
    let listed = listed(page);
    let mut findings = Vec::new();
    let mut code = String::new();
    for (path, text) in sources {
        let text = without_tests(text);
        for (line, message) in logged(&text) {
            if !listed.iter().any(|(_, listed)| *listed == message) {
                let finding = format!("{PAGE} does not list the log message {message:?}");
                findings.push(Finding::new(path, line, finding));
            }
        }
        code.push_str(&joined(&text));
    }
    for (line, message) in listed.iter().filter(|(_, message)| !code.contains(message)) {
        findings.push(Finding::new(PAGE, *line, format!("no source file logs {message:?}")));
    }
    findings
}

/// Returns the messages listed on the page, with their line numbers.
fn listed(page: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let (mut in_table, mut in_block) = (false, false);
    for (index, line) in page.lines().enumerate() {
        if in_block || line == BLOCK {
            let is_message = in_block && line != "```";
            found.extend(is_message.then_some((index + 1, line)));
            in_block = line == BLOCK || is_message;
            continue;
        }
        let Some(row) = line.strip_prefix('|') else {
            in_table = false;
            continue;
        };
        let first = row.split('|').next().unwrap_or_default().trim();
        in_table |= first == COLUMN;
        let message = first.strip_prefix('`').and_then(|first| first.strip_suffix('`'));
        found.extend(message.filter(|_| in_table).map(|message| (index + 1, message)));
    }
    found
}

fn without_tests(text: &str) -> String {
    let lines = text.lines().take(lines_without_tests(text));
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Returns the literal message of each logging call in `code`, with the call's line number.
fn logged(code: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for call in CALLS {
        for (at, _) in code.match_indices(call) {
            let arguments = code[at + call.len()..].trim_start();
            let message = LEVELS.iter().find_map(|level| arguments.strip_prefix(level));
            let message =
                message.map_or(arguments, |rest| rest.trim_start_matches(',').trim_start());
            if let Some(message) = literal(message) {
                found.push((1 + code[..at].matches('\n').count(), message));
            }
        }
    }
    found
}

/// Returns the contents of the string literal at the start of `code`, if there is one.
fn literal(code: &str) -> Option<String> {
    let text = code.strip_prefix('"')?;
    let end = text.match_indices('"').find(|(at, _)| !text[..*at].ends_with('\\'))?.0;
    Some(joined(&text[..end]).trim_end().to_owned())
}

/// Joins lines that are split by a backslash string continuation.
fn joined(code: &str) -> String {
    let mut lines = code.split("\\\n");
    let first = lines.next().unwrap_or_default().to_owned();
    lines.fold(first, |text, line| text + line.trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"
fn a() {
    log::warn!("one", "key" => "value");
    let about = record!(
        Info,
        "two, \
         over two lines",
    );
    log::debug!("for developers");
    record!(Debug, "for developers, too");
    log::error!(text);
    die("three", &reason);
}
#[cfg(test)]
mod tests {
    log::warn!("of a test");
}
"#;

    /// Asserts the `path:line` locations of the findings for `page`.
    fn check(page: &str, expected: &[&str]) {
        let sources = BTreeMap::from([("a.rs".to_owned(), SOURCE.to_owned())]);
        let found = super::check(page, &sources);
        let found: Vec<String> =
            found.iter().map(|finding| format!("{}:{}", finding.path, finding.line)).collect();
        assert_eq!(found, expected, "{page}");
    }

    #[test]
    fn page_must_match_code() {
        let all = "| message | level |\n|---|---|\n| `one` | warn |\n| `three` | fatal |\n\n\
                   ```messages\ntwo, over two lines\n```\n";
        check(all, &[]);
        check(&all.replace("| `one` | warn |\n", ""), &["a.rs:3"]);
        check(&all.replace("two, over two lines\n", ""), &["a.rs:4"]);
        check(&all.replace("`three`", "`four`"), &["a.rs:12", "docs/reference/logs.md:4"]);
        check(&all.replace("```\n", "five\n```\n"), &["docs/reference/logs.md:8"]);
        // Tables with another first column do not list messages.
        check(&format!("{all}\n| field | meaning |\n|---|---|\n| `six` | |\n"), &[]);
    }

    #[test]
    fn only_server_sources_are_checked() {
        assert!(is_source("crates/server/server/src/boot.rs"));
        for other in [
            "crates/tools/etcdctl/src/log.rs",
            "crates/server/server/src/log/tests.rs",
            "crates/a/tests/it.rs",
            "xtask/src/a.rs",
        ] {
            assert!(!is_source(other), "{other}");
        }
    }
}
