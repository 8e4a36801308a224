//! Wall-clock timestamps and the clock abstraction used by a running backup.

use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::macros::format_description;

const NANOS_PER_MS: i128 = 1_000_000;

/// Provides wall-clock and monotonic time. The simulation substitutes its own implementation.
pub(crate) trait BackupClock: Send + Sync {
    /// Returns the wall-clock time, which can jump in either direction.
    fn now(&self) -> Timestamp;
    fn monotonic(&self) -> Instant;
}

pub(crate) struct SystemClock;

impl BackupClock for SystemClock {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    fn monotonic(&self) -> Instant {
        Instant::now()
    }
}

/// Milliseconds since the Unix epoch. Displayed as RFC 3339 in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub(crate) u64);

impl Timestamp {
    /// Creates a timestamp from milliseconds since the Unix epoch.
    pub fn from_unix_ms(ms: u64) -> Self {
        Self(ms)
    }

    pub(crate) fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(since.as_millis() as u64)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let time = quoin_gocompat::parse_rfc3339(text).ok()?;
        let unix_ms = time.unix_timestamp_nanos() / NANOS_PER_MS;
        u64::try_from(unix_ms).ok().map(Self)
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let form = format_description!(
            "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
        );
        let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0) * NANOS_PER_MS);

        match time.ok().and_then(|time| time.format(form).ok()) {
            Some(text) => f.write_str(&text),
            None => write!(f, "{} ms after 1970", self.0),
        }
    }
}
