//! Parses integers and booleans like Go's `strconv`, with the same errors.

use std::fmt;

use crate::quote;

/// The base in which an integer is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// Decimal digits only.
    Ten,
    /// Hexadecimal digits only, without a prefix.
    Sixteen,
    /// Go literal syntax: the prefixes `0x`, `0o`, `0b` and `0`, and underscores between digits.
    Prefixed,
}

/// A parse error that displays like Go's `strconv.NumError`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NumberError {
    /// The `strconv` function named in the message.
    function: &'static str,
    text: String,
    reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Syntax,
    Range,
}

impl NumberError {
    /// Returns the shorter message that Go's `flag` package prints for this error.
    pub fn flag_text(&self) -> &'static str {
        match self.reason {
            Reason::Syntax => "parse error",
            Reason::Range => "value out of range",
        }
    }
}

impl fmt::Display for NumberError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Syntax => "invalid syntax",
            Reason::Range => "value out of range",
        };
        write!(f, "strconv.{}: parsing {}: {reason}", self.function, quote(&self.text))
    }
}

/// Parses an unsigned integer, like `strconv.ParseUint`.
///
/// # Errors
///
/// Fails if the syntax is invalid or the value does not fit in `T`. A sign is invalid.
pub fn parse_uint<T: TryFrom<u64>>(text: &str, base: Base) -> Result<T, NumberError> {
    let error_for = |reason| NumberError { function: "ParseUint", text: text.to_owned(), reason };
    let value = magnitude(text, base).map_err(error_for)?;
    T::try_from(value).map_err(|_| error_for(Reason::Range))
}

/// Parses a signed integer, like `strconv.ParseInt`.
///
/// # Errors
///
/// Fails if the syntax is invalid or the value does not fit in `T`.
pub fn parse_int<T: TryFrom<i128>>(text: &str, base: Base) -> Result<T, NumberError> {
    let error_for = |reason| NumberError { function: "ParseInt", text: text.to_owned(), reason };
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let value = i128::from(magnitude(digits, base).map_err(error_for)?);
    T::try_from(if is_negative { -value } else { value }).map_err(|_| error_for(Reason::Range))
}

fn magnitude(text: &str, base: Base) -> Result<u64, Reason> {
    let (radix, digits) = match base {
        Base::Ten => (10, text.to_owned()),
        Base::Sixteen => (16, text.to_owned()),
        Base::Prefixed => without_prefix(text).ok_or(Reason::Syntax)?,
    };
    if digits.is_empty() {
        return Err(Reason::Syntax);
    }
    let mut value: Option<u64> = Some(0);
    for character in digits.chars() {
        // A syntax error at any position takes precedence over overflow.
        let digit = character.to_digit(radix).ok_or(Reason::Syntax)?;
        let shifted = value.and_then(|value| value.checked_mul(radix.into()));
        value = shifted.and_then(|shifted| shifted.checked_add(digit.into()));
    }
    value.ok_or(Reason::Range)
}

/// Strips the base prefix and underscores, and returns the radix and digits. Returns `None` if an
/// underscore is misplaced.
fn without_prefix(text: &str) -> Option<(u32, String)> {
    let lower = text.to_ascii_lowercase();
    let (radix, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    // A single underscore is allowed after a prefix or between digits.
    let has_no_prefix = digits.len() == lower.len();
    let is_wrong =
        has_no_prefix && digits.starts_with('_') || digits.ends_with('_') || digits.contains("__");
    (!is_wrong).then(|| (radix, digits.replace('_', "")))
}

/// Parses a boolean, like `strconv.ParseBool`.
///
/// # Errors
///
/// Fails for any spelling that Go does not accept.
pub fn parse_bool(text: &str) -> Result<bool, NumberError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => {
            let (text, reason) = (text.to_owned(), Reason::Syntax);
            Err(NumberError { function: "ParseBool", text, reason })
        }
    }
}

/// Formats an ID like Go's `%016x`: 16 hex digits, or a minus sign and 15 digits. [`parse_int`]
/// parses the result.
pub fn format_id(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A negative ID must not print in two's complement (`fffffffffffffffb`), which no command
    /// accepts.
    #[test]
    fn ids_format_as_in_go_and_round_trip() {
        for (id, text) in [
            (5, "0000000000000005"),
            (0, "0000000000000000"),
            (-5, "-000000000000005"),
            (i64::MAX, "7fffffffffffffff"),
            (i64::MIN, "-8000000000000000"),
        ] {
            assert_eq!(format_id(id), text);
            assert_eq!(parse_int(text, Base::Sixteen), Ok(id));
        }
    }

    #[track_caller]
    fn int(text: &str, base: Base, expected: Result<i64, &str>) {
        let expected =
            expected.map_err(|reason| format!("strconv.ParseInt: parsing {text:?}: {reason}"));
        assert_eq!(parse_int(text, base).map_err(|error| error.to_string()), expected);
    }

    #[test]
    fn signed_integers_follow_go() {
        let (syntax, range) = (Err("invalid syntax"), Err("value out of range"));
        int("42", Base::Ten, Ok(42));
        int("-1", Base::Ten, Ok(-1));
        int("+1", Base::Ten, Ok(1));
        int("1_0", Base::Ten, syntax);
        int("", Base::Ten, syntax);
        int("+-1", Base::Ten, syntax);
        int("99999999999999999999", Base::Ten, range);
        int("7f", Base::Sixteen, Ok(127));
        int("0x1", Base::Sixteen, syntax);
        int("fffffffffffffffff", Base::Sixteen, range);
        int("0x10", Base::Prefixed, Ok(16));
        int("010", Base::Prefixed, Ok(8));
        int("0b11", Base::Prefixed, Ok(3));
        int("1_000", Base::Prefixed, Ok(1000));
        int("0x_f", Base::Prefixed, Ok(15));
        int("0", Base::Prefixed, Ok(0));
        int("08", Base::Prefixed, syntax);
        int("_1", Base::Prefixed, syntax);
        int("1__0", Base::Prefixed, syntax);
        int("0x", Base::Prefixed, syntax);
        int("--5", Base::Prefixed, syntax);
        int("-9223372036854775808", Base::Prefixed, Ok(i64::MIN));
        int("9223372036854775808", Base::Prefixed, range);
    }

    #[test]
    fn unsigned_integers_follow_go() {
        let ok = [("0", 0), ("10", 10), ("0x1F", 31), ("017", 15), ("0o17", 15), ("1_000", 1000)];
        for (text, value) in ok {
            assert_eq!(parse_uint(text, Base::Prefixed), Ok(value), "{text}");
        }
        assert_eq!(parse_uint("18446744073709551615", Base::Prefixed), Ok(u64::MAX));
        let reason = |text| parse_uint::<u64>(text, Base::Prefixed).map_err(|error| error.reason);
        assert_eq!(reason("18446744073709551616"), Err(Reason::Range));
        for text in ["", "x", "-1", "+1", "1_", "_1", "1__0", "0x", "08", "1e3", " 1"] {
            assert_eq!(reason(text), Err(Reason::Syntax), "{text}");
        }
        let error = parse_uint::<u32>("4294967296", Base::Prefixed).unwrap_err();
        let text = "strconv.ParseUint: parsing \"4294967296\": value out of range";
        assert_eq!(error.to_string(), text);
        assert_eq!(error.flag_text(), "value out of range");
    }

    #[test]
    fn booleans_follow_go() {
        assert_eq!(parse_bool("T"), Ok(true));
        assert_eq!(parse_bool("0"), Ok(false));
        let error = parse_bool("yes").unwrap_err();
        assert_eq!(error.to_string(), "strconv.ParseBool: parsing \"yes\": invalid syntax");
        assert_eq!(error.flag_text(), "parse error");
    }
}
