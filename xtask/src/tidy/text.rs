//! Per-file rules, each a function of a file's path and contents.
//!
//! Files in a `generated` directory are exempt from the content rules. Banned words are split with
//! `concat!`, so that this file passes its own check.

use super::finding::Finding;

/// Maximum lines per file, excluding tests.
const MAX_LINES: usize = 800;
/// Maximum line width, matching the rustfmt setting.
const MAX_COLUMNS: usize = 100;
/// Maximum size of a file in the repository.
const MAX_BYTES: usize = 1 << 20;

/// Tags of unfinished work, which are not allowed on the main branch.
const TAGS: &[&str] = &[concat!("FIX", "ME"), concat!("X", "XX"), concat!("HA", "CK")];
/// The only allowed tag. The same line must state when to resolve it, using the word in
/// `CONDITION`.
const POSTPONED: &str = concat!("TO", "DO");
const CONDITION: &str = "until";

/// Banned attributes that hide problems, each with the suggested alternative.
const ATTRIBUTES: &[(&str, &str)] = &[
    (concat!("#[al", "low("), "use #[expect(.., reason = \"..\")]"),
    (concat!("#![al", "low("), "use #![expect(.., reason = \"..\")]"),
    (concat!("#[ig", "nore"), "gate a slow test on SLOW_TESTS instead"),
];

/// Extensions of hand-written files, to which the content rules apply.
const HAND_WRITTEN: &[&str] = &["md", "rs", "sh", "toml", "yaml", "yml"];

/// Reports a file named `mod.rs`.
pub(super) fn check_path(path: &str) -> Option<Finding> {
    let banned = path == "mod.rs" || path.ends_with("/mod.rs");
    banned.then(|| Finding::new(path, 0, "use `foo.rs` instead of `foo/mod.rs`"))
}

/// Reports a file larger than `MAX_BYTES`.
pub(super) fn check_size(path: &str, bytes: usize) -> Option<Finding> {
    let message = || format!("has {bytes} bytes, more than {MAX_BYTES}");
    (bytes > MAX_BYTES).then(|| Finding::new(path, 0, message()))
}

/// Applies the content rules to one file.
pub(super) fn check_text(path: &str, text: &str) -> Vec<Finding> {
    if is_generated(path) || !HAND_WRITTEN.contains(&extension(path)) {
        return Vec::new();
    }
    let mut findings = tags(path, text);
    findings.extend(trailing_space(path, text));
    if extension(path) == "rs" {
        findings.extend(length(path, text));
        findings.extend(attributes(path, text));
        findings.extend(non_ascii(path, text));
        findings.extend(opening(path, text));
    }
    findings
}

fn extension(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.rsplit_once('.').map_or("", |(_, extension)| extension)
}

pub(super) fn is_generated(path: &str) -> bool {
    path.split('/').any(|part| part == "generated")
}

fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().map(|(index, line)| (index + 1, line))
}

/// Reports lines longer than `MAX_COLUMNS`. rustfmt does not wrap long comments or strings.
pub(super) fn check_columns(path: &str, text: &str) -> Vec<Finding> {
    let too_long = numbered(text).filter(|(_, line)| line.len() > MAX_COLUMNS);
    let message = |line: &str| format!("has {} columns, more than {MAX_COLUMNS}", line.len());
    too_long.map(|(number, line)| Finding::new(path, number, message(line))).collect()
}

/// Returns true if the file at `path` contains only tests.
pub(super) fn is_test_file(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.contains("/tests/") || path.starts_with("tests/black_box/")
}

fn length(path: &str, text: &str) -> Option<Finding> {
    if is_test_file(path) {
        return None;
    }
    let lines = lines_without_tests(text);
    let message = || format!("has {lines} lines without its tests, more than {MAX_LINES}");
    (lines > MAX_LINES).then(|| Finding::new(path, 0, message()))
}

/// Returns the number of lines before the file's inline `tests` module.
pub(super) fn lines_without_tests(text: &str) -> usize {
    let lines: Vec<&str> = text.lines().collect();
    let is_tests = |pair: &[&str]| pair[0] == "#[cfg(test)]" && pair[1].starts_with("mod tests {");
    lines.windows(2).position(is_tests).unwrap_or(lines.len())
}

fn tags(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in numbered(text) {
        let words = || line.split(|c: char| !(c.is_alphanumeric() || c == '_'));
        for tag in TAGS.iter().filter(|tag| words().any(|word| word == **tag)) {
            findings.push(Finding::new(
                path,
                number,
                format!("{tag}: resolve it or file an issue"),
            ));
        }
        if words().any(|word| word == POSTPONED) && !line.contains(CONDITION) {
            let message = format!("{POSTPONED} needs `{CONDITION}` and a condition");
            findings.push(Finding::new(path, number, message));
        }
    }
    findings
}

fn attributes(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in numbered(text) {
        for (attribute, instead) in ATTRIBUTES {
            if line.contains(attribute) {
                findings.push(Finding::new(path, number, format!("{attribute}: {instead}")));
            }
        }
    }
    findings
}

fn non_ascii(path: &str, text: &str) -> Vec<Finding> {
    let is_non_ascii = |c: &char| !c.is_ascii();
    let first = |(number, line): (usize, &str)| {
        let c = line.chars().find(is_non_ascii)?;
        Some(Finding::new(path, number, format!("not ASCII: {}", c.escape_unicode())))
    };
    numbered(text).filter_map(first).collect()
}

fn trailing_space(path: &str, text: &str) -> Vec<Finding> {
    let ends_in_space = |line: &str| line.ends_with([' ', '\t', '\r']);
    let lines = text.split('\n').enumerate().filter(|(_, line)| ends_in_space(line));
    lines.map(|(index, _)| Finding::new(path, index + 1, "trailing whitespace")).collect()
}

fn opening(path: &str, text: &str) -> Option<Finding> {
    let is_root = ["src/lib.rs", "src/main.rs"].iter().any(|name| path.ends_with(name));
    let message = "must open with `//!` and the purpose of the crate";
    (is_root && !text.starts_with("//! ")).then(|| Finding::new(path, 1, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the line numbers of the findings for a file with the given path and contents.
    fn check(path: &str, text: &str, expected: &[usize]) {
        let findings = check_text(path, text);
        let lines: Vec<usize> = findings.iter().map(|finding| finding.line).collect();
        assert_eq!(lines, expected, "{path}: {text:?}: {findings:?}");
    }

    #[test]
    fn tags_match_whole_words() {
        check("a.rs", &format!("let a = 1;\n// {}: odd\n", TAGS[0]), &[2]);
        check("a.md", TAGS[1], &[1]);
        check("a.toml", &format!("# {} here", TAGS[2]), &[1]);
        check("a.rs", &format!("// mktemp {}{}", TAGS[1], TAGS[1]), &[]);
        check("a.proto", &format!("// {}", TAGS[0]), &[]);
        check("api/src/generated/a.rs", &format!("// {}", TAGS[0]), &[]);
    }

    #[test]
    fn postponed_tag_needs_condition() {
        check("a.rs", &format!("// {POSTPONED}: some day\n"), &[1]);
        check("a.rs", &format!("// {POSTPONED}: keep until 3.8 is out\n"), &[]);
    }

    #[test]
    fn banned_attributes_are_reported() {
        for (attribute, _) in ATTRIBUTES {
            check("a.rs", &format!("fn a() {{}}\n{attribute}\n"), &[2]);
            check("a.md", attribute, &[]);
        }
        check("a.rs", "#[expect(dead_code, reason = \"read by the debugger\")]\n", &[]);
    }

    #[test]
    fn source_is_ascii() {
        check("a.rs", "// caf\u{e9}\n// cafe\n", &[1]);
        check("a.md", "caf\u{e9}\n", &[]);
    }

    #[test]
    fn trailing_whitespace_is_reported() {
        check("a.rs", "let a = 1; \n", &[1]);
        check("a.md", "one\ntwo\t\n", &[2]);
        check("a.toml", "a = 1\r\n", &[1]);
        check("a.toml", "a = 1\n\nb = 2\n", &[]);
        check("a.txt", "a \n", &[]);
    }

    #[test]
    fn crate_root_needs_doc_comment() {
        check("crates/a/src/lib.rs", "pub mod a;\n", &[1]);
        check("xtask/src/main.rs", "// Purpose.\n", &[1]);
        check("crates/a/src/lib.rs", "//! Purpose.\npub mod a;\n", &[]);
        check("crates/a/src/other.rs", "pub mod a;\n", &[]);
    }

    #[test]
    fn length_limit_excludes_tests() {
        let code = "fn a() {}\n".repeat(MAX_LINES);
        let tests = "\n#[cfg(test)]\nmod tests {\n    fn b() {}\n}\n";
        check("a.rs", &code, &[]);
        // With the blank line before the tests, this file is exactly at the limit.
        check("a.rs", &format!("{}{tests}", "fn a() {}\n".repeat(MAX_LINES - 1)), &[]);
        check("a.rs", &format!("{code}fn b() {{}}\n"), &[0]);
        check("a.rs", &format!("{code}fn b() {{}}\n{tests}"), &[0]);
        check("a/tests.rs", &format!("{code}fn b() {{}}\n"), &[]);
        check("generated/a.rs", &format!("{code}fn b() {{}}\n"), &[]);
    }

    #[test]
    fn long_lines_are_reported() {
        let line = "a".repeat(MAX_COLUMNS);
        assert_eq!(check_columns("a.rs", &format!("{line}\n")), []);
        assert_eq!(check_columns("a.rs", &format!("\n{line}a\n")).len(), 1);
    }

    #[test]
    fn cfg_test_function_does_not_stop_line_count() {
        let code = format!("#[cfg(test)]\nfn only() {{}}\n{}", "fn a() {}\n".repeat(MAX_LINES));
        check("a.rs", &code, &[0]);
    }

    #[test]
    fn mod_rs_is_reported() {
        assert!(check_path("crates/a/src/b/mod.rs").is_some());
        assert!(check_path("crates/a/src/model.rs").is_none());
        assert!(check_path("crates/a/src/amod.rs").is_none());
    }

    #[test]
    fn large_files_are_reported() {
        assert!(check_size("a.bin", MAX_BYTES + 1).is_some());
        assert!(check_size("a.bin", MAX_BYTES).is_none());
    }
}
