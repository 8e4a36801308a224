//! Paces a stream's replay of old events, so that writers keep their throughput.
//!
//! Only events from before the watcher existed are paced. They are finite, so pacing cannot keep a
//! watcher from catching up.

use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use quoin_runtime::BackgroundSchedule;
use tokio::time::{Sleep, sleep};

/// A replay of fewer revisions than this is not paced, as when a client resumes after a reconnect.
const REVISIONS_MIN: i64 = 100;
/// Sending and receiving events costs about this many times as much as collecting them.
const COST_MULTIPLE: u32 = 6;

/// The pacing state of one stream.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// Catch-up is paced until it reaches this revision.
    until: i64,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Replay {
    /// Records that a watcher starts at `start`, when the store is at `revision`.
    ///
    /// If it starts far in the past, catch-up is paced up to `revision`, so that writers keep their
    /// throughput.
    pub(super) fn watcher_created(&mut self, start: i64, revision: i64) {
        if start > 0 && revision.saturating_sub(start) >= REVISIONS_MIN {
            self.until = revision;
        }
    }

    /// Runs one `slice` of a watch stream's catch-up, and returns whether more can run at once.
    /// During a pause, returns false instead, and wakes `context` when the pause expires.
    ///
    /// `cursor` is the oldest revision that an unsynced watcher needs, if there is one. Only events
    /// from before the watcher existed (`until`) are paced, so that it still catches up.
    pub(super) fn run(
        &mut self,
        cursor: Option<i64>,
        schedule: &BackgroundSchedule,
        context: &mut Context<'_>,
        slice: impl FnOnce() -> bool,
    ) -> bool {
        if cursor.is_none_or(|cursor| cursor >= self.until) {
            return slice();
        }
        if self.pause.as_mut().is_some_and(|pause| pause.as_mut().poll(context).is_pending()) {
            return false;
        }

        let started = Instant::now();
        let more = slice();
        let pause = schedule.replay_pause_after(started.elapsed() * COST_MULTIPLE, Instant::now());
        // Timers have a resolution of 1 ms. A shorter pause stays in the schedule and adds up.
        self.pause =
            if pause >= Duration::from_millis(1) { Some(Box::pin(sleep(pause))) } else { None };
        more
    }
}
