//! Checks that the log reference page and the list of other messages match the code.
//!
//! - Every message that the server logs is on the page or in the list. A fatal one is in the page's
//!   section on fatal errors, where an operator looks for it.
//! - Every message on the page or in the list occurs in the code.
//!
//! Only string literals passed directly to a logging call at level info or above are checked.

use std::collections::BTreeMap;

use super::finding::Finding;
use super::text::lines_without_tests;

/// Path of the log reference, relative to the workspace root.
pub(super) const PAGE: &str = "docs/reference/logs.md";
/// Path of the list of messages that the page does not explain.
pub(super) const LIST: &str = "xtask/src/tidy/log_messages.txt";

/// Heading of the first column in tables that list log messages.
const COLUMN: &str = "message";
/// Heading of the page's section that explains the fatal messages.
const FATAL_SECTION: &str = "Fatal errors";
/// Prefixes of logging calls. The message follows, optionally after a level.
const CALLS: &[&str] =
    &["log::info!(", "log::warn!(", "log::error!(", "log::fatal!(", "record!(", "die("];
/// The calls that always log at level fatal.
const FATAL_CALLS: &[&str] = &["log::fatal!(", "die("];
const LEVELS: &[&str] = &["Info", "Warn", "Error", "Fatal"];

/// Directories of the command-line tools, whose output is not part of the server log.
const TOOLS: &[&str] = &["crates/tools/etcdctl/", "crates/tools/etcdutl/"];

/// A logging call with a literal message.
struct LogCall {
    line: usize,
    message: String,
    is_fatal: bool,
}

/// Returns true if the log messages in the file at `path` are checked.
pub(super) fn is_source(path: &str) -> bool {
    let is_code = path.starts_with("crates/") && path.ends_with(".rs") && path.contains("/src/");
    let is_tool = TOOLS.iter().any(|tool| path.starts_with(tool));
    is_code && !is_tool && !path.ends_with("/tests.rs") && !path.contains("/tests/")
}

/// Reports the differences between the messages in `page` and `list`, and those in `sources`, which
/// maps paths to source text.
pub(super) fn check(page: &str, list: &str, sources: &BTreeMap<String, String>) -> Vec<Finding> {
    let (on_page, in_list) = (page_messages(page), list_messages(list));
    let fatal_section = page.split("\n## ").find(|section| section.starts_with(FATAL_SECTION));
    let fatal = page_messages(fatal_section.unwrap_or_default());

    let mut findings = Vec::new();
    let mut code = String::new();
    for (path, text) in sources {
        let text = without_tests(text);
        for LogCall { line, message, is_fatal } in logged(&text) {
            let is_in = |messages: &[(usize, &str)]| messages.iter().any(|(_, it)| *it == message);
            if is_fatal && !is_in(&fatal) {
                let finding = format!("{FATAL_SECTION:?} in {PAGE} does not explain {message:?}");
                findings.push(Finding::new(path, line, finding));
            } else if !is_in(&on_page) && !is_in(&in_list) {
                let finding = format!("neither {PAGE} nor {LIST} has the log message {message:?}");
                findings.push(Finding::new(path, line, finding));
            }
        }
        code.push_str(&joined(&text));
    }

    for (path, messages) in [(PAGE, on_page), (LIST, in_list)] {
        for (line, message) in messages.into_iter().filter(|(_, it)| !code.contains(*it)) {
            findings.push(Finding::new(path, line, format!("no source file logs {message:?}")));
        }
    }
    findings
}

/// Returns the messages in the page's tables, with their line numbers.
fn page_messages(page: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut in_table = false;
    for (index, line) in page.lines().enumerate() {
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

/// Returns the messages in the list, with their line numbers. Skips comments and indented notes.
fn list_messages(list: &str) -> Vec<(usize, &str)> {
    let lines = list.lines().enumerate().map(|(index, line)| (index + 1, line));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with(['#', ' '])).collect()
}

fn without_tests(text: &str) -> String {
    let lines = text.lines().take(lines_without_tests(text));
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Returns the logging calls in `code` that have a literal message.
fn logged(code: &str) -> Vec<LogCall> {
    let mut found = Vec::new();
    for call in CALLS {
        for (at, _) in code.match_indices(call) {
            let arguments = code[at + call.len()..].trim_start();
            let message = LEVELS.iter().find_map(|level| arguments.strip_prefix(level));
            let message =
                message.map_or(arguments, |rest| rest.trim_start_matches(',').trim_start());
            if let Some(message) = literal(message) {
                let line = 1 + code[..at].matches('\n').count();
                let is_fatal = FATAL_CALLS.contains(call) || arguments.starts_with("Fatal");
                found.push(LogCall { line, message, is_fatal });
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

    const PAGE_TEXT: &str = "| message | action |\n|---|---|\n| `one` | wait |\n\n\
                             ## Fatal errors\n\n\
                             | message | action |\n|---|---|\n| `three` | restart |\n";
    const LIST_TEXT: &str = "# A comment\n\ntwo, over two lines\n    A note\n";

    /// Asserts the `path:line` locations of the findings for `page` and `list`.
    fn check(page: &str, list: &str, expected: &[&str]) {
        let sources = BTreeMap::from([("a.rs".to_owned(), SOURCE.to_owned())]);
        let found = super::check(page, list, &sources);
        let found: Vec<String> =
            found.iter().map(|finding| format!("{}:{}", finding.path, finding.line)).collect();
        assert_eq!(found, expected, "{page}{list}");
    }

    #[test]
    fn every_logged_message_is_on_the_page_or_in_the_list() {
        check(PAGE_TEXT, LIST_TEXT, &[]);
        check(PAGE_TEXT, "", &["a.rs:4"]);

        let without_one = PAGE_TEXT.replace("| `one` | wait |\n", "");
        check(&without_one, LIST_TEXT, &["a.rs:3"]);
        check(&without_one, &format!("{LIST_TEXT}one\n"), &[]);
    }

    #[test]
    fn every_listed_message_is_in_the_code() {
        let page = format!("{PAGE_TEXT}| `four` | wait |\n");
        check(&page, LIST_TEXT, &["docs/reference/logs.md:10"]);
        check(PAGE_TEXT, &format!("{LIST_TEXT}five\n"), &["xtask/src/tidy/log_messages.txt:5"]);

        // Tables with another first column do not list messages.
        let page = format!("{PAGE_TEXT}\n| field | meaning |\n|---|---|\n| `six` | |\n");
        check(&page, LIST_TEXT, &[]);
    }

    #[test]
    fn fatal_message_must_be_in_its_section() {
        check(&PAGE_TEXT.replace("Fatal errors", "Warnings"), LIST_TEXT, &["a.rs:12"]);

        let without_three = PAGE_TEXT.replace("| `three` | restart |\n", "");
        check(&without_three, &format!("{LIST_TEXT}three\n"), &["a.rs:12"]);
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
