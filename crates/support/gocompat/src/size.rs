//! Human-readable sizes, formatted as in etcd's tools and logs.

const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/// Parses a size with an optional unit: `512`, `16 kB`, `1.5GiB`, or Kubernetes-style `100Mi`.
/// Rounds down to whole bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = &text[..text.len() - unit.len()];
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // Reject a bare `m`: in Kubernetes it means milli, so `100m` is 0.1.
    let unit = Some(unit.trim_start()).filter(|unit| *unit != "m")?.to_ascii_lowercase();
    let factor = match *unit.strip_suffix('b').unwrap_or(&unit).as_bytes() {
        [] if fraction.is_empty() => 1,
        [letter] => 1000_u128.pow(power(letter)?),
        [letter, b'i'] => 1024_u128.pow(power(letter)?),
        _ => return None,
    };
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.checked_mul(factor)? / divisor).ok()
}

fn power(prefix: u8) -> Option<u32> {
    (1..).zip(*b"kmgtpe").find(|(_, letter)| *letter == prefix).map(|(power, _)| power)
}

/// Formats a size with a decimal unit, and one decimal place below 10: `16 kB`, `2.1 GB`.
pub fn size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog(1000);
    let scale = 1000_f64.powi(i32::try_from(power).unwrap_or(0));
    let value = (bytes as f64 / scale * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS.get(power as usize).unwrap_or(&"EB");
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_and_without_units() {
        for (text, bytes) in [("0", 0), ("7B", 7), ("16 kB", 16_000), ("2gib", 2 << 30)] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for (text, bytes) in [("1.5GiB", 3 << 29), ("100Mi", 100 << 20), ("0.25M", 250_000)] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "MB", "-1", "1.5", "1.2.3MB", "100m", "1iB", "19EB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_format_as_in_etcd() {
        for (bytes, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (4_096, "4.1 kB"),
            (9_950, "10 kB"),
            (20_480, "20 kB"),
            (28_672, "29 kB"),
            (16_384, "16 kB"),
            (2_147_483_648, "2.1 GB"),
            (9_960_000, "10 MB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
