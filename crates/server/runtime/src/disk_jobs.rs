//! Runs the consensus thread's work on files, each job on a thread of its own.
//!
//! Invariant: the consensus thread has no other way to the data directory, so a slow disk cannot
//! stop its ticks. Only the replay at startup waits for the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quoin_critical_task::{AbortOnPanic, spawn_thread};
use quoin_datadir::budget::{Budget, Writer};
use quoin_datadir::{DataDir, etcd_db, rebuild, write_checkpoint};
use quoin_log as log;
use quoin_raft::{NodeId, SnapshotMeta};
use quoin_store::{Checkpoint, SnapFile, WriteOptions, WrittenCheckpoint};
use quoin_vfs::FileSystem;
use quoin_wal::{DurablePosition, EntrySpan, WalMetadata};

use crate::corruption::restart_for_rebuild;
use crate::halt::{Halted, halt};
use crate::inputs::{Input, InputSender};
use crate::member::NodeHandle;
use crate::reclaim::ReclaimThread;
use crate::scrub::scrub;

/// The member's data directory and how it is maintained.
#[derive(Clone, Debug)]
pub struct DiskSettings {
    /// The budget through which all files are written.
    pub budget: Arc<Budget>,
    /// The interval between scrubs of all stored data; `None` disables scrubbing.
    pub scrub_period: Option<Duration>,
    /// Whether to keep WAL segments that are no longer needed.
    pub keeps_log: bool,
}

/// Starts jobs on the data directory. Each reports its result as an input.
#[derive(Clone)]
pub(crate) struct DiskJobs {
    budget: Arc<Budget>,
    fs: Arc<dyn FileSystem>,
    log_position: DurablePosition,
    member: Arc<NodeHandle>,
    inputs: InputSender,
    _reclaim: Arc<ReclaimThread>,
}

impl DiskJobs {
    /// Starts the threads that free removed files and scrub the stored data.
    pub(crate) fn start(
        settings: &DiskSettings,
        log_position: DurablePosition,
        member: &Arc<NodeHandle>,
        inputs: &InputSender,
    ) -> std::io::Result<Self> {
        let jobs = Self {
            budget: Arc::clone(&settings.budget),
            fs: settings.budget.fs(Writer::Store),
            log_position,
            member: Arc::clone(member),
            inputs: inputs.clone(),
            _reclaim: Arc::new(ReclaimThread::start()?),
        };

        if let Some(period) = settings.scrub_period {
            let fs = Arc::clone(&jobs.fs);
            let dir = jobs.dir().clone();
            scrub(fs, dir, period, member.corruption.clone(), inputs.clone())?;
        }
        Ok(jobs)
    }

    /// Reads WAL entries for a lagging follower. Returns false if no result will be reported.
    pub(crate) fn backfill(&self, span: EntrySpan) -> bool {
        let spawned = self.spawn("backfill", move |jobs| {
            let entries = span.read(jobs.fs.as_ref(), &jobs.dir().wal());
            if entries.is_some() {
                log::info!("read entries from the log for a follower",
                    "first-index" => span.first.0, "last-index" => span.last.index.0);
            }
            jobs.report(Input::Backfilled(entries));
        });
        spawned.is_ok()
    }

    /// Writes a checkpoint. On failure, the WAL keeps its entries.
    ///
    /// Writes may be waiting for it, so it runs at full speed and priority.
    pub(crate) fn checkpoint(&self, meta: SnapshotMeta, checkpoint: Checkpoint) {
        let spawned = self.spawn("checkpoint", move |jobs| {
            let metrics = &jobs.member.metrics.disk;
            let mut block_started_at = Instant::now();
            let mut record_block = |bytes| {
                metrics.commit.observe(block_started_at.elapsed());
                metrics.background_bytes.add(bytes as u64);
                block_started_at = Instant::now();
            };

            let written = jobs.write_checkpoint(&checkpoint, &mut record_block);
            let snap_file = written.is_some().then(|| checkpoint.view().snap_file());

            // Free the view's records on this thread, before the node releases its own references.
            drop(checkpoint);
            jobs.report(Input::Checkpointed(written.map(Box::new)));

            // The `.snap` file waits too. Gardener takes one without a record for corruption.
            let Some(snap_file) = snap_file else { return };
            jobs.member.database_barrier.wait(meta.index.0, &jobs.member.space);
            write_snap_file(jobs.fs.as_ref(), jobs.dir(), &snap_file);
            jobs.report(Input::RecordCheckpoint(Box::new(meta)));
        });
        if let Err(error) = spawned {
            let Halted = halt("failed to start a thread", &error.to_string());
        }
    }

    /// Writes a checkpoint of the startup replay on the calling thread. The WAL does not record it
    /// yet, so the older `.snap` files must stay.
    pub(crate) fn checkpoint_replay(&self, checkpoint: Checkpoint) -> Option<WrittenCheckpoint> {
        let written = self.write_checkpoint(&checkpoint, &mut |_| ())?;
        etcd_db::add_snap_file(self.fs.as_ref(), self.dir(), checkpoint.view())
            .unwrap_or_else(warn_snap_failed);
        Some(written)
    }

    /// Writes a checkpoint without its `.snap` file. Logs a failure and returns `None`. The log
    /// messages are etcd's, which call it a snapshot.
    fn write_checkpoint(
        &self,
        checkpoint: &Checkpoint,
        on_block: &mut dyn FnMut(usize),
    ) -> Option<WrittenCheckpoint> {
        let fs = self.fs.as_ref();
        let dir = self.dir();
        let turn = self.member.store_writer.lock();
        let options = self.budget.checkpoint_options(WriteOptions::default().segment_bytes);
        let position = self.log_position.get();
        let written = write_checkpoint(fs, dir, checkpoint, position, &options, on_block);
        drop(turn);

        let metrics = &self.member.metrics.disk;
        if written.is_err() {
            metrics.checkpoint_failures.add(1);
        }
        metrics.is_checkpoint_failing.store(written.is_err(), Ordering::Relaxed);

        let written = match written {
            Ok(written) => written,
            Err(error) => {
                log::warn!("failed to save snapshot", "error" => error.to_string());
                return None;
            }
        };
        log::info!("saved snapshot", "snapshot-index" => written.id.index);
        self.member.corruption.expect_checkpoint(written.id);

        // Save the member list before the WAL releases the entries that contain it.
        let members = checkpoint.view().membership().members();
        let metadata =
            WalMetadata { node: NodeId(self.member.id), cluster: self.member.cluster_id };
        rebuild::save_member_list(fs, dir, metadata, members).ok();
        Some(written)
    }

    /// Marks the rebuild as complete and renames the corrupt files for the operator.
    pub(crate) fn finish_rebuild(&self) {
        let warn =
            |error: String| log::warn!("failed to rename the corrupt files", "error" => error);
        let spawned = self.spawn("rebuilt", move |jobs| {
            match rebuild::finish(jobs.fs.as_ref(), jobs.dir()) {
                Ok(()) => log::info!("rebuilt this member from its peers"),
                Err(error) => warn(error.to_string()),
            }
        });
        if let Err(error) = spawned {
            warn(error.to_string());
        }
    }

    /// Restarts a member that cannot continue, so that it is rebuilt. It has stopped serving, so
    /// this may block.
    pub(crate) fn restart_for_rebuild(&self, reason: &str) -> Halted {
        restart_for_rebuild(self.fs.as_ref(), self.dir(), reason)
    }

    /// Runs `job` on a new thread. A job that died without reporting would never be started again,
    /// so a panic aborts the process.
    fn spawn(&self, name: &str, job: impl FnOnce(&Self) + Send + 'static) -> std::io::Result<()> {
        let jobs = self.clone();
        let run = move || {
            let _abort = AbortOnPanic;
            job(&jobs);
        };
        spawn_thread(name, run).map(drop)
    }

    fn report(&self, input: Input) {
        // The send fails only if the member has stopped.
        drop(self.inputs.send(input.into()));
    }

    fn dir(&self) -> &DataDir {
        self.budget.dir()
    }
}

/// Writes the `.snap` file that etcd before 3.7 expects for each snapshot record. Must be called
/// before the record is written to the WAL. quoin does not need the file.
pub(crate) fn write_snap_file(fs: &dyn FileSystem, dir: &DataDir, file: &SnapFile) {
    etcd_db::write_snap_file(fs, dir, file).unwrap_or_else(warn_snap_failed);
}

fn warn_snap_failed(error: etcd_db::EtcdDbError) {
    log::warn!("failed to update member/snap", "error" => error.to_string());
}
