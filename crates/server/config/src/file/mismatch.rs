//! Explains why a value in the configuration file does not fit its setting.
//!
//! No message repeats a string that has the wrong type, because it may be a password.

use quoin_gocompat::GoDuration;
use quoin_yaml::YamlNode;

use crate::settings::SettingRow;
use crate::value::LoadValueError;

/// Returns the message for `error`. `row` is the setting, unless `path` is a former name.
pub(super) fn of_setting(
    path: &str,
    row: Option<&SettingRow>,
    value: &YamlNode,
    error: LoadValueError,
) -> String {
    let found = describe(value);
    match (error, row) {
        (LoadValueError::Value(reason), _) => format!("{path}: {reason}"),
        (LoadValueError::Element, _) => format!("every item of {path} must be a string"),
        (LoadValueError::Type, None) => format!("{path} cannot be {found}"),
        (LoadValueError::Type, Some(row)) => {
            format!("{path} is {found}, but must be {}", expected(row, value))
        }
    }
}

/// Returns the message for a block of settings whose `value` is not a mapping.
pub(super) fn of_block(path: &str, value: &YamlNode) -> String {
    format!("{path} must have indented keys below it, but is {}", describe(value))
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
