//! Custom resources in CBOR (KEP-4222).
//!
//! Kubernetes starts each value with the self-described CBOR tag, encodes strings as byte strings,
//! and tags byte slices for conversion to base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciborium::Value;
use quoin_yaml::YamlNode;

/// Tag 55799, "self-described CBOR".
pub(crate) const PREFIX: &[u8] = b"\xd9\xd9\xf7";
/// The tag of a byte string that is base64 in JSON.
const BASE64: u64 = 22;

/// Decodes the bytes after [`PREFIX`].
pub(crate) fn decode(mut bytes: &[u8]) -> Result<YamlNode, String> {
    let value = ciborium::from_reader(&mut bytes).map_err(|error| format!("CBOR: {error}"))?;
    if bytes.is_empty() { node_of(value) } else { Err("CBOR: trailing bytes".to_owned()) }
}

/// Encodes an object, with [`PREFIX`].
pub(crate) fn encode(object: &YamlNode) -> Result<Vec<u8>, String> {
    let mut bytes = PREFIX.to_vec();
    ciborium::into_writer(&value_of(object)?, &mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Converts a CBOR value to a node. The recursion is bounded by the CBOR decoder's depth limit.
fn node_of(value: Value) -> Result<YamlNode, String> {
    Ok(match value {
        Value::Null => YamlNode::Null,
        Value::Bool(value) => YamlNode::Bool(value),
        Value::Integer(number) => YamlNode::Number(i128::from(number).to_string()),
        Value::Float(number) if number.is_finite() => YamlNode::Number(format!("{number:?}")),
        Value::Array(items) => {
            YamlNode::List(items.into_iter().map(node_of).collect::<Result<_, _>>()?)
        }
        Value::Map(fields) => {
            let fields = fields.into_iter().map(|(name, it)| Ok((text_of(name)?, node_of(it)?)));
            YamlNode::Map(fields.collect::<Result<_, String>>()?)
        }
        other => YamlNode::Text(text_of(other)?),
    })
}

fn text_of(value: Value) -> Result<String, String> {
    let text = match value {
        Value::Text(text) => Some(text),
        Value::Bytes(bytes) => String::from_utf8(bytes).ok(),
        Value::Tag(BASE64, bytes) => bytes.as_bytes().map(|bytes| STANDARD.encode(bytes)),
        _ => None,
    };
    text.ok_or_else(|| "CBOR: an item has no JSON form".to_owned())
}

fn value_of(node: &YamlNode) -> Result<Value, String> {
    let text = |text: &str| Value::Bytes(text.into());
    Ok(match node {
        YamlNode::Null => Value::Null,
        YamlNode::Bool(value) => Value::Bool(*value),
        YamlNode::Number(digits) => match digits.parse::<i64>() {
            Ok(number) => number.into(),
            Err(_) => {
                Value::Float(digits.parse().map_err(|_| format!("{digits} is not a number"))?)
            }
        },
        YamlNode::Text(value) => text(value),
        YamlNode::List(items) => {
            Value::Array(items.iter().map(value_of).collect::<Result<_, _>>()?)
        }
        YamlNode::Map(fields) => {
            // The deterministic order of RFC 8949: shorter names first.
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_by_key(|(name, _)| name.len());
            let fields = fields.into_iter().map(|(name, it)| Ok((text(name), value_of(it)?)));
            Value::Map(fields.collect::<Result<_, String>>()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use crate::{DecodedValue, UnreadableValue, YamlNode, open, replace};

    const STORED: &[u8] =
        b"\xd9\xd9\xf7\xa3\x41n\x82\x21\xf9\x3e\x00\x44kind\x41W\x4aapiVersion\x42v1";

    #[test]
    fn custom_resource_round_trips_as_cbor() {
        let Ok(DecodedValue::Object { node, .. }) = open(STORED) else { panic!("no object") };
        let json = r#"{"apiVersion":"v1","kind":"W","n":[-2,1.5]}"#;
        assert_eq!(node.to_json(), json);
        let edited = YamlNode::from_json(json.replace('W', "X").as_bytes()).unwrap();
        let expected: Vec<u8> =
            STORED.iter().map(|&it| if it == b'W' { b'X' } else { it }).collect();
        assert_eq!(replace(STORED, &edited).unwrap(), expected);
    }

    #[test]
    fn truncated_and_deeply_nested_values_are_rejected() {
        let deep = [&STORED[..3], &[0x81; 100_000]].concat();
        for value in (3..STORED.len()).map(|length| &STORED[..length]).chain([&deep[..]]) {
            assert_matches!(open(value), Err(UnreadableValue::Malformed(_)), "{}", value.len());
        }
    }
}
