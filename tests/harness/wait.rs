//! Polls until a condition holds.
//!
//! All waits share one deadline, which only stops a test that is stuck. A failure names what was
//! awaited and what the last attempt saw.

use std::fmt::{Debug, Display};
use std::time::{Duration, Instant};

/// How long a wait lasts at most. It allows for unoptimized programs on a busy machine.
pub const DEADLINE: Duration = Duration::from_mins(2);

const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Polls until `holds` returns true.
///
/// # Panics
/// After [`DEADLINE`].
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_ok(what, || holds().then_some(()).ok_or(false));
}

/// Polls until `read` returns a value that `accepts` accepts, and returns that value.
///
/// # Panics
/// After [`DEADLINE`].
#[track_caller]
pub fn until_value<T: Debug>(
    what: &str,
    mut read: impl FnMut() -> T,
    accepts: impl Fn(&T) -> bool,
) -> T {
    until_ok(what, || {
        let value = read();
        if accepts(&value) { Ok(value) } else { Err(format!("{value:?}")) }
    })
}

/// Repeats `attempt` until it succeeds, and returns its value.
///
/// # Panics
/// After [`DEADLINE`].
#[track_caller]
pub fn until_ok<T, E: Display>(what: &str, attempt: impl FnMut() -> Result<T, E>) -> T {
    match try_until_ok(what, attempt) {
        Ok(value) => value,
        Err(text) => panic!("{text}"),
    }
}

/// Like [`until_ok`], for a caller that reports the failure itself.
///
/// # Errors
/// After [`DEADLINE`].
pub fn try_until_ok<T, E: Display>(
    what: &str,
    attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, String> {
    within(DEADLINE, attempt).map_err(|seen| timed_out(what, &seen))
}

/// Like [`until_ok`], for an asynchronous `attempt`.
///
/// # Panics
/// After [`DEADLINE`].
pub async fn until_ok_async<T, E: Display>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(seen) => assert!(began.elapsed() < DEADLINE, "{}", timed_out(what, &seen)),
        }
        tokio::time::sleep(pause_after(began.elapsed())).await;
    }
}

/// Repeats `attempt` until it succeeds, for a wait whose `limit` has a meaning of its own.
///
/// # Errors
/// Returns the last error once `limit` has passed.
pub fn within<T, E>(limit: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let began = Instant::now();
    loop {
        let outcome = attempt();
        if outcome.is_ok() || began.elapsed() >= limit {
            return outcome;
        }
        std::thread::sleep(pause_after(began.elapsed()));
    }
}

/// The pause grows with the wait, so that a short wait is prompt and a long one is cheap.
fn pause_after(waited: Duration) -> Duration {
    (waited / 10).clamp(PAUSE_MIN, PAUSE_MAX)
}

fn timed_out(what: &str, seen: &dyn Display) -> String {
    format!("timed out after {DEADLINE:?} waiting until {what}; last seen: {seen}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_the_first_accepted_value() {
        let mut numbers = 1..;
        assert_eq!(until_value("it is 3", || numbers.next(), |it| *it >= Some(3)), Some(3));
    }

    #[test]
    fn expired_wait_returns_the_last_error() {
        let mut attempts = 0;
        let outcome: Result<(), u32> = within(5 * PAUSE_MIN, || {
            attempts += 1;
            Err(attempts)
        });
        assert_eq!(outcome, Err(attempts));
    }
}
