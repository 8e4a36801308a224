//! Converts between JSON text and nodes, as Go does for untyped values.

use std::collections::BTreeMap;

use quoin_gocompat::{JsonLimits, JsonReader, json_string};

use crate::node::float_text;
use crate::{DEPTH_MAX, VALUES_MAX, YamlNode};

const LIMITS: JsonLimits = JsonLimits { depth: DEPTH_MAX, values: VALUES_MAX };

impl YamlNode {
    /// Parses one JSON value. For a duplicate object key, the last value wins.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid JSON in UTF-8, or exceeds the limits of YAML.
    pub fn from_json(text: &[u8]) -> Result<Self, String> {
        str::from_utf8(text).map_err(|error| error.to_string())?;
        read(&mut JsonReader::new(text, LIMITS)?)
    }

    /// Restores the spelling from `old` of each number that has the same value at the same path. A
    /// YAML round trip would otherwise turn `1.0` into `1`.
    #[must_use]
    pub fn with_digits_of(self, old: &Self) -> Self {
        match (self, old) {
            (Self::Number(digits), Self::Number(old))
                if canonical(old).as_ref() == Some(&digits) =>
            {
                Self::Number(old.clone())
            }
            (Self::List(items), Self::List(old)) => {
                let old = old.iter().map(Some).chain(std::iter::repeat(None));
                let items = items.into_iter().zip(old);
                Self::List(
                    items
                        .map(|(item, old)| match old {
                            Some(old) => item.with_digits_of(old),
                            None => item,
                        })
                        .collect(),
                )
            }
            (Self::Map(entries), Self::Map(old)) => {
                let entries = entries.into_iter().map(|(name, value)| match old.get(&name) {
                    Some(old) => (name, value.with_digits_of(old)),
                    None => (name, value),
                });
                Self::Map(entries.collect())
            }
            (other, _) => other,
        }
    }

    /// Encodes the value as compact JSON, with Go's string escapes.
    pub fn to_json(&self) -> String {
        let mut text = String::new();
        self.write_json(&mut text);
        text
    }

    fn write_json(&self, text: &mut String) {
        match self {
            Self::Null => text.push_str("null"),
            Self::Bool(value) => text.push_str(if *value { "true" } else { "false" }),
            Self::Number(digits) => text.push_str(digits),
            Self::Text(value) => text.push_str(&json_string(value.as_bytes())),
            Self::List(items) => {
                text.push('[');
                for (index, item) in items.iter().enumerate() {
                    text.push_str(if index == 0 { "" } else { "," });
                    item.write_json(text);
                }
                text.push(']');
            }
            Self::Map(entries) => {
                text.push('{');
                for (index, (name, value)) in entries.iter().enumerate() {
                    text.push_str(if index == 0 { "" } else { "," });
                    text.push_str(&json_string(name.as_bytes()));
                    text.push(':');
                    value.write_json(text);
                }
                text.push('}');
            }
        }
    }
}

fn read(reader: &mut JsonReader<'_>) -> Result<YamlNode, String> {
    if reader.peek() == Some(b'"') {
        return reader.string().map(YamlNode::Text);
    }
    Ok(match reader.token() {
        b"null" => YamlNode::Null,
        b"true" => YamlNode::Bool(true),
        b"false" => YamlNode::Bool(false),
        b"[" => {
            let mut items = Vec::new();
            while reader.has_element() {
                items.push(read(reader)?);
            }
            YamlNode::List(items)
        }
        b"{" => {
            let mut entries = BTreeMap::new();
            while let Some(name) = reader.field() {
                entries.insert(name, read(reader)?);
            }
            YamlNode::Map(entries)
        }
        // Keep the digits verbatim: the number may not fit any numeric type.
        digits => YamlNode::Number(String::from_utf8_lossy(digits).into_owned()),
    })
}

/// Returns the spelling that the YAML reader produces for this number, which keeps only its value.
fn canonical(digits: &str) -> Option<String> {
    let whole = digits.parse::<i64>().map(|value| value.to_string());
    let whole = whole.or_else(|_| digits.parse::<u64>().map(|value| value.to_string()));
    whole.ok().or_else(|| {
        let value: f64 = digits.parse().ok()?;
        value.is_finite().then(|| float_text(value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_keys_are_sorted_and_numbers_kept_verbatim() {
        for (text, expected) in [
            (
                r#" {"b": [1, -2.50, 1e3], "a": {"c": null}}"#,
                r#"{"a":{"c":null},"b":[1,-2.50,1e3]}"#,
            ),
            (r#"{"a":18446744073709551615,"b":true}"#, r#"{"a":18446744073709551615,"b":true}"#),
            (r#""<a>\n""#, r#""\u003ca\u003e\n""#),
        ] {
            assert_eq!(
                YamlNode::from_json(text.as_bytes()).map(|node| node.to_json()).unwrap(),
                expected
            );
        }
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        for text in ["", "{", "[1,]", "{} x", "01", &deep] {
            assert!(YamlNode::from_json(text.as_bytes()).is_err(), "{text:.20}");
        }
    }

    /// Editing one field must not change the last digit of another float, or turn `1.0` into `1`.
    #[test]
    fn unchanged_numbers_keep_their_digits() {
        let json = r#"{"a":[15.655466379538385,1.0,1e3,123456789012345678901234567890],"b":1}"#;
        let old = YamlNode::from_json(json.as_bytes()).unwrap();
        let yaml = old.to_yaml().replace("b: 1", "b: 2");
        let new = crate::read(yaml.as_bytes()).unwrap().root.with_digits_of(&old);
        assert_eq!(new.to_json(), json.replace(r#""b":1"#, r#""b":2"#));
    }
}
