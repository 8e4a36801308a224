//! Computes and caches a hash for each compaction. Members compare these hashes to detect
//! divergence.
//!
//! A dedicated thread computes them in order. A compaction that finds the queue full gets no hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, SyncSender, TrySendError};
use std::time::Instant;

use parking_lot::Mutex;
use quoin_critical_task::spawn_thread;
use quoin_gocompat::size;
use quoin_log::{self as log, record};
use quoin_store::{CompactionHash, HashKv, View};

/// Number of hashes kept, as in etcd.
const KEPT_MAX: usize = 10;
/// Maximum number of compactions queued for hashing.
const WAITING_MAX: usize = 2;

/// Added to the reported store size so that it is never zero, because etcdctl divides by it.
const PAGE_BYTES: usize = 4096;

/// The hashes of recent compactions, by revision.
#[derive(Debug, Default)]
pub struct CompactionHashes {
    known: Mutex<BTreeMap<i64, HashKv>>,
    queue: Mutex<Option<SyncSender<HashJob>>>,
    /// Number of hashes that are queued or being computed.
    in_flight: AtomicUsize,
}

/// An applied compaction that has not been hashed yet.
struct HashJob {
    hash: CompactionHash,
    /// The time at which the compaction was applied.
    applied: Instant,
    /// The store size after the compaction.
    store_bytes: usize,
}

impl HashJob {
    /// Logs etcd's compaction completion message, which tools wait for.
    fn log_end(&self, hash: Option<HashKv>) {
        let bytes = self.store_bytes as u64;
        let mut record = record!(
            Info, "finished scheduled compaction",
            "compact-revision" => self.hash.revision(),
            "took" => self.applied.elapsed(),
        );
        if let Some(hash) = hash {
            record = record.with("hash", u64::from(hash.hash));
        }
        let record = record
            .with("current-db-size-bytes", bytes)
            .with("current-db-size", size(bytes))
            .with("current-db-size-in-use-bytes", bytes)
            .with("current-db-size-in-use", size(bytes));
        log::write(&record);
    }
}

impl CompactionHashes {
    /// Returns the hash of the compaction at `revision`, if it is cached.
    pub fn find(&self, revision: i64) -> Option<HashKv> {
        self.known.lock().get(&revision).copied()
    }

    /// Returns the cached hashes, newest first.
    pub fn newest_first(&self) -> Vec<HashKv> {
        let known = self.known.lock();
        known.values().rev().copied().collect()
    }

    /// Returns whether no hash is queued or being computed.
    pub fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) == 0
    }

    /// Queues a compaction for hashing, and spawns the hash thread on first use. `store_bytes` is
    /// the store size to log.
    pub(crate) fn compute(self: &Arc<Self>, hash: CompactionHash, store_bytes: usize) {
        let compacted = HashJob { hash, applied: Instant::now(), store_bytes };
        let mut queue = self.queue.lock();
        let sender = queue.get_or_insert_with(|| self.spawn_hasher());

        // Count before sending, so that the hash thread cannot decrement first.
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        if let Err(TrySendError::Full(compacted) | TrySendError::Disconnected(compacted)) =
            sender.try_send(compacted)
        {
            compacted.log_end(None);
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            log::warn!("skipped a compaction hash because too many are queued");
        }
    }

    /// Spawns the hash thread and returns its queue, which is disconnected if the spawn fails.
    fn spawn_hasher(self: &Arc<Self>) -> SyncSender<HashJob> {
        let (sender, receiver) = mpsc::sync_channel::<HashJob>(WAITING_MAX);
        // `self` owns the sender, so a strong reference here would keep the thread alive forever.
        let hashes = Arc::downgrade(self);

        let body = move || {
            for compacted in receiver {
                let computed = compacted.hash.compute();
                let Some(hashes) = hashes.upgrade() else { return };
                compacted.log_end(computed.ok());
                match computed {
                    Ok(hash) => hashes.keep(hash),
                    Err(error) => log::warn!("failed to hash a compaction",
                        "error" => error.to_string()),
                }

                // Pairs with `is_idle`: a caller that sees zero also sees the stored hash.
                let in_flight = hashes.in_flight.fetch_sub(1, Ordering::Release);
                debug_assert!(in_flight > 0, "a hash is counted before it is queued");
            }
        };

        if let Err(error) = spawn_thread("hash", body) {
            log::warn!("failed to start a thread", "error" => error.to_string());
        }
        sender
    }

    fn keep(&self, hash: HashKv) {
        log::info!("storing new hash", "hash" => u64::from(hash.hash),
            "revision" => hash.hash_revision, "compact-revision" => hash.compact_revision);

        let mut known = self.known.lock();
        known.insert(hash.hash_revision, hash);
        if known.len() > KEPT_MAX {
            known.pop_first();
        }
    }
}

/// Returns the store size that the `Status` RPC reports.
pub fn store_bytes(view: &View) -> usize {
    view.size().saturating_add(PAGE_BYTES)
}
