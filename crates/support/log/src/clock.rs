//! The clock used for log timestamps and rotated file names.

use std::time::SystemTime;

use time::{OffsetDateTime, UtcOffset};

/// A time source and the local UTC offset.
#[derive(Clone, Copy)]
pub struct LogClock {
    /// Returns the current time.
    pub now: fn() -> SystemTime,
    /// The UTC offset used in timestamps.
    pub offset: UtcOffset,
}

impl LogClock {
    /// Returns the system clock with the current local offset.
    ///
    /// The offset can be read safely only while the process is single-threaded, so create the first
    /// logger before spawning threads.
    pub fn system() -> Self {
        Self {
            now: SystemTime::now,
            offset: UtcOffset::current_local_offset().unwrap_or(UtcOffset::UTC),
        }
    }

    /// Returns the current time in the local offset.
    pub(crate) fn local_time(&self) -> OffsetDateTime {
        OffsetDateTime::from((self.now)()).to_offset(self.offset)
    }
}

/// Formats a time in UTC with six fractional digits, as in `2006-01-02T15:04:05.000000Z`.
pub fn utc_timestamp(time: SystemTime) -> String {
    let mut text = String::new();
    crate::encode::timestamp(&mut text, time.into());
    text
}
