//! Parses `--log-rotation-config-json`. The fields are those of etcd's log rotation library, and
//! error messages match those of Go's JSON decoder.

use std::collections::BTreeMap;

use quoin_gocompat::{JsonLimits, JsonReader};
use quoin_log::Rotation;

/// The maximum file size if `maxsize` is unset, and the unit of `maxsize`.
const DEFAULT_MEGABYTES: u64 = 100;
const MEGABYTE: u64 = 1 << 20;
/// Well above what a valid value needs.
const LIMITS: JsonLimits = JsonLimits { depth: 16, values: 1_000 };

/// The JSON type of a field.
#[derive(Clone, Copy)]
enum Kind {
    Int,
    Bool,
    Text,
}

const FIELDS: [(&str, Kind); 6] = [
    ("filename", Kind::Text),
    ("maxsize", Kind::Int),
    ("maxage", Kind::Int),
    ("maxbackups", Kind::Int),
    ("localtime", Kind::Bool),
    ("compress", Kind::Bool),
];

/// Parses the flag's value.
///
/// # Errors
/// Returns etcd's error message if the value is invalid.
pub(crate) fn parse(text: &str) -> Result<Rotation, String> {
    let mut reader = JsonReader::new(text.as_bytes(), LIMITS)
        .map_err(|reason| format!("improperly formatted log rotation config: {reason}"))?;
    let invalid =
        |reason: String| format!("invalid log rotation config: json: cannot unmarshal {reason}");
    match reader.type_name() {
        "object" | "null" => reader.token(),
        kind => {
            return Err(invalid(format!("{kind} into Go value of type embed.logRotationConfig")));
        }
    };

    let mut values = BTreeMap::new();
    while let Some(name) = reader.field() {
        let found = reader.type_name();
        let value = String::from_utf8_lossy(reader.skip());
        // Go matches field names case-insensitively.
        let known = FIELDS.iter().find(|(field, _)| name.eq_ignore_ascii_case(field));
        let Some((field, kind)) = known else { continue };
        if value == "null" {
            continue;
        }

        let read = match kind {
            Kind::Int => value.parse::<i64>().ok(),
            Kind::Bool => value.parse::<bool>().ok().map(i64::from),
            Kind::Text => value.starts_with('"').then_some(0),
        };
        let read = read.ok_or_else(|| {
            let wanted = match kind {
                Kind::Int => "int",
                Kind::Bool => "bool",
                Kind::Text => "string",
            };
            let is_number = matches!(kind, Kind::Int) && found == "number";
            let number = if is_number { format!(" {value}") } else { String::new() };
            invalid(format!(
                "{found}{number} into Go struct field logRotationConfig.Logger.{field} of type \
                 {wanted}"
            ))
        })?;
        values.insert(*field, read);
    }

    let value = |field: &str| values.get(field).copied().unwrap_or(0);
    let megabytes = match u64::try_from(value("maxsize")) {
        Ok(megabytes @ 1..) => megabytes,
        _ => DEFAULT_MEGABYTES,
    };
    Ok(Rotation {
        max_bytes: megabytes.saturating_mul(MEGABYTE),
        max_age_days: u32::try_from(value("maxage").max(0)).unwrap_or(u32::MAX),
        max_backups: usize::try_from(value("maxbackups")).unwrap_or(0),
        uses_local_time: value("localtime") != 0,
        compresses: value("compress") != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_case_insensitive_and_unknown_fields_are_ignored() {
        let rotation =
            parse(r#" {"MaxSize":2,"maxage":3,"maxbackups":4,"localtime":true,"x":[]} "#);
        let expected = Rotation {
            max_bytes: 2 << 20,
            max_age_days: 3,
            max_backups: 4,
            uses_local_time: true,
            compresses: false,
        };
        assert_eq!(rotation, Ok(expected));
        assert_eq!(parse("{}").unwrap().max_bytes, 100 << 20);
        assert_eq!(parse(r#"{"maxsize":-1,"maxage":-1}"#).unwrap().max_bytes, 100 << 20);
    }

    /// The expected messages were captured from etcd 3.7.1.
    #[test]
    fn error_messages_match_etcd() {
        let formed = "improperly formatted log rotation config: ";
        let typed = "invalid log rotation config: json: cannot unmarshal ";
        let field = "into Go struct field logRotationConfig.Logger.";
        for (text, expected) in [
            ("", format!("{formed}unexpected end of JSON input")),
            ("{", format!("{formed}unexpected end of JSON input")),
            (r#"{"a":1} x"#, format!("{formed}invalid character 'x' after top-level value")),
            ("[]", format!("{typed}array into Go value of type embed.logRotationConfig")),
            (r#"{"maxsize":"x"}"#, format!("{typed}string {field}maxsize of type int")),
            (r#"{"maxsize":true}"#, format!("{typed}bool {field}maxsize of type int")),
            (r#"{"maxsize":1.5}"#, format!("{typed}number 1.5 {field}maxsize of type int")),
            (
                r#"{"maxsize":99999999999999999999}"#,
                format!("{typed}number 99999999999999999999 {field}maxsize of type int"),
            ),
            (r#"{"filename":3}"#, format!("{typed}number {field}filename of type string")),
            (r#"{"compress":1}"#, format!("{typed}number {field}compress of type bool")),
        ] {
            assert_eq!(parse(text), Err(expected), "{text}");
        }
    }
}
