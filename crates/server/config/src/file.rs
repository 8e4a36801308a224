//! Loads the configuration file, which is YAML (or JSON, a subset of YAML).
//!
//! The file replaces all flags and environment variables. Keys are case-insensitive, the last
//! duplicate wins, a null value keeps the default, and unknown keys are logged and ignored. Values
//! are typed as in JSON, so a number is not accepted as a string, and durations are nanoseconds.
//! quoin-only keys also accept units, such as `72h` and `8GiB`.
//!
//! See `quoin_yaml` for the parser.

use std::collections::BTreeMap;

use quoin_log::{LogRecord, record};
use quoin_yaml::{YamlFile, YamlNode};

use super::legacy;
use super::settings::{Config, ROWS, SettingRow};
use super::value::LoadValueError;

/// The only string that may be written as a number. For a name, a path or a password, YAML's rules
/// would change the value: `010` is 8, and `1.10` is 1.1.
const RETENTION_KEY: &str = "auto-compaction-retention";

/// An error in the configuration file that prevents startup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FileError {
    /// A message that is reported through the logger.
    Logged(String),
    /// A message that is printed verbatim to standard error.
    Plain(String),
}

/// Parses the bytes of a file.
pub(super) fn parse(bytes: &[u8]) -> Result<YamlFile, FileError> {
    quoin_yaml::read(bytes)
        .map_err(|reason| FileError::Logged(format!("error converting YAML to JSON: {reason}")))
}

/// Loads the file into `config`. Returns the records to log and the file's top-level keys.
pub(super) fn load(
    config: &mut Config,
    file: YamlFile,
) -> Result<(Vec<LogRecord>, Vec<String>), FileError> {
    let entries = match file.root {
        YamlNode::Null => BTreeMap::new(),
        YamlNode::Map(entries) => entries,
        other @ (YamlNode::Bool(_)
        | YamlNode::Number(_)
        | YamlNode::Text(_)
        | YamlNode::List(_)) => {
            let found = other.type_name();
            let text = format!("cannot unmarshal {found} into Go value of type embed.configYAML");
            return Err(mismatch(&text));
        }
    };

    let mut keys: Vec<String> = entries.keys().map(|key| fold(key)).collect();
    keys.sort();
    if entries.get("peer-transport-security") == Some(&YamlNode::Null) {
        return Err(FileError::Logged("invalid peer-transport-security".to_owned()));
    }

    let mut leaves = Vec::new();
    flatten("", entries, &mut leaves)?;
    let mut notes = Vec::new();
    if file.has_more_documents {
        notes.push(record!(Warn, "only the first document of the configuration file is read"));
    }

    // Apply legacy names first, so that current names override them.
    for (path, node) in &leaves {
        if let Some(old) = legacy::find(path) {
            notes.push(old.load(config, node).map_err(|error| legacy_load_error(path, error))?);
        }
    }

    for (path, node) in leaves {
        load_leaf(config, path, &node, &mut notes)?;
    }

    Ok((notes, keys))
}

/// Applies the value at the dotted `path`, unless it has a legacy name. Warns about an unknown key.
fn load_leaf(
    config: &mut Config,
    path: String,
    node: &YamlNode,
    notes: &mut Vec<LogRecord>,
) -> Result<(), FileError> {
    let invalid = |reason| FileError::Logged(format!("invalid value for {path}: {reason}"));

    if let Some(row) = ROWS.iter().find(|row| row.key == path && !path.is_empty()) {
        if let YamlNode::Text(text) = node
            && let Some(text) = row.with_unit(text)
        {
            (row.set)(config, &text).map_err(invalid)?;
        } else if let (RETENTION_KEY, YamlNode::Number(digits)) = (row.key, node) {
            (row.set)(config, digits).map_err(invalid)?;
        } else {
            (row.load)(config, node).map_err(|error| load_error(row, error))?;
        }
    } else if path == "v2-deprecation" {
        let YamlNode::Text(stage) = node else {
            return Err(invalid("not a string".to_owned()));
        };
        if !stage.is_empty() {
            config.set_v2_deprecation(stage).map_err(invalid)?;
        }
    } else if legacy::find(&path).is_none() {
        let message = "unrecognized key in the configuration file";
        notes.push(record!(Warn, message, "key" => path));
    }
    Ok(())
}

/// The nested mappings that contain settings, with their Go type names for error messages.
pub(super) const BLOCKS: [(&str, &str); 7] = [
    ("client-transport-security", "embed.securityConfig"),
    ("peer-transport-security", "embed.securityConfig"),
    ("socket-options", "transport.SocketOpts"),
    ("discovery-config", "v3discovery.DiscoveryConfig"),
    ("discovery-config.client", "clientv3.ConfigSpec"),
    ("discovery-config.client.secure", "clientv3.SecureConfig"),
    ("discovery-config.client.auth", "clientv3.AuthConfig"),
];

pub(super) fn block(path: &str) -> Option<&'static str> {
    BLOCKS.iter().find(|(name, _)| *name == path).map(|(_, go_type)| *go_type)
}

/// Collects the non-null leaf values of a mapping with their dotted paths. Keys that differ only in
/// case refer to the same setting, and the key that sorts last wins.
fn flatten(
    prefix: &str,
    entries: BTreeMap<String, YamlNode>,
    leaves: &mut Vec<(String, YamlNode)>,
) -> Result<(), FileError> {
    for (key, node) in entries {
        let key = fold(&key);
        let path = if prefix.is_empty() { key } else { format!("{prefix}.{key}") };
        match (block(&path), node) {
            (_, YamlNode::Null) => {}
            (Some(_), YamlNode::Map(inner)) => flatten(&path, inner, leaves)?,
            (Some(go_type), other) => {
                let (found, field) = (other.type_name(), go_field(&path, is_security(&path)));
                let text = format!(
                    "cannot unmarshal {found} into Go struct field {field} of type {go_type}"
                );
                return Err(mismatch(&text));
            }
            (None, node) => leaves.push((path, node)),
        }
    }
    Ok(())
}

fn load_error(row: &SettingRow, error: LoadValueError) -> FileError {
    let field = go_field(row.key, row.is_indirect || is_security(row.key));
    let wrong_type = |found: &str, go_type: &str| {
        mismatch(&format!(
            "cannot unmarshal {found} into Go struct field {field} of type {go_type}"
        ))
    };
    match error {
        LoadValueError::Type(found) => wrong_type(&found, row.go_type),
        LoadValueError::Element(found) => wrong_type(&found, "string"),
        LoadValueError::Value(reason) => FileError::Logged(reason),
        LoadValueError::Urls(reason) => {
            let name = row.flag;
            FileError::Plain(format!("unexpected error setting up {name}: {reason}\n"))
        }
    }
}

fn legacy_load_error(path: &str, error: LoadValueError) -> FileError {
    match error {
        LoadValueError::Type(found) | LoadValueError::Element(found) => {
            let field = go_field(path, false);
            mismatch(&format!("cannot unmarshal {found} into Go struct field {field}"))
        }
        LoadValueError::Value(reason) | LoadValueError::Urls(reason) => {
            FileError::Logged(format!("invalid value for {path}: {reason}"))
        }
    }
}

fn mismatch(text: &str) -> FileError {
    FileError::Logged(format!("error unmarshaling JSON: while decoding JSON: json: {text}"))
}

fn is_security(path: &str) -> bool {
    path.contains("-transport-security")
}

/// Returns the field name as Go's JSON decoder prints it in errors: the innermost struct, the
/// embedded top-level struct (`Config` or `configJSON`), and the path.
fn go_field(path: &str, is_indirect: bool) -> String {
    let innermost = match path.rsplit_once('.').and_then(|(parent, _)| block(parent)) {
        Some(go_type) => go_type.rsplit('.').next().unwrap_or(go_type),
        None => "configYAML",
    };
    let embedded = if is_indirect { "configJSON" } else { "Config" };
    format!("{innermost}.{embedded}.{path}")
}

/// Case-folds a key as Go's JSON decoder does, including the two non-ASCII letters that fold to `s`
/// and `k`.
pub(super) fn fold(key: &str) -> String {
    key.replace('\u{17f}', "s").replace('\u{212a}', "k").to_ascii_lowercase()
}
