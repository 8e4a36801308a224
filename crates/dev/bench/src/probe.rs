//! Sends requests at a low, fixed rate in an open loop, while the caller does something else.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use prost::Message;

use crate::channel::{ChannelSet, ClientTarget, IDLE_WAIT};
use crate::http2::connection::CallStatus;
use crate::report::Latencies;
use crate::workload::RequestMode;
use crate::{Error, join};

/// Timeout for the requests that are outstanding when the probe stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The poll timeout is rounded up to a multiple of this.
const POLL_RESOLUTION: Duration = Duration::from_millis(1);

/// The results of a probe.
#[derive(Debug, Default)]
pub(crate) struct ProbeResults {
    /// The start and latency of each request. Failed ones are included, as they are often slowest.
    samples: Vec<(Instant, Duration)>,
    pub(crate) failed: u64,
}

impl ProbeResults {
    /// Returns the latencies of the requests that started before `end`.
    pub(crate) fn until(&self, end: Instant) -> Latencies {
        let mut latencies = Latencies::default();
        for (_, latency) in self.samples.iter().filter(|(start, _)| *start < end) {
            latencies.record(*latency);
        }
        latencies
    }

    /// Adds the requests of another probe.
    pub(crate) fn merge(&mut self, other: Self) {
        self.samples.extend(other.samples);
        self.failed += other.failed;
    }
}

/// Sends `rate` requests per second to the first member for as long as `meanwhile` runs.
pub(crate) fn during<M: Message, T>(
    target: &ClientTarget,
    mode: RequestMode,
    rate: u32,
    request: impl FnMut() -> M + Send,
    meanwhile: impl FnOnce() -> Result<T, Error>,
) -> Result<(ProbeResults, T), Error> {
    let Some(interval) = Duration::from_secs(1).checked_div(rate) else {
        return Ok((ProbeResults::default(), meanwhile()?));
    };
    let channels = ChannelSet::open(target, mode.path(), 1, false)?;

    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let probe = scope.spawn(|| send(channels, interval, request, &stop));
        let outcome = meanwhile();
        stop.store(true, Ordering::Relaxed);
        Ok((join(probe)?, outcome?))
    })
}

fn send<M: Message>(
    mut channels: ChannelSet,
    interval: Duration,
    mut request: impl FnMut() -> M,
    stop: &AtomicBool,
) -> Result<ProbeResults, Error> {
    let mut results = ProbeResults::default();
    let mut waiting = VecDeque::new();
    let mut in_flight = HashMap::new();
    let mut completions = Vec::new();
    let mut due = Instant::now();

    while due.elapsed() < DRAIN_TIMEOUT {
        let is_stopped = stop.load(Ordering::Relaxed);
        if is_stopped && waiting.is_empty() && in_flight.is_empty() {
            return Ok(results);
        }

        // Latency counts from the scheduled time, except for the rounding of the poll timeout.
        let now = Instant::now();
        while !is_stopped && due <= now {
            waiting.push_back(now.min(due + POLL_RESOLUTION));
            due += interval;
        }
        while channels.can_start(0)
            && let Some(start) = waiting.pop_front()
        {
            in_flight.insert(channels.start(0, &request()), start);
        }

        channels.wait(if is_stopped { IDLE_WAIT } else { due - now })?;
        channels.receive(0, &mut completions, &mut |_| {})?;
        for call in completions.drain(..) {
            let start = in_flight.remove(&call.stream).expect("the call was started");
            results.samples.push((start, start.elapsed()));
            results.failed += u64::from(call.outcome != CallStatus::Ok);
        }
    }
    Err(Error::Server("the probe timed out waiting for a response".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_belongs_to_the_window_in_which_it_started() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let samples = vec![(start, 9 * second), (start + 2 * second, second)];

        let latencies = ProbeResults { samples, failed: 0 }.until(start + second);
        assert_eq!(latencies.count(), 1);
        assert!(latencies.quantile_ms(990) >= 9000.0);
    }
}
