//! The three threads of a running backup.
//!
//! | thread | job | may block on |
//! |---|---|---|
//! | `backup-marks` | polls the member's progress | the member |
//! | `backup-log` | ships the log and starts new timelines | the object store |
//! | `backup-snapshot` | takes, verifies and prunes snapshots | the object store, other threads |
//!
//! The threads are separate so that marks are recorded during an object store outage, and log
//! shipping continues during a large snapshot upload. None is critical: the member keeps serving if
//! they fail.

mod log_shipping;
mod shared;
mod snapshots;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use quoin_log as log;
use quoin_vfs::FileSystem;

use crate::clock::SystemClock;
use crate::error::Error;
use crate::metrics::BackupMetrics;
use crate::repository::Repository;
use crate::source::BackupSource;
use log_shipping::LogShipping;
pub use shared::BackupSettings;
use shared::{ShipperContext, ShipperState};

/// How long `stop` waits for the remaining entries to be shipped.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a defragmentation, whose client waits for 5 s by default.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a snapshot upload waits for the preceding log entries to be shipped.
const LOG_TIMEOUT: Duration = Duration::from_mins(10);
/// Maximum retry backoff of each thread.
const MARK_BACKOFF_MAX: Duration = Duration::from_secs(1);
const LOG_BACKOFF_MAX: Duration = Duration::from_secs(5);
const SNAPSHOT_BACKOFF_MAX: Duration = Duration::from_mins(30);

/// A handle to a running continuous backup.
pub struct Shipper {
    shared: Arc<ShipperContext>,
}

impl Shipper {
    /// Starts backing up a member, whose WAL and scratch directory are in `fs`. An unreachable
    /// object store is not an error: the threads retry until it responds.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub fn start(
        repository: Repository,
        source: Box<dyn BackupSource>,
        settings: BackupSettings,
        fs: Arc<dyn FileSystem>,
    ) -> Result<Self, Error> {
        let clock = Box::new(SystemClock);
        let shared = Arc::new(ShipperContext::new(repository, source, settings, clock, fs));

        let spawn = |name: &str, body: fn(&Arc<ShipperContext>)| {
            let shared = Arc::clone(&shared);
            let spawned = quoin_critical_task::spawn_thread(name, move || body(&shared));
            spawned.map(drop).map_err(Error::local)
        };
        spawn("backup-marks", run_marks)?;
        spawn("backup-log", run_log)?;
        spawn("backup-snapshot", run_snapshots)?;
        Ok(Self { shared })
    }

    /// Returns the backup's metrics.
    pub fn metrics(&self) -> Arc<BackupMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// Returns a function that uploads the log through an index without delay, and waits for a few
    /// seconds at most. It returns the last entry that the backup no longer needs from the WAL.
    pub fn log_flusher(&self) -> impl Fn(u64) -> u64 + Clone + Send + use<> {
        let shared = Arc::clone(&self.shared);
        move |index| {
            shared.update(|state| {
                state.current.iter_mut().for_each(|it| it.wanted = it.wanted.max(index));
            });
            let shipped = |state: &ShipperState| state.current.map_or(0, |it| it.shipped.index);
            shipped(&shared.wait(FLUSH_TIMEOUT, |state| shipped(state) >= index))
        }
    }

    /// Stops the backup, waiting a few seconds at most for the remaining entries to be shipped.
    /// Does not wait for a snapshot in progress.
    pub fn stop(self) {
        self.shared.update(|state| state.is_stopping = true);

        let state = self.shared.wait(STOP_TIMEOUT, |state| state.is_flushed.is_some());
        if state.is_flushed != Some(true) {
            log::warn!("stopped before the end of the log was backed up");
        }
    }
}

impl Drop for Shipper {
    fn drop(&mut self) {
        self.shared.update(|state| state.is_stopping = true);
    }
}

fn run_marks(shared: &Arc<ShipperContext>) {
    shared.repeat("observe the member", MARK_BACKOFF_MAX, || shared.mark());
}

fn run_log(shared: &Arc<ShipperContext>) {
    let mut shipping = LogShipping::new(Arc::clone(shared));
    shared.repeat("ship the log", LOG_BACKOFF_MAX, || shipping.step());

    // Take a final mark. If the server has already stopped, ship up to the last recorded mark.
    shared.mark().ok();
    let is_flushed = shipping.flush().is_ok();
    shared.update(|state| state.is_flushed = Some(is_flushed));
}

fn run_snapshots(shared: &Arc<ShipperContext>) {
    let mut snapshots = snapshots::Snapshots::new(Arc::clone(shared));
    shared.repeat("take, verify or prune snapshots", SNAPSHOT_BACKOFF_MAX, || {
        snapshots.step(&mut |is_done| drop(shared.wait(LOG_TIMEOUT, is_done)))
    });
}
