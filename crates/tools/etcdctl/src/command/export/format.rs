//! The JSON lines of `export` and `import`.
//!
//! ```text
//! {"format":"quoin-export","version":1,"revision":42}
//! {"key":"/app/name","value":"shop"}
//! {"key":"/app/logo","value_base64":"iVBORw==","lease":"694d77aa9e38260f"}
//! {"end":true,"keys":2}
//! ```
//!
//! Bytes that are not UTF-8 go in a `_base64` field. The first and last lines are optional, but a
//! file that has the first must have the last, so that a truncated export is never imported.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quoin_api::mvccpb::KeyValue;
use quoin_gocompat::{JsonLimits, JsonReader};
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::Value;

const FORMAT: &str = "quoin-export";
const VERSION: u64 = 1;
/// A valid line has four values. The higher limit allows a precise error message.
const LINE_LIMITS: JsonLimits = JsonLimits { depth: 100, values: 10_000 };

/// One parsed line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ExportLine {
    Header,
    Pair { key: Bytes, value: Bytes, is_leased: bool },
    End { keys: u64 },
}

pub(super) fn header(revision: i64) -> String {
    format!("{{\"format\":\"{FORMAT}\",\"version\":{VERSION},\"revision\":{revision}}}\n")
}

pub(super) fn pair(pair: &KeyValue) -> String {
    let field = |name: &str, bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => format!("\"{name}\":{}", Value::from(text)),
        Err(_) => format!("\"{name}_base64\":\"{}\"", STANDARD.encode(bytes)),
    };
    let lease = (pair.lease != 0).then(|| format!(",\"lease\":\"{:x}\"", pair.lease));
    let (key, value) = (field("key", &pair.key), field("value", &pair.value));
    format!("{{{key},{value}{}}}\n", lease.unwrap_or_default())
}

pub(super) fn end(keys: u64) -> String {
    format!("{{\"end\":true,\"keys\":{keys}}}\n")
}

/// Parses a line. Field names ignore letter case.
pub(crate) fn parse(line: &[u8]) -> Result<ExportLine, String> {
    JsonReader::first(line, LINE_LIMITS)
        .map_err(|reason| format!("{reason}; each line must be one JSON object"))?;

    // Unlike Go, serde rejects invalid Unicode instead of changing the value.
    let mut parser = serde_json::Deserializer::from_slice(line);
    let parsed = parser.deserialize_map(Fields::default()).and_then(|it| parser.end().map(|()| it));
    let mut fields = parsed.map_err(|error| {
        let reason = error.to_string().replace(" at line 1 column", " at column");
        format!("{reason}; each line must be one JSON object")
    })?;
    let parsed = if let Some(format) = fields.take("format")? {
        let version = fields.take("version")?;
        fields.take("revision")?;
        if format != FORMAT || version != Some(VERSION.into()) {
            return Err(format!("this etcdctl reads only version {VERSION} of \"{FORMAT}\""));
        }
        ExportLine::Header
    } else if fields.take("end")?.is_some() {
        let keys = fields.take("keys")?.and_then(|keys| keys.as_u64());
        ExportLine::End { keys: keys.ok_or("\"keys\" must be a number")? }
    } else {
        let (key, value) = (fields.take_bytes("key")?, fields.take_bytes("value")?);
        let is_leased =
            fields.take("lease")?.is_some_and(|it| !(it.is_null() || it == 0 || it == "0"));
        fields.reject_rest()?;
        let key = key.filter(|key| !key.is_empty()).ok_or("\"key\" is missing or empty")?;
        ExportLine::Pair { key, value: value.ok_or("\"value\" is missing")?, is_leased }
    };
    fields.reject_rest()?;
    Ok(parsed)
}

/// An object's fields with lowercase names. Unlike a map, it keeps duplicates.
#[derive(Default)]
struct Fields(Vec<(String, Value)>);

impl Fields {
    fn take(&mut self, name: &str) -> Result<Option<Value>, String> {
        let mut found = self.0.extract_if(.., |(known, _)| known == name);
        match (found.next(), found.next()) {
            (first, None) => Ok(first.map(|(_, value)| value)),
            (_, Some(_)) => Err(format!("\"{name}\" appears twice")),
        }
    }

    /// Takes the field `name` or its base64 variant.
    fn take_bytes(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        let encoded_name = format!("{name}_base64");
        match (self.take(name)?, self.take(&encoded_name)?) {
            (None, None) => Ok(None),
            (Some(Value::String(text)), None) => Ok(Some(text.into())),
            (None, Some(Value::String(text))) => match STANDARD.decode(text) {
                Ok(bytes) => Ok(Some(bytes.into())),
                Err(error) => Err(format!("\"{encoded_name}\" is not base64: {error}")),
            },
            (Some(_), Some(_)) => Err(format!("both \"{name}\" and \"{encoded_name}\" are set")),
            (Some(_), None) => Err(format!("\"{name}\" must be a string in quotes")),
            (None, Some(_)) => Err(format!("\"{encoded_name}\" must be a string in quotes")),
        }
    }

    /// An unknown field may be a typo, or come from `get -w json`, whose keys are in base64.
    fn reject_rest(&self) -> Result<(), String> {
        let Some((name, _)) = self.0.first() else { return Ok(()) };
        Err(format!(
            "unknown field {name:?}; a key has the fields key or key_base64, value or \
             value_base64, and lease"
        ))
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<String, Value>()? {
            self.0.push((name.to_ascii_lowercase(), value));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_a_round_trip() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let last = if rng.bool() { 127 } else { 255 };
            let mut bytes =
                |least| -> Bytes { (0..rng.u8(least..9)).map(|_| rng.u8(..=last)).collect() };
            let (key, value, lease) = (bytes(1), bytes(0), rng.i64(-1..=1));
            let line = pair(&KeyValue {
                key: key.clone(),
                value: value.clone(),
                lease,
                ..KeyValue::default()
            });
            assert_eq!(line.find('\n'), Some(line.len() - 1));
            assert_eq!(
                parse(line.as_bytes()),
                Ok(ExportLine::Pair { key, value, is_leased: lease != 0 })
            );
        }
        assert_eq!(parse(header(5).as_bytes()), Ok(ExportLine::Header));
        assert_eq!(parse(end(5).as_bytes()), Ok(ExportLine::End { keys: 5 }));
    }

    #[test]
    fn ambiguous_lines_are_rejected() {
        for (line, reason) in [
            (r#"{"key":"a","Key":"b","value":""}"#, "appears twice"),
            (r#"{"key":"a","key_base64":"YQ==","value":""}"#, "both"),
            (r#"{"key":"YQ==","value":"","mod_revision":2}"#, "unknown field \"mod_revision\""),
            (r#"{"key":"a","vaule":""}"#, "unknown field \"vaule\""),
            (r#"{"key":"a","value":1.10}"#, "must be a string"),
            (r#"{"key":"a"}"#, "\"value\" is missing"),
            (r#"{"key":"","value":""}"#, "missing or empty"),
            (r#"{"key":"a","value_base64":"?"}"#, "not base64"),
            (r#"{"key":"a","value":""},"#, "at column 23"),
            (r#"{"format":"quoin-export","version":2}"#, "only version 1"),
            ("[]", "one JSON object"),
        ] {
            let error = parse(line.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }
}
