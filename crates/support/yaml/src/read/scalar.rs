//! Resolves the types of scalars like Go's yaml.v2.
//!
//! The rules are those of YAML 1.1, except that base-60 numbers are strings and integers may use Go
//! syntax (`0o17`). Quoted scalars are always strings.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

const PREFIX: &str = "tag:yaml.org,2002:";

/// The tag of `<<`.
const MERGE_TAG: &str = "tag:yaml.org,2002:merge";

/// A scalar before type resolution.
pub(super) struct RawScalar {
    pub(super) tag: Option<String>,
    pub(super) text: String,
    /// Whether the scalar has neither quotes nor a tag.
    pub(super) is_plain: bool,
}

impl RawScalar {
    pub(super) fn is_merge(&self) -> bool {
        self.text == "<<" && (self.is_plain || self.tag.as_deref() == Some(MERGE_TAG))
    }
}

/// A typed scalar.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum YamlScalar {
    Null,
    Bool(bool),
    Int(i64),
    /// An integer that is too large for [`YamlScalar::Int`].
    Uint(u64),
    Float(f64),
    Text(String),
}

impl YamlScalar {
    /// Returns the type's short tag, for error messages.
    fn tag(&self) -> &'static str {
        match self {
            Self::Null => "!!null",
            Self::Bool(_) => "!!bool",
            Self::Int(_) | Self::Uint(_) => "!!int",
            Self::Float(_) => "!!float",
            Self::Text(_) => "!!str",
        }
    }
}

/// Resolves the type and value of a scalar.
///
/// # Errors
///
/// Fails if the text does not match its explicit tag.
pub(super) fn resolve(raw: &RawScalar) -> Result<YamlScalar, String> {
    let text = raw.text.as_str();
    let Some(tag) = raw.tag.as_deref() else {
        let is_text = !raw.is_plain;
        return Ok(if is_text { YamlScalar::Text(text.to_owned()) } else { plain(text) });
    };

    let found = match tag.strip_prefix(PREFIX) {
        Some("binary") => return binary(text),
        Some("bool" | "int" | "float" | "null") => plain(text),
        // Timestamps are strings in JSON, so only their year prefix is checked.
        Some("timestamp") if is_date(text) => return Ok(YamlScalar::Text(text.to_owned())),
        Some("timestamp") => plain(text),
        // `!!str` and unknown tags yield a string.
        _ => return Ok(YamlScalar::Text(text.to_owned())),
    };

    let wanted = format!("!!{}", &tag[PREFIX.len()..]);
    match found {
        YamlScalar::Int(value) if wanted == "!!float" => Ok(YamlScalar::Float(value as f64)),
        found if found.tag() == wanted => Ok(found),
        found => Err(format!("yaml: cannot decode {} `{text}` as a {wanted}", found.tag())),
    }
}

fn binary(text: &str) -> Result<YamlScalar, String> {
    let digits: String = text.chars().filter(|c| !matches!(c, '\n' | '\r')).collect();
    match STANDARD.decode(digits) {
        Ok(bytes) => Ok(YamlScalar::Text(String::from_utf8_lossy(&bytes).into_owned())),
        Err(_) => Err("yaml: !!binary value contains invalid base64 data".to_owned()),
    }
}

fn is_date(text: &str) -> bool {
    let year = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    year == 4 && text[year..].starts_with('-')
}

/// Returns whether `text` can be written without quotes and still be read as the same string, even
/// by older YAML parsers that recognize dates and base-60 numbers.
pub(crate) fn is_plain_text(text: &str) -> bool {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || " _./-+=@,():".contains(c);
    let may_begin = |c: char| c.is_ascii_alphanumeric() || "_./".contains(c);
    let may_be_time = text.contains(':') && text.starts_with(|c: char| c.is_ascii_digit());
    text.starts_with(may_begin)
        && !text.ends_with([' ', ':'])
        && text.chars().all(is_safe)
        && !text.contains(": ")
        && !text.starts_with("...")
        && !may_be_time
        && !is_date(text)
        && plain(text) == YamlScalar::Text(text.to_owned())
}

/// Resolves an unquoted scalar.
fn plain(text: &str) -> YamlScalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => YamlScalar::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            YamlScalar::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            YamlScalar::Bool(false)
        }
        ".nan" | ".NaN" | ".NAN" => YamlScalar::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => YamlScalar::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => YamlScalar::Float(f64::NEG_INFINITY),
        _ => number(text).unwrap_or_else(|| YamlScalar::Text(text.to_owned())),
    }
}

/// Parses a number. Underscores may appear anywhere after the first character, but only between
/// digits if the number starts with a dot.
fn number(text: &str) -> Option<YamlScalar> {
    match text.as_bytes().first()? {
        b'.' => float(&without_separators(text)?),
        b'0'..=b'9' | b'+' | b'-' => {
            let digits = text.replace('_', "");
            int(&digits).or_else(|| float(&digits))
        }
        _ => None,
    }
}

fn without_separators(text: &str) -> Option<String> {
    let is_digit = |at: Option<usize>| {
        at.and_then(|at| text.as_bytes().get(at)).is_some_and(u8::is_ascii_digit)
    };
    let is_between = |(at, _): (usize, &str)| is_digit(at.checked_sub(1)) && is_digit(Some(at + 1));
    text.match_indices('_').all(is_between).then(|| text.replace('_', ""))
}

/// Parses an integer in Go syntax: the prefix selects the base, and a leading zero means octal.
fn int(text: &str) -> Option<YamlScalar> {
    let (sign, unsigned) = match text.as_bytes().first()? {
        b'-' => (-1, &text[1..]),
        b'+' => (1, &text[1..]),
        _ => (1, text),
    };

    let lower = unsigned.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };

    // `from_str_radix` would accept a second sign.
    if !digits.starts_with(|c: char| c.is_ascii_hexdigit()) {
        return None;
    }
    let value = sign * i128::from_str_radix(digits, base).ok()?;

    if let Ok(value) = i64::try_from(value) {
        return Some(YamlScalar::Int(value));
    }
    // Only a number written without a sign may use the full `u64` range.
    let is_unsigned = unsigned.len() == text.len();
    u64::try_from(value).ok().filter(|_| is_unsigned).map(YamlScalar::Uint)
}

/// Parses a decimal float with an optional exponent.
fn float(text: &str) -> Option<YamlScalar> {
    let digits_of = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (unsigned, None),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let is_mantissa =
        digits_of(whole) && digits_of(fraction) && !(whole.is_empty() && fraction.is_empty());
    let is_exponent = exponent.is_none_or(|exponent| {
        let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        !digits.is_empty() && digits_of(digits)
    });
    if !is_mantissa || !is_exponent {
        return None;
    }
    // A number that overflows `f64` stays a string.
    text.parse().ok().filter(|value: &f64| value.is_finite()).map(YamlScalar::Float)
}

/// Formats a finite float like Go's JSON encoder.
pub(crate) fn float_text(value: f64) -> String {
    let size = value.abs();
    if size == 0.0 || (1e-6..1e21).contains(&size) {
        return value.to_string();
    }
    let text = format!("{value:e}");
    if text.contains("e-") { text } else { text.replace('e', "e+") }
}

/// Returns the Go and YAML spellings of a NaN or infinite float.
pub(super) fn not_finite(value: f64) -> (&'static str, &'static str) {
    match value {
        value if value.is_nan() => ("NaN", ".nan"),
        value if value > 0.0 => ("+Inf", ".inf"),
        _ => ("-Inf", "-.inf"),
    }
}
