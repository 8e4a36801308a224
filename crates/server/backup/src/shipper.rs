//! The three threads of a running backup.
//!
//! | thread | does | may wait for |
//! |---|---|---|
//! | `backup-marks` | looks at how far the member is | the member |
//! | `backup-log` | ships the log, and decides when a timeline begins | the store |
//! | `backup-snapshot` | takes snapshots, verifies them, prunes | the store, the other two |
//!
//! They are apart so that times are recorded while the store is down, and the log is shipped while
//! a large snapshot is uploaded. None is vital: the member serves on whatever happens to them.

mod log_shipping;
mod shared;
mod snapshots;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quoin_log as log;
use quoin_vfs::OsFs;

use crate::clock::SystemClock;
use crate::error::Error;
use crate::metrics::Metrics;
use crate::repository::Repository;
use crate::source::Source;
use log_shipping::LogShipping;
pub use shared::Settings;
use shared::Shared;

/// How long a stop waits for the last entries to be shipped.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a snapshot waits for the log before it to be shipped.
const LOG_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The longest pauses between two attempts of each thread.
const MARK_BACKOFF_MAX: Duration = Duration::from_secs(1);
const LOG_BACKOFF_MAX: Duration = Duration::from_secs(5);
const SNAPSHOT_BACKOFF_MAX: Duration = Duration::from_secs(30 * 60);
/// The priority of the thread that takes snapshots, as of other background work.
const SNAPSHOT_NICE: i32 = 10;

/// A running backup.
pub struct Shipper {
    shared: Arc<Shared>,
}

impl Shipper {
    /// Starts to back up a member. A store that is down is no error: it is tried until it is up.
    ///
    /// # Errors
    /// If there are no threads.
    pub fn start(
        repository: Repository,
        source: Box<dyn Source>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let (clock, fs) = (Box::new(SystemClock), Arc::new(OsFs));
        let shared = Arc::new(Shared::new(repository, source, settings, clock, fs));
        let spawn = |name: &str, body: fn(&Arc<Shared>)| {
            let shared = Arc::clone(&shared);
            let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || body(&shared));
            spawned.map(drop).map_err(Error::local)
        };
        spawn("backup-marks", |shared| {
            shared.repeat("observe the member", MARK_BACKOFF_MAX, || shared.mark());
        })?;
        spawn("backup-log", |shared| {
            let mut shipping = LogShipping::new(Arc::clone(shared));
            shared.repeat("ship the log", LOG_BACKOFF_MAX, || shipping.step());
            // If the server is gone already, the marks so far are shipped.
            shared.mark().ok();
            let is_flushed = shipping.flush().is_ok();
            shared.update(|state| state.is_flushed = Some(is_flushed));
        })?;
        spawn("backup-snapshot", |shared| {
            rustix::process::setpriority_process(None, SNAPSHOT_NICE).ok();
            let mut snapshots = snapshots::Snapshots::new(Arc::clone(shared));
            let task = "take, verify or prune snapshots";
            shared.repeat(task, SNAPSHOT_BACKOFF_MAX, || {
                snapshots.step(&mut |is_done| drop(shared.wait(LOG_TIMEOUT, is_done)))
            });
        })?;
        Ok(Self { shared })
    }

    /// Its metrics.
    pub fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// Ships what is left, for a few seconds at most. A snapshot in progress is not waited for.
    pub fn stop(self) {
        self.shared.update(|state| state.is_stopping = true);
        let state = self.shared.wait(STOP_TIMEOUT, |state| state.is_flushed.is_some());
        if state.is_flushed != Some(true) {
            log::warn!("stopped before the end of the log was backed up");
        }
    }
}
