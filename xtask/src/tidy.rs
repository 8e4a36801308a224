//! `cargo xtask tidy`: checks project conventions that the compiler and clippy do not cover.
//!
//! Each rule is a pure function from text to findings, with tests that trigger it. This module
//! collects the input: the files that git does not ignore, and cargo's package metadata.
//!
//! Clippy checks function length and `unwrap`, and `codegen --check` detects stale generated code.

mod architecture;
mod cycles;
mod edges;
mod finding;
mod install;
mod layers;
mod links;
mod logs;
mod modules;
mod publish;
mod ratchet;
mod signatures;
mod text;

use std::collections::BTreeMap;
use std::process::Command;

use architecture::{ARCHITECTURE, Table};
use finding::Finding;
use modules::Sources;
use ratchet::{CountedFinding, Rule};
use serde_json::Value;

use crate::command::{capture, cargo, root};

/// Applies all rules to the working tree. Returns an error if there are any findings.
pub(crate) fn run() -> Result<(), String> {
    let paths = tracked_files()?;
    let mut findings = Vec::new();
    let mut texts = BTreeMap::new();
    for path in &paths {
        let bytes = std::fs::read(root().join(path)).map_err(|error| format!("{path}: {error}"))?;
        findings.extend(text::check_path(path));
        findings.extend(text::check_size(path, bytes.len()));
        if let Ok(content) = String::from_utf8(bytes) {
            findings.extend(text::check_text(path, &content));
            texts.insert(path.clone(), content);
        }
    }

    let table = architecture::read_table(texts.get(ARCHITECTURE).map_or("", String::as_str));
    findings.extend(architecture::check(&table, &architecture::crates_of(&paths)));
    findings.extend(layers::check(&table, &paths));

    let metadata = capture(&mut cargo(&["metadata", "--format-version", "1", "--no-deps"]))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|error| error.to_string())?;
    findings.extend(check_edges(&metadata, &table)?);
    findings.extend(install::check_programs(&metadata));
    findings.extend(publish::check(&metadata));
    let manifest = texts.get(install::MANIFEST).map_or("", String::as_str);
    findings.extend(install::check_profiles(manifest));

    findings.extend(check_logs(&texts));
    findings.extend(links::check(&paths, &texts));
    let (counted, remarks) = ratchet::check(check_code(&texts)?);
    findings.extend(counted);

    for line in remarks {
        println!("{line}");
    }
    for finding in &findings {
        println!("{finding}");
    }
    match findings.len() {
        0 => {
            println!("tidy: {} files, nothing found", paths.len());
            Ok(())
        }
        count => Err(format!("tidy: {count} findings")),
    }
}

/// Returns the tracked files, and the untracked files that git does not ignore.
fn tracked_files() -> Result<Vec<String>, String> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let list = capture(git.current_dir(root()))?;
    let mut paths: Vec<String> = list.split_terminator('\0').map(str::to_owned).collect();
    paths.sort();
    paths.dedup();
    // Git still lists files whose deletion is not staged.
    paths.retain(|path| root().join(path).is_file());
    Ok(paths)
}

fn check_edges(metadata: &Value, table: &Table) -> Result<Vec<Finding>, String> {
    let packages = edges::packages(metadata)?;
    let mut findings = edges::check_edges(&packages, table);
    for package in edges::offline(&packages) {
        let scope = ["tree", "--package", package, "--edges", "normal"];
        let tree = capture(cargo(&scope).args(["--prefix", "none", "--format", "{p}"]))?;
        findings.extend(edges::check_reach(package, &tree));
    }
    Ok(findings)
}

fn check_logs(texts: &BTreeMap<String, String>) -> Vec<Finding> {
    let sources = texts.iter().filter(|(path, _)| logs::is_source(path));
    let sources = sources.map(|(path, text)| (path.clone(), text.clone())).collect();
    let page = texts.get(logs::PAGE).map_or("", String::as_str);
    let list = texts.get(logs::LIST).map_or("", String::as_str);
    logs::check(page, list, &sources)
}

/// Applies the rules with per-crate allowances (see `ratchet`) to all Rust files.
fn check_code(texts: &BTreeMap<String, String>) -> Result<Vec<CountedFinding>, String> {
    let mut counted = Vec::new();
    let mut count = |rule, figure, finding: Finding| {
        let crate_name = crate_of(&finding.path).to_owned();
        counted.push(CountedFinding { rule, crate_name, count: figure, finding });
    };

    let mut sources = Sources::new();
    for (path, text) in texts {
        if !path.ends_with(".rs") || text::is_generated(path) {
            continue;
        }
        text::check_columns(path, text).into_iter().for_each(|one| count(Rule::Columns, 1, one));
        if text::is_test_file(path) {
            continue;
        }
        let source = syn::parse_file(text).map_err(|error| format!("{path}: {error}"))?;
        signatures::check(path, &source).into_iter().for_each(|one| count(Rule::Tuples, 1, one));
        sources.insert(path.clone(), source);
    }

    for root in sources.keys().filter(|path| is_crate_root(path)) {
        for (size, finding) in cycles::check(&modules::uses(root, &sources)) {
            count(Rule::Cycles, size, finding);
        }
    }
    Ok(counted)
}

fn is_crate_root(path: &str) -> bool {
    path.ends_with("src/lib.rs") || path.ends_with("src/main.rs")
}

/// Returns the directory name of the crate that contains `path`.
fn crate_of(path: &str) -> &str {
    let depth = if path.starts_with("crates/") { 2 } else { 0 };
    path.split('/').nth(depth).unwrap_or(path)
}
