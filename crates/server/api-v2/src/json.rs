//! Parses JSON like Go's `encoding/json`, with the same error messages.
//!
//! Field names are case-insensitive, unknown fields are ignored, `null` leaves a field unset, and
//! invalid UTF-8 is replaced.

use quoin_gocompat::{JsonLimits, JsonReader};

/// The largest bodies are roles, with one value per permission.
const LIMITS: JsonLimits = JsonLimits { depth: 500, values: 100_000 };

/// A parsed JSON value. The values of numbers are not kept.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Json {
    Null,
    Bool(bool),
    Number,
    Text(String),
    Array(Vec<Self>),
    /// The fields in source order.
    Object(Vec<(String, Self)>),
}

impl Json {
    /// Parses `text` as exactly one JSON value.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        Self::read(&mut JsonReader::new(text, LIMITS)?)
    }

    /// Parses the first JSON value in `text` and ignores the rest.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub(super) fn parse_first(text: &[u8]) -> Result<Self, String> {
        Self::read(&mut JsonReader::first(text, LIMITS)?)
    }

    fn read(reader: &mut JsonReader<'_>) -> Result<Self, String> {
        if reader.peek() == Some(b'"') {
            return reader.string().map(Self::Text);
        }
        Ok(match reader.token() {
            b"null" => Self::Null,
            b"true" => Self::Bool(true),
            b"false" => Self::Bool(false),
            b"[" => {
                let mut values = Vec::new();
                while reader.has_element() {
                    values.push(Self::read(reader)?);
                }
                Self::Array(values)
            }
            b"{" => {
                let mut fields = Vec::new();
                while let Some(name) = reader.field() {
                    fields.push((name, Self::read(reader)?));
                }
                Self::Object(fields)
            }
            _ => Self::Number,
        })
    }

    /// Returns the name of the value's type in Go's error messages.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "bool",
            Self::Number => "number",
            Self::Text(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    /// Returns the last field of an object that matches `name`, ignoring case. A `null` field
    /// counts as absent.
    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        let Self::Object(fields) = self else { return None };
        let found = fields.iter().rev().find(|(given, _)| given.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value).filter(|value| **value != Self::Null)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Json {
        Json::Text(text.to_owned())
    }

    #[test]
    fn values_parse_as_in_go() {
        let check = |given: &[u8], value: Json| assert_eq!(Json::parse(given), Ok(value));
        check(b" null ", Json::Null);
        check(b"-0.5e+7", Json::Number);
        check(br#""a\n\u00e9\ud83d\ude00\ud83dx\"""#, text("a\n\u{e9}\u{1f600}\u{fffd}x\""));
        check(b"\"\xe2\x82\"", text("\u{fffd}\u{fffd}"));
        check(
            br#"{"a":[true,[]],"b":{}}"#,
            Json::Object(vec![
                ("a".to_owned(), Json::Array(vec![Json::Bool(true), Json::Array(vec![])])),
                ("b".to_owned(), Json::Object(vec![])),
            ]),
        );
        assert_eq!(Json::parse_first(b"true}"), Ok(Json::Bool(true)));
    }

    #[test]
    fn field_names_are_case_insensitive() {
        let object = Json::parse(br#"{"user":"a","USER":"b","roles":null}"#).expect("valid JSON");
        assert_eq!(object.field("User"), Some(&text("b")));
        assert_eq!(object.field("roles"), None);
        assert_eq!(object.field("other"), None);
    }

    #[test]
    fn syntax_errors_match_go() {
        let check = |given: &str, reason: &str| {
            assert_eq!(Json::parse(given.as_bytes()), Err(reason.to_owned()), "{given}");
        };
        check("", "unexpected end of JSON input");
        check("{", "unexpected end of JSON input");
        check("[1 2]", "invalid character '2' after array element");
        check("01", "invalid character '1' after top-level value");
        check("{} '", "invalid character '\\'' after top-level value");
        check(&"[".repeat(600), "invalid character '[' exceeded max depth");
    }
}
