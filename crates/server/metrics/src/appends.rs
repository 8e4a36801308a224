//! Statistics of the Raft append messages that this member sent as leader and received as follower,
//! for etcd's v2 stats API.
//!
//! This module learns the leader only from append messages and from this member's own election.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

/// The number of recent appends from which a rate is computed.
const SAMPLES: usize = 200;
/// No rate is reported if the last append is older than this.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The append message statistics of one member.
#[derive(Debug)]
pub struct Appends(Mutex<AppendCounters>);

#[derive(Debug)]
struct AppendCounters {
    started: SystemTime,
    state: AppendState,
    leader: Option<u64>,
    leader_since: (SystemTime, Instant),
    sent: AppendWindow,
    received: AppendWindow,
}

/// This member's Raft role, as inferred from the last append message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendState {
    /// The member last received an append, or has seen none yet.
    Follower,
    /// The member last sent an append, or was elected.
    Leader,
}

/// The append statistics for one direction (sent or received).
#[derive(Debug, Default)]
struct AppendWindow {
    count: u64,
    /// The time and size of the most recent appends.
    last: VecDeque<(Instant, usize)>,
    last_bytes: usize,
}

/// A point-in-time copy of the append statistics.
#[derive(Clone, Debug)]
pub struct AppendReport {
    /// The start time of this process.
    pub started: SystemTime,
    /// This member's role, as inferred from the last append.
    pub state: AppendState,
    /// The leader's member ID, if known.
    pub leader: Option<u64>,
    /// The time at which the current leader was first seen.
    pub leader_since: SystemTime,
    /// The time since `leader_since`, measured with the monotonic clock.
    pub leader_uptime: Duration,
    /// The appends sent to followers.
    pub sent: AppendRate,
    /// The appends received from leaders.
    pub received: AppendRate,
}

/// The count and recent rate of appends in one direction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AppendRate {
    /// The number of appends since the process started.
    pub count: u64,
    /// The recent rate as (appends per second, bytes per second), or `None` if there are too few
    /// recent appends.
    pub per_s: Option<(f64, f64)>,
}

impl Default for Appends {
    fn default() -> Self {
        let now = (SystemTime::now(), Instant::now());
        Self(Mutex::new(AppendCounters {
            started: now.0,
            state: AppendState::Follower,
            leader: None,
            leader_since: now,
            sent: AppendWindow::default(),
            received: AppendWindow::default(),
        }))
    }
}

impl Appends {
    /// Records an append that this member sent as leader.
    pub fn sent(&self, own_id: u64, bytes: usize) {
        let mut counted = self.0.lock();
        counted.lead(own_id);
        counted.sent.record(Instant::now(), bytes);
    }

    /// Records an append received from `leader`.
    pub fn received(&self, leader: u64, bytes: usize) {
        let mut counted = self.0.lock();
        counted.state = AppendState::Follower;
        if counted.leader != Some(leader) {
            counted.leader = Some(leader);
            counted.leader_since = (SystemTime::now(), Instant::now());
        }
        counted.received.record(Instant::now(), bytes);
    }

    /// Records that this member was elected leader.
    pub fn elected(&self, own_id: u64) {
        self.0.lock().lead(own_id);
    }

    /// Returns the current statistics.
    pub fn report(&self) -> AppendReport {
        let mut counted = self.0.lock();
        let now = Instant::now();
        let (leader_since, instant) = counted.leader_since;
        AppendReport {
            started: counted.started,
            state: counted.state,
            leader: counted.leader,
            leader_since,
            leader_uptime: now.saturating_duration_since(instant),
            sent: counted.sent.rate(now),
            received: counted.received.rate(now),
        }
    }
}

impl AppendCounters {
    fn lead(&mut self, own_id: u64) {
        if self.state != AppendState::Leader {
            self.state = AppendState::Leader;
            self.leader = Some(own_id);
            self.leader_since = (SystemTime::now(), Instant::now());
        }
    }
}

impl AppendWindow {
    fn record(&mut self, now: Instant, bytes: usize) {
        self.count += 1;
        if self.last.len() >= SAMPLES
            && let Some((_, oldest)) = self.last.pop_front()
        {
            self.last_bytes = self.last_bytes.saturating_sub(oldest);
        }
        self.last.push_back((now, bytes));
        self.last_bytes += bytes;
    }

    fn rate(&mut self, now: Instant) -> AppendRate {
        let times = self.last.front().zip(self.last.back());
        let Some((first, last)) = times.map(|((first, _), (last, _))| (*first, *last)) else {
            return AppendRate { count: self.count, per_s: None };
        };
        if now.saturating_duration_since(last) > IDLE_MAX {
            self.last.clear();
            self.last_bytes = 0;
            return AppendRate { count: self.count, per_s: None };
        }
        let span_s = last.saturating_duration_since(first).as_secs_f64();
        let (requests, bytes) = (self.last.len() as f64, self.last_bytes as f64);
        // A rate needs at least two appends at different times.
        let per_s = (span_s > 0.0).then(|| (requests / span_s, bytes / span_s));
        AppendRate { count: self.count, per_s }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_resets_after_one_idle_second() {
        let begin = Instant::now();
        let at = |milliseconds| begin + Duration::from_millis(milliseconds);
        let mut window = AppendWindow::default();
        assert_eq!(window.rate(begin).per_s, None);
        window.record(at(0), 10);
        assert_eq!(window.rate(at(1)).per_s, None);
        window.record(at(500), 20);
        assert_eq!(window.rate(at(600)), AppendRate { count: 2, per_s: Some((4.0, 60.0)) });
        assert_eq!(window.rate(at(1600)), AppendRate { count: 2, per_s: None });
        assert_eq!(window.rate(at(1600)).per_s, None);
    }

    #[test]
    fn leader_is_inferred_from_appends() {
        let appends = Appends::default();
        assert_eq!(appends.report().leader, None);
        appends.received(7, 1);
        appends.received(7, 1);
        let report = appends.report();
        assert_eq!((report.leader, report.state), (Some(7), AppendState::Follower));
        assert_eq!((report.received.count, report.sent.count), (2, 0));
        appends.elected(1);
        let report = appends.report();
        assert_eq!((report.leader, report.state), (Some(1), AppendState::Leader));
    }
}
