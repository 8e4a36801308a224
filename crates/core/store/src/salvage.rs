//! Recovers the intact keys from corrupt files.
//!
//! A [`Salvage`] starts from the best readable state, applies the remaining log entries, and
//! produces a store in which every record is readable. It never guesses a value.
//! `quoin_datadir::salvage` chooses the files to start from.
//!
//! Invariant: unless [`SalvageReport::losses`] states otherwise, every key that is not in
//! [`SalvageReport::keys`] has the same state as on the member.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::etcdserverpb::AlarmType;
use quoin_vfs::FileSystem;

use crate::checkpoint;
use crate::cluster::ClusterMetadata;
use crate::file_error::CheckpointError;
use crate::kv::{KeySpan, WriteTxn};
use crate::revision::{MAX_REVISION, Revision, next_main};
use crate::store::{AppliedEntry, EntryData, Fatal, Store};
use crate::view::KeptRevisions;

mod segments;
mod writes;

use writes::EntryWrites;

/// The TTL of a lease whose grant is lost. It gives clients time to renew or rewrite their keys.
const UNKNOWN_LEASE_TTL_S: i64 = 3600;

/// An in-progress recovery of a store from corrupt files.
#[derive(Debug)]
pub struct Salvage {
    store: Store,
    report: SalvageReport,
    /// IDs of leases that keys reference but whose grants are lost.
    unknown_leases: BTreeSet<i64>,
}

/// The result of a salvage: the recovered store and a report of the losses.
#[derive(Debug)]
pub struct Salvaged {
    /// The recovered store. All its records are readable as long as the source files exist.
    pub store: Store,
    /// How the recovered store may differ from the member's original state.
    pub report: SalvageReport,
}

/// The findings of a recovery, for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvageReport {
    /// The keys that are known to be lost or uncertain.
    pub keys: BTreeMap<Vec<u8>, KeyLoss>,
    /// Descriptions of losses that may also affect keys that are not listed in `keys`.
    pub losses: Vec<String>,
    /// Informational findings that imply no further data loss.
    pub notes: Vec<String>,
    /// Whether the history was compacted at the latest revision because parts of it are lost.
    pub is_history_dropped: bool,
}

/// How corruption affects a salvaged key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLoss {
    /// The key's value is unreadable, so the key is omitted.
    Lost,
    /// A put or delete of the key may be missing or misapplied, or its value has no checksum.
    Uncertain,
}

impl SalvageReport {
    /// Returns whether the recovery lost nothing and has no uncertain keys.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.keys.is_empty() && self.losses.is_empty()
    }
}

impl Salvaged {
    /// Returns whether every key with the same mod revision in both states has the same record. An
    /// etcd database needs this check: it has no checksums and may belong to a different history.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        let own = self.store.kv.reader();
        let other = other.store.kv.reader();
        other.index.iter().live_only().all(|key| {
            let revision = key.latest().modified;
            own.index.find(&key.key()).is_none_or(|slot| slot.latest().modified != revision)
                || own.pair(revision).ok() == other.pair(revision).ok()
        })
    }

    /// Marks keys last modified at or before `revision` as uncertain, because they come from a file
    /// without checksums. Exempts keys that `witness`, a recovery that [agrees](Self::agrees_with)
    /// with this one, has intact at the same revision.
    pub fn mark_uncertain_until(&mut self, revision: i64, witness: Option<&Self>) {
        for slot in self.store.kv.index.iter().live_only() {
            let key = slot.key();
            let modified = slot.latest().modified;
            let confirms = |witness: &Self| {
                let found = witness.store.kv.index.find(&key);
                found.is_some_and(|slot| slot.latest().modified == modified)
                    && !witness.report.keys.contains_key(&key)
            };
            if modified.main <= revision && !witness.is_some_and(confirms) {
                self.report.keys.insert(key, KeyLoss::Uncertain);
            }
        }
    }

    /// Copies the v2 store from another recovery of the same member, if it has been used.
    pub fn take_v2_from(&mut self, other: Self) {
        if other.store.v2().is_used() {
            self.store.cluster = other.store.cluster;
            if !other.report.losses.is_empty() {
                self.report.losses.push("writes of v2 keys may be missing".to_owned());
            }
        }
    }
}

impl Salvage {
    /// Starts a recovery from an intact store.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self { store, report: SalvageReport::default(), unknown_leases: BTreeSet::new() }
    }

    /// Starts a recovery from a checkpoint whose segments may be corrupt or missing.
    ///
    /// # Errors
    /// Fails if the checkpoint's index file is unreadable or corrupt.
    pub fn from_checkpoint(fs: &dyn FileSystem, path: &Path) -> Result<Self, CheckpointError> {
        checkpoint::load_unchecked(fs, path).map(|loaded| Self::new(loaded.store))
    }

    /// Returns the state recovered so far.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Records a loss. From this point the state may differ from the member's, so the outcome of
    /// every later conditional write is uncertain.
    pub fn record_loss(&mut self, what: String) {
        self.report.losses.push(what);
    }

    /// Restores the v2 keys from `json`, the v2 store as of log entry `index`. Returns false if the
    /// JSON is malformed.
    pub fn restore_v2(&mut self, json: &Bytes, index: u64) -> bool {
        let Ok(cluster) = ClusterMetadata::from_v2_json(json) else { return false };

        if cluster.v2().is_used() {
            self.store.cluster = cluster;
            if index != self.store.applied.index {
                self.record_loss(format!(
                    "v2 keys are as of entry {index} and may be missing writes"
                ));
            }
        }
        true
    }

    /// Skips the lost log entries up to index `last`. `unverified` holds the corrupt payloads of
    /// some of them, and any keys that those mention are marked uncertain.
    pub fn skip_to<'a>(&mut self, last: u64, unverified: impl Iterator<Item = &'a Bytes>) {
        if last <= self.store.applied.index {
            return;
        }

        let first = self.store.applied.index + 1;
        if first == last {
            self.record_loss(format!("log entry {first} is lost"));
        } else {
            self.record_loss(format!("log entries {first} to {last} are lost"));
        }

        // Later transactions compare revisions, so estimate the revision. Assume one per lost
        // entry, unless its payload shows otherwise.
        let mut revisions = last - self.store.applied.index;
        for writes in unverified.filter_map(EntryWrites::of) {
            if writes.keeps_revision {
                revisions = revisions.saturating_sub(1);
            }
            self.mark_uncertain(self.keys_of(&writes));
        }

        // Leave one revision for `finish`, which deletes the lost keys.
        let kv = &mut self.store.kv;
        let estimate = kv.revision.saturating_add_unsigned(revisions).min(MAX_REVISION - 1);
        kv.revision = kv.revision.max(estimate);
        self.store.applied.index = last;
    }

    /// Applies the next log entry and tracks which keys it makes certain or uncertain.
    pub fn apply(&mut self, index: u64, term: u64, entry: EntryData<'_>) {
        let writes = match entry {
            EntryData::Normal(data) => EntryWrites::of(data).unwrap_or_default(),
            EntryData::ConfChange(_) => EntryWrites::default(),
        };
        let keys = self.keys_of(&writes);
        // Until something is lost, each entry has the same outcome as it had on the member.
        let is_exact = self.report.losses.is_empty();
        if !is_exact {
            for put in &writes.puts {
                self.assume_lease(put.lease);
            }
        }

        match self.store.apply(index, term, entry) {
            Ok(_) if is_exact => {}
            Ok(applied) if applied.result.is_err() || writes.is_conditional => {
                self.mark_uncertain(keys)
            }
            // An unconditional write decides the state of its keys, whatever was lost before.
            Ok(_) => {
                for key in &keys {
                    self.report.keys.remove(key);
                }
            }
            Err(fatal) => {
                self.record_loss(match fatal {
                    Fatal::Unreadable { reason, .. } => {
                        format!("skipped log entry {index}, which needs a lost value: {reason}")
                    }
                    other => format!("skipped a log entry: {other}"),
                });
                self.mark_uncertain(keys);
                self.store.applied = AppliedEntry { index, term };
            }
        }
    }

    /// Verifies every record, deletes the keys whose values are unreadable and returns the result.
    #[must_use]
    pub fn finish(mut self) -> Salvaged {
        for lease in self.unknown_leases.iter().filter_map(|id| self.store.lease(*id)) {
            self.report.keys.extend(lease.keys().map(|key| (key, KeyLoss::Uncertain)));
            self.report.losses.push(format!(
                "the grant of lease {:016x} is lost; it has a TTL of {UNKNOWN_LEASE_TTL_S} s now",
                lease.id
            ));
        }

        let view = self.store.view();
        let unreadable = self.unreadable();
        let keys = view.index.iter().live_only();
        let lost = keys.filter(|key| unreadable.contains(&key.latest().modified));
        let lost: Vec<Vec<u8>> = lost.map(|key| key.key()).collect();
        if !unreadable.is_empty() || !self.report.losses.is_empty() {
            self.drop_with_history(&lost);
        }
        self.report.keys.extend(lost.into_iter().map(|key| (key, KeyLoss::Lost)));

        // A CORRUPT alarm would make the restored cluster reject every request.
        for alarm in view.alarms(AlarmType::Corrupt) {
            Arc::make_mut(&mut self.store.alarms).clear(alarm);
            let member = alarm.member_id;
            self.report.notes.push(format!("cleared the alarm CORRUPT of member {member:x}"));
        }
        Salvaged { store: self.store, report: self.report }
    }

    /// Returns the revisions of the live records that are unreadable, and adds the affected
    /// segments to the report.
    fn unreadable(&mut self) -> BTreeSet<Revision> {
        let view = self.store.view();
        let kept = KeptRevisions::of(&view);
        let mut unreadable = BTreeSet::new();
        // Returning false makes the scan continue after each unreadable record.
        let collect = |revision| {
            if kept.contains(revision) {
                unreadable.insert(revision);
            }
            false
        };
        view.history.iter_from(Revision::first_of(0)).skip_unneeded_errors(collect).for_each(drop);

        self.report.notes.extend(self.store.corruptions().map(str::to_owned));
        unreadable
    }

    /// Deletes `keys` and compacts at a new revision, so that no client can read or watch a history
    /// with gaps.
    fn drop_with_history(&mut self, keys: &[Vec<u8>]) {
        let Store { kv, leases, .. } = &mut self.store;
        let revision = next_main(kv.revision);
        let mut write = WriteTxn::begin(kv, leases);
        for key in keys {
            write.delete_key(key);
        }
        write.finish();

        kv.revision = revision;
        kv.compact(revision).ok();
        kv.collect(usize::MAX);
        kv.history.sweep_all();
        self.report.is_history_dropped = true;
    }

    /// Returns the keys that `writes` may modify in the current state.
    fn keys_of(&self, writes: &EntryWrites) -> Vec<Vec<u8>> {
        let reader = self.store.kv.reader();
        let deletes = writes.deletes.iter();
        let deleted =
            deletes.flat_map(|delete| reader.keys(KeySpan::new(&delete.key, &delete.range_end)));
        let revoked = writes.revoked.and_then(|id| self.store.lease(id));
        let put = writes.puts.iter().map(|put| put.key.to_vec());
        put.chain(deleted).chain(revoked.iter().flat_map(|lease| lease.keys())).collect()
    }

    /// Reports that a write of each of `keys` may be missing or misapplied.
    fn mark_uncertain(&mut self, keys: Vec<Vec<u8>>) {
        self.report.keys.extend(keys.into_iter().map(|key| (key, KeyLoss::Uncertain)));
    }

    /// Grants lease `id` with a default TTL if it does not exist, because its grant may be lost.
    /// `finish` reports the keys of such a lease as uncertain.
    fn assume_lease(&mut self, id: i64) {
        if self.store.leases.grant(id, UNKNOWN_LEASE_TTL_S).is_ok() {
            self.unknown_leases.insert(id);
        }
    }
}
