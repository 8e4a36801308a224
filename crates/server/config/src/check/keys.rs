//! Loads a configuration file entry by entry, and reports every problem with its line.

use quoin_gocompat::quote;
use quoin_yaml::YamlNode;

use super::outline::Outline;
use super::problem::{ConfigProblem, Findings, Place};
use super::spelling::closest_key;
use super::values::FileEntry;
use crate::file::NOT_A_MAPPING;
use crate::settings::{Config, row};
use crate::{flags, legacy};

/// The most unknown keys that get a suggestion. A file with more is not a configuration.
const UNKNOWN_KEYS_MAX: usize = 200;

/// Returns the configuration, or `None` if the file is not a YAML mapping.
pub(super) fn load(path: &str, bytes: &[u8], found: &mut Findings) -> Option<Config> {
    let at = |line| Place::in_file(path, line);
    let file = match quoin_yaml::read(bytes) {
        Ok(file) => file,
        Err(error) => {
            let message = format!("invalid YAML: {}", error.problem);
            found.problems.push(at(Some(error.line)).error(message));
            return None;
        }
    };

    if !matches!(file.root, YamlNode::Map(_) | YamlNode::Null) {
        let first_line = file.documents.first().map(|root| root.line);
        found.problems.push(at(first_line).error(NOT_A_MAPPING));
        return None;
    }

    if file.ignored_line.is_some() {
        let message = "only the first YAML document is read; remove the separator above this line";
        found.problems.push(at(file.ignored_line).error(message));
    }
    let outline = Outline::of(&file);
    for (key, lines) in outline.lines_by_setting() {
        if let [first, .., last] = lines[..] {
            let message = format!("{} is also set on line {first}; keep only one", quote(&key));
            found.problems.push(at(Some(last)).error(message));
        }
    }

    let (known, unknown): (Vec<_>, Vec<_>) =
        FileEntry::all(&file.root).into_iter().partition(FileEntry::is_known);
    for entry in unknown.iter().take(UNKNOWN_KEYS_MAX) {
        found.problems.push(unknown_key(entry, &at(outline.line(&entry.written))));
    }
    if unknown.len() > UNKNOWN_KEYS_MAX {
        let more = unknown.len() - UNKNOWN_KEYS_MAX;
        found.problems.push(at(None).error(format!("{more} more keys are unknown")));
    }

    let mut config = Config::default();
    for entry in &known {
        load_entry(&mut config, entry, at(outline.line(&entry.written)), found);
    }
    config.apply_file_defaults();
    Some(config)
}

fn load_entry(config: &mut Config, entry: &FileEntry<'_>, place: Place, found: &mut Findings) {
    let FileEntry { written, path, value, .. } = entry;
    let flag = entry.row().map(|row| row.flag);
    if written != path {
        let message =
            format!("{} is read as {}; write it in lower case", quote(written), quote(path));
        found.problems.push(place.warning(message));
    }
    if let Err(reason) = entry.load(config) {
        found.problems.push(place.error(reason));
        found.rejected.extend(flag);
        return;
    }
    if **value == YamlNode::Null {
        return;
    }
    found.problems.extend(entry.missing_unit().map(|message| place.error(message)));
    found.problems.extend(legacy::advice(path).map(|advice| place.obsolete(advice)));
    found.places.extend(flag.map(|flag| (flag, place)));
}

fn unknown_key(entry: &FileEntry<'_>, place: &Place) -> ConfigProblem {
    // In `{password:secret}`, the key includes the value.
    let key = quote(entry.written.split([':', '=']).next().unwrap_or_default());
    let has_file_key = row(&entry.path).is_some_and(|row| !row.key.is_empty());
    let message = if flags::names().contains(entry.path.as_str()) && !has_file_key {
        format!("{key} exists only as a flag, and is ignored in a configuration file")
    } else {
        match closest_key(&entry.written).map(|meant| (meant, meant.rsplit_once('.'))) {
            Some((_, Some((parent, last)))) => {
                format!("unknown key {key}; did you mean \"{last}\" under \"{parent}\"?")
            }
            Some((meant, None)) if entry.path.contains('.') => {
                format!("unknown key {key}; did you mean \"{meant}\", without indentation?")
            }
            Some((meant, None)) => format!("unknown key {key}; did you mean \"{meant}\"?"),
            None => format!("unknown key {key}"),
        }
    };
    // etcd's sample file has such keys, and ignoring them loses nothing.
    let is_harmless = *entry.value == YamlNode::Null || entry.path == "discovery-fallback";
    if is_harmless { place.warning(message) } else { place.error(message) }
}
