//! The entries of a configuration file, which are checked one by one.

use std::collections::BTreeMap;

use quoin_gocompat::GoDuration;
use quoin_yaml::YamlNode;

use crate::file::{self, fold, is_block};
use crate::legacy::{self, LegacyFlag};
use crate::settings::{Config, ROWS, SettingRow, row};
use crate::value::Setting as _;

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
                YamlNode::Map(inner) if is_block(&path) => Self::collect(&keys, inner, all),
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
            || is_block(&self.path)
            || legacy::find(&self.path).is_some()
    }

    /// Loads this entry alone, with the loader of startup.
    pub(super) fn load(&self, config: &mut Config) -> Result<(), String> {
        let nest = |inner, key: &&str| YamlNode::Map(BTreeMap::from([((*key).to_owned(), inner)]));
        let root = self.keys.iter().rev().fold(self.value.clone(), nest);
        file::load(config, &root).map(drop).map_err(|error| error.message)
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
}
