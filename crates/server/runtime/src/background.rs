//! Schedules background jobs so that they leave disk bandwidth and CPU time to requests.
//!
//! Checkpoints must keep up with the writes, so they are only limited to a rate that grows with
//! their backlog. All other jobs can wait: while the WAL is busy, they share a quarter of the time.
//! Watch replays have a share of their own, because there can be thousands of them. The refresh of
//! `member/snap/db` also yields to snapshots, for which a member or an operator is waiting.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use quoin_metrics::Metrics;
use quoin_vfs::Reclaimer;

/// Write rate of a background job: 96 MB/s. A checkpoint multiplies it by its backlog factor.
pub const BACKGROUND_BYTES_PER_US: u64 = 96;
/// The nice value of background threads.
const BACKGROUND_NICE: i32 = 10;

/// The WAL counts as busy for this long after a sync.
const BUSY_US: u64 = 100_000;
/// The same for replays. It is longer, because unpaced replays can keep writes from the WAL.
const REPLAY_BUSY_US: u64 = 3_000_000;
/// While the WAL is busy, a step of a deferrable job earns a pause of this many times its duration.
const PAUSE_MULTIPLE: u32 = 3;
/// The longest pause for one step, so that a job that the CPU starves still makes progress.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// The longest pause that snapshots impose on one step of the refresh.
const SNAPSHOT_PAUSE_MAX_US: u64 = 200_000;
/// Shorter steps continue without a pause.
const STEP_MIN: Duration = Duration::from_micros(500);
/// How often the reclaimer looks for removed files.
const RECLAIM_POLL: Duration = Duration::from_millis(100);

/// The schedule that a member's deferrable jobs share. Times are microseconds since `origin`.
#[derive(Debug)]
pub struct BackgroundSchedule {
    origin: Instant,
    jobs: Share,
    replays: Share,
    /// The time at which the snapshot bytes sent so far are paid for, at the background rate.
    snapshots_until: AtomicU64,
}

/// The pauses of one class of work.
#[derive(Debug, Default)]
struct Share {
    /// The time until which the WAL counts as busy.
    busy_until: AtomicU64,
    /// The end of the pauses that have been earned.
    paused_until: AtomicU64,
}

impl Share {
    fn pause_after(&self, busy: Duration, now: u64) -> Duration {
        if now >= self.busy_until.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let earned = (busy * PAUSE_MULTIPLE).min(PAUSE_MAX).as_micros() as u64;
        self.paused_until.fetch_max(now, Ordering::Relaxed);
        Duration::from_micros(self.paused_until.fetch_add(earned, Ordering::Relaxed) + earned - now)
    }
}

impl BackgroundSchedule {
    pub(crate) fn new() -> Self {
        let (jobs, replays) = (Share::default(), Share::default());
        Self { origin: Instant::now(), jobs, replays, snapshots_until: AtomicU64::new(0) }
    }

    /// Records a WAL sync.
    pub(crate) fn log_synced(&self, now: Instant) {
        let now = self.micros(now);
        self.jobs.busy_until.store(now + BUSY_US, Ordering::Relaxed);
        self.replays.busy_until.store(now + REPLAY_BUSY_US, Ordering::Relaxed);
    }

    /// Returns how long a job must pause after a step that completed at `now` and cost `busy`.
    pub fn pause_after(&self, busy: Duration, now: Instant) -> Duration {
        self.jobs.pause_after(busy, self.micros(now))
    }

    /// As [`Self::pause_after`], for a step of a watch replay.
    pub fn replay_pause_after(&self, busy: Duration, now: Instant) -> Duration {
        self.replays.pause_after(busy, self.micros(now))
    }

    /// Records that `bytes` bytes of a snapshot were sent to a member or a client.
    pub fn snapshot_sent(&self, bytes: usize, now: Instant) {
        let (now, cost) = (self.micros(now), bytes as u64 / BACKGROUND_BYTES_PER_US);
        let add = |until: u64| Some((until.max(now) + cost).min(now + SNAPSHOT_PAUSE_MAX_US));
        self.snapshots_until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok();
    }

    /// Returns how long the refresh must pause for snapshots. A slow snapshot barely delays it.
    pub fn snapshot_pause(&self, now: Instant) -> Duration {
        let until = self.snapshots_until.load(Ordering::Relaxed);
        Duration::from_micros(until.saturating_sub(self.micros(now)))
    }

    /// Lowers the calling thread's priority, and returns a function to call between short steps.
    pub(crate) fn pacer(&self) -> impl FnMut() + '_ {
        yield_to_requests();
        let mut started = Instant::now();
        move || {
            let now = Instant::now();
            if now - started >= STEP_MIN {
                thread::sleep(self.pause_after(now - started, now));
                started = Instant::now();
            }
        }
    }

    fn micros(&self, time: Instant) -> u64 {
        u64::try_from((time - self.origin).as_micros()).unwrap_or(u64::MAX / 8)
    }
}

/// Frees the blocks of removed files one by one, until the schedule is dropped.
pub(crate) fn reclaim(schedule: &Weak<BackgroundSchedule>) {
    let mut reclaimer = Reclaimer::start();
    while let Some(schedule) = schedule.upgrade() {
        let mut pace = schedule.pacer();
        while reclaimer.step() {
            pace();
        }
        if !quoin_critical_task::sleep(RECLAIM_POLL) {
            return;
        }
    }
}

/// Limits the write rate of a checkpoint.
pub(crate) struct BackgroundThrottle {
    /// The earliest time for the next write.
    next: Instant,
    /// The time at which the job resumed after its last sleep.
    resumed: Instant,
    metrics: Arc<Metrics>,
    /// The checkpoint backlog as a multiple of the size that triggers a checkpoint.
    backlog_factor: Arc<AtomicU64>,
}

impl BackgroundThrottle {
    pub(crate) fn new(metrics: Arc<Metrics>, backlog_factor: Arc<AtomicU64>) -> Self {
        let now = Instant::now();
        Self { next: now, resumed: now, metrics, backlog_factor }
    }

    /// Records `bytes` written and sleeps to keep to the rate. Idle time earns no credit.
    pub(crate) fn wrote(&mut self, bytes: usize) {
        let now = Instant::now();
        self.metrics.disk.commit.observe(now - self.resumed);
        self.metrics.disk.background_bytes.add(bytes as u64);
        let factor = self.backlog_factor.load(Ordering::Relaxed).max(1);
        let bytes_per_us = BACKGROUND_BYTES_PER_US.saturating_mul(factor);
        let time = Duration::from_micros(bytes as u64 / bytes_per_us);
        quoin_critical_task::sleep(self.next.saturating_duration_since(now));
        self.next = self.next.max(now) + time;
        self.resumed = Instant::now();
    }
}

/// Lowers the calling thread's priority below that of request threads. Best effort.
pub fn yield_to_requests() {
    quoin_platform::set_thread_nice(BACKGROUND_NICE);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_share_their_pauses_only_while_the_log_is_busy() {
        let schedule = BackgroundSchedule::new();
        let at = |ms| schedule.origin + Duration::from_millis(ms);
        let pause = |from, to| schedule.pause_after(at(to) - at(from), at(to)).as_millis();
        assert_eq!(pause(0, 10), 0);
        schedule.log_synced(at(10));
        let replay = |now| schedule.replay_pause_after(Duration::from_millis(10), at(now));
        assert_eq!([replay(10), replay(10)].map(|pause| pause.as_millis()), [30, 60]);
        assert_eq!(pause(10, 12), 6, "replays do not delay jobs");
        assert_eq!(pause(11, 12), 9, "a second job waits for the first one's pause too");
        assert_eq!(pause(30, 100), 50, "a pause is bounded");
        assert_eq!(pause(105, 110), 0, "the log is idle again");
        assert_eq!([replay(2000), replay(4000)].map(|pause| pause.as_millis()), [30, 0]);
    }

    #[test]
    fn refresh_yields_only_to_fast_snapshots() {
        // One second of a snapshot, in steps of 10 ms.
        let pause_at = |megabytes_per_second: usize, ms| {
            let schedule = BackgroundSchedule::new();
            let at = |ms| schedule.origin + Duration::from_millis(ms);
            for step in 1..=100 {
                schedule.snapshot_sent(megabytes_per_second * 10_000, at(step * 10));
            }
            schedule.snapshot_pause(at(ms)).as_millis()
        };
        assert_eq!([1000, 1005].map(|ms| pause_at(48, ms)), [5, 0]);
        assert_eq!([1000, 1150, 1200].map(|ms| pause_at(300, ms)), [200, 50, 0]);
    }
}
