//! The timeouts derived from the heartbeat interval.

use std::time::Duration;

use quoin_config::Config;

/// The part of the request timeout that does not depend on elections, as in etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Converts a duration to heartbeat intervals, rounding down to at least one.
pub fn ticks_of(config: &Config, time: Duration) -> u64 {
    let ticks = time.as_millis() / config.heartbeat().as_millis().max(1);
    u64::try_from(ticks).unwrap_or(u64::MAX).max(1)
}

/// Returns the request timeout in heartbeat intervals: five seconds plus two election timeouts.
pub fn request_timeout_ticks(config: &Config) -> u64 {
    ticks_of(config, REQUEST_TIMEOUT) + 2 * config.election_ticks() as u64
}

/// Returns how long a request may wait for consensus.
pub fn request_timeout(config: &Config) -> Duration {
    config.heartbeat() * u32::try_from(request_timeout_ticks(config)).unwrap_or(u32::MAX)
}
