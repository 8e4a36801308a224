//! Loads the configuration file, which is YAML (or JSON, a subset of YAML).
//!
//! The file replaces all flags and environment variables. Keys are case-insensitive, the last
//! duplicate wins, a null value keeps the default, and unknown keys are logged and ignored. Values
//! are typed as in JSON, so a number is not accepted as a string, and durations are nanoseconds.
//! quoin-only keys also accept units, such as `72h` and `8GiB`.
//!
//! See `quoin_yaml` for the parser.

mod mismatch;

use std::collections::BTreeMap;

use quoin_log::{LogRecord, record};
use quoin_yaml::YamlNode;

use super::legacy;
use super::settings::{Config, ROWS, SettingRow};
use super::value::LoadValueError;

/// The only string that may be written as a number. For a name, a path or a password, YAML's rules
/// would change the value: `010` is 8, and `1.10` is 1.1.
const RETENTION_KEY: &str = "auto-compaction-retention";

/// The nested mappings that contain settings.
pub(super) const BLOCKS: [&str; 7] = [
    "client-transport-security",
    "peer-transport-security",
    "socket-options",
    "discovery-config",
    "discovery-config.client",
    "discovery-config.client.secure",
    "discovery-config.client.auth",
];

pub(super) const NOT_A_MAPPING: &str =
    "expected lines of the form \"key: value\", with a space after the colon";

/// An error in the configuration file that prevents startup.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileError {
    /// The dotted path of the key, as written. Empty if the error concerns the whole file.
    pub(super) key: String,
    pub(super) message: String,
}

/// Loads the file's `root` into `config`. Returns the records to log and the top-level keys.
pub(super) fn load(
    config: &mut Config,
    root: &YamlNode,
) -> Result<(Vec<LogRecord>, Vec<String>), FileError> {
    let entries = match root {
        YamlNode::Null => return Ok(Default::default()),
        YamlNode::Map(entries) => entries,
        YamlNode::Bool(_) | YamlNode::Number(_) | YamlNode::Text(_) | YamlNode::List(_) => {
            return Err(FileError { key: String::new(), message: NOT_A_MAPPING.to_owned() });
        }
    };

    let mut leaves = Vec::new();
    flatten("", entries, &mut leaves)?;
    // Apply legacy names first, so that current names override them.
    leaves.sort_by_key(|(key, _)| legacy::find(&fold(key)).is_none());

    let mut notes = Vec::new();
    for (key, node) in leaves {
        let note = load_leaf(config, &fold(&key), node);
        notes.extend(note.map_err(|message| FileError { key, message })?);
    }
    Ok((notes, entries.keys().map(|key| fold(key)).collect()))
}

/// Applies the value at the dotted `path`. Returns the warning about a former or an unknown key.
fn load_leaf(
    config: &mut Config,
    path: &str,
    node: &YamlNode,
) -> Result<Option<LogRecord>, String> {
    let row = ROWS.iter().find(|row| row.key == path && !path.is_empty());
    let loaded = match (row, legacy::find(path), node) {
        (Some(row), ..) => load_setting(config, row, node).map(|()| None),
        (None, Some(former), _) => former.load(config, node).map(Some),
        (None, None, _) if path != "v2-deprecation" => {
            let key = path.to_owned();
            Ok(Some(record!(Warn, "unrecognized key in the configuration file", "key" => key)))
        }
        (None, None, YamlNode::Text(stage)) if stage.is_empty() => Ok(None),
        (None, None, YamlNode::Text(stage)) => {
            config.set_v2_deprecation(stage).map(|()| None).map_err(LoadValueError::Value)
        }
        (None, None, _) => Err(LoadValueError::Type),
    };
    loaded.map_err(|error| mismatch::of_setting(path, row, node, error))
}

fn load_setting(
    config: &mut Config,
    row: &SettingRow,
    node: &YamlNode,
) -> Result<(), LoadValueError> {
    if let YamlNode::Text(text) = node
        && let Some(text) = row.with_unit(text)
    {
        (row.set)(config, &text).map_err(LoadValueError::Value)
    } else if let (RETENTION_KEY, YamlNode::Number(digits)) = (row.key, node) {
        (row.set)(config, digits).map_err(LoadValueError::Value)
    } else {
        (row.load)(config, node)
    }
}

pub(super) fn is_block(path: &str) -> bool {
    BLOCKS.contains(&path)
}

/// Collects the non-null leaf values of a mapping with their dotted paths. Keys that differ only in
/// case refer to the same setting, and the key that sorts last wins.
fn flatten<'a>(
    prefix: &str,
    entries: &'a BTreeMap<String, YamlNode>,
    leaves: &mut Vec<(String, &'a YamlNode)>,
) -> Result<(), FileError> {
    for (key, node) in entries {
        let key = format!("{prefix}{key}");
        match node {
            // etcd rejects this one block if it is empty.
            YamlNode::Null if key != "peer-transport-security" => {}
            _ if !is_block(&fold(&key)) => leaves.push((key, node)),
            YamlNode::Map(inner) => flatten(&format!("{key}."), inner, leaves)?,
            _ => return Err(FileError { message: mismatch::of_block(&fold(&key), node), key }),
        }
    }
    Ok(())
}

/// Case-folds a key as Go's JSON decoder does, including the two non-ASCII letters that fold to `s`
/// and `k`.
pub(super) fn fold(key: &str) -> String {
    key.replace('\u{17f}', "s").replace('\u{212a}', "k").to_ascii_lowercase()
}
