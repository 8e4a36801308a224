//! Parses `--log-rotation-config-json`. The fields are those of etcd's log rotation library.

use quoin_log::Rotation;
use serde::Deserialize;
use serde_json::Map;

/// The maximum file size if `maxsize` is unset, and the unit of `maxsize`.
const DEFAULT_MEGABYTES: u64 = 100;
const MEGABYTE: u64 = 1 << 20;

#[derive(Deserialize)]
struct RotationFields {
    maxsize: Option<i64>,
    maxage: Option<i64>,
    maxbackups: Option<i64>,
    localtime: Option<bool>,
    compress: Option<bool>,
}

/// Parses the flag's value.
///
/// # Errors
/// Fails if the value is not JSON, or a field has the wrong type.
pub(crate) fn parse(text: &str) -> Result<Rotation, String> {
    // Go ignores the case of field names, and no value is a string.
    let object = serde_json::from_str::<Option<Map<_, _>>>(&text.to_ascii_lowercase());
    let fields =
        object.and_then(|object| serde_json::from_value(object.unwrap_or_default().into()));
    let RotationFields { maxsize, maxage, maxbackups, localtime, compress } =
        fields.map_err(|error| format!("invalid log rotation config: {error}"))?;

    let positive = |number: Option<i64>| u64::try_from(number?).ok().filter(|it| *it > 0);
    Ok(Rotation {
        max_bytes: positive(maxsize).unwrap_or(DEFAULT_MEGABYTES).saturating_mul(MEGABYTE),
        max_age_days: positive(maxage).unwrap_or(0).try_into().unwrap_or(u32::MAX),
        max_backups: positive(maxbackups).unwrap_or(0).try_into().unwrap_or(usize::MAX),
        uses_local_time: localtime == Some(true),
        compresses: compress == Some(true),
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

    #[test]
    fn malformed_values_are_rejected() {
        for text in [
            "",
            "{",
            "{} x",
            "[1,2,3,true,true]",
            r#"{"maxsize":"x"}"#,
            r#"{"maxsize":1.5}"#,
            r#"{"compress":1}"#,
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with("invalid log rotation config: "), "{text}: {error}");
        }
    }
}
