//! Computes and caches the hashes of compactions, which a leader with `CompactHashCheck` compares.
//!
//! Such a hash reads the whole store and covers the removed records, so it cannot be computed
//! later. A large store therefore hashes a compaction only if some member may run that check.
//!
//! A missing hash raises no alarm. `HashKV` at that revision hashes the compacted store instead and
//! returns another compact revision, as etcd does after a restart, and the checks skip it.
//!
//! A dedicated thread computes the hashes in order. A compaction that finds the queue full gets
//! none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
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
/// A store up to this size hashes every compaction, which is cheap. etcd's own tests expect that
/// `HashKV` at a revision is the same before and after a compaction there.
const ALWAYS_HASHED_BYTES_MAX: usize = 16 << 20;

/// Added to the reported store size so that it is never zero, because etcdctl divides by it.
const PAGE_BYTES: usize = 4096;

/// The hashes of recent compactions, by revision.
#[derive(Debug, Default)]
pub struct CompactionHashes {
    /// Whether this member has `CompactHashCheck`.
    has_check: bool,
    /// Whether a peer may have it.
    peer_may_check: AtomicBool,
    known: Mutex<BTreeMap<i64, HashKv>>,
    queue: Mutex<Option<SyncSender<HashJob>>>,
    /// Number of hashes that are queued or being computed.
    in_flight: AtomicUsize,
}

/// An applied compaction whose end has not been logged yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedCompaction {
    revision: i64,
    applied_at: Instant,
}

/// An applied compaction that has not been hashed yet.
struct HashJob {
    compaction: AppliedCompaction,
    hash: CompactionHash,
    /// The store size after the compaction.
    store_bytes: usize,
}

impl AppliedCompaction {
    /// Starts timing the compaction that `hash` belongs to.
    pub(crate) fn new(hash: &CompactionHash) -> Self {
        Self { revision: hash.revision(), applied_at: Instant::now() }
    }

    /// Logs etcd's compaction completion message, which tools wait for.
    pub(crate) fn log_end(self, hash: Option<HashKv>, store_bytes: usize) {
        let bytes = store_bytes as u64;
        let mut record = record!(
            Info, "finished scheduled compaction",
            "compact-revision" => self.revision,
            "took" => self.applied_at.elapsed(),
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
    /// Creates an empty cache. `has_check` is the feature gate `CompactHashCheck`.
    pub fn new(has_check: bool) -> Self {
        Self { has_check, ..Self::default() }
    }

    /// Returns whether this member compares the hashes when it leads.
    pub fn has_check(&self) -> bool {
        self.has_check
    }

    /// Records whether a peer may compare the hashes when it leads.
    pub fn set_peer_may_check(&self, may_check: bool) {
        self.peer_may_check.store(may_check, Ordering::Relaxed);
    }

    /// Returns whether to hash a compaction of a store of `store_bytes`.
    pub(crate) fn should_compute(&self, store_bytes: usize) -> bool {
        self.has_check
            || self.peer_may_check.load(Ordering::Relaxed)
            || store_bytes <= ALWAYS_HASHED_BYTES_MAX
    }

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
        let job = HashJob { compaction: AppliedCompaction::new(&hash), hash, store_bytes };
        let mut queue = self.queue.lock();
        let sender = queue.get_or_insert_with(|| self.spawn_hasher());

        // Count before sending, so that the hash thread cannot decrement first.
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) = sender.try_send(job)
        {
            job.compaction.log_end(None, store_bytes);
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
            for job in receiver {
                let computed = job.hash.compute();
                let Some(hashes) = hashes.upgrade() else { return };
                job.compaction.log_end(computed.ok(), job.store_bytes);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_store_is_hashed_only_while_a_member_may_check() {
        let large = ALWAYS_HASHED_BYTES_MAX + 1;
        assert!(CompactionHashes::new(true).should_compute(large));

        let hashes = CompactionHashes::new(false);
        assert!(hashes.should_compute(ALWAYS_HASHED_BYTES_MAX));
        assert!(!hashes.should_compute(large));
        for may_check in [true, false] {
            hashes.set_peer_may_check(may_check);
            assert_eq!(hashes.should_compute(large), may_check);
        }
    }
}
