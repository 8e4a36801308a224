//! Loads a configuration file entry by entry, and reports every problem with its line.

use quoin_gocompat::quote;
use quoin_yaml::{self as yaml, YamlNode};

use super::outline::Outline;
use super::problem::{ConfigProblem, Findings, Place};
use super::spelling::closest_key;
use super::values::FileEntry;
use crate::settings::{Config, row};
use crate::{flags, legacy};

/// The most unknown keys that get a suggestion. A file with more is not a configuration.
const UNKNOWN_KEYS_MAX: usize = 200;

/// Returns the configuration, or `None` if the file is not a YAML mapping.
pub(super) fn load(path: &str, bytes: &[u8], found: &mut Findings) -> Option<Config> {
    let outline = Outline::of(bytes);
    let at = |line| Place::in_file(path, line);
    let root = match yaml::read(bytes) {
        Ok(file) => file.root,
        Err(reason) => {
            let message = syntax_error(&reason, outline.error_hint.as_deref());
            found.problems.push(at(outline.error_line).error(message));
            return None;
        }
    };

    if !matches!(root, YamlNode::Map(_) | YamlNode::Null) {
        let message = "expected lines of the form \"key: value\", with a space after the colon";
        found.problems.push(at(outline.first_line).error(message));
        return None;
    }

    if outline.ignored_line.is_some() {
        let message = "only the first YAML document is read; remove the separator above this line";
        found.problems.push(at(outline.ignored_line).error(message));
    }
    for (key, lines) in outline.lines_by_setting() {
        if let [first, .., last] = lines[..] {
            let message = format!("{} is also set on line {first}; keep only one", quote(&key));
            found.problems.push(at(Some(last)).error(message));
        }
    }

    let (known, unknown): (Vec<_>, Vec<_>) =
        FileEntry::all(&root).into_iter().partition(FileEntry::is_known);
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

/// Removes the prefix and the line from the parser's message. That line is etcd's, which is often
/// one too low.
fn syntax_error(reason: &str, hint: Option<&str>) -> String {
    let reason = reason.strip_prefix("yaml: ").unwrap_or(reason);
    let after_line = reason.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
    let reason = after_line.map_or(reason, |(_, rest)| rest);
    let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
    format!("invalid YAML: {reason}{hint}")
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
    let key = quote(&entry.written);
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
