//! Every flag of etcd 3.7 with good and bad values: which are taken, and with which words and which
//! exit code the others are refused.
//!
//! `flags/table.txt` holds what etcd 3.7.1 says. `FLAGS_TABLE=write` writes it again, from the
//! reference, which must be of that version. Where it is, it is held against the table, too.
//!
//! Nothing is started: the data directory is a file, which is noticed when the flags are read.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use quoin_tests::programs::{self, Version};
use quoin_tests::temp_dir::TempDir;
use serde_json::Value;

const TABLE: &str = include_str!("flags/table.txt");
const TABLE_OF: Version = Version { major: 3, minor: 7 };

/// What each flag is given, in the order of the columns.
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
/// They end the start with a page, or are the file in the way.
const OTHERS: [&str; 4] = ["data-dir", "help", "h", "version"];
/// Where docs/differences.md explains other words, or quoin looks earlier at what etcd refuses as
/// well.
const INTENDED: [&str; 2] = ["auth-token", "log-level"];

/// All flags in the help of a program.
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
    flags.retain(|flag| !OTHERS.contains(&flag.as_str()));
    flags
}

/// What a program says to a flag, without the value; nothing if it takes it.
fn refusal(program: &Path, dir: &Path, flag: &str, value: &str) -> Option<String> {
    let mut command = Command::new(program);
    let in_the_way = dir.join("file").display().to_string();
    command.args([format!("--data-dir={in_the_way}"), format!("--{flag}={value}")]);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let output = command.current_dir(dir).env_clear().env("PATH", path).output();
    let output = output.expect("the program runs");
    let said = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let code = output.status.code().expect("the program ends by itself");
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

/// The row of a flag: a sign for each value, then the refusals by their numbers.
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
        write!(row, "{number:x}").expect("a string takes all");
    }
    refusals.iter().for_each(|text| row.push_str(&format!("\n    {text}")));
    row
}

fn table_of(program: &Path, flags: &[String]) -> Vec<String> {
    let dir = TempDir::new("flags");
    std::fs::write(dir.join("file"), "").expect("a new file");
    flags.iter().map(|flag| row(program, dir.path(), flag)).collect()
}

/// The rows of the table, each with its refusals.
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
fn flags_are_taken_and_refused_as_by_etcd() {
    let reference = programs::reference_etcd();
    assert_eq!(programs::etcd_version(&reference), TABLE_OF, "the table is that of etcd 3.7");
    if std::env::var("FLAGS_TABLE").is_ok_and(|value| value == "write") {
        let rows = table_of(&reference, &flags_of(&reference));
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/flags/table.txt");
        std::fs::write(file, rows.join("\n") + "\n").expect("the table is ours");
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
