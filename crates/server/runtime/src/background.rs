//! Schedules background jobs so that they leave disk bandwidth and CPU time to requests.
//!
//! Checkpoints must keep up with the writes, so they are only limited to a rate that grows with
//! their backlog. All other jobs can wait: while the WAL is busy, they share a quarter of the time.
//! Watch replays have a share of their own, because there can be thousands of them. The refresh of
//! `member/snap/db` also yields to snapshots, for which a member or an operator is waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quoin_critical_task::{AbortOnPanic, spawn_thread};
use quoin_vfs::Reclaimer;

/// Write rate of a background job: 96 MB/s.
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
/// How often the reclaimer checks whether a removed file is still in use.
const RECLAIM_POLL: Duration = Duration::from_millis(100);

/// The schedule that a member's deferrable jobs share. Times are microseconds since `origin`.
#[derive(Debug)]
pub struct BackgroundSchedule {
    origin: Instant,
    jobs: Share,
    replays: Share,
    /// The time at which the snapshot bytes sent so far are paid for, at the background rate.
    snapshots_until: AtomicU64,
    store_writer: Mutex<()>,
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
    /// Returns the pause after a background step that took `busy`, or zero if the WAL is idle.
    ///
    /// The pauses of concurrent jobs queue up, so that together they keep to one share of the time.
    /// `now` is in microseconds.
    fn pause_after(&self, busy: Duration, now: u64) -> Duration {
        if now >= self.busy_until.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }

        let earned = (busy * PAUSE_MULTIPLE).min(PAUSE_MAX).as_micros() as u64;
        self.paused_until.fetch_max(now, Ordering::Relaxed);
        let pause_start = self.paused_until.fetch_add(earned, Ordering::Relaxed);
        Duration::from_micros(pause_start + earned - now)
    }
}

impl Default for BackgroundSchedule {
    fn default() -> Self {
        Self::new()
    }
}

impl BackgroundSchedule {
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            jobs: Share::default(),
            replays: Share::default(),
            snapshots_until: AtomicU64::new(0),
            store_writer: Mutex::new(()),
        }
    }

    /// Waits until no other thread writes a checkpoint or stages a received snapshot. Both number
    /// and remove files in the store directory, so they take turns.
    pub fn lock_store(&self) -> MutexGuard<'_, ()> {
        self.store_writer.lock()
    }

    /// Records a WAL sync that completed at `now`.
    ///
    /// The WAL then counts as busy for a while, which slows down background jobs and watch replays.
    pub(crate) fn log_synced(&self, now: Instant) {
        let now = self.micros(now);
        self.jobs.busy_until.store(now + BUSY_US, Ordering::Relaxed);
        self.replays.busy_until.store(now + REPLAY_BUSY_US, Ordering::Relaxed);
    }

    /// Returns whether the WAL has synced in the last few seconds.
    pub(crate) fn has_writers(&self, now: Instant) -> bool {
        self.micros(now) < self.replays.busy_until.load(Ordering::Relaxed)
    }

    /// Returns how long a job must pause after a step that completed at `now` and cost `busy`.
    pub fn pause_after(&self, busy: Duration, now: Instant) -> Duration {
        self.jobs.pause_after(busy, self.micros(now))
    }

    /// Returns how long a watcher that catches up on old events must pause after a step that cost
    /// `busy`, to leave time for writes. These pauses are separate from those of other jobs.
    pub fn replay_pause_after(&self, busy: Duration, now: Instant) -> Duration {
        self.replays.pause_after(busy, self.micros(now))
    }

    /// Records that `bytes` bytes of a snapshot were sent to a member or a client.
    ///
    /// The refresh of `member/snap/db` then pauses for the time that they take at the background
    /// rate.
    pub fn snapshot_sent(&self, bytes: usize, now: Instant) {
        let now = self.micros(now);
        let cost = bytes as u64 / BACKGROUND_BYTES_PER_US;
        let add = |until: u64| Some((until.max(now) + cost).min(now + SNAPSHOT_PAUSE_MAX_US));
        self.snapshots_until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok();
    }

    /// Returns how long the refresh of `member/snap/db` must pause for the snapshots that are being
    /// sent. A slow snapshot barely delays it.
    pub fn snapshot_pause(&self, now: Instant) -> Duration {
        let until = self.snapshots_until.load(Ordering::Relaxed);
        Duration::from_micros(until.saturating_sub(self.micros(now)))
    }

    fn micros(&self, time: Instant) -> u64 {
        u64::try_from((time - self.origin).as_micros()).unwrap_or(u64::MAX / 8)
    }
}

/// A thread that frees the blocks of removed files one by one, until this is dropped.
pub(crate) struct ReclaimThread {
    is_stopped: Arc<AtomicBool>,
    thread: Thread,
}

impl ReclaimThread {
    pub(crate) fn start() -> std::io::Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_stopped);
        let handle = spawn_thread("reclaim", move || reclaim(&shared))?;
        Ok(Self { is_stopped, thread: handle.thread().clone() })
    }
}

impl Drop for ReclaimThread {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

/// Frees the disk blocks of removed files one by one. Polls while one is still in use.
fn reclaim(is_stopped: &AtomicBool) {
    let _abort = AbortOnPanic;
    let mut reclaimer = Reclaimer::start();
    while !is_stopped.load(Ordering::SeqCst) {
        while reclaimer.step() {}

        if reclaimer.is_idle() {
            thread::park();
        } else {
            thread::park_timeout(RECLAIM_POLL);
        }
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
