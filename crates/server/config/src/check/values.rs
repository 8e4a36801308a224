//! The entries of a configuration file, and explanations of values that are wrong.
//!
//! No message repeats a string that has the wrong type, because it may be a password.

use std::collections::BTreeMap;

use quoin_gocompat::GoDuration;
use quoin_yaml::{YamlFile, YamlNode};

use crate::file::{self, FileError, block, fold};
use crate::legacy::{self, LegacyFlag};
use crate::settings::{Config, ROWS, SettingRow, row};
use crate::value::{LoadValueError, Setting as _};

/// No duration below a millisecond is useful, so a smaller number was meant in another unit.
const DURATION_NANOS_MIN: i64 = 1_000_000;

/// A key that is not a mapping of further settings, with its value.
pub(super) struct FileEntry<'a> {
    /// The enclosing keys and the key itself, as written.
    keys: Vec<&'a str>,
    /// The dotted path, as written.
    pub(super) written: String,
    /// The dotted path in lower case.
    pub(super) path: String,
    pub(super) value: &'a YamlNode,
}

impl<'a> FileEntry<'a> {
    /// Returns the entries in the order in which startup loads them.
    pub(super) fn all(root: &'a YamlNode) -> Vec<Self> {
        let mut entries = Vec::new();
        if let YamlNode::Map(map) = root {
            Self::collect(&[], map, &mut entries);
        }
        entries.sort_by_key(|entry| legacy::find(&entry.path).is_none());
        entries
    }

    fn collect(parents: &[&'a str], map: &'a BTreeMap<String, YamlNode>, all: &mut Vec<Self>) {
        for (key, value) in map {
            let keys = [parents, &[key.as_str()]].concat();
            let written = keys.join(".");
            let path = fold(&written);
            match value {
                YamlNode::Map(inner) if block(&path).is_some() => Self::collect(&keys, inner, all),
                _ => all.push(Self { keys, written, path, value }),
            }
        }
    }

    /// Returns the setting that this entry sets, under its current or a former name.
    pub(super) fn row(&self) -> Option<&'static SettingRow> {
        let current = ROWS.iter().find(|row| row.key == self.path && !row.key.is_empty());
        current.or_else(|| legacy::find(&self.path).and_then(LegacyFlag::target).and_then(row))
    }

    pub(super) fn is_known(&self) -> bool {
        self.row().is_some()
            || self.path == "v2-deprecation"
            || block(&self.path).is_some()
            || legacy::find(&self.path).is_some()
    }

    /// Loads this entry alone, with the loader of startup.
    pub(super) fn load(&self, config: &mut Config) -> Result<(), String> {
        let nest = |inner, key: &&str| YamlNode::Map(BTreeMap::from([((*key).to_owned(), inner)]));
        let root = self.keys.iter().rev().fold(self.value.clone(), nest);
        match file::load(config, YamlFile { root, has_more_documents: false }) {
            Ok(_) => Ok(()),
            Err(FileError::Logged(reason) | FileError::Plain(reason)) => Err(self.explain(&reason)),
        }
    }

    /// Describes a duration that is a small number, and therefore a few nanoseconds.
    pub(super) fn missing_unit(&self) -> Option<String> {
        let row = self.row().filter(|row| row.go_type == GoDuration::GO_TYPE)?;
        let (YamlNode::Number(digits) | YamlNode::Text(digits)) = self.value else { return None };
        let number = digits.parse().ok().filter(|it| (1..DURATION_NANOS_MIN).contains(it))?;
        let seconds = match row.with_unit("") {
            Some(_) => format!("{number}s"),
            None => GoDuration::from_secs(number).nanos().to_string(),
        };
        let (path, actual) = (&self.path, GoDuration::from_nanos(number));
        Some(format!(
            "{path} is {actual}, because a number counts nanoseconds; for {number} seconds, write \
             {seconds}"
        ))
    }

    /// Replaces Go's message about a wrong type with one that names the expected form.
    fn explain(&self, reason: &str) -> String {
        let path = &self.path;
        let found = describe(self.value);
        if block(path).is_some() {
            return format!("{path} must have indented keys below it, but is {found}");
        }

        let row = self.row().filter(|row| row.key == *path);
        let error = row.and_then(|row| (row.load)(&mut Config::default(), self.value).err());
        let (Some(row), Some(error)) = (row, error) else {
            return format!("{path}: {}", reason.trim_end());
        };

        match error {
            LoadValueError::Value(_) if row.flag == "initial-cluster-state" => {
                format!("{path} must be \"new\" or \"existing\", in lower case")
            }
            LoadValueError::Value(reason) | LoadValueError::Urls(reason) => {
                format!("{path}: {reason}")
            }
            LoadValueError::Element(_) => format!("every item of {path} must be a string"),
            LoadValueError::Type(_) => {
                format!("{path} is {found}, but must be {}", expected(row, self.value))
            }
        }
    }
}

fn describe(value: &YamlNode) -> &'static str {
    match value {
        YamlNode::Null => "empty",
        YamlNode::Bool(_) => "a boolean",
        YamlNode::Number(_) => "a number",
        YamlNode::Text(_) => "a string",
        YamlNode::List(_) => "a list",
        YamlNode::Map(_) => "a mapping",
    }
}

fn expected(row: &SettingRow, value: &YamlNode) -> String {
    let duration = match value {
        YamlNode::Text(text) => GoDuration::parse(text).ok(),
        _ => None,
    };
    let is_in_ms = ["heartbeat-interval", "election-timeout"].contains(&row.flag);

    let text = match (row.go_type, value, duration) {
        ("string", YamlNode::List(_), _) => "one string; separate several values with commas",
        ("string", YamlNode::Bool(_) | YamlNode::Number(_), _) => "a string; put it in quotes",
        ("string", ..) => "a string",
        ("bool", ..) => "true or false",
        ("[]string", ..) => "a list, such as [a, b]",
        ("time.Duration", ..) if row.with_unit("").is_some() => "a duration, such as 90s or 72h",
        ("time.Duration", _, Some(duration)) => {
            return format!("a number of nanoseconds; write {}", duration.nanos());
        }
        ("time.Duration", ..) => "a whole number of nanoseconds",
        _ if is_in_ms => "a whole number of milliseconds, without a unit",
        _ if row.with_unit("1").is_some() => "a size, such as 1048576 or 8GiB",
        ("int" | "int64", ..) => "a whole number in range, without a unit",
        _ => "a whole number in range and not negative, without a unit",
    };
    text.to_owned()
}
