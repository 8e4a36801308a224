//! Parses JSON like Go's `encoding/json`, with the same error messages.
//!
//! Field names are case-insensitive, unknown fields are ignored, `null` leaves a field unset, and
//! invalid UTF-8 is replaced. `quoin_gocompat::JsonScanner` validates the syntax.

use quoin_gocompat::{JsonEnd, JsonScanner, read_json_string};

/// Maximum nesting depth of arrays and objects.
const DEPTH_MAX: usize = 500;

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
        let (value, rest) = Self::split_first(text)?;
        let whitespace = rest.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        match rest.get(whitespace) {
            None => Ok(value),
            Some(&byte) => Err(JsonScanner::unexpected_after_value(byte)),
        }
    }

    /// Parses the first JSON value in `text` and ignores the rest.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub(super) fn parse_first(text: &[u8]) -> Result<Self, String> {
        Self::split_first(text).map(|(value, _)| value)
    }

    fn split_first(text: &[u8]) -> Result<(Self, &[u8]), String> {
        let mut scanner = JsonScanner::new(DEPTH_MAX);
        let length = match scanner.scan(text)? {
            Some(length) => length,
            None if scanner.end() == JsonEnd::Complete => text.len(),
            None => return Err("unexpected end of JSON input".to_owned()),
        };
        let (value, rest) = text.split_at(length);
        Ok((JsonValueReader { text: value, at: 0 }.value(), rest))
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

/// Builds a value from text that the scanner has already validated.
struct JsonValueReader<'a> {
    text: &'a [u8],
    at: usize,
}

impl JsonValueReader<'_> {
    /// Returns the next byte, or zero at the end of the input. Valid JSON contains no zero byte.
    fn next(&mut self) -> u8 {
        let byte = self.text.get(self.at).copied().unwrap_or_default();
        self.at += 1;
        byte
    }

    /// Returns the next byte that is not whitespace, a comma or a colon.
    fn next_token(&mut self) -> u8 {
        loop {
            match self.next() {
                b' ' | b'\t' | b'\r' | b'\n' | b',' | b':' => {}
                byte => return byte,
            }
        }
    }

    fn value(&mut self) -> Json {
        let first = self.next_token();
        self.value_from(first)
    }

    fn value_from(&mut self, first: u8) -> Json {
        let (value, letters) = match first {
            b'{' => return self.object(),
            b'[' => return self.array(),
            b'"' => return Json::Text(self.string()),
            b't' => (Json::Bool(true), "rue".len()),
            b'f' => (Json::Bool(false), "alse".len()),
            b'n' => (Json::Null, "ull".len()),
            _ => {
                let rest = self.text.get(self.at..).unwrap_or_default();
                let in_number = |byte: &&u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
                (Json::Number, rest.iter().take_while(in_number).count())
            }
        };
        self.at += letters;
        value
    }

    fn object(&mut self) -> Json {
        let mut fields = Vec::new();
        while self.next_token() == b'"' {
            let name = self.string();
            fields.push((name, self.value()));
        }
        Json::Object(fields)
    }

    fn array(&mut self) -> Json {
        let mut values = Vec::new();
        loop {
            match self.next_token() {
                b']' | 0 => return Json::Array(values),
                first => values.push(self.value_from(first)),
            }
        }
    }

    /// Parses a string, starting after its opening quote.
    fn string(&mut self) -> String {
        read_json_string(self.text, &mut self.at).unwrap_or_default()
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
