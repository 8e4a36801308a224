//! The log thread: write what turns ask for, sync once for all that waits, then say so.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_metrics::Metrics;
use quoin_node::LogWork;
use quoin_node::wal::{Released, Spare, Wal};
use quoin_vfs::FileSystem;

use crate::background::yield_to_requests;
use crate::inputs::Queued;
use crate::peer_network::PeerNetwork;

/// Batches of log work that share one sync.
const WORK_PER_SYNC: usize = 64;
/// The time between two warnings of slow syncs. On a slow disk each sync would have one.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// Owns the WAL. Ends when the consensus thread has ended and all its work is done.
pub(super) struct LogThread {
    pub(super) wal: Wal,
    pub(super) work: Receiver<LogWork>,
    pub(super) fs: Arc<dyn FileSystem>,
    /// Where checkpoints are, and states that came from other members.
    pub(super) checkpoint_dir: PathBuf,
    /// The highest work number that is durable.
    pub(super) durable: Arc<AtomicU64>,
    pub(super) network: Arc<dyn PeerNetwork>,
    pub(super) inputs: SyncSender<Queued>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) slow_syncs: SlowSyncs,
    /// Whether segments stay that nothing needs any more.
    pub(super) keeps_all: bool,
    /// Where the thread that prepares the next segment leaves it.
    pub(super) spare: (SyncSender<Option<Spare>>, Receiver<Option<Spare>>),
}

impl LogThread {
    pub(super) fn run(mut self) {
        while let Ok(first) = self.work.recv() {
            let mut batch = vec![first];
            while batch.len() < WORK_PER_SYNC {
                let Ok(next) = self.work.try_recv() else { break };
                batch.push(next);
            }
            if let Err(error) = self.write(&batch) {
                die("failed to save the Raft log", &error);
            }
            self.announce(batch);
            self.prepare_segment();
        }
    }

    /// Writes a batch. The error is a text: the process ends by it.
    fn write(&mut self, batch: &[LogWork]) -> Result<(), String> {
        let disk = &self.metrics.disk;
        let began = Instant::now();
        for work in batch {
            work.append_to(&mut self.wal).map_err(|error| error.to_string())?;
        }
        self.wal.flush().map_err(|error| error.to_string())?;
        let written = Instant::now();
        disk.log_write.observe(written - began);
        if batch.iter().any(|work| work.must_sync) {
            self.wal.sync().map_err(|error| error.to_string())?;
            let synced = Instant::now();
            disk.log_sync.observe(synced - written);
            // With the write, which syncs too where the segment has to grow.
            self.slow_syncs.observe(synced - began, synced);
        }
        disk.log_bytes.store(self.wal.written_bytes(), Ordering::Relaxed);
        for work in batch {
            let settled = work.settle(self.fs.as_ref(), &self.checkpoint_dir);
            let settled = settled.map_err(|error| error.to_string())?;
            self.network.snapshots_settled(settled);
        }
        match batch.iter().filter_map(|work| work.release).max() {
            Some(index) if !self.keeps_all => {
                self.wal.release_to(index).map(free_aside).map_err(|error| error.to_string())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Says what had to wait for the sync. A full input queue needs no wake-up: the consensus
    /// thread looks at `durable` every turn.
    fn announce(&self, batch: Vec<LogWork>) {
        let durable = batch.iter().filter_map(|work| work.ready).max();
        let messages: Vec<_> = batch.into_iter().flat_map(|work| work.messages).collect();
        if !messages.is_empty() {
            self.network.send(messages);
        }
        if let Some(durable) = durable {
            self.durable.store(durable, Ordering::Release);
            // Full is as good as woken, and a closed queue belongs to a member that stops.
            drop(self.inputs.try_send(Queued::Wake));
        }
    }

    /// Takes a finished segment, and has the next one prepared when it is missing.
    fn prepare_segment(&mut self) {
        if let Ok(Some(spare)) = self.spare.1.try_recv() {
            self.wal.install_spare(spare);
        }
        let Some(job) = self.wal.spare_job() else { return };
        let sender = self.spare.0.clone();
        let name = "log-segment".to_owned();
        let spawned = thread::Builder::new().name(name).spawn(move || {
            let spare = job.run().inspect_err(|error| {
                log::warn!("failed to prepare a log segment", "error" => error.to_string());
            });
            // The log thread that wanted it may have ended.
            drop(sender.try_send(spare.ok()));
        });
        if let Err(error) = spawned {
            log::warn!("failed to prepare a log segment", "error" => error.to_string());
        }
    }
}

/// Frees the space of segments on a thread of its own, for which no write waits.
fn free_aside(released: Released) {
    if released.is_empty() {
        return;
    }
    let free = move || {
        yield_to_requests();
        drop(released);
    };
    // Without a thread they are dropped here.
    drop(thread::Builder::new().name("log-release".to_owned()).spawn(free));
}

/// Warns of a disk that is slow enough to cost this member its leadership soon.
pub(super) struct SlowSyncs {
    /// A sync is slow if it takes longer than this: the time between two heartbeats.
    pub(super) expected: Duration,
    pub(super) election_timeout: Duration,
    pub(super) warned_at: Option<Instant>,
}

impl SlowSyncs {
    fn observe(&mut self, took: Duration, now: Instant) {
        if took > self.expected && self.warned_at.is_none_or(|at| now - at > WARNING_PAUSE) {
            self.warned_at = Some(now);
            log::warn!("slow fdatasync", "took" => took, "expected-duration" => self.expected,
                "election-timeout" => self.election_timeout);
        }
    }
}

/// Ends the process: nothing more may be said by a member whose log or state is not what it was
/// promised to be.
pub(super) fn die(message: &str, reason: &str) -> ! {
    log::fatal!(message.to_owned(), "error" => reason.to_owned());
    std::process::exit(1);
}
