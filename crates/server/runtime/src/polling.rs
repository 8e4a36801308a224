//! The timers of background tasks. An idle member's CPU time is mostly wakeups, so the tasks share
//! them, and sleep while nothing changes.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// Counts changes, and wakes the tasks that wait for one.
#[derive(Debug, Default)]
pub struct Changes {
    count: AtomicU64,
    changed: Notify,
}

/// Paces a loop that checks the member's state.
#[derive(Debug)]
pub struct Poller<'a> {
    changes: &'a Changes,
    period: Duration,
    seen: Option<u64>,
}

/// Sleeps for up to `period`, until the next multiple of it on a clock that all tasks share.
pub async fn next_period(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let now = Instant::now();
    let elapsed_ns = (now - *ORIGIN).as_nanos() % period.as_nanos().max(1);
    sleep_until(now + period - Duration::from_nanos(elapsed_ns as u64)).await;
}

impl Changes {
    /// Returns the number of changes so far. Read it before the state that it covers.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits until there are more than `seen` changes.
    pub async fn after(&self, seen: u64) {
        let changed = self.changed.notified();
        if self.count() == seen {
            changed.await;
        }
    }

    /// Returns a poller that runs at most once per `period`.
    pub fn poller(&self, period: Duration) -> Poller<'_> {
        Poller { changes: self, period, seen: None }
    }

    /// Counts a change, and wakes the tasks that wait for one.
    pub fn record(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_waiters();
    }
}

impl Poller<'_> {
    /// Waits for the next period. Unless the task `is_active`, first waits for a change since the
    /// previous call returned.
    pub async fn next(&mut self, is_active: bool) {
        if let Some(seen) = self.seen
            && !is_active
        {
            self.changes.after(seen).await;
        }
        next_period(self.period).await;
        self.seen = Some(self.changes.count());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn inactive_poller_runs_only_after_changes() {
        let changes = Changes::default();
        let mut poller = changes.poller(Duration::from_secs(1));
        let mut runs =
            async |is_active| timeout(Duration::from_secs(9), poller.next(is_active)).await.is_ok();
        assert!(runs(false).await, "the first call finds the initial state");
        assert!(!runs(false).await);
        assert!(runs(true).await);

        changes.record();
        changes.record();
        assert!(runs(false).await);
        assert!(!runs(false).await);

        let (has_run, ()) = tokio::join!(runs(false), async { changes.record() });
        assert!(has_run);
    }
}
