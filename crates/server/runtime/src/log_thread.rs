//! The log thread: writes queued work to the WAL, syncs once per batch, then reports it as durable.
//!
//! If the disk is full and the WAL has used up its reserve, the thread waits for space, and the
//! member lacks space meanwhile. A sole member whose WAL was deleted waits likewise.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::{Duration, Instant};

use quoin_critical_task::spawn_thread;
use quoin_datadir::budget::{Budget, Pressure};
use quoin_log as log;
use quoin_metrics::Metrics;
use quoin_node::{LogWork, WORK_PER_SYNC_MAX};
use quoin_vfs::FileSystem;
use quoin_wal::{LogSpace, ReleasedSegments, Spare, Wal, WalError};

use crate::channel;
use crate::disk_jobs::write_snap_file;
use crate::halt::{Halted, halt};
use crate::inputs::{Input, InputSender};
use crate::lending::{Errand, Lender};
use crate::log_barrier::LogBarrier;
use crate::member::NodeHandle;
use crate::peer_network::PeerNetwork;

/// Minimum interval between slow-sync warnings, so that a slow disk does not log on every sync.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The free space is measured again after this many bytes.
const SAMPLE_BYTES: u64 = 256 << 10;
/// The pause before a write to a full disk is repeated.
const FULL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The state of the log thread, which owns the WAL. The thread exits once the consensus thread has
/// exited and all queued work is written.
pub(super) struct LogThread {
    pub(super) wal: Wal,
    pub(super) work: channel::Receiver<LogWork>,
    /// The file system for files other than the WAL.
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) budget: Arc<Budget>,
    /// [`Wal::written_bytes`] when the free space was last measured.
    pub(super) sampled_at_bytes: u64,
    /// Set when the consensus thread exits.
    pub(super) is_stopping: Arc<AtomicBool>,
    pub(super) barrier: Arc<LogBarrier>,
    pub(super) network: Arc<dyn PeerNetwork>,
    pub(super) inputs: InputSender,
    pub(super) lender: Arc<Lender>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) member: Arc<NodeHandle>,
    pub(super) slow_syncs: SlowSyncs,
    /// Whether to keep WAL segments that are no longer needed.
    pub(super) keeps_all: bool,
    /// The channel that receives the next preallocated segment from its helper thread.
    pub(super) spare: (SyncSender<Option<Spare>>, Receiver<Option<Spare>>),
}

impl LogThread {
    pub(super) fn run(mut self) {
        while let Ok(first) = self.work.recv_until(None) {
            // Group commit: take the work that queued up during the previous sync.
            let mut batch = vec![first];
            while batch.len() < WORK_PER_SYNC_MAX {
                let Ok(next) = self.work.try_recv() else { break };
                batch.push(next);
            }

            self.check_space();
            let sealed = self.wal.sealed_index();
            match self.write(&batch) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) if self.is_only_member() && self.wal.is_tail_deleted() => {
                    return self.keep_last_copy(error);
                }
                Err(error) => {
                    let Halted = halt("failed to save the Raft log", &error);
                    return;
                }
            }

            if self.wal.sealed_index() != sealed {
                // Without this hint, the next checkpoint only starts later.
                drop(self.inputs.try_send(Input::LogSealed(self.wal.sealed_index()).into()));
            }
            let is_awaited = self.report_durable(batch);

            // With nothing more to write, this thread can run the node itself and save a wakeup.
            if is_awaited && self.work.is_empty() {
                self.lender.run_or_wake(Errand::Synced);
            } else if is_awaited {
                self.inputs.wake();
            }
            self.prepare_segment();
        }
    }

    fn is_only_member(&self) -> bool {
        self.member.peek().membership().members().count() <= 1
    }

    /// Appends a batch to the WAL and syncs if required. Then settles received snapshots and
    /// releases old segments, which is safe only after the records are written. Any error is fatal.
    /// Returns false if the member stopped while the batch waited for space.
    fn write(&mut self, batch: &[LogWork]) -> Result<bool, String> {
        debug_assert!(
            batch.iter().filter_map(|work| work.ready).is_sorted(),
            "log work is written in the order of its turns"
        );

        for view in batch.iter().filter_map(|work| work.installed.as_ref()) {
            write_snap_file(self.fs.as_ref(), self.budget.dir(), &view.snap_file());
        }

        let started_at = Instant::now();
        for work in batch {
            work.append_to(&mut self.wal).map_err(|error| error.to_string())?;
        }
        if !self.flush().map_err(|error| error.to_string())? {
            return Ok(false);
        }
        let disk = &self.metrics.disk;
        let written = Instant::now();
        disk.log_write.observe(written - started_at);

        if batch.iter().any(|work| work.is_probe) {
            self.wal.exercise_disk().map_err(|error| error.to_string())?;
        } else if batch.iter().any(|work| work.must_sync) {
            self.wal.sync().map_err(|error| error.to_string())?;
            let synced = Instant::now();
            disk.log_sync.observe(synced - written);
            // Include the write time: a write also syncs when the segment has to grow.
            self.slow_syncs.observe(synced - started_at, synced);
        }
        disk.log_bytes.store(self.wal.written_bytes(), Ordering::Relaxed);

        for work in batch {
            let settled = work.resolve_snapshots(self.fs.as_ref(), &self.budget.dir().store());
            let settled = settled.map_err(|error| error.to_string())?;
            self.network.snapshots_settled(settled);
        }

        if let Some(index) = batch.iter().filter_map(|work| work.release).max() {
            self.release(|wal| wal.release_to(index))?;
        }
        for erased in batch.iter().filter_map(|work| work.erased) {
            let is_released = self.release(|wal| wal.erase_to(erased.release))?;
            self.member.defragmentations.erased.send_replace(erased.is_complete && is_released);
        }
        Ok(true)
    }

    /// Removes old segments, unless the member keeps all. Returns false if a removal fails.
    fn release(
        &mut self,
        remove: impl FnOnce(&mut Wal) -> Result<ReleasedSegments, WalError>,
    ) -> Result<bool, String> {
        if self.keeps_all {
            return Ok(true);
        }
        match remove(&mut self.wal) {
            Ok(released) => free_in_background(released),
            Err(error) if self.wal.has_failed() => return Err(error.to_string()),
            // The next checkpoint tries again.
            Err(error) => {
                log::warn!("failed to remove an old log segment", "error" => error.to_string());
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes the buffered records, and waits while the disk is full. Returns false if the member
    /// stops first.
    fn flush(&mut self) -> Result<bool, WalError> {
        let mut full_since = None;
        loop {
            match self.wal.flush() {
                Ok(()) => break,
                Err(error @ WalError::Full { .. }) if full_since.is_none() => {
                    full_since = Some(Instant::now());
                    self.budget.gauge().set_log_waiting(true);
                    log::error!("the disk is full; the log waits for free space",
                        "error" => error.to_string());
                }
                Err(WalError::Full { .. }) => {}
                Err(error) => return Err(error),
            }

            self.set_space(LogSpace::Full);
            self.budget.sample();
            if !self.pause() {
                return Ok(false);
            }
        }

        if let Some(since) = full_since {
            self.budget.gauge().set_log_waiting(false);
            log::info!("the log has free space again", "took" => since.elapsed());
        }
        Ok(true)
    }

    /// Writes nothing more, but leaves the member running until it is stopped. It has the only
    /// copy of its data, which the operator can still read and save.
    fn keep_last_copy(&self, error: String) {
        log::error!("the log was deleted; save a snapshot before this member stops",
            "error" => error);
        while self.pause() {}
    }

    /// Sleeps for a moment. Returns false if the member is stopping.
    fn pause(&self) -> bool {
        quoin_critical_task::sleep(FULL_RETRY_DELAY) && !self.is_stopping.load(Ordering::Relaxed)
    }

    /// Measures the free space often enough that writes cannot outrun the measurement.
    fn check_space(&mut self) {
        let written = self.wal.written_bytes();
        let is_ample =
            self.budget.gauge().pressure() == Pressure::Ample && self.wal.space() != LogSpace::Full;
        if is_ample && written - self.sampled_at_bytes < SAMPLE_BYTES {
            return;
        }

        self.sampled_at_bytes = written;
        self.budget.sample();
        self.set_space(self.budget.log_space().for_log());
    }

    /// Passes the disk pressure to the WAL. Unless space is ample, also drops a preallocated
    /// segment that waits to be installed.
    fn set_space(&mut self, space: LogSpace) {
        if space != LogSpace::Ample {
            drop(self.spare.1.try_recv());
        }
        self.wal.set_space(space);
    }

    /// Sends the messages that had to wait for the sync, and marks the batch as durable. Returns
    /// true if that needs a turn.
    fn report_durable(&self, mut batch: Vec<LogWork>) -> bool {
        debug_assert!(!self.wal.has_failed(), "nothing is sent after a failed write or sync");

        let durable = batch.iter().filter_map(|work| work.ready).max();
        // Nothing waits for a commit index to be written, so the next turn can take that report.
        let is_awaited = batch.iter().any(|work| work.must_sync);

        let messages = LogWork::take_messages(&mut batch);
        if !messages.is_empty() {
            self.network.send(messages);
        }

        if let Some(durable) = durable {
            self.barrier.set_durable(durable);
        }
        durable.is_some() && is_awaited
    }

    /// Installs a preallocated segment if one is ready, and starts preallocating one if needed.
    fn prepare_segment(&mut self) {
        if let Ok(Some(spare)) = self.spare.1.try_recv() {
            self.wal.install_spare(spare);
        }

        // The zeros would delay a new member's first requests, and many never fill a segment.
        if self.wal.is_tail_small() {
            return;
        }
        let Some(job) = self.wal.spare_job() else { return };

        let sender = self.spare.0.clone();
        let budget = Arc::clone(&self.budget);
        let spawned = spawn_thread("log-segment", move || {
            let spare = job.run(&|bytes| budget.fits_spare(bytes)).inspect_err(|error| {
                log::warn!("failed to prepare a log segment", "error" => error.to_string());
            });
            // The log thread may have exited.
            drop(sender.try_send(spare.ok()));
        });
        if let Err(error) = spawned {
            log::warn!("failed to prepare a log segment", "error" => error.to_string());
        }
    }
}

/// Frees released segments on a separate thread, so that WAL writes do not wait for it.
fn free_in_background(released: ReleasedSegments) {
    if released.is_empty() {
        return;
    }
    // If spawning fails, the closure is dropped and the segments are freed on this thread.
    drop(spawn_thread("log-release", move || drop(released)));
}

/// Warns when WAL syncs are slow enough to put this member's leadership at risk.
pub(super) struct SlowSyncs {
    /// The threshold for a slow sync: one heartbeat interval.
    pub(super) expected: Duration,
    pub(super) election_timeout: Duration,
    pub(super) warned_at: Option<Instant>,
}

impl SlowSyncs {
    fn observe(&mut self, took: Duration, now: Instant) {
        if took > self.expected && self.warned_at.is_none_or(|at| now - at > WARNING_INTERVAL) {
            self.warned_at = Some(now);
            log::warn!("slow fdatasync", "took" => took, "expected-duration" => self.expected,
                "election-timeout" => self.election_timeout);
        }
    }
}
