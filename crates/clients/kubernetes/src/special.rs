//! Types with a custom JSON form: times, durations, quantities, `IntOrString` and embedded JSON.

use quoin_gocompat::GoDuration;
use quoin_yaml::YamlNode;
use time::OffsetDateTime;

use crate::schema::FieldType;
use crate::wire::{fields, put_bytes, put_int};

/// Go's zero time, the start of year 1, in Unix seconds.
const ZERO_TIME: i64 = -62_135_596_800;

const MICRO: i64 = 1000;

/// The fields that these types use: up to two integers and a string.
#[derive(Debug, Default)]
struct SpecialFields<'a> {
    /// The values of fields 1 and 2.
    ints: [i64; 2],
    text: Option<&'a [u8]>,
}

/// Decodes the message of a special type into its JSON form.
pub(crate) fn node(kind: FieldType, message: &[u8]) -> Result<YamlNode, String> {
    if kind == FieldType::StringList {
        let texts = fields(message)?.into_iter().map(|field| {
            let text = String::from_utf8_lossy(field.value.bytes()?).into_owned();
            Ok(YamlNode::Text(text))
        });
        let texts: Vec<YamlNode> = texts.collect::<Result<_, String>>()?;
        return Ok(if texts.is_empty() { YamlNode::Null } else { YamlNode::List(texts) });
    }

    let mut parts = SpecialFields::default();
    for field in fields(message)? {
        match (field.number, field.value.int()) {
            (number @ 1..=2, Ok(value)) => parts.ints[number as usize - 1] = value,
            _ => parts.text = Some(field.value.bytes()?),
        }
    }

    let text = || String::from_utf8_lossy(parts.text.unwrap_or_default()).into_owned();
    Ok(match kind {
        FieldType::Time | FieldType::MicroTime
            if message.is_empty() || parts.ints == [ZERO_TIME, 0] =>
        {
            YamlNode::Null
        }
        FieldType::Time => YamlNode::Text(format!("{}Z", date(parts.ints[0])?)),
        FieldType::MicroTime => {
            let micros = parts.ints[1] / MICRO;
            YamlNode::Text(format!("{}.{micros:06}Z", date(parts.ints[0])?))
        }
        FieldType::Duration => YamlNode::Text(GoDuration::from_nanos(parts.ints[0]).to_string()),
        FieldType::Quantity if parts.text.is_none() => YamlNode::Text("0".to_owned()),
        FieldType::Quantity => YamlNode::Text(text()),
        FieldType::IntOrString if parts.ints[0] == 0 => YamlNode::Number(parts.ints[1].to_string()),
        FieldType::IntOrString => YamlNode::Text(text()),
        FieldType::Json => match parts.text {
            None | Some(b"") => YamlNode::Null,
            Some(json) => {
                YamlNode::from_json(json).map_err(|error| format!("invalid JSON: {error}"))?
            }
        },
        FieldType::Text
        | FieldType::Bool
        | FieldType::Int32
        | FieldType::Int64
        | FieldType::Bytes
        | FieldType::StringList
        | FieldType::MessageSchema(..) => {
            return Err("not a type with a custom JSON form".to_owned());
        }
    })
}

/// Formats Unix seconds as a UTC date and time, without a zone suffix.
fn date(seconds: i64) -> Result<String, String> {
    let time = OffsetDateTime::from_unix_timestamp(seconds).map_err(|error| error.to_string())?;
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second) = time.to_hms();
    let month = u8::from(month);
    Ok(format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}"))
}

/// Encodes the JSON form of a special type as its message.
pub(crate) fn message(kind: FieldType, node: &YamlNode) -> Result<Vec<u8>, String> {
    let mut message = Vec::new();
    match (kind, node) {
        (
            FieldType::Time | FieldType::MicroTime | FieldType::Json | FieldType::StringList,
            YamlNode::Null,
        ) => {}
        (FieldType::Time | FieldType::MicroTime, YamlNode::Text(text)) => {
            let time = quoin_gocompat::parse_rfc3339(text);
            let time =
                time.map_err(|_| format!(": {text:?} is not a time like 2006-01-02T15:04:05Z"))?;
            let micros = if kind == FieldType::Time { 0 } else { i64::from(time.microsecond()) };
            put_int(&mut message, 1, time.unix_timestamp());
            put_int(&mut message, 2, micros * MICRO);
        }
        (FieldType::Duration, YamlNode::Null) => put_int(&mut message, 1, 0),
        (FieldType::Duration, YamlNode::Text(text)) => {
            let duration = GoDuration::parse(text).map_err(|error| format!(": {error}"))?;
            put_int(&mut message, 1, duration.nanos());
        }
        (FieldType::Quantity, YamlNode::Null) => put_bytes(&mut message, 1, b"0"),
        (FieldType::Quantity, YamlNode::Text(text) | YamlNode::Number(text)) => {
            if !is_quantity(text) {
                return Err(format!(": {text:?} is not a quantity like 500m or 2Gi"));
            }
            put_bytes(&mut message, 1, text.as_bytes());
        }
        (FieldType::IntOrString, YamlNode::Null | YamlNode::Number(_) | YamlNode::Text(_)) => {
            let (number, text) = match node {
                YamlNode::Number(digits) => {
                    (digits.parse::<i32>().map_err(|_| out_of_range(digits))?, "")
                }
                YamlNode::Text(text) => (0, text.as_str()),
                YamlNode::Null | YamlNode::Bool(_) | YamlNode::List(_) | YamlNode::Map(_) => {
                    (0, "")
                }
            };
            put_int(&mut message, 1, i64::from(matches!(node, YamlNode::Text(_))));
            put_int(&mut message, 2, i64::from(number));
            put_bytes(&mut message, 3, text.as_bytes());
        }
        (FieldType::Json, any) => put_bytes(&mut message, 1, any.to_json().as_bytes()),
        (FieldType::StringList, YamlNode::List(items)) => {
            for item in items {
                let YamlNode::Text(text) = item else {
                    return Err(format!(": expected a string, found {}", item.type_name()));
                };
                put_bytes(&mut message, 1, text.as_bytes());
            }
        }
        (_, other) => return Err(format!(": unexpected {}", other.type_name())),
    }
    Ok(message)
}

pub(crate) fn out_of_range(digits: &str) -> String {
    format!(": {digits} is not an integer or is out of range")
}

/// Returns whether `text` is a Kubernetes quantity: a number with an optional unit or exponent.
fn is_quantity(text: &str) -> bool {
    const UNITS: [&str; 16] =
        ["", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len());
    let (number, unit) = unsigned.split_at(end);
    let is_number = number.chars().any(|c| c != '.') && number.matches('.').count() <= 1;
    let exponent = unit.strip_prefix(['e', 'E']).unwrap_or_default();
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    let is_exponent = !exponent.is_empty() && exponent.bytes().all(|byte| byte.is_ascii_digit());
    is_number && (UNITS.contains(&unit) || is_exponent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantity_syntax() {
        for text in ["0", "1", "-1.5", "+2", "500m", "2Gi", "1e3", "1E-3", ".5", "12E", "5."] {
            assert!(is_quantity(text), "{text}");
        }
        for text in ["", "m", "1.2.3", "1 Gi", "1gi", "1e", "1x", "1e3Gi", "--1", "."] {
            assert!(!is_quantity(text), "{text}");
        }
    }
}
