//! Logs a persistent condition once, instead of at each retry.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{LogRecord, LogValue};

/// A condition that does not recur for this long is over.
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// A condition that lasts is logged again after this time, so that a rotated log shows it.
const REMINDER_PERIOD: Duration = Duration::from_mins(5);
/// Further conditions are not filtered.
const CONDITIONS_MAX: usize = 256;
/// A longer record is not filtered. A peer can choose the values of some fields.
const CONDITION_BYTES_MAX: usize = 2048;

/// Recognizes records that differ from a recent one only in durations.
#[derive(Debug, Default)]
pub struct RepeatFilter(Mutex<BTreeMap<String, Occurrences>>);

#[derive(Debug)]
struct Occurrences {
    logged_at: Instant,
    seen_at: Instant,
}

impl RepeatFilter {
    /// Returns whether `record` should be logged.
    pub fn admits(&self, record: &LogRecord, now: Instant) -> bool {
        let condition = condition_of(record);
        let mut known = self.0.lock();
        known.retain(|_, it| now - it.seen_at < PAUSE_MAX && now - it.logged_at < REMINDER_PERIOD);
        if let Some(occurrences) = known.get_mut(&condition) {
            occurrences.seen_at = now;
            return false;
        }

        if known.len() < CONDITIONS_MAX && condition.len() <= CONDITION_BYTES_MAX {
            known.insert(condition, Occurrences { logged_at: now, seen_at: now });
        }
        true
    }

    /// Forgets all conditions, because something has changed.
    pub fn reset(&self) {
        self.0.lock().clear();
    }
}

fn condition_of(record: &LogRecord) -> String {
    let values = record.fields.iter().map(|(_, value)| value);
    let values: Vec<_> = values.filter(|value| !matches!(value, LogValue::Nanos(_))).collect();
    format!("{} {values:?}", record.message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_is_logged_when_it_starts_changes_returns_or_lasts() {
        let filter = RepeatFilter::default();
        let start = Instant::now();
        let admits = |second: u64, error: &'static str| {
            let time = Duration::from_secs(second);
            let record = crate::record!(Warn, "rejected", "took" => time, "error" => error);
            filter.admits(&record, start + time)
        };

        let logged: Vec<u64> = (0..700).filter(|second| admits(*second, "refused")).collect();
        assert_eq!(logged, [0, 300, 600]);
        assert!(admits(700, "expired"));
        assert!(admits(720, "refused"));
        filter.reset();
        assert!(admits(721, "refused"));
    }
}
