//! Parses and formats durations in Go's notation: `1h30m0s`, `3.5ms`.

use std::fmt;
use std::time::Duration;

use crate::quote;

/// Go's `time.Duration`: signed nanoseconds, written like `1h30m`, `300ms` or `0s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration(i64);

impl GoDuration {
    /// Creates a duration from nanoseconds.
    pub const fn from_nanos(nanos: i64) -> Self {
        Self(nanos)
    }

    /// Creates a duration from milliseconds. Intended for constants.
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis * 1_000_000)
    }

    /// Creates a duration from seconds. Intended for constants.
    pub const fn from_secs(seconds: i64) -> Self {
        Self::from_millis(seconds * 1_000)
    }

    /// Returns the duration in nanoseconds.
    pub const fn nanos(self) -> i64 {
        self.0
    }

    /// Converts to a `std::time::Duration`. A negative duration becomes zero.
    pub fn std(self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0).unwrap_or(0))
    }

    /// Parses `[-+]?([0-9]*(\.[0-9]*)?[unit])+` or a bare zero, like Go's `time.ParseDuration`.
    ///
    /// # Errors
    ///
    /// Returns Go's error message if the syntax is invalid or the duration overflows.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("time: invalid duration {}", quote(text));
        let (negative, unsigned) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        if unsigned == "0" {
            return Ok(Self(0));
        }
        if unsigned.is_empty() {
            return Err(invalid());
        }

        let mut total: i128 = 0;
        let mut rest = unsigned;
        while !rest.is_empty() {
            let (whole, after) = digits(rest);
            let (fraction, after) = match after.strip_prefix('.') {
                Some(after) => digits(after),
                None => ("", after),
            };
            if whole.is_empty() && fraction.is_empty() {
                return Err(invalid());
            }

            let end = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
            let (unit, after) = after.split_at(end);
            if unit.is_empty() {
                return Err(format!("time: missing unit in duration {}", quote(text)));
            }
            let Some(unit_nanos) = unit_nanos(unit) else {
                let (unit, text) = (quote(unit), quote(text));
                return Err(format!("time: unknown unit {unit} in duration {text}"));
            };

            let part = span_nanos(whole, fraction, unit_nanos).ok_or_else(invalid)?;
            total = total.checked_add(part).ok_or_else(invalid)?;
            rest = after;
        }

        let total = if negative { -total } else { total };
        i64::try_from(total).map(Self).map_err(|_| invalid())
    }
}

impl From<Duration> for GoDuration {
    /// Saturates at about 292 years.
    fn from(span: Duration) -> Self {
        Self(i64::try_from(span.as_nanos()).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SECOND: u64 = 1_000_000_000;
        if self.0 < 0 {
            f.write_str("-")?;
        }
        let amount = self.0.unsigned_abs();
        match amount {
            0 => return f.write_str("0s"),
            1..1_000 => return write!(f, "{amount}ns"),
            1_000..1_000_000 => return write!(f, "{}\u{b5}s", decimal(amount, 3)),
            1_000_000..SECOND => return write!(f, "{}ms", decimal(amount, 6)),
            _ => {}
        }
        let (minutes, seconds) = (amount / (60 * SECOND), amount % (60 * SECOND));
        let seconds = decimal(seconds, 9);
        match (minutes / 60, minutes % 60) {
            (0, 0) => write!(f, "{seconds}s"),
            (0, minutes) => write!(f, "{minutes}m{seconds}s"),
            (hours, minutes) => write!(f, "{hours}h{minutes}m{seconds}s"),
        }
    }
}

/// Formats `value / 10^digits` without trailing zeros.
fn decimal(value: u64, digits: usize) -> String {
    let scale = 10_u64.pow(digits as u32);
    let (whole, fraction) = (value / scale, value % scale);
    if fraction == 0 {
        return whole.to_string();
    }
    let fraction = format!("{fraction:0digits$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

fn digits(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    text.split_at(end)
}

fn unit_nanos(unit: &str) -> Option<i128> {
    let nanos = match unit {
        "ns" => 1,
        // Go accepts both the micro sign and the Greek letter mu.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    Some(nanos)
}

/// Converts `whole.fraction` units to nanoseconds, rounding down. Ignores fraction digits that are
/// too small to matter in any unit.
fn span_nanos(whole: &str, fraction: &str, unit_nanos: i128) -> Option<i128> {
    const FRACTION_DIGITS: usize = 18;
    let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    let scale = 10_i128.pow(fraction.len() as u32);
    let fraction: i128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    whole.checked_mul(unit_nanos)?.checked_add(fraction * unit_nanos / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_go() {
        let ok = [
            ("0", 0),
            ("-0", 0),
            ("5s", 5_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1.5s", 1_500_000_000),
            ("1.5ms", 1_500_000),
            (".5s", 500_000_000),
            (".5ms", 500_000),
            ("5.ms", 5_000_000),
            ("-2us", -2_000),
            ("2\u{b5}s", 2_000),
            ("+3ns", 3),
            ("0.33333333333333333333h", 1_200_000_000_000 - 1),
            ("9223372036854775807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
        ];
        for (text, nanos) in ok {
            assert_eq!(GoDuration::parse(text), Ok(GoDuration(nanos)), "{text}");
        }
        let bad = [
            ("", "time: invalid duration \"\""),
            ("5", "time: missing unit in duration \"5\""),
            ("5x", "time: unknown unit \"x\" in duration \"5x\""),
            ("s", "time: invalid duration \"s\""),
            (".s", "time: invalid duration \".s\""),
            ("9999999h", "time: invalid duration \"9999999h\""),
            ("9223372036854775808ns", "time: invalid duration \"9223372036854775808ns\""),
            (
                "99999999999999999999999999999999999999999h",
                "time: invalid duration \"99999999999999999999999999999999999999999h\"",
            ),
        ];
        for (text, error) in bad {
            assert_eq!(GoDuration::parse(text), Err(error.to_owned()), "{text}");
        }
    }

    #[test]
    fn durations_format_as_in_go() {
        let cases = [
            (0, "0s"),
            (7, "7ns"),
            (999, "999ns"),
            (1_500, "1.5\u{b5}s"),
            (3_677_617, "3.677617ms"),
            (100_000_000, "100ms"),
            (1_000_000_000, "1s"),
            (1_000_429_944, "1.000429944s"),
            (1_500_000_000, "1.5s"),
            (60_000_000_000, "1m0s"),
            (90_000_000_000, "1m30s"),
            (7_200_000_000_000, "2h0m0s"),
            (-2_000_000_000, "-2s"),
            (-90_000_000_000, "-1m30s"),
            (i64::MIN, "-2562047h47m16.854775808s"),
        ];
        for (nanos, text) in cases {
            assert_eq!(GoDuration(nanos).to_string(), text);
            assert_eq!(GoDuration::parse(text), Ok(GoDuration(nanos)), "{text}");
        }
    }
}
