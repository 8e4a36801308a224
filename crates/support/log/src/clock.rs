//! The time in lines and in the names of files.

use std::time::SystemTime;

use time::{OffsetDateTime, UtcOffset};

/// What time it is, and how far local time is from UTC.
#[derive(Clone, Copy)]
pub struct Clock {
    /// Returns the time.
    pub now: fn() -> SystemTime,
    /// The offset lines are written with.
    pub offset: UtcOffset,
}

impl Clock {
    /// Returns the clock of the machine. The offset is read once: it can be read safely only while
    /// the process has one thread, so make the first logger before the first thread.
    pub fn system() -> Self {
        Self {
            now: SystemTime::now,
            offset: UtcOffset::current_local_offset().unwrap_or(UtcOffset::UTC),
        }
    }

    /// Returns the time with its offset.
    pub(crate) fn local_time(&self) -> OffsetDateTime {
        OffsetDateTime::from((self.now)()).to_offset(self.offset)
    }
}
