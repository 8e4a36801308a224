//! Parses and formats the times that `--at` takes.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quoin_gocompat::{GoDuration, format_rfc3339, parse_rfc3339, quote};
use time::OffsetDateTime;

use crate::exit::Exit;
use crate::flags::{Flag, FlagValues};

const NANOS_PER_MS: i128 = 1_000_000;
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// A time in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// `age` before `parsed`, so that a password prompt or a slow endpoint does not move the time.
    Ago {
        /// The duration that the user gave.
        age: Duration,
        /// When the duration was parsed.
        parsed: Instant,
    },
    /// Milliseconds since the Unix epoch.
    UnixMs(u64),
}

/// The state of a cluster that `--at` or `--rev` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PastState {
    /// The newest state, which is also the default.
    Latest,
    /// The state at a positive revision.
    Revision(i64),
    /// The state at a time.
    Time(Moment),
}

impl PastState {
    /// Parses the flag `name`, or its alternative `revision_flag`. Fails if both are set.
    pub fn read(flags: &FlagValues, name: &str, revision_flag: &str) -> Result<Self, Exit> {
        let Some(text) = flags.typed(name) else {
            let revision = flags.int(revision_flag);
            return Ok(if revision > 0 { Self::Revision(revision) } else { Self::Latest });
        };
        if flags.is_set(revision_flag) {
            let message = format!("`--{name}` and `--{revision_flag}` cannot both be set");
            return Err(Exit::bad_arguments(message));
        }

        if text.trim().eq_ignore_ascii_case("latest") {
            return Ok(Self::Latest);
        }
        if let Ok(revision @ 1..) = text.trim().parse() {
            return Ok(Self::Revision(revision));
        }
        Moment::parse(&text).map(Self::Time).map_err(|reason| {
            Exit::bad_arguments(format!("--{name}: {reason}; `--{revision_flag}` takes a revision"))
        })
    }
}

/// The alternative to `--at` of the commands that read a backup.
pub const RESTORED_REVISION: Flag = Flag::int("rev", "revision to restore, instead of --at");

/// Returns the state of a backup that `--at` or `--rev` selects: `latest`, a revision, an RFC 3339
/// time or `entry:<index>`.
pub fn restore_point(flags: &FlagValues) -> Result<String, Exit> {
    let point = flags.text("at").trim().to_ascii_lowercase();
    if point.starts_with("entry:") && !flags.is_set("rev") {
        return Ok(point);
    }
    if flags.is_set("rev") && flags.int("rev") <= 0 {
        return Err(Exit::bad_arguments("`--rev` must be positive"));
    }
    Ok(match PastState::read(flags, "at", "rev")? {
        PastState::Latest => "latest".to_owned(),
        PastState::Revision(revision) => revision.to_string(),
        PastState::Time(moment) => format_ms(moment.unix_ms()),
    })
}

impl Moment {
    /// Parses a duration such as `10m`, or an RFC 3339 time that is not in the future.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(age) = parse_age(text.strip_suffix("ago").unwrap_or(text).trim_end()) {
            if age.as_millis() >= now_unix_ms().into() {
                return Err(format!("{} reaches back before 1970", quote(text)));
            }
            return Ok(Self::Ago { age, parsed: Instant::now() });
        }

        let rfc_3339 = text.to_ascii_uppercase().replacen(' ', "T", 1);
        let parse = |suffix| parse_rfc3339(&format!("{rfc_3339}{suffix}"));
        let Ok(time) = parse("") else {
            return Err(match ["Z", ":00Z"].into_iter().find(|suffix| parse(suffix).is_ok()) {
                Some(suffix) => format!(
                    "{} has no time zone: write {rfc_3339}{suffix} for UTC, or an offset such as \
                     +01:00 instead of the Z",
                    quote(text)
                ),
                None => format!(
                    "{} is neither a duration such as 10m nor a time such as 2026-03-01T14:30:00Z",
                    quote(text)
                ),
            });
        };

        match u64::try_from(time.unix_timestamp_nanos() / NANOS_PER_MS) {
            Ok(0) | Err(_) => Err(format!("{} is too far in the past", quote(text))),
            Ok(unix_ms) if unix_ms > now_unix_ms() => Err(format!(
                "{} is in the future: this machine's time is {}",
                quote(text),
                format_ms(now_unix_ms())
            )),
            Ok(unix_ms) => Ok(Self::UnixMs(unix_ms)),
        }
    }

    /// Returns the milliseconds that have passed since this time, by this machine's clock.
    pub fn age_ms(self) -> u64 {
        match self {
            Self::Ago { age, parsed } => (age + parsed.elapsed()).as_millis() as u64,
            Self::UnixMs(unix_ms) => now_unix_ms().saturating_sub(unix_ms),
        }
    }

    /// Returns the milliseconds since the Unix epoch, by this machine's clock.
    pub fn unix_ms(self) -> u64 {
        match self {
            Self::Ago { .. } => now_unix_ms().saturating_sub(self.age_ms()),
            Self::UnixMs(unix_ms) => unix_ms,
        }
    }
}

/// Parses an unsigned Go duration with a unit, which may start with a number of days.
fn parse_age(text: &str) -> Option<Duration> {
    if !text.starts_with(|it: char| it.is_ascii_digit()) || text == "0" {
        return None;
    }
    let (days, rest) = text.split_once('d').unwrap_or(("0", text));
    let days = Duration::from_secs(u64::from(days.parse::<u32>().ok()?) * DAY_SECONDS);
    if rest.starts_with(['-', '+']) {
        return None;
    }
    let rest = if rest.is_empty() { Duration::ZERO } else { GoDuration::parse(rest).ok()?.std() };
    Some(days + rest)
}

fn now_unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Formats a time as RFC 3339 in UTC, with milliseconds.
pub fn format_ms(unix_ms: u64) -> String {
    format!("{}.{:03}Z", format_seconds(unix_ms).trim_end_matches('Z'), unix_ms % 1000)
}

/// Formats a time as RFC 3339 in UTC, rounded down to a second.
pub fn format_seconds(unix_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((unix_ms / 1000).cast_signed());
    time.ok().and_then(format_rfc3339).unwrap_or_else(|| unix_ms.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_point_is_normalized() {
        static FLAGS: [Flag; 2] = [Flag::text("at", ""), RESTORED_REVISION];
        let point = |flag: &str| {
            restore_point(
                &crate::flags::parse(FLAGS.iter().collect(), vec![flag.into()]).unwrap().flags,
            )
        };
        for (flag, expected) in [
            ("--at=Latest", "latest"),
            ("--at= 42\r", "42"),
            ("--rev=42", "42"),
            ("--at=entry:7", "entry:7"),
            ("--at=2023-11-14 23:13:20+01:00", "2023-11-14T22:13:20.000Z"),
        ] {
            assert_eq!(point(flag).unwrap(), expected);
        }
        assert!(point("--rev=0").is_err() && point("--rev=-2").is_err());
        assert!(point("--at=10m").unwrap().ends_with('Z'));
        for text in ["", "0", "-1", "2023-11-14T22:13:20"] {
            assert!(point(&format!("--at={text}")).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_count_back() {
        for (text, seconds) in
            [("10m", 600), (" 90s ago\r", 90), ("1.5h", 5400), ("2d", 172_800), ("1d1s", 86_401)]
        {
            let Ok(Moment::Ago { age, .. }) = Moment::parse(text) else { panic!("{text}") };
            assert_eq!(age, Duration::from_secs(seconds), "{text}");
        }
    }

    #[test]
    fn times_are_read_in_their_zone() {
        for text in
            ["2023-11-14T22:13:20.5Z", "2023-11-14 23:13:20.5+01:00", "2023-11-14t22:13:20.5z"]
        {
            assert_eq!(Moment::parse(text), Ok(Moment::UnixMs(1_700_000_000_500)), "{text}");
        }
        assert_eq!(format_ms(1_700_000_000_050), "2023-11-14T22:13:20.050Z");
    }

    #[test]
    fn ambiguous_and_impossible_times_are_rejected() {
        for (text, expected) in [
            ("2023-11-14T22:13:20", "write 2023-11-14T22:13:20Z for UTC"),
            ("2023-11-14 22:13", "write 2023-11-14T22:13:00Z for UTC"),
            ("9999-01-01T00:00:00Z", "in the future"),
            ("1970-01-01T00:00:00Z", "too far in the past"),
            ("4000000000d", "before 1970"),
        ] {
            assert!(Moment::parse(text).unwrap_err().contains(expected), "{text}");
        }
        for text in ["", "0", "10", "-10m", "10M", "1d-1h", "14:30", "2023-11-14", "ago"] {
            assert!(Moment::parse(text).unwrap_err().contains("is neither"), "{text}");
        }
    }
}
