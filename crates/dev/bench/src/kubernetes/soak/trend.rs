//! Decides whether a time series is flat or growing.
//!
//! The first third is ignored, because caches, logs and backups fill up during it. The medians of
//! the other two are compared, which hides spikes and the sawtooth of compactions.

use crate::compare::median;

/// The relative increase that still counts as flat.
const TOLERANCE: f64 = 0.1;
const MIN_SAMPLES_PER_THIRD: usize = 3;

/// The medians of the last two thirds of a series, and the verdict.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceTrend {
    pub(super) middle: f64,
    pub(super) last: f64,
    pub(super) is_growing: bool,
}

/// Judges evenly spaced samples, or returns `None` if there are too few. A series grows if its
/// increase exceeds both the tolerance and `slack`.
pub(super) fn judge(samples: &[f64], slack: f64) -> Option<ResourceTrend> {
    let third = samples.len() / 3;
    if third < MIN_SAMPLES_PER_THIRD {
        return None;
    }

    let mut medians = samples.rchunks(third).map(|part| median(part.to_vec()));
    let last = medians.next()?;
    let middle = medians.next()?;
    Some(ResourceTrend { middle, last, is_growing: last - middle > slack.max(TOLERANCE * middle) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grows(value: impl Fn(u32) -> u32) -> bool {
        let samples: Vec<f64> = (0..60).map(value).map(f64::from).collect();
        judge(&samples, 4.0).unwrap().is_growing
    }

    #[test]
    fn warm_up_sawtooth_spike_and_small_step_are_flat() {
        assert!(!grows(|minute| 10 * minute.min(20)));
        assert!(!grows(|minute| 100 + 50 * (minute % 5)));
        assert!(!grows(|minute| if minute > 56 { 900 } else { 100 }));
        assert!(!grows(|minute| if minute >= 40 { 14 } else { 10 }));
        assert!(!grows(|minute| 100 - minute));
    }

    #[test]
    fn leak_grows_even_under_a_sawtooth_or_after_a_late_start() {
        assert!(grows(|minute| 100 + minute));
        assert!(grows(|minute| 100 + 50 * (minute % 5) + 2 * minute));
        assert!(grows(|minute| 5 * minute.max(40)));
    }

    #[test]
    fn short_series_has_no_verdict() {
        assert!(judge(&[], 0.0).is_none());
        assert!(judge(&[1.0; 8], 0.0).is_none());
    }
}
