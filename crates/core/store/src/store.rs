//! The store: applies committed log entries in order.
//!
//! [`Store::apply`] is a pure function of the state and the entry. An invalid request still counts
//! as applied and yields the same error on every member. An entry that cannot be interpreted yields
//! [`Fatal`]: other members may have applied it, so this member must stop.
//!
//! See `check` for stateless request validation and `auth` for permissions. Quotas are enforced
//! outside the store.

use std::sync::Arc;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::history::HistoryId;
use quoin_api::raftpb::ConfChange;

use crate::alarm::Alarms;
use crate::auth::{Auth, AuthChange};
use crate::cluster::{ClusterMetadata, V2Changes};
use crate::kv::Kv;
use crate::lease::{Lease, LeaseChange, Leases};
use crate::membership::{ClusterVersion, MalformedConfChange, Membership};
use crate::pending::{EntryReply, PendingReply};
use crate::state_hash::{self, NonKeyState, StatePoint};
use crate::tally::Tally;
use crate::v2::V2Store;
use crate::view::{CompactionHash, View};

#[cfg(test)]
mod tests;

/// Garbage collection work (keys scanned plus records dropped) done per applied entry, so that
/// collection also progresses on a store that is never idle.
pub(crate) const COLLECT_PER_ENTRY: usize = 4;

/// Maximum number of pre-compaction views to retain. The caller takes them after every batch of
/// entries.
const PRE_COMPACTION_VIEWS_MAX: usize = 16;

/// The last log entry that a state includes. Both fields are 0 if it includes none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppliedEntry {
    /// The entry's position in the log.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
}

/// The replicated state machine.
pub struct Store {
    pub(crate) kv: Kv,
    pub(crate) leases: Leases,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) cluster: ClusterMetadata,
    pub(crate) applied: AppliedEntry,
    pub(crate) history_id: HistoryId,
    /// The index of the leader's snapshot that this store started from, or 0.
    installed_at: u64,
    /// Identity token that distinguishes this store from one that replaces it.
    pub(crate) instance: Arc<()>,
    /// The size of the checkpoint file that was loaded or installed last.
    pub(crate) checkpoint_bytes: u64,
    /// Views from just before recent compactions, until `take_pre_compaction_views` is called.
    pre_compaction_views: Vec<View>,
    /// The pending hash of the last compaction, until `take_compaction` is called.
    pub(crate) compaction: Option<CompactionHash>,
    /// Changes to users and roles, until `take_auth_changes` is called.
    pub(crate) auth_changes: Vec<AuthChange>,
    /// The most recently recorded state hash, until `take_state_point` is called.
    state_point: Option<StatePoint>,
}

/// Disk usage of the segment files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentUsage {
    /// Number of segment files.
    pub files: usize,
    /// Total size of the files in bytes.
    pub bytes: u64,
    /// Bytes used by records that compaction has not dropped.
    pub live_bytes: u64,
}

/// The payload of a log entry.
#[derive(Clone, Copy, Debug)]
pub enum EntryData<'a> {
    /// An encoded request, or empty for the no-op entry of a new leader.
    Normal(&'a Bytes),
    /// An encoded membership change.
    ConfChange(&'a Bytes),
}

/// The result of applying a log entry.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The request ID on which the proposer waits, or 0 if the entry has none.
    pub request_id: u64,
    /// The deferred response, or the reason that the request was rejected. The response is empty if
    /// no client is waiting.
    pub result: Result<PendingReply, Error>,
    /// The membership change to pass to Raft. Its node ID is 0 if the change was rejected.
    pub conf_change: Option<Box<ConfChange>>,
    /// The entry's change to the lease table, which the lessor needs in order to track expiry.
    pub lease_change: Option<LeaseChange>,
    /// Whether the entry is a v2 API request, which etcd 3.6 and later cannot replay.
    pub is_v2: bool,
}

impl Applied {
    pub(crate) fn new(request_id: u64, result: Result<PendingReply, Error>) -> Self {
        Self { request_id, result, conf_change: None, lease_change: None, is_v2: false }
    }

    /// Builds the response; see [`PendingReply::build`].
    pub fn reply(&self) -> Result<EntryReply, Error> {
        self.result.as_ref().map_err(|error| *error)?.build()
    }
}

/// An entry that this member cannot apply, although other members may have applied it. The process
/// must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The entry does not decode as a request.
    #[error("entry {index} cannot be decoded: {reason}")]
    Undecodable {
        /// Index of the entry.
        index: u64,
        /// The decoder's error message.
        reason: String,
    },
    /// The request is unknown to, or unsupported by, this release.
    #[error("entry {index} contains an unsupported request: {what}")]
    Unsupported {
        /// Index of the entry.
        index: u64,
        /// A description of the request.
        what: String,
    },
    /// The membership change is malformed.
    #[error("entry {index} contains an invalid membership change: {reason}")]
    ConfChange {
        /// Index of the entry.
        index: u64,
        /// The reason that the change is malformed.
        reason: MalformedConfChange,
    },
    /// The entry needs a stored value that is unreadable or corrupt on this member. The entry may
    /// have been partially applied.
    #[error(
        "entry {index} needs a stored value that cannot be read: {reason}; replace this member, or \
         run `etcdutl salvage` if no other member has the data"
    )]
    Unreadable {
        /// Index of the entry.
        index: u64,
        /// The affected file and its error.
        reason: String,
    },
    /// The entry does not directly follow the last applied entry.
    #[error("entry {index} does not follow entry {applied}")]
    OutOfOrder {
        /// Index of the entry.
        index: u64,
        /// Index of the last applied entry.
        applied: u64,
    },
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    /// Creates an empty store with no applied entries.
    pub fn new() -> Self {
        Self {
            kv: Kv::new(),
            leases: Leases::default(),
            alarms: Arc::default(),
            auth: Arc::default(),
            cluster: ClusterMetadata::default(),
            applied: AppliedEntry::default(),
            history_id: HistoryId::FOUNDING,
            installed_at: 0,
            instance: Arc::default(),
            compaction: None,
            auth_changes: Vec::new(),
            pre_compaction_views: Vec::new(),
            state_point: None,
            checkpoint_bytes: 0,
        }
    }

    /// Creates a store from a checkpoint's or an etcd database's state, whose last applied entry
    /// has `index` and `term`.
    pub(crate) fn restored(
        index: u64,
        term: u64,
        kv: Kv,
        leases: Leases,
        alarms: Alarms,
        auth: Auth,
        cluster: ClusterMetadata,
    ) -> Self {
        Self {
            kv,
            leases,
            alarms: Arc::new(alarms),
            auth: Arc::new(auth),
            cluster,
            applied: AppliedEntry { index, term },
            history_id: HistoryId::UNKNOWN,
            ..Self::new()
        }
    }

    /// Returns the last applied entry.
    pub fn applied(&self) -> AppliedEntry {
        self.applied
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.kv.revision
    }

    /// Returns the cluster membership.
    pub fn membership(&self) -> &Membership {
        self.cluster.membership()
    }

    /// Returns the lease with the given ID, if it exists.
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.leases.get(id)
    }

    /// Returns all leases in ascending ID order.
    pub fn leases(&self) -> impl Iterator<Item = Lease> + '_ {
        self.leases.iter_from(i64::MIN)
    }

    /// Returns an immutable view of the state after the last applied entry.
    pub fn view(&self) -> View {
        // Must stay cheap (pointers and numbers only): a view is taken after every batch of
        // entries, and delays the next batch.
        View {
            index: self.kv.index.clone(),
            history: self.kv.history.view().clone(),
            revision: self.kv.revision,
            compacted: self.kv.compacted,
            size: self.kv.history.size() + self.cluster.v2().view().size(),
            has_garbage: self.kv.has_garbage(),
            leases: self.leases.clone(),
            alarms: Arc::clone(&self.alarms),
            auth: Arc::clone(&self.auth),
            membership: Arc::clone(self.cluster.membership()),
            v2: self.cluster.v2().view(),
            applied: self.applied,
            history_id: self.history_id,
            installed_at: self.installed_at,
            sums: self.kv.sums,
        }
    }

    /// Makes this the state after entry `index` of `term`, although the entries in between were
    /// not applied. Only a member that starts a new cluster may do this.
    ///
    /// # Panics
    /// Panics if the store is already beyond `index`.
    pub fn skip_entries(&mut self, index: u64, term: u64) {
        assert!(index >= self.applied.index, "the applied index never decreases");
        self.applied = AppliedEntry { index, term };
    }

    /// Returns the v2 API store.
    pub fn v2(&self) -> &V2Store {
        self.cluster.v2()
    }

    /// Returns and clears the v2 store changes accumulated since the last call.
    pub fn take_v2_changes(&mut self) -> V2Changes {
        self.cluster.take_v2_changes()
    }

    /// Returns and clears the user and role changes accumulated since the last call.
    pub fn take_auth_changes(&mut self) -> Vec<AuthChange> {
        std::mem::take(&mut self.auth_changes)
    }

    /// Returns the users, roles and permissions.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Lowers the cluster version in a copy of the state that is exported to an older etcd, which
    /// would reject a newer version.
    pub fn lower_version(&mut self, version: ClusterVersion) {
        self.cluster.lower_version(version);
    }

    /// Removes and returns the witness without a log entry, for an export to etcd, which has no
    /// witnesses.
    pub fn take_witness(&mut self) -> Option<crate::membership::Witness> {
        self.cluster.take_witness()
    }

    /// Returns the latest periodic state hash, if one was recorded since the last call.
    pub fn take_state_point(&mut self) -> Option<StatePoint> {
        self.state_point.take()
    }

    /// Records the state hash at the applied index, which members compare to detect divergence.
    pub(crate) fn note_state_point(&mut self) {
        let rest = NonKeyState {
            revision: self.kv.revision,
            leases: self.leases.sum(),
            alarms: &self.alarms,
            auth: &self.auth,
            membership: self.cluster.membership(),
            v2: self.cluster.v2().hash(),
        };
        self.state_point = Some(state_hash::point(self.applied.index, self.kv.sums, &rest));
    }

    /// Takes the job that computes the KV hash of the last compaction, unless it was already taken.
    /// Members compare these hashes to detect corruption.
    pub fn take_compaction(&mut self) -> Option<CompactionHash> {
        self.compaction.take()
    }

    /// Returns and resets the metric counters.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.kv.tally)
    }

    /// Discards the output that accumulates for a member's watchers, hashes and metrics. A caller
    /// that only replays entries must do this regularly, to bound its memory.
    pub fn discard_output(&mut self) {
        drop(self.take_pre_compaction_views());
        drop(self.take_compaction());
        drop(self.take_v2_changes());
        drop(self.take_auth_changes());
        drop(self.take_tally());
    }

    /// Returns whether any lease exists.
    pub fn has_leases(&self) -> bool {
        self.leases.len() > 0
    }

    /// Records that this store came from the leader's snapshot, and was not reached by applying
    /// entries to the member's previous one. See [`View::continues`].
    pub fn mark_installed(&mut self) {
        self.installed_at = self.applied().index;
    }

    /// Sets the size limit, in bytes, of the in-memory cache of flushed records. Uncached records
    /// are read from disk.
    pub fn set_memory_budget(&mut self, bytes: usize) {
        self.kv.history.set_cache_budget(bytes);
    }

    /// Returns the size in bytes of the records that exist only in memory. They cannot be evicted
    /// until a checkpoint is written and [installed](Self::install_checkpoint).
    pub fn unflushed_bytes(&self) -> usize {
        self.kv.history.unflushed_bytes()
    }

    /// Estimates the size in bytes of the large, incompressible records since the last checkpoint.
    /// The next checkpoint need not copy those that are in sealed WAL segments.
    pub fn linkable_bytes(&self) -> usize {
        self.kv.history.linkable_bytes()
    }

    /// Returns the total size of the segment files, and how many of those bytes the next checkpoint
    /// would reclaim.
    pub fn file_bytes(&self) -> (u64, u64) {
        let mut total = 0;
        let mut reclaimable = 0;
        for listed in self.kv.history.segments().by_number.values() {
            total += listed.disk_bytes();
            // Dead bytes are reclaimed only when a segment is rewritten, which requires its live
            // fraction to fall below a threshold.
            if listed.is_mostly_dead() {
                reclaimable += listed.dead_bytes();
            }
        }
        (total, reclaimable)
    }

    /// Returns the free disk space, in bytes, that suffices to garbage collect any one segment
    /// file, which copies its live records.
    pub fn collection_bytes(&self) -> u64 {
        let listed = self.kv.history.segments().by_number.values();
        listed.map(|listed| listed.live_bytes).max().unwrap_or(0)
    }

    /// Returns the size in bytes of the latest checkpoint file, or 0 if there is none.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes
    }

    /// Returns the size in bytes of the key files, and whether the next checkpoint must replace
    /// them because of a compaction.
    ///
    /// Key files hold a checkpoint's key index, as one full file followed by increments.
    pub fn key_files(&self) -> (u64, bool) {
        let segments = self.kv.history.segments();
        (segments.key_bytes(), segments.compacted != self.kv.compacted)
    }

    /// Returns the disk usage of the segments that the latest checkpoint references.
    pub fn segments(&self) -> SegmentUsage {
        let mut usage = SegmentUsage::default();
        for listed in self.kv.history.segments().by_number.values() {
            usage.files += 1;
            usage.bytes += listed.disk_bytes();
            usage.live_bytes += listed.live_bytes.min(listed.disk_bytes());
        }
        usage
    }

    /// Returns the error message of a failed segment read, if any has occurred. Corrupt records are
    /// never served; other members still have intact copies.
    pub fn corruption(&self) -> Option<String> {
        self.corruptions().next().map(str::to_owned)
    }

    /// Returns the message of the first failed read of each segment that has had one.
    pub fn corruptions(&self) -> impl Iterator<Item = &str> {
        let listed = &self.kv.history.segments().by_number;
        listed.values().filter_map(|listed| listed.segment.first_error())
    }

    /// Returns whether the history is still being switched, in steps, to the segment files that the
    /// last checkpoint wrote.
    pub fn is_installing_checkpoint(&self) -> bool {
        self.kv.history.is_installing()
    }

    /// Continues the installation started by [`Self::install_checkpoint`] for up to `chunks` chunks
    /// of about 1,000 records each. Returns `true` if work remains. Has no effect on read results.
    ///
    /// Installing switches the history to the segment files that the checkpoint wrote.
    pub fn continue_install(&mut self, chunks: usize) -> bool {
        self.kv.history.install(chunks)
    }

    /// Returns and clears the views from just before each compaction since the last call, oldest
    /// first. They contain compacted events that watchers may not have received yet.
    pub fn take_pre_compaction_views(&mut self) -> Vec<View> {
        std::mem::take(&mut self.pre_compaction_views)
    }

    /// Keeps the view from just before a compaction, so that watchers still get its events.
    pub(crate) fn keep_pre_compaction_view(&mut self, view: View) {
        if self.pre_compaction_views.len() == PRE_COMPACTION_VIEWS_MAX {
            // Drop the oldest view. Watchers that still need it get a compaction error, which they
            // must handle anyway.
            self.pre_compaction_views.remove(0);
        }
        self.pre_compaction_views.push(view);
    }

    /// Runs one step of post-compaction garbage collection, scanning keys and dropping records up
    /// to a combined `limit`. Returns `true` if work remains.
    ///
    /// Applying an entry also collects a little; call this when idle. Does no file I/O and has no
    /// effect on read results.
    pub fn collect(&mut self, limit: usize) -> bool {
        self.kv.collect(limit)
    }

    /// Returns whether garbage collection after a compaction is still in progress.
    pub fn has_garbage(&self) -> bool {
        self.kv.has_garbage()
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("applied", &self.applied).finish_non_exhaustive()
    }
}
