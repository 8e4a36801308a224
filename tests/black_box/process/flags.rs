//! Passes valid and invalid values to every etcd 3.7 flag, and checks which are accepted and the
//! message and exit code of each rejection.
//!
//! `flags/table.txt` records the results of etcd 3.7.1. `FLAGS_TABLE=write` regenerates it from the
//! reference etcd, which must be that version. The reference is also checked against the table.
//!
//! No server starts: `--data-dir` names a regular file, so startup fails right after flag
//! validation.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use quoin_tests::programs::{self, Version};
use quoin_tests::temp_dir::TempDir;
use serde_json::Value;

const TABLE: &str = include_str!("flags/table.txt");
const TABLE_OF: Version = Version { major: 3, minor: 7 };

/// The values passed to each flag, in the table's column order.
const VALUES: [&str; 14] = [
    "",
    "x",
    "0",
    "1",
    "-1",
    "1.5",
    "1s",
    "true",
    "false",
    "http://127.0.0.1:1",
    "http://127.0.0.1",
    "a=b",
    "a,b",
    "99999999999999999999",
];
/// Flags left out of the table: they print help or the version and exit, or the test sets them.
const SKIPPED_FLAGS: [&str; 4] = ["data-dir", "help", "h", "version"];
/// Flags whose results differ on purpose: `differences.txt` explains a different message, or
/// quoin rejects an invalid value earlier than etcd does.
const INTENDED: [&str; 2] = ["auth-token", "log-level"];

/// Returns the flag names in a program's `--help` output, except `SKIPPED_FLAGS`.
fn flags_of(program: &Path) -> Vec<String> {
    let output = Command::new(program).arg("--help").output().expect("the program runs");
    let help = [output.stdout, output.stderr].concat();
    let help = String::from_utf8_lossy(&help).into_owned();
    let named = help.lines().filter_map(|line| {
        let flag = line.trim_start().strip_prefix("--")?;
        let is_name = |byte: char| byte.is_ascii_alphanumeric() || byte == '-';
        Some(flag.split(|byte| !is_name(byte)).next()?.to_owned())
    });
    let mut flags: Vec<String> = named.collect();
    flags.sort();
    flags.dedup();
    flags.retain(|flag| !SKIPPED_FLAGS.contains(&flag.as_str()));
    flags
}

/// Returns the exit code and error message for `--flag=value`, with the value masked, or `None` if
/// the program accepts the value.
fn refusal(program: &Path, dir: &Path, flag: &str, value: &str) -> Option<String> {
    let mut command = Command::new(program);
    let not_a_directory = dir.join("file").display().to_string();
    command.args([format!("--data-dir={not_a_directory}"), format!("--{flag}={value}")]);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let output = command.current_dir(dir).env_clear().env("PATH", path).output();
    let output = output.expect("the program runs");
    let said = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let code = output.status.code().expect("the program exits without a signal");
    let mut lines = said.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let is_reason = |line: &Value| {
        let level = line["level"].as_str().unwrap_or_default();
        let is_verdict = line["msg"] == "failed to verify flags";
        is_verdict || ["error", "fatal", "panic"].contains(&level)
    };
    let reason = match lines.rfind(is_reason) {
        Some(line) if line["msg"] == "failed to list data directory" => return None,
        Some(line) => {
            let text = |name| line[name].as_str().unwrap_or_default();
            format!("{}: {}", text("msg"), text("error"))
        }
        None => said.lines().next().unwrap_or_default().to_owned(),
    };
    let reason = reason.replace(&dir.display().to_string(), "DIR");
    let quoted = format!("\"{value}\"");
    Some(format!("{code} {}", reason.replace(&quoted, "VALUE")))
}

/// Builds the table row for a flag: one character per value (`+` if accepted, otherwise the index
/// of the error), followed by the distinct errors.
fn row(program: &Path, dir: &Path, flag: &str) -> String {
    let mut refusals: Vec<String> = Vec::new();
    let mut row = format!("{flag:<40} ");
    for value in VALUES {
        let Some(refusal) = refusal(program, dir, flag, value) else {
            row.push('+');
            continue;
        };
        let known = refusals.iter().position(|text| *text == refusal);
        let number = known.unwrap_or(refusals.len());
        if known.is_none() {
            refusals.push(refusal);
        }
        write!(row, "{number:x}").expect("writing to a String cannot fail");
    }
    refusals.iter().for_each(|text| row.push_str(&format!("\n    {text}")));
    row
}

fn table_of(program: &Path, flags: &[String]) -> Vec<String> {
    let dir = TempDir::new("flags");
    std::fs::write(dir.join("file"), "").expect("a new file");
    flags.iter().map(|flag| row(program, dir.path(), flag)).collect()
}

/// Splits the table into rows, each including its indented error lines.
fn rows() -> Vec<String> {
    let mut rows: Vec<String> = Vec::new();
    for line in TABLE.lines() {
        match rows.last_mut() {
            Some(row) if line.starts_with(' ') => row.push_str(&format!("\n{line}")),
            _ => rows.push(line.to_owned()),
        }
    }
    rows
}

#[test]
fn flag_validation_matches_etcd() {
    let reference = programs::reference_etcd();
    assert_eq!(programs::etcd_version(&reference), TABLE_OF, "the table requires etcd 3.7");
    if std::env::var("FLAGS_TABLE").is_ok_and(|value| value == "write") {
        let rows = table_of(&reference, &flags_of(&reference));
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("black_box/process/flags/table.txt");
        std::fs::write(file, rows.join("\n") + "\n").expect("the table is writable");
        return;
    }
    let rows = rows();
    let flag_of = |row: &String| row.split(' ').next().unwrap_or_default().to_owned();
    let flags: Vec<String> = rows.iter().map(flag_of).collect();
    assert!(flags.len() > 90, "{} flags", flags.len());
    let mut different = Vec::new();
    let mut compare = |whose: &str, program: &Path, explained: &[&str]| {
        for (expected, seen) in rows.iter().zip(table_of(program, &flags)) {
            if *expected != seen && !explained.contains(&flag_of(expected).as_str()) {
                different.push(format!("table: {expected}\n{whose}: {seen}"));
            }
        }
    };
    compare("quoin", &programs::subject_etcd(), &INTENDED);
    compare("etcd", &reference, &[]);
    assert!(different.is_empty(), "{}", different.join("\n"));
}
