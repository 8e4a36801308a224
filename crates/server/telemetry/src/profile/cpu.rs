//! CPU profiling: samples the running thread's stack 100 times per second of CPU time.

use std::time::Duration;

use parking_lot::Mutex;
use pprof::{ProfilerGuardBuilder, Symbol};

use crate::profile::format::{Profile, ProfileBuilder, SourceLine};

/// Maximum duration of a CPU profile, in seconds.
pub const SECONDS_MAX: u64 = 600;
/// Samples per second of CPU time, as in Go.
const FREQUENCY: i32 = 100;

/// Held while a CPU profile runs, so that only one runs at a time.
static PROFILING: Mutex<()> = Mutex::new(());

/// Records a CPU profile, blocking for `seconds`.
///
/// # Errors
/// Returns Go's message if a profile is already running, or the reason that the profiler failed.
pub(crate) fn take(seconds: u64) -> Result<Profile, String> {
    let _profiling = PROFILING.try_lock().ok_or("cpu profiling already in use")?;
    let duration = Duration::from_secs(seconds.min(SECONDS_MAX));
    // The profiling signal may arrive while these libraries hold a lock that the unwinder needs.
    let blocklist = quoin_platform::UNWIND_UNSAFE_LIBRARIES;
    let builder = ProfilerGuardBuilder::default().frequency(FREQUENCY).blocklist(blocklist);
    let guard = builder.build().map_err(|error| error.to_string())?;
    std::thread::sleep(duration);
    let report = guard.report().build().map_err(|error| error.to_string())?;
    drop(guard);

    let period = Duration::from_secs(1) / FREQUENCY.unsigned_abs();
    let mut profile = ProfileBuilder::new(&[("samples", "count"), ("cpu", "nanoseconds")]);
    profile.set_period("cpu", period, duration);
    let period_ns = i64::try_from(period.as_nanos()).unwrap_or(i64::MAX);
    for (stack, count) in &report.data {
        let count = i64::try_from(*count).unwrap_or(i64::MAX);
        let lines = |symbols: &Vec<Symbol>| symbols.iter().map(source_line).collect();
        let lines = stack.frames.iter().map(lines).collect();
        profile.add(lines, vec![count, count.saturating_mul(period_ns)], Some(&stack.thread_name));
    }
    Ok(profile.finish())
}

fn source_line(symbol: &Symbol) -> SourceLine {
    SourceLine {
        function: symbol.name(),
        file: symbol.filename().into_owned(),
        line: i64::from(symbol.lineno()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[inline(never)]
    fn busy_with_a_name(stop: &AtomicBool) -> u64 {
        let mut sum = 0_u64;
        while !stop.load(Ordering::Relaxed) {
            sum = std::hint::black_box(sum.wrapping_mul(31).wrapping_add(7));
        }
        sum
    }

    #[test]
    fn finds_a_busy_function_and_rejects_a_concurrent_profile() {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| busy_with_a_name(&stop));
            let other = scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(300));
                take(1)
            });
            let profile = take(1).unwrap();
            stop.store(true, Ordering::Relaxed);
            let text = profile.text("cpu");
            assert!(text.contains("busy_with_a_name"), "{text}");
            assert_eq!(other.join().unwrap().unwrap_err(), "cpu profiling already in use");
        });
    }
}
